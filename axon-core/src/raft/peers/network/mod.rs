//! openraft's network, implemented on a transport: pipelined appends, votes and snapshots.
//!
//! Each follower has its own replication channel. Appends are sent on it without waiting for their
//! replies, which arrive in order. Heartbeats and votes use the control lane, so that they never
//! wait behind a batch.
//!
//! A follower takes equal log ids for equal entries. So before an append builds on entries that
//! this connection has not sent, the follower compares the last of them with its own
//! ([`history`](crate::raft::engine::history)).

mod marks;
mod pipeline;

pub(crate) use marks::ReplicationMarks;

use super::message::{self, PeerReply, PeerRequest};
use super::{Peers, Proof};
use crate::deadlines::APPEND_DEADLINE;
use crate::error::TransportError;
use crate::raft::engine::log::Log;
use crate::raft::engine::plausible::check_term;
use crate::raft::engine::snapshot::{self, SnapshotCounters};
use crate::raft::engine::types::{TypeConfig, Vote};
use crate::runtime::{self, Backoff};
use crate::transport::{Channel, Lane, rpc};
use crate::types::{Member, NodeId};
use futures_util::future::try_join;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use openraft::alias::SnapshotOf;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{
    NetBackoff, NetSnapshot, NetStreamAppend, NetTransferLeader, NetVote, RPCOption,
};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RaftNetworkFactory};
use pipeline::Pipeline;
use std::future::Future;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// The most unacknowledged appends to one follower: more than are sent within a long round trip.
const PIPELINE_APPENDS_MAX: usize = 256;
/// The slowest link. An append counts as sent when it is in the buffers of the kernel and of
/// proxies, so most of it may still be on its way.
const LINK_BYTES_PER_SECOND_MIN: f64 = 256.0 * 1024.0;
/// The delay after a failed snapshot. The cause, such as a full disk, tends to last.
const SNAPSHOT_BACKOFF: Backoff =
    Backoff { min: Duration::from_millis(100), max: Duration::from_secs(5) };
/// The pause before an unreachable peer is tried again. It is short, so that a restarted peer is
/// found quickly; the dial itself has a deadline.
const REDIAL_INTERVAL: Duration = Duration::from_millis(100);
/// How long after its last leader a replica counts as part of a majority: several elections.
const GONE_ON_WITHIN: Duration = Duration::from_secs(10);
/// How long a request that waits for syncs may take. Repeating it would not make a disk faster, so
/// this only ends the requests that nobody answers.
pub(crate) const SYNC_DEADLINE: Duration = Duration::from_mins(1);

type Result<T> = std::result::Result<T, RPCError<TypeConfig>>;
/// A follower's encoded answer to an append.
type Answer = std::result::Result<bytes::Bytes, TransportError>;
type Appends<'a> = BoxStream<'a, Result<AppendResult<TypeConfig>>>;

/// Creates the connections of one replica for openraft.
pub(crate) struct NetworkFactory {
    pub(crate) peers: Arc<Peers>,
    pub(crate) log: Log,
    pub(crate) marks: Arc<ReplicationMarks>,
    pub(crate) snapshots: Arc<SnapshotCounters>,
}

impl RaftNetworkFactory<TypeConfig> for NetworkFactory {
    type Network = PeerConnection;

    async fn new_client(&mut self, target: u64, node: &Member) -> PeerConnection {
        PeerConnection::new(self, target, node, Lane::Replication)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Member) -> PeerConnection {
        PeerConnection::new(self, target, node, Lane::Control)
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &Member) -> PeerConnection {
        PeerConnection::new(self, target, node, Lane::Snapshot)
    }
}

/// The connection to one peer on one lane.
pub(crate) struct PeerConnection {
    peers: Arc<Peers>,
    log: Log,
    marks: Arc<ReplicationMarks>,
    snapshots: Arc<SnapshotCounters>,
    id: NodeId,
    /// The peer's address when openraft created this connection.
    original_address: String,
    lane: Lane,
    failed_snapshots: u32,
    /// The last entry that the peer has acknowledged on this connection, or had reported as durable
    /// before.
    acknowledged: Option<u64>,
    /// The last entry that the peer has compared or was sent, since the last failure.
    compared: Option<u64>,
    /// Whether the peer is pinged after the next conflict, to learn where its log ends.
    needs_log_check: bool,
    /// How many appends may be unacknowledged. After a failure it doubles with each round trip, as
    /// in TCP's slow start (RFC 5681, section 3.1).
    window: usize,
    /// Reused by the next stream of appends, and dropped after any error. The lock only makes the
    /// type `Sync`, as openraft requires.
    channel: Mutex<Option<Channel>>,
}

impl PeerConnection {
    fn new(factory: &NetworkFactory, target: u64, node: &Member, lane: Lane) -> Self {
        // A new leader may refill the log of a peer before a ping has shown its rollback.
        let durable_index = factory.peers.rollbacks().durable_index(NodeId(target));

        Self {
            peers: factory.peers.clone(),
            log: factory.log.clone(),
            marks: factory.marks.clone(),
            snapshots: factory.snapshots.clone(),
            id: NodeId(target),
            original_address: node.peer_address.clone(),
            lane,
            failed_snapshots: 0,
            acknowledged: (durable_index > 0).then_some(durable_index),
            compared: None,
            needs_log_check: durable_index > 0,
            window: PIPELINE_APPENDS_MAX,
            channel: Mutex::default(),
        }
    }

    /// Returns the peer's current address, which gossip may know before the membership does.
    fn address(&self) -> String {
        self.peers.address(self.id).unwrap_or_else(|| self.original_address.clone())
    }

    fn channel(&mut self) -> &mut Option<Channel> {
        self.channel.get_mut().expect("nobody holds the lock")
    }

    async fn dial(&self, lane: Lane) -> Result<Channel> {
        self.peers.dial(self.id, &self.address(), lane).await.map_err(rpc_error)
    }

    async fn ask(&self, request: &PeerRequest, deadline: Duration) -> Result<PeerReply> {
        self.peers.ask(self.id, &self.address(), request, deadline).await.map_err(rpc_error)
    }

    async fn heartbeat(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendResult<TypeConfig>> {
        // A heartbeat follows the last entry that the peer has acknowledged.
        self.acknowledged = request.prev_log_id.map(|id| id.index);

        let client = self.peers.client(self.id, &self.address());
        self.marks.announce_commit(request.leader_commit);
        let frame = message::encode_heartbeat(&request, self.peers.is_acknowledged());
        let deadline = self.peers.deadline_for(self.id, self.peers.timing().heartbeat_deadline());
        let reply = client.request(frame, deadline).await.map_err(rpc_error)?;

        match rpc::decode(&reply).map_err(rpc_error)? {
            PeerReply::Appended(bytes) => self.process_result(request.vote.leader_id.term, &bytes),
            other => Err(unexpected(&other)),
        }
    }

    /// Waits for the answer to an append of `bytes`, which has been the oldest one `since` then.
    async fn next_answer(&self, channel: &mut Channel, bytes: usize, since: Instant) -> Answer {
        // A follower reports a slow sync while it runs, so this may move.
        let deadline =
            || since + transfer_time(bytes) + APPEND_DEADLINE.max(self.peers.append_time(self.id));

        loop {
            if let Ok(frame) = tokio::time::timeout_at(deadline(), channel.stream.next()).await {
                return frame.unwrap_or_else(|| Err(TransportError::closed("by the follower")));
            }
            if runtime::now() >= deadline() {
                return Err(TransportError::Timeout { waited: since.elapsed() });
            }
        }
    }

    /// Decodes the result of an append of the leader of `term`, and records what the peer has
    /// acknowledged. Fails if the peer was rolled back, that is, has lost such an entry.
    fn process_result(&mut self, term: u64, frame: &[u8]) -> Result<AppendResult<TypeConfig>> {
        let mut result = message::decode_appended(frame).map_err(malformed)?;
        match &mut result {
            Ok(matched) => self.acknowledged = self.acknowledged.max(matched.map(|id| id.index)),
            Err(AppendError::HigherVote(vote)) => *vote = self.check_vote(term, *vote)?,
            Err(AppendError::Conflict { log_id, .. }) => {
                // The peer no longer has an entry that it has acknowledged.
                if Some(log_id.index) <= self.acknowledged {
                    self.peers.rollbacks().record_rollback(self.id);
                }
            }
        }

        self.check_not_rolled_back()?;
        Ok(result)
    }

    /// Checks the `vote` in the peer's reply to a request in `term`, and returns the one to pass
    /// on. openraft would adopt a vote for its own id, and so lead in the term of its twin.
    fn check_vote(&self, term: u64, vote: Vote) -> Result<Vote> {
        check_term(term, &vote).map_err(malformed)?;
        if !self.log.history().lacks_own_vote(self.peers.myself().id, &vote) {
            return Ok(vote);
        }

        // This replica may have been restored, and have gone on with a majority. The peer was then
        // left behind, without a leader, and stops once the majority has passed its term.
        let has_gone_on = self.peers.contact().is_within(GONE_ON_WITHIN);
        let report = self.peers.alive_report(self.id);
        let report = report.filter(|report| report.pong.health.term >= vote.leader_id.term);
        let has_leader = report.map(|report| report.pong.health.leader.is_some());

        if has_gone_on && has_leader == Some(false) {
            let nobody = 0;
            return Ok(Vote::new(vote.leader_id.term, nobody));
        }
        if !has_gone_on || has_leader == Some(true) {
            self.peers.rollbacks().record_proof(Proof::Superseded(self.id));
        }
        Err(Unreachable::from_string("the peer has a vote that this replica lacks").into())
    }

    /// Fails unless the peer agrees with the entries that `append` builds on.
    async fn compare_entries(&self, append: &AppendEntriesRequest<TypeConfig>) -> Result<()> {
        let previous = append.prev_log_id.filter(|id| Some(id.index) > self.compared);
        let Some(digest) = previous.and_then(|id| self.log.digest_up_to(id.index)) else {
            return Ok(());
        };

        let request = PeerRequest::CompareEntry(append.vote.into(), digest);
        match self.ask(&request, APPEND_DEADLINE).await? {
            // An older version makes no such check.
            PeerReply::Done | PeerReply::Unsupported(_) => Ok(()),
            other => Err(Unreachable::from_string(format!("unexpected reply: {other:?}")).into()),
        }
    }

    /// Opens the channel for appends, of which `first` is the first one.
    async fn open(&self, first: &AppendEntriesRequest<TypeConfig>) -> Result<Channel> {
        // A request to a silent peer may wait on a dead connection, while a new one succeeds.
        if !self.peers.is_alive(self.id) {
            let channel = self.dial(self.lane).await?;
            return self.compare_entries(first).await.map(|()| channel);
        }

        let (channel, ()) = try_join(self.dial(self.lane), self.compare_entries(first)).await?;
        Ok(channel)
    }

    /// Fails if the peer was rolled back, so that its answer does not count.
    fn check_not_rolled_back(&self) -> Result<()> {
        if self.peers.rollbacks().is_rolled_back(self.id) {
            return Err(Unreachable::from_string("the peer was rolled back").into());
        }
        Ok(())
    }
}

/// Returns how long `bytes` may take on the slowest link.
pub(crate) fn transfer_time(bytes: usize) -> Duration {
    Duration::from_secs_f64(bytes as f64 / LINK_BYTES_PER_SECOND_MIN)
}

fn rpc_error(error: TransportError) -> RPCError<TypeConfig> {
    match error {
        TransportError::Unreachable { .. } | TransportError::Refused { .. } => {
            Unreachable::from_string(error).into()
        }
        other => NetworkError::from_string(other).into(),
    }
}

fn malformed(reason: String) -> RPCError<TypeConfig> {
    rpc_error(TransportError::Malformed { reason })
}

fn unexpected(reply: &PeerReply) -> RPCError<TypeConfig> {
    NetworkError::from_string(format!("unexpected reply: {reply:?}")).into()
}

impl NetStreamAppend<TypeConfig> for PeerConnection {
    fn stream_append<S>(
        &mut self,
        mut input: S,
        _option: RPCOption,
    ) -> BoxFuture<'_, Result<Appends<'_>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        async move {
            // openraft sends each heartbeat as a stream of one append.
            if self.lane == Lane::Control {
                let Some(request) = input.next().await else { return Ok(stream::empty().boxed()) };
                let answer = self.heartbeat(request).await?;
                return Ok(stream::once(async { Ok(answer) }).boxed());
            }

            let channel = self.channel().take();
            let pipeline = Pipeline::new(self, channel, input);
            let answers = stream::unfold(pipeline, |mut pipeline| async move {
                pipeline.next().await.map(|answer| (answer, pipeline))
            });
            Ok(answers.boxed())
        }
        .boxed()
    }
}

impl NetVote<TypeConfig> for PeerConnection {
    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>> {
        let vote = rpc.vote;
        let request = &PeerRequest::Vote(rpc.into());
        match self.ask(request, SYNC_DEADLINE).await? {
            PeerReply::Vote(reply) => {
                let mut response = VoteResponse::from(reply);
                response.vote = self.check_vote(vote.leader_id.term, response.vote)?;
                self.check_not_rolled_back()?;
                Ok(response)
            }
            other => Err(unexpected(&other)),
        }
    }
}

impl NetTransferLeader<TypeConfig> for PeerConnection {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>> {
        match self.ask(&PeerRequest::TransferLeader(request.into()), SYNC_DEADLINE).await? {
            PeerReply::Transferred(Ok(())) => Ok(Ok(())),
            // openraft only logs a rejection, as it does any other error.
            PeerReply::Transferred(Err(reason)) => Err(NetworkError::from_string(reason).into()),
            other => Err(unexpected(&other)),
        }
    }
}

impl NetSnapshot<TypeConfig> for PeerConnection {
    type SnapshotData = snapshot::SnapshotData;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<TypeConfig, snapshot::SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> std::result::Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let channel = self.dial(Lane::Snapshot).await?;
        let begun = runtime::now();
        let sending = async {
            let address = self.address();
            let redial = || self.peers.dial(self.id, &address, Lane::Snapshot);
            let sent = snapshot::send(channel, redial, vote, snapshot).await;

            // Pause here, because a longer `REDIAL_INTERVAL` would also delay the dial of a follower
            // that has restarted.
            if sent.is_err() {
                self.failed_snapshots += 1;
                tokio::time::sleep(SNAPSHOT_BACKOFF.delay(self.failed_snapshots)).await;
            }
            sent
        };

        let (mut response, bytes) = tokio::select! {
            closed = cancel => return Err(closed.into()),
            sent = sending => sent.map_err(rpc_error)?,
        };
        response.vote = self.check_vote(vote.leader_id.term, response.vote)?;
        self.check_not_rolled_back()?;

        self.snapshots.record_sent(self.id, bytes, begun.elapsed());
        Ok(response)
    }
}

impl NetBackoff<TypeConfig> for PeerConnection {
    fn backoff(&self) -> Option<openraft::network::Backoff> {
        Some(openraft::network::Backoff::new(std::iter::repeat(REDIAL_INTERVAL)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::raft::engine::entry::log_id;
    use crate::raft::engine::log::tests::empty_log;
    use crate::raft::engine::types::Entry;
    use crate::raft::peers::Myself;
    use crate::transport::memory::MemNetwork;
    use crate::types::ClusterId;
    use bytes::Bytes;
    use futures_util::{SinkExt, sink};
    use openraft::EntryPayload;
    use pipeline::PIPELINE_APPENDS_MIN;
    use std::cell::Cell;

    fn connection() -> PeerConnection {
        let myself = Myself {
            boot: 0,
            cluster_id: ClusterId(7),
            id: NodeId(1),
            name: "n1".into(),
            peer_address: "n1".into(),
        };
        let transport = Arc::new(MemNetwork::new().transport("n1"));
        let peers = Arc::new(Peers::new(myself, transport, &Config::default()));

        let factory = NetworkFactory {
            marks: Arc::default(),
            peers,
            log: empty_log(),
            snapshots: Arc::default(),
        };
        PeerConnection::new(&factory, 2, &Member::default(), Lane::Replication)
    }

    fn empty_append() -> AppendEntriesRequest<TypeConfig> {
        AppendEntriesRequest {
            vote: Vote::new(2, 1),
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        }
    }

    /// Sends an endless backlog on a channel that breaks after `replies` acknowledgments. Returns
    /// the number of appends that the break loses.
    async fn lost_appends(connection: &mut PeerConnection, replies: usize) -> usize {
        let answers = stream::iter(0..=replies).then(move |number| async move {
            tokio::time::sleep(Duration::from_millis(1)).await;
            if number == replies {
                return Err(TransportError::closed("connection reset"));
            }
            Ok(message::encode_appended(&Ok(None)))
        });
        let sink = sink::drain().sink_map_err(|never| match never {});
        let channel = Channel::new(Box::pin(sink), Box::pin(answers));

        let sent = Cell::new(0_usize);
        let input = stream::repeat_with(|| {
            sent.set(sent.get() + 1);
            empty_append()
        });

        let mut pipeline = Pipeline::new(connection, Some(channel), input);
        while pipeline.next().await.is_some() {}

        sent.get() - replies
    }

    #[tokio::test(start_paused = true)]
    async fn the_window_shrinks_after_a_break_and_grows_with_each_acknowledgment() {
        let mut connection = connection();

        assert_eq!(lost_appends(&mut connection, 0).await, PIPELINE_APPENDS_MAX);
        assert_eq!(lost_appends(&mut connection, 0).await, PIPELINE_APPENDS_MIN);
        assert_eq!(lost_appends(&mut connection, 10).await, PIPELINE_APPENDS_MIN + 10);
        assert_eq!(lost_appends(&mut connection, 1_000).await, PIPELINE_APPENDS_MAX);
    }

    /// Passes appends to a follower, each at its millisecond and with so many entries. Returns the
    /// same two numbers for the appends that are sent.
    async fn sent_appends(
        connection: &mut PeerConnection,
        appends: &[(u64, u64)],
    ) -> Vec<(u64, u64)> {
        let begun = runtime::now();
        let sent = Arc::new(Mutex::new(Vec::new()));
        let sink = sink::unfold(sent.clone(), move |sent, frame| async move {
            let entries = message::decode_append(frame).expect("it is an append").entries;
            runtime::lock(&sent).push((begun.elapsed().as_millis() as u64, entries.len() as u64));
            Ok(sent)
        });
        let channel = Channel::new(Box::pin(sink), Box::pin(stream::pending()));

        let input = stream::iter(appends).then(async |(millis, entries)| {
            tokio::time::sleep_until(begun + Duration::from_millis(*millis)).await;
            let blank = |index| Entry { log_id: log_id(2, index), payload: EntryPayload::Blank };
            AppendEntriesRequest { entries: (0..*entries).map(blank).collect(), ..empty_append() }
        });
        let input = Box::pin(input.chain(stream::pending()));

        // The follower never answers, so this ends at the deadline of the first append.
        Pipeline::new(connection, Some(channel), input).next().await;
        runtime::lock(&sent).clone()
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_index_waits_briefly_for_the_next_entries_in_a_series_of_writes() {
        let single_writes = [(0, 1), (1, 0), (5, 1), (6, 0)];
        let series = [(0, 1), (1, 1), (1, 0), (2, 1), (2, 0)];

        assert_eq!(sent_appends(&mut connection(), &single_writes).await, single_writes);
        assert_eq!(
            sent_appends(&mut connection(), &series).await,
            [(0, 1), (1, 1), (2, 1), (4, 0)]
        );

        let mut serving = connection();
        serving.peers.client(serving.id, "n2");
        serving.peers.record_call(serving.id);
        assert_eq!(sent_appends(&mut serving, &series).await, series);
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_append_has_the_time_that_a_slow_link_needs() {
        // 15 MB take half a minute at 4 Mbit/s.
        for (bytes, is_answered) in [(15_000_000, true), (1_000, false)] {
            let answer = async {
                tokio::time::sleep(Duration::from_secs(30)).await;
                Ok(Bytes::new())
            };
            let sink = sink::drain().sink_map_err(|never| match never {});
            let mut channel = Channel::new(Box::pin(sink), Box::pin(stream::once(answer)));

            let answer = connection().next_answer(&mut channel, bytes, runtime::now()).await;
            assert_eq!(answer.is_ok(), is_answered);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn later_appends_do_not_extend_the_deadline_of_the_oldest_one() {
        let sink = sink::drain().sink_map_err(|never| match never {});
        let silent = Channel::new(Box::pin(sink), Box::pin(stream::pending()));
        let trickle = stream::repeat(()).then(async |()| {
            tokio::time::sleep(Duration::from_secs(1)).await;
            empty_append()
        });

        let mut connection = connection();
        let mut pipeline = Pipeline::new(&mut connection, Some(silent), Box::pin(trickle));
        let answer = tokio::time::timeout(2 * APPEND_DEADLINE, pipeline.next()).await;
        assert!(matches!(answer, Ok(Some(Err(_)))));
    }
}
