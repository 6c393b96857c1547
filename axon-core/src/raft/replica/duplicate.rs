//! Detects two running processes with the same identity, the result of a copied data directory.
//!
//! Both would vote, and a term could get two leaders. So one of them halts: always the one that is
//! not at the address in the membership, as long as the other answers there.
//!
//! * A replica that starts at a new address checks its old address before it takes part in Raft.
//! * A leader that learns of a new address of a member also checks the old one first.
//!
//! So the two never both halt. A replica that restarts or moves never halts, because its former
//! process is gone. If the new address is only another name for the old one, the reply shows that
//! it is the same process.
//!
//! Limitation: while there is no leader, a copy that started before the original is not detected.

use super::Replica;
use crate::error::Error;
use crate::raft::peers::message::{PeerReply, PeerRequest};
use crate::raft::peers::{Myself, ask_address};
use crate::status::events::{Event, EventKind};
use crate::transport::{Lane, Transport};
use crate::types::{Member, NodeId};
use std::sync::Arc;
use std::time::Duration;

/// How long the process at the old address may take to answer: five round trips, with the dial.
const ANSWER_DEADLINE: Duration = Duration::from_secs(3);

/// Fails if another process with this replica's id answers at the address `registered`.
pub(super) async fn check_single(
    transport: &Arc<dyn Transport>,
    myself: &Myself,
    registered: &str,
) -> Result<(), Error> {
    if runs_elsewhere(transport, myself, myself.id, registered, &myself.peer_address).await {
        return Err(halted(myself, registered));
    }
    Ok(())
}

/// Reports whether a process with `id` answers at `registered` that is not the one at `announced`.
async fn runs_elsewhere(
    transport: &Arc<dyn Transport>,
    myself: &Myself,
    id: NodeId,
    registered: &str,
    announced: &str,
) -> bool {
    if registered.is_empty() || registered == announced {
        return false;
    }

    let hello = myself.hello(Lane::Control);
    let reply = ask_address(transport, registered, hello, &PeerRequest::Identify, ANSWER_DEADLINE);
    match reply.await {
        Ok(PeerReply::Identity { id: found, peer_address }) => {
            found == id && peer_address != announced
        }
        _ => false,
    }
}

fn halted(myself: &Myself, other: &str) -> Error {
    let Myself { name, id, .. } = myself;
    let cause = format!(
        "{name} (id {id}) is already running at {other}: the two data directories are copies of \
         each other, and only one may be in use. To move the node, stop the other process first; \
         to add a node, start it with a unique name and an empty directory"
    );
    Error::Halted { cause }
}

impl Replica {
    /// Returns the identity of this replica to the node `sender`. A replica that has halted
    /// withholds it, since it no longer takes part in Raft.
    pub(super) fn identify(&self, sender: Option<NodeId>) -> PeerReply {
        if self.fault().is_some() {
            return PeerReply::Unavailable("this replica has halted".into());
        }

        let Myself { id, name, peer_address, .. } = self.peers.myself();
        if sender == Some(*id) {
            let text = format!(
                "a second process was started as {name} (id {id}) from a copy of this replica's \
                 data directory: the second process will halt"
            );
            self.events.record(EventKind::DuplicateIdentity, text);
        }
        PeerReply::Identity { id: *id, peer_address: peer_address.clone() }
    }

    /// Reports whether the member `known` still runs at its old address, while a process with the
    /// same id announces itself as `announced`.
    ///
    /// # Errors
    /// When this replica is no longer the leader: only the leader has the current membership.
    pub(crate) async fn is_duplicate(
        &self,
        id: NodeId,
        known: &Member,
        announced: &Member,
    ) -> Result<bool, Error> {
        let old = &known.peer_address;
        let new = &announced.peer_address;
        if !runs_elsewhere(&self.transport, self.peers.myself(), id, old, new).await {
            return Ok(false);
        }

        // A read barrier: it fails on a leader that is cut off, whose membership may be outdated.
        self.linearize(ANSWER_DEADLINE).await?;
        let text = format!(
            "{} (id {id}) is running at both {old} and {new}, from copies of the same data \
             directory: the process at {new} will halt",
            known.name
        );
        self.events.add(Event::new(EventKind::DuplicateIdentity, text).about(known));
        Ok(true)
    }

    /// Stops the Raft core, because another process with the same id runs at `other`.
    pub(crate) async fn halt_as_duplicate(&self, other: &str) -> Error {
        self.stop_core().await;
        halted(self.peers.myself(), other)
    }
}
