//! Finds other clusters at the addresses of a replica's [`Origin`].
//!
//! Such clusters result from creating or restoring a cluster on each of the listed nodes, and
//! clients take them for one. So a single voter that finds another cluster takes no writes.
//!
//! A finding lasts, even across restarts, until the address answers for no other cluster or is no
//! longer listed: silence does not show that the mistake was corrected.

use crate::config::Origin;
use crate::error::StorageError;
use crate::raft::replica::Replica;
use crate::runtime;
use crate::storage::identity::DataDir;
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The pause between two checks.
const INTERVAL: Duration = Duration::from_secs(1);
/// The pause once other voters have joined by a name, since each check resolves that name.
const JOINED_INTERVAL: Duration = Duration::from_mins(1);

/// Checks the addresses of `origin` until the replica stops. If the replica `is_alone`, the
/// first check is complete when this returns, since the only voter would take writes at once.
pub(crate) async fn start(
    replica: &Arc<Replica>,
    origin: &Origin,
    directory: Option<Arc<DataDir>>,
    is_alone: bool,
) {
    // A damaged file must not prevent the start: the next check finds those that run.
    let stored = directory.as_ref().and_then(|directory| directory.other_clusters().ok());
    let mut found = stored.unwrap_or_default();
    found.retain(|address| origin.addresses().contains(address));

    let mut search = Search { replica: replica.clone(), origin: origin.clone(), directory, found };
    search.publish();
    if is_alone {
        search.check().await;
    }

    let mut ticks = replica.ticks();
    replica.spawn(async move {
        loop {
            ticks.after(search.interval()).await;
            search.check().await;
        }
    });
}

struct Search {
    replica: Arc<Replica>,
    origin: Origin,
    directory: Option<Arc<DataDir>>,
    /// The addresses of other clusters.
    found: BTreeSet<String>,
}

impl Search {
    fn interval(&self) -> Duration {
        let is_joined = matches!(self.origin, Origin::Join(_)) && self.replica.voter_count() > 1;
        if is_joined && self.found.is_empty() { JOINED_INTERVAL } else { INTERVAL }
    }

    async fn check(&mut self) {
        let listed = match &self.origin {
            Origin::Join(names) => self.replica.peers().resolve_others(names).await,
            origin => origin.addresses().to_vec(),
        };
        let answers = join_all(listed.iter().map(|address| self.is_other(address))).await;

        let mut found = BTreeSet::new();
        for (address, answer) in listed.iter().zip(answers) {
            // Without an answer, the last result stands.
            if answer.unwrap_or(self.found.contains(address)) {
                found.insert(address.clone());
            }
        }
        if found == self.found {
            return;
        }

        self.found = found;
        self.publish();
        if let Err(error) = self.store().await {
            tracing::warn!("{error}");
        }
    }

    /// Reports whether the replica at `address` is in another cluster; `None` if none answers.
    async fn is_other(&self, address: &str) -> Option<bool> {
        let peers = self.replica.peers();
        let myself = peers.myself();

        let members = self.replica.members();
        let is_member = members.iter().any(|entry| {
            peers.is_alive(entry.id) && peers.address_of(entry.id, &entry.member) == address
        });
        if is_member || address == myself.peer_address {
            return Some(false);
        }

        // The cluster id alone would miss a cluster that was given the same one. Such a cluster
        // begins with the same node id, too, which no other member of this cluster has. But a
        // name to join may resolve to this replica itself.
        let peer = peers.hello_at(address).await.ok()?;
        let is_twin = peer.node_id == Some(myself.id) && matches!(self.origin, Origin::Members(_));
        Some(is_twin || peer.cluster_id.is_some_and(|cluster| cluster != myself.cluster_id))
    }

    /// Tells the replica what was found.
    fn publish(&self) {
        if self.found.is_empty() {
            self.replica.set_other_clusters(None);
            return;
        }

        let addresses: Vec<_> = self.found.iter().map(String::as_str).collect();
        self.replica.set_other_clusters(Some(format!(
            "the listed members belong to different clusters: another one was found at {}",
            addresses.join(", ")
        )));
    }

    async fn store(&self) -> Result<(), StorageError> {
        let Some(directory) = self.directory.clone() else { return Ok(()) };
        let found = self.found.clone();
        runtime::blocking(move || directory.write_other_clusters(&found)).await
    }
}
