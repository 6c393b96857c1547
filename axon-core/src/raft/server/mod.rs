//! Accepts channels from peers and serves their requests.
//!
//! * The transport connects only trusted replicas. They send a handshake first, and the number of
//!   channels that have not done so is limited.
//! * A peer of another cluster is rejected, with the reason, before any other frame.
//! * A joining node without an identity may only send join requests. A certificate admits one join,
//!   under its node id.
//! * A removed member can only learn that it is removed.
//! * A leader that is fenced serves no calls of its followers, which may not have noticed yet.
//! * Votes and log ids that no cluster reaches are rejected before Raft sees them, and so are those
//!   of another history ([`divergence`]).
//! * Every channel has its own task, and an error ends only that channel.

mod divergence;
mod receive_snapshot;

use super::changes::ChangeQueue;
use super::client::RaftClient;
use super::confirm::{self, TermReport};
use super::disk_guard::{DiskGuard, HoldBypass};
use super::election;
use super::engine::apply::Raft;
use super::engine::members::MemberEntry;
use super::engine::snapshot::SnapshotCounters;
use super::engine::snapshot::incoming::IncomingSnapshots;
use super::engine::types::{TypeConfig, without_log};
use super::health::Health;
use super::health::files::RefusedSnapshot;
use super::leader::LeaderClient;
use super::leader_writer::LeaderWriter;
use super::lease::client::LeaseClient;
use super::peers::Peers;
use super::peers::gossip_link::GossipLink;
use super::peers::host::HostHooks;
use super::peers::join_requests::JoinRequests;
use super::peers::message::{self, BatchReply, Control, PeerReply, PeerRequest};
use super::peers::votes::{RequestVote, TimeoutNow};
use super::probe;
use super::reader::RaftReader;
use super::unarchived::Unarchived;
use crate::config::Config;
use crate::deadlines::READ_INDEX_DEADLINE;
use crate::error::{RefusalCode, TransportError};
use crate::fencing::Claim;
use crate::mvcc::StateReader;
use crate::runtime::{self, TaskSet, codec};
use crate::status::events::{EventBuffer, EventKind};
use crate::storage::StateStore;
use crate::transport::rpc::{self, Handler, Hello, Refusal};
use crate::transport::unauthenticated::Unauthenticated;
use crate::transport::{Channel, FrameStream, Lane, with_io_deadline};
use crate::types::NodeId;
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt, stream};
use openraft::raft::AppendEntriesRequest;
use receive_snapshot::receive;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;

/// How long a peer may take to send its handshake.
const HELLO_DEADLINE: Duration = Duration::from_secs(5);
/// The most channels before their handshake. A replica has at most a few dozen peers.
const UNAUTHENTICATED_MAX: usize = 128;
/// The most concurrent requests of one peer.
const REQUESTS_IN_FLIGHT_MAX: usize = 1024;
/// How long the Raft core may take to process a heartbeat. The sender gives up sooner.
const HEARTBEAT_DEADLINE: Duration = Duration::from_secs(5);
/// The most addresses of members in the reply to a join request.
const ADDRESSES_MAX: usize = 16;

/// Serves the requests of peers.
pub(super) struct PeerServer {
    pub(super) core: Raft,
    pub(super) raft: Arc<RaftReader>,
    pub(super) health: Arc<Health>,
    pub(super) client: Arc<RaftClient>,
    pub(super) changes: Arc<ChangeQueue>,
    pub(super) leader_client: Arc<LeaderClient>,
    pub(super) writer: Arc<LeaderWriter>,
    pub(super) lease_client: Arc<LeaseClient>,
    pub(super) reader: StateReader,
    pub(super) state_store: Arc<dyn StateStore>,
    pub(super) peers: Arc<Peers>,
    pub(super) disk_guard: Arc<DiskGuard>,
    pub(super) snapshots: Arc<SnapshotCounters>,
    pub(super) incoming_snapshots: Arc<IncomingSnapshots>,
    pub(super) join_requests: Arc<JoinRequests>,
    pub(super) gossip: Arc<GossipLink>,
    pub(super) unarchived: Arc<Unarchived>,
    pub(super) host: HostHooks,
    pub(super) config: Arc<Config>,
    pub(super) events: Arc<EventBuffer>,
    pub(super) tasks: TaskSet,
    /// The last leader or candidate that was [vetted](Self::vet), with its term.
    pub(super) vetted: Mutex<Option<(u64, NodeId)>>,
    /// Publishes the latest claim of another cluster that this replica is its member.
    pub(super) claims: watch::Sender<Option<Claim>>,
    /// Publishes the last snapshot for which the disk had no space.
    pub(super) refused_snapshot: watch::Sender<Option<RefusedSnapshot>>,
}

/// Accepts channels until the transport is closed.
pub(super) async fn accept(server: Arc<PeerServer>) {
    let mut unauthenticated = Unauthenticated::new(UNAUTHENTICATED_MAX);
    while let Ok(channel) = server.peers.transport.accept().await {
        // A channel has no address, so all of them count as one client, `()`.
        unauthenticated.admit((), accept_peer(server.clone(), channel));
    }
}

/// Accepts the handshake of a member or a joining node, and spawns a task that serves it. The
/// replica ends that task when it stops, so that a stopped replica replies to nobody.
async fn accept_peer(server: Arc<PeerServer>, channel: Channel) {
    match rpc::accept(channel, HELLO_DEADLINE, |hello| answer_hello(&server, hello)).await {
        Ok((peer, channel)) => {
            server.tasks.clone().spawn(async move {
                let member = peer.node_id;
                if let Err(error) = serve(&server, peer, channel).await {
                    tracing::debug!("peer channel closed: {error}");
                }
                if let Some(id) = member {
                    probe::detect_crash(&server.leader_client, id).await;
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
fn answer_hello(server: &PeerServer, hello: &Hello) -> Result<Hello, Refusal> {
    let myself = server.peers.myself();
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

    if let Some(id) = server.removed_id(hello) {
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
    server: &Arc<PeerServer>,
    peer: Hello,
    channel: Channel,
) -> Result<(), TransportError> {
    match peer.lane {
        Lane::Control => rpc::serve(peer, channel, server.clone(), REQUESTS_IN_FLIGHT_MAX).await,
        Lane::Replication => append_entries(server, peer.node_id, channel).await,
        Lane::Snapshot => receive(server, peer.node_id, channel).await,
    }
}

/// Passes a leader's stream of appends to the Raft core, and sends the results back in order.
async fn append_entries(
    server: &Arc<PeerServer>,
    leader: Option<NodeId>,
    channel: Channel,
) -> Result<(), TransportError> {
    let Channel { mut sink, stream, .. } = channel;
    let incoming =
        IncomingAppends { server: server.clone(), leader, stream, bypass: HoldBypass::default() };
    let appends = stream::unfold(incoming, |mut incoming| async move {
        let append = incoming.next().await?;
        Some((append, incoming))
    });

    let mut results = std::pin::pin!(server.core.stream_append(appends));
    while let Some(result) = without_log(results.next()).await {
        let Ok(result) = result else { break };
        tracing::trace!(target: "axon_phases", "append acknowledged");
        with_io_deadline(sink.send(message::encode_appended(&result))).await??;

        if result.is_err() {
            // The leader continues on a new channel, from the last entry that both logs have.
            break;
        }
    }
    Ok(())
}

/// The appends that arrive on one replication channel.
struct IncomingAppends {
    server: Arc<PeerServer>,
    leader: Option<NodeId>,
    stream: FrameStream,
    bypass: HoldBypass,
}

impl IncomingAppends {
    /// Returns the next append once it may enter the log, or `None` if the channel must end.
    async fn next(&mut self) -> Option<AppendEntriesRequest<TypeConfig>> {
        let frame = self.stream.next().await?.ok()?;
        let append = match Self::decode(&self.server, self.leader, frame).await {
            Ok(append) => append,
            Err(reason) => {
                tracing::warn!("rejected an append from a peer: {reason}");
                return None;
            }
        };
        self.server.record_contact(&append);

        let is_admitted = self.server.disk_guard.wait_to_append(&append, &mut self.bypass).await;
        is_admitted.then_some(append)
    }

    async fn decode(
        server: &PeerServer,
        leader: Option<NodeId>,
        frame: Bytes,
    ) -> Result<AppendEntriesRequest<TypeConfig>, String> {
        let append = message::decode_append(frame)?;
        server.check_append(leader, &append).await?;
        Ok(append)
    }
}

#[async_trait]
impl Handler for PeerServer {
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
            self.peers.record_call(id);
        }

        match message {
            Control::Forward { commands, .. } if self.health.check_not_fenced().is_err() => {
                codec::encode(&BatchReply::not_leader(commands.len()))
            }
            Control::Forward { commands, traces } => {
                self.writer.serve_forwarded(commands, &traces, &peer.name).await
            }
            Control::Heartbeat { append, has_quorum } => {
                if let Err(reason) = self.check_append(peer.node_id, &append).await {
                    return codec::encode(&implausible(peer, reason));
                }

                // A leader without a quorum must not keep this replica from campaigning.
                if has_quorum {
                    self.record_contact(&append);
                }
                codec::encode(&self.heartbeat(append).await)
            }
            Control::Request(request) => codec::encode(&self.reply(peer, *request).await),
        }
    }
}

fn implausible(peer: &Hello, reason: String) -> PeerReply {
    tracing::warn!("rejected a message from {}: {reason}", peer.name);
    PeerReply::Refused { reason }
}

fn halted(fatal: impl std::fmt::Display) -> PeerReply {
    PeerReply::Unavailable(format!("this replica has halted: {fatal}"))
}

impl PeerServer {
    /// Returns the id of a peer that was removed.
    fn removed_id(&self, peer: &Hello) -> Option<NodeId> {
        peer.node_id.or(peer.certified).filter(|id| self.raft.is_removed(*id))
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
                | PeerRequest::Claim(_)
                | PeerRequest::Lineage,
            ) => Ok(()),
            _ if peer.node_id.is_some() => Ok(()),
            _ => Err(PeerReply::Unsupported("a joining node may only send join requests".into())),
        }
    }

    /// Refuses a join request with the certificate for `id`, unless that certificate is unused. A
    /// member that has lost its log must not get its id again, and the certificate is valid for no
    /// other id.
    async fn refuse_certified_join(&self, id: NodeId, nonce: u128) -> Option<PeerReply> {
        // A read barrier, so that this replica knows of every id that was assigned or used.
        if let Err(error) = self.client.linearize(self.peers.deadline(READ_INDEX_DEADLINE)).await {
            return Some(PeerReply::Unavailable(error.to_string()));
        }

        let is_unused = self.reader.is_joining_with(id, nonce) && self.raft.member(id).is_none();
        if is_unused { None } else { Some(PeerReply::Removed) }
    }

    /// Checks that `leader` may send this append.
    async fn check_append(
        &self,
        leader: Option<NodeId>,
        append: &AppendEntriesRequest<TypeConfig>,
    ) -> Result<(), String> {
        self.raft.check_not_removed(leader)?;
        self.raft.plausibility().check_append(leader, append)?;
        self.check_history(append)?;
        self.vet(&append.vote, [append.prev_log_id, append.leader_commit]).await
    }

    /// Checks that `peer` may send the vote in `request`, if there is one.
    async fn check_vote(&self, peer: &Hello, request: &PeerRequest) -> Result<(), String> {
        let (vote, last_log_id) = match request {
            PeerRequest::Vote(request) | PeerRequest::PreVote(request) => {
                (request.vote, request.last_log_id)
            }
            PeerRequest::TransferLeader(request) => (request.vote, request.last_log_id),
            PeerRequest::CompareEntry(vote, _) => (*vote, None),
            _ => return Ok(()),
        };
        let vote = vote.into();
        let last_log_id = last_log_id.map(Into::into);
        self.raft.plausibility().check(peer.node_id, &vote, &last_log_id)?;

        // A candidate with an older log may well lack committed entries, and gets no vote anyway.
        let is_up_to_date = last_log_id >= self.raft.history().last;
        let log_ids = [last_log_id, None];
        match request {
            PeerRequest::Vote(_) if is_up_to_date => self.vet(&vote, log_ids).await,
            PeerRequest::PreVote(_) if is_up_to_date => {
                Box::pin(self.check_has_committed(&vote, log_ids)).await
            }
            _ => Ok(()),
        }
    }

    /// Restarts the election timer, unless the sender of `append` was deposed.
    fn record_contact(&self, append: &AppendEntriesRequest<TypeConfig>) {
        if append.vote.leader_id.term >= self.leader_client.term() {
            self.peers.contact().record(runtime::now());
        }
    }

    async fn heartbeat(&self, append: AppendEntriesRequest<TypeConfig>) -> PeerReply {
        self.disk_guard.record_heartbeat(&append);
        self.leader_client.lag.record_heartbeat(&append);

        // A Raft core whose disk is stalled never answers, and requests must not pile up.
        let appended = without_log(self.core.append_entries(append));
        match tokio::time::timeout(HEARTBEAT_DEADLINE, appended).await {
            Ok(Ok(result)) => PeerReply::Appended(message::encode_appended(&result)),
            Ok(Err(_)) => PeerReply::Unavailable("this replica has halted".into()),
            Err(_) => PeerReply::Unavailable("disk I/O is stalled".into()),
        }
    }

    async fn reply(&self, peer: &Hello, request: PeerRequest) -> PeerReply {
        if let (PeerRequest::Join(join) | PeerRequest::Replace(join), Some(id)) =
            (&request, peer.certified)
            && let Some(refusal) = Box::pin(self.refuse_certified_join(id, join.nonce)).await
        {
            return refusal;
        }

        if let Err(reason) = self.check_vote(peer, &request).await {
            return implausible(peer, reason);
        }

        match request {
            PeerRequest::Vote(request) => self.answer_vote(request).await,
            PeerRequest::PreVote(request) => {
                PeerReply::Vote(election::pre_vote(&self.leader_client, &request.into()).into())
            }
            PeerRequest::TransferLeader(request) => self.answer_transfer(request).await,
            PeerRequest::ReadIndex | PeerRequest::ReadIndexInTerm(_) | PeerRequest::Leases(_)
                if let Err(error) = self.health.check_not_fenced() =>
            {
                PeerReply::Unavailable(error.to_string())
            }
            PeerRequest::ReadIndex => self.answer_read_index(None).await,
            PeerRequest::ReadIndexInTerm(term) => {
                self.answer_read_index(peer.node_id.map(|voter| TermReport { voter, term })).await
            }
            PeerRequest::Term if self.is_vetted(peer.node_id) => {
                PeerReply::Term(self.leader_client.log.promised_term())
            }
            PeerRequest::Term => PeerReply::Unavailable("it is not this replica's leader".into()),
            PeerRequest::ProbeLeader => self.answer_probe_leader(),
            PeerRequest::HasEntry(question) => self.answer_has_entry(question),
            PeerRequest::Leases(queries) => match self.lease_client.answer(queries).await {
                Some(answers) => PeerReply::Leases(answers),
                None => self.raft.not_leader(),
            },
            PeerRequest::Host(request) => self.host.reply(&request),
            PeerRequest::Ping => PeerReply::Pong(Box::new(self.health.pong())),
            PeerRequest::RecordedHash(index) => {
                PeerReply::RecordedHash(self.health.state_hash_at(index).await)
            }
            PeerRequest::Join(_) | PeerRequest::Replace(_) => {
                self.answer_join_request(request).await
            }
            PeerRequest::CompareEntry(vote, digest) => self
                .compare_entry(&vote.into(), digest)
                .map_or_else(|reason| implausible(peer, reason), |()| PeerReply::Done),
            PeerRequest::Unarchived { first, payloads } => {
                self.unarchived.clone().answer(first, payloads).await
            }
            PeerRequest::Lineage => PeerReply::Lineage(self.health.lineage()),
            PeerRequest::Identify => Box::pin(self.identify(peer.node_id)).await,
            PeerRequest::Introduce(_) | PeerRequest::CreateCluster(_) => PeerReply::Done,
            PeerRequest::Claim(claim) => {
                self.claims.send_replace(Some(claim));
                PeerReply::Done
            }
            PeerRequest::Gossip { from, message } => {
                self.gossip.forward(from, message);
                PeerReply::Done
            }
            PeerRequest::Release(id) => self.answer_release(id).await,
            PeerRequest::ConfiguredVoters => PeerReply::ConfiguredVoters(self.config.voters),
            PeerRequest::Announce(_)
            | PeerRequest::Promote(_)
            | PeerRequest::Remove(_)
            | PeerRequest::FinishUpgrade
            | PeerRequest::Transfer(_) => self.changes.submit_change(request).await,
        }
    }

    async fn answer_vote(&self, request: RequestVote) -> PeerReply {
        match election::vote(&self.leader_client, request.into()).await {
            Ok(response) => PeerReply::Vote(response.into()),
            Err(error) => halted(error),
        }
    }

    fn answer_probe_leader(&self) -> PeerReply {
        self.peers.contact().suspect();
        PeerReply::Done
    }

    async fn answer_transfer(&self, request: TimeoutNow) -> PeerReply {
        match without_log(self.core.handle_transfer_leader(request.into())).await {
            Ok(result) => PeerReply::Transferred(result.map_err(|error| error.to_string())),
            Err(fatal) => halted(fatal),
        }
    }

    /// Returns the read index, at once if the follower's `report` completes a quorum.
    async fn answer_read_index(&self, report: Option<TermReport>) -> PeerReply {
        if !self.raft.is_leader() {
            return self.raft.not_leader();
        }

        if let Some(report) = report
            && let Some(index) = confirm::read_index_with(&self.leader_client, report)
        {
            return PeerReply::ReadIndex(index.0);
        }

        match self.client.read_index(self.peers.deadline(READ_INDEX_DEADLINE)).await {
            Ok(index) => PeerReply::ReadIndex(index.0),
            Err(error) => PeerReply::Unavailable(error.to_string()),
        }
    }

    /// Returns the identity of this replica, if it works. A copy of it halts for good on that
    /// reply, so a process whose volume was taken away must not give it.
    async fn identify(&self, sender: Option<NodeId>) -> PeerReply {
        let seems_to_work = self.peers.contact().last().is_some()
            && self.health.paused().is_none()
            && self.health.fault().is_none();
        if !seems_to_work || !self.leader_client.log.can_sync().await {
            return PeerReply::Unavailable("this replica has no leader, or cannot write".into());
        }

        let myself = self.peers.myself();
        if sender == Some(myself.id) {
            let text = format!(
                "a second process was started as {} (id {}) from a copy of this replica's data \
                 directory: the copy will halt",
                myself.name, myself.id
            );
            self.events.record(EventKind::DuplicateIdentity, text);
        }
        PeerReply::Identity { id: myself.id, peer_address: myself.peer_address.clone() }
    }

    /// Notes that the member `id` is shutting down, and moves its vote if this replica leads.
    async fn answer_release(&self, id: NodeId) -> PeerReply {
        // From now on, the last report of that member says that it is shutting down.
        if self.peers.report(id).is_none_or(|report| !report.pong.is_stopping)
            && let Some(entry) = self.raft.member(id)
        {
            self.peers.ping_member(&entry).await;
        }
        self.changes.submit_change(PeerRequest::Release(id)).await
    }

    /// Returns the reply to a join request. The leader assigns an id. Any other member returns the
    /// addresses of the rest, since the joining node may know only this one.
    async fn answer_join_request(&self, request: PeerRequest) -> PeerReply {
        if let PeerRequest::Join(join) | PeerRequest::Replace(join) = &request {
            self.join_requests.record(&join.member);
        }
        match self.changes.submit_change(request).await {
            PeerReply::NotLeader(leader) => PeerReply::Elsewhere {
                leader: leader.map(|(_, address)| address),
                members: self.other_addresses(),
            },
            reply => reply,
        }
    }

    /// Returns the addresses of the other members; those of alive members come first.
    fn other_addresses(&self) -> Vec<String> {
        let mut alive = Vec::new();
        let mut silent = Vec::new();
        for MemberEntry { id, member, .. } in self.raft.members() {
            let address = self.peers.address_of(id, &member);
            if id == self.raft.id() || address.is_empty() {
                continue;
            }

            if self.peers.is_alive(id) {
                alive.push(address);
            } else {
                silent.push(address);
            }
        }

        alive.sort();
        silent.sort();
        alive.into_iter().chain(silent).take(ADDRESSES_MAX).collect()
    }
}
