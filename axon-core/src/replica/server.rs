//! Accepts channels from peers, decides who may ask what, and routes each request to its subject.
//!
//! * The transport connects only trusted replicas. They send a handshake first, and the number of
//!   channels that have not done so is limited.
//! * A peer of another cluster is rejected, with the reason, before any other frame.
//! * A joining node without an identity may only send join requests.
//! * A removed member can only learn that it is removed.
//! * A leader that is fenced serves no calls of its followers, which may not have noticed yet.
//! * Every channel has its own task, and an error ends only that channel.

use super::Replica;
use super::integrity::compare;
use super::membership::{fence, requests};
use crate::error::{RefusalCode, TransportError};
use crate::raft::peers::message::{BatchReply, Control, PeerReply, PeerRequest};
use crate::raft::probe;
use crate::raft::server::{receive_appends, receive_snapshot};
use crate::replica::health;
use crate::runtime::codec;
use crate::transport::rpc::{self, Handler, Hello, Refusal};
use crate::transport::unauthenticated::Unauthenticated;
use crate::transport::{Channel, Lane};
use crate::types::NodeId;
use async_trait::async_trait;
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;

/// How long a peer may take to send its handshake.
const HELLO_DEADLINE: Duration = Duration::from_secs(5);
/// The most channels before their handshake. A replica has at most a few dozen peers.
const UNAUTHENTICATED_MAX: usize = 128;
/// The most concurrent requests of one peer.
const REQUESTS_IN_FLIGHT_MAX: usize = 1024;

/// Accepts channels until the transport is closed.
pub(super) async fn accept(replica: Arc<Replica>) {
    let mut unauthenticated = Unauthenticated::new(UNAUTHENTICATED_MAX);
    while let Ok(channel) = replica.context.peers.transport.accept().await {
        // A channel has no address, so all of them count as one client, `()`.
        unauthenticated.admit((), accept_peer(replica.clone(), channel));
    }
}

/// Accepts the handshake of a member or a joining node, and spawns a task that serves it. The
/// replica ends that task when it stops, so that a stopped replica replies to nobody.
async fn accept_peer(replica: Arc<Replica>, channel: Channel) {
    match rpc::accept(channel, HELLO_DEADLINE, |hello| answer_hello(&replica, hello)).await {
        Ok((peer, channel)) => {
            replica.tasks.clone().spawn("peer channel", async move {
                let member = peer.node_id;
                if let Err(error) = serve(&replica, peer, channel).await {
                    tracing::debug!("peer channel closed: {error}");
                }
                if let Some(id) = member {
                    probe::detect_crash(&replica.context.raft, id).await;
                }
            });
        }
        Err(
            error @ TransportError::Refused {
                code: RefusalCode::Removed | RefusalCode::WrongKey,
                ..
            },
        ) => {
            tracing::info!("a peer was rejected: {error}");
        }
        Err(error) => tracing::debug!("a peer was rejected: {error}"),
    }
}

/// Returns this replica's half of the handshake, or why the sender of `hello` is rejected.
fn answer_hello(replica: &Replica, hello: &Hello) -> Result<Hello, Refusal> {
    let myself = replica.context.peers.myself();
    if let Some(id) = hello.cluster_id
        && id != myself.cluster_id
    {
        let reason = format!(
            "cluster id mismatch: {} belongs to cluster {}, not to {id}",
            myself.name, myself.cluster_id
        );
        return Err(Refusal { code: RefusalCode::WrongCluster, reason });
    }

    // Joining and removed nodes may open the control lane, which authorizes each request.
    let is_control = hello.lane == Lane::Control;
    let has_identity = hello.cluster_id.is_some() && hello.node_id.is_some();
    if !has_identity && !is_control {
        let reason = "a joining node may only send join requests".into();
        return Err(Refusal { code: RefusalCode::NotMember, reason });
    }

    if let Some(id) = replica.removed_id(hello) {
        if !is_control {
            let reason = format!("id {id} was removed from this cluster");
            return Err(Refusal { code: RefusalCode::Removed, reason });
        }
        let name = &hello.name;
        tracing::info!("{name} (id {id}) was removed from this cluster: its requests are rejected");
    }

    Ok(myself.hello(hello.lane))
}

async fn serve(
    replica: &Arc<Replica>,
    peer: Hello,
    channel: Channel,
) -> Result<(), TransportError> {
    match peer.lane {
        Lane::Control => rpc::serve(peer, channel, replica.clone(), REQUESTS_IN_FLIGHT_MAX).await,
        Lane::Replication => receive_appends(&replica.raft_server, peer.node_id, channel).await,
        Lane::Snapshot => receive_snapshot(&replica.raft_server, peer.node_id, channel).await,
    }
}

#[async_trait]
impl Handler for Replica {
    async fn handle(&self, peer: &Hello, body: Bytes) -> Bytes {
        let message = match Control::decode(body) {
            Ok(message) => message,
            Err(reason) => return codec::encode(&PeerReply::Unsupported(reason)),
        };
        if let Err(refusal) = self.authorize(peer, &message) {
            return codec::encode(&refusal);
        }
        if let Some(id) = peer.node_id
            && message.is_call()
        {
            self.context.peers.record_call(id);
        }

        match message {
            Control::Forward { commands, .. }
                if health::check_not_fenced(&self.context).is_err() =>
            {
                codec::encode(&BatchReply::not_leader(commands.len()))
            }
            Control::Forward { commands, traces } => {
                self.client.writer.serve_forwarded(commands, &traces, &peer.name).await
            }
            Control::Heartbeat { append, has_quorum } => {
                codec::encode(&self.raft_server.heartbeat(peer, append, has_quorum).await)
            }
            Control::Request(request) => codec::encode(&self.route(peer, *request).await),
        }
    }
}

impl Replica {
    /// Returns the id of a peer that was removed.
    fn removed_id(&self, peer: &Hello) -> Option<NodeId> {
        peer.node_id.or(peer.certified).filter(|id| self.context.raft.is_removed(*id))
    }

    /// Decides whether `peer` may send `message`.
    #[allow(clippy::result_large_err, reason = "the error is the reply")]
    fn authorize(&self, peer: &Hello, message: &Control) -> Result<(), PeerReply> {
        let request = if let Control::Request(request) = message { Some(&**request) } else { None };
        match request {
            // Even a removed member may announce itself. It halts on the reply, so that must come
            // from the leader, which alone is certain.
            Some(PeerRequest::Announce(own)) if peer.node_id == Some(own.id) => Ok(()),
            _ if self.removed_id(peer).is_some() => Err(PeerReply::Removed),
            Some(PeerRequest::Announce(_)) => {
                Err(PeerReply::Unsupported("a member may only announce itself".into()))
            }
            Some(
                PeerRequest::Join(_)
                | PeerRequest::Replace(_)
                | PeerRequest::JoinAtMinimum { .. }
                | PeerRequest::Claim(_)
                | PeerRequest::Lineage,
            ) => Ok(()),
            _ if peer.node_id.is_some() => Ok(()),
            _ => Err(PeerReply::Unsupported("a joining node may only send join requests".into())),
        }
    }

    async fn route(&self, peer: &Hello, request: PeerRequest) -> PeerReply {
        let Self { context, raft_server, client, changes, .. } = self;

        match request {
            PeerRequest::ReadIndex | PeerRequest::ReadIndexInTerm(_) | PeerRequest::Leases(_)
                if let Err(error) = health::check_not_fenced(context) =>
            {
                PeerReply::Unavailable(error.to_string())
            }

            // Consensus
            PeerRequest::Vote(request) => raft_server.vote(peer, request).await,
            PeerRequest::PreVote(request) => raft_server.pre_vote(peer, request).await,
            PeerRequest::TransferLeader(request) => raft_server.take_over(peer, request).await,
            PeerRequest::ReadIndex => raft_server.read_index(peer, None).await,
            PeerRequest::ReadIndexInTerm(term) => raft_server.read_index(peer, Some(term)).await,
            PeerRequest::Term => raft_server.term(peer),
            PeerRequest::ProbeLeader => raft_server.probe_leader(),
            PeerRequest::HasEntry(question) => raft_server.has_entry(question),
            PeerRequest::CompareEntry(vote, digest) => raft_server.compare(peer, vote, digest),

            // Membership
            PeerRequest::Join(_) | PeerRequest::Replace(_) | PeerRequest::JoinAtMinimum { .. } => {
                Box::pin(requests::join(context, client, changes, peer, request)).await
            }
            PeerRequest::ServiceVersion => {
                PeerReply::ServiceVersion(context.config.service_version)
            }
            PeerRequest::Release(id) => requests::release(context, changes, id).await,
            PeerRequest::Announce(_)
            | PeerRequest::Promote(_)
            | PeerRequest::Remove(_)
            | PeerRequest::FinishUpgrade
            | PeerRequest::Transfer(_) => changes.submit_change(request).await,
            PeerRequest::Identify => Box::pin(fence::identify(context, peer.node_id)).await,
            PeerRequest::Lineage => PeerReply::Lineage(fence::own_lineage(context)),
            PeerRequest::Claim(claim) => fence::answer_claim(context, claim),
            PeerRequest::Introduce(_) | PeerRequest::CreateCluster(_) => PeerReply::Done,
            PeerRequest::Gossip(entries) => self.gossip.answer(peer.node_id, entries),
            PeerRequest::OldGossip { from, .. } => self.gossip.answer_old(peer.node_id, &from),

            // The other subjects
            PeerRequest::Ping => PeerReply::Pong(Box::new(health::pong(context))),
            PeerRequest::Leases(queries) => self.leases.answer(queries).await,
            PeerRequest::RecordedHash(index) => {
                PeerReply::RecordedHash(compare::own_hash(context, index).await)
            }
            PeerRequest::Unarchived { first, payloads } => {
                self.unarchived.clone().answer(first, payloads).await
            }
            PeerRequest::ConfiguredVoters => PeerReply::ConfiguredVoters(context.config.voters),
            PeerRequest::Host(request) => context.host.reply(&request),
        }
    }
}
