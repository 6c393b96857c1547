//! Receives a snapshot from a leader and installs it.

use super::RaftServer;
use crate::deadlines::SNAPSHOT_REFUSED_FOR;
use crate::error::TransportError;
use crate::mvcc::transfer::SnapshotSink;
use crate::raft::engine::snapshot::incoming::{
    Permitted, ReceivePermit, RefusedSnapshot, TransferId,
};
use crate::raft::engine::snapshot::{SnapshotData, SnapshotHeader, SnapshotReply, failed, meta};
use crate::raft::engine::types::{LogId, TypeConfig, Vote};
use crate::runtime::{self, Pace, Pacer, codec, lock};
use crate::transport::{Channel, with_io_deadline};
use crate::types::NodeId;
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use openraft::alias::SnapshotOf;
use openraft::raft::SnapshotResponse;
use openraft::rt::WatchReceiver;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// The disk space that a snapshot leaves free, for the log.
const FREE_BYTES_MIN: u64 = 2 << 20;

/// Receives a snapshot, installs it, and sends the result back.
pub(crate) async fn receive_snapshot(
    server: &Arc<RaftServer>,
    leader: Option<NodeId>,
    mut channel: Channel,
) -> Result<(), TransportError> {
    let id = TransferId { leader, header: next_frame(&mut channel).await? };
    let Err(mut channel) = server.incoming_snapshots.reconnect(&id, channel) else {
        return Ok(());
    };

    let reply = match receive_and_install(server, &id, &mut channel).await {
        Ok(response) => SnapshotReply::Installed(response.vote.into()),
        Err(error) => {
            tracing::warn!("a snapshot was not installed: {error}");
            SnapshotReply::Failed(error.to_string())
        }
    };
    with_io_deadline(channel.sink.send(codec::encode(&reply))).await??;

    // Closing a connection with unread chunks resets it, which could discard the reply.
    with_io_deadline(async { while let Some(Ok(_)) = channel.stream.next().await {} }).await
}

async fn receive_and_install(
    server: &RaftServer,
    id: &TransferId,
    channel: &mut Channel,
) -> Result<SnapshotResponse<TypeConfig>, TransportError> {
    let begun = runtime::now();
    server.raft.check_not_removed(id.leader).map_err(failed)?;
    let header: SnapshotHeader = codec::decode(&id.header).map_err(failed)?;
    let vote = Vote::from(header.vote);
    let meta = meta(&header.position).map_err(failed)?;
    server.raft.plausibility().check(id.leader, &vote, &meta.last_log_id).map_err(failed)?;
    check_consistent(server, &vote, meta.last_log_id)?;
    server.vet(&vote, [meta.last_log_id, None]).await.map_err(failed)?;

    let last = meta.last_log_id;
    let install = async |snapshot| {
        let snapshot = SnapshotOf::<TypeConfig, _> { meta, snapshot };
        server.raft.core.install_full_snapshot(vote, snapshot).await.map_err(failed)
    };

    // The leader repeats a snapshot until it is acknowledged, for instance after a lost reply.
    // openraft checks the vote, and replies once the entries are durable here.
    if committed(server) >= last {
        return install(SnapshotData::Covered).await;
    }

    let permit = with_io_deadline(server.incoming_snapshots.begin(vote)).await?;
    let permit = permit.ok_or_else(|| failed("a newer leader is already sending a snapshot"))?;

    // The previous transfer has now released its disk space, or installed this very snapshot.
    if committed(server) >= last {
        return install(SnapshotData::Covered).await;
    }
    let attempt = FitAttempt::begin(server, header.bytes)?;
    let (snapshot, bytes) = load(server, id, channel, &header, attempt, permit).await?;

    // More may have been committed during the transfer.
    check_consistent(server, &vote, last)?;
    let installed = install(snapshot).await?;
    server.snapshots.record_received(bytes, begun.elapsed());
    Ok(installed)
}

/// Loads the chunks of a snapshot beside the state, and verifies them. Returns the snapshot and the
/// number of bytes received.
async fn load(
    server: &RaftServer,
    id: &TransferId,
    channel: &mut Channel,
    header: &SnapshotHeader,
    attempt: FitAttempt,
    permit: ReceivePermit,
) -> Result<(SnapshotData, u64), TransportError> {
    // The permit moves to each blocking thread along with the sink. So it stays taken while that
    // thread works, even if this future is dropped.
    let store = server.state_store.clone();
    let cluster_id = server.raft.peers.myself().cluster_id;
    let reader = server.raft.state.clone();
    let open = move || {
        let sink = SnapshotSink::begin(&*store, Some(cluster_id));
        sink.map(|sink| Permitted { data: sink.following(reader.view().last_changes()), permit })
    };
    let mut sink = runtime::blocking(open).await.map_err(failed)?;

    let mut reconnections = server.incoming_snapshots.reconnections(id.clone());
    request_chunks(channel, &mut sink.data).await;

    let mut bytes = 0;
    loop {
        let chunk = tokio::select! {
            biased;
            () = sink.permit.superseded() => return Err(failed("superseded by a newer snapshot")),
            chunk = next_chunk(channel, &mut reconnections, &mut sink.data) => chunk?,
        };
        server.raft.check_not_removed(id.leader).map_err(failed)?;
        if chunk.is_empty() {
            break;
        }

        // Chunks lower the free space as they are written, so only the minimum is needed.
        if !attempt.has_space(server, server.disk_guard.free_bytes()) {
            drop(sink.data);
            return Err(attempt.abort(server));
        }
        bytes += chunk.len() as u64;
        server.incoming_snapshots.received_bytes.fetch_add(chunk.len() as u64, Ordering::Relaxed);

        // This replica has nothing more urgent to do than to catch up.
        let store_chunk = move || sink.try_map(|mut data| data.take_chunk(&chunk).map(|()| data));
        let pacer = Pacer::at(Pace::Full);
        sink = runtime::blocking(move || pacer.run(store_chunk)).await.map_err(failed)?;
    }

    let verify = move || sink.try_map(SnapshotSink::verify);
    let verified = match runtime::blocking(verify).await {
        Err(error) if error.is_disk_full() => return Err(attempt.abort(server)),
        verified => verified.map_err(failed)?,
    };
    if *verified.data.position() != header.position {
        return Err(failed("the snapshot's log position does not match its header"));
    }
    if let Some(revision) = verified.data.lost_revision() {
        let difference = format!("its snapshot lacks the writes of revision {revision}");
        return Err(failed(server.reject_history(&header.vote.into(), difference)));
    }
    Ok((SnapshotData::Verified(Box::new(verified.data), Some(verified.permit)), bytes))
}

/// An attempt to fit a snapshot on the disk. Until it is installed, a snapshot takes space in
/// addition to the state.
#[derive(Clone, Copy)]
struct FitAttempt {
    /// The bytes of the snapshot's rows. Its files may take more.
    bytes: u64,
    /// The free space beyond `bytes`, while none of the snapshot's files exist.
    spare_bytes: u64,
}

impl FitAttempt {
    /// Fails unless the disk may have space for a snapshot of `bytes`.
    fn begin(server: &RaftServer, bytes: u64) -> Result<Self, TransportError> {
        // The last measurement may still include the files of an interrupted transfer.
        let free =
            server.state_store.free_bytes().unwrap_or_else(|| server.disk_guard.free_bytes());
        let attempt = Self { bytes, spare_bytes: free.saturating_sub(bytes) };

        // Filling the disk again and again would hide from `replica/integrity/repair.rs` how much
        // space there is for a fresh start.
        if let Some(last) = *lock(&server.incoming_snapshots.refused)
            && last.aborted_at.is_some_and(|at| at.elapsed() < SNAPSHOT_REFUSED_FOR)
            && attempt.spare_bytes <= last.spare_bytes.saturating_add(FREE_BYTES_MIN)
        {
            return Err(failed("low on disk space"));
        }

        if !attempt.has_space(server, attempt.spare_bytes) {
            return Err(attempt.refuse(server, None));
        }

        // An earlier refusal no longer holds, and must not make this replica give up its files.
        lock(&server.incoming_snapshots.refused).take_if(|refused| refused.aborted_at.is_none());
        Ok(attempt)
    }

    /// Reports whether the snapshot may continue, if it leaves `spare_bytes` free.
    fn has_space(self, server: &RaftServer, spare_bytes: u64) -> bool {
        let fits = spare_bytes > FREE_BYTES_MIN;

        // A disk that is low keeps its last space for deletes. A snapshot that is smaller than the
        // state may use that space, since it frees more once it is installed.
        let is_smaller = self.bytes < server.raft.state.view().totals().all_bytes();
        fits && (is_smaller || !server.disk_guard.policy().own.is_low())
    }

    /// Refuses a snapshot that has run out of space during its transfer. Its sink must have been
    /// dropped, so that its files are gone.
    fn abort(mut self, server: &RaftServer) -> TransportError {
        // Space that is still missing was taken by something else. The snapshot never had it, and
        // may fit as soon as it is free again.
        if let Some(free) = server.state_store.free_bytes() {
            self.spare_bytes = self.spare_bytes.min(free.saturating_sub(self.bytes));
        }
        self.refuse(server, Some(runtime::now()))
    }

    /// Publishes the refusal, which `replica/health/findings/` reports to operators.
    fn refuse(self, server: &RaftServer, aborted_at: Option<Instant>) -> TransportError {
        let applied = *server.raft.state.applied().borrow();
        let Self { bytes, spare_bytes } = self;
        let refused = RefusedSnapshot { bytes, spare_bytes, aborted_at, applied };
        *lock(&server.incoming_snapshots.refused) = Some(refused);
        failed("low on disk space")
    }
}

fn committed(server: &RaftServer) -> Option<LogId> {
    server.raft.core.metrics().borrow_watched().local_committed
}

/// Fails if the snapshot of the leader with `vote`, which ends at `last`, is of another history.
fn check_consistent(
    server: &RaftServer,
    vote: &Vote,
    last: Option<LogId>,
) -> Result<(), TransportError> {
    // A snapshot has only committed entries, even that of a deposed leader.
    let history = server.raft.log.history();
    let checked = last.map_or(Ok(()), |last| history.check_entry(&last));
    let checked = checked.and_then(|()| history.check_leader(vote, []));
    checked.map_err(|difference| failed(server.reject_history(vote, difference)))
}

/// Tells the leader where to start. If the channel is broken, the next read from it fails.
async fn request_chunks(channel: &mut Channel, sink: &mut SnapshotSink) {
    let request = codec::encode(&SnapshotReply::Continue(sink.rewind()));
    let _ = with_io_deadline(channel.sink.send(request)).await;
}

/// Returns the next chunk for `sink`. Replaces `channel` when the leader reconnects, which it may
/// do before this side notices a break.
async fn next_chunk(
    channel: &mut Channel,
    reconnections: &mut mpsc::Receiver<Channel>,
    sink: &mut SnapshotSink,
) -> Result<Bytes, TransportError> {
    loop {
        *channel = tokio::select! {
            biased;
            Some(next) = reconnections.recv() => next,
            frame = next_frame(channel) => {
                let Err(error) = frame else { return frame };
                tracing::info!(%error, "the snapshot transfer was interrupted");
                with_io_deadline(reconnections.recv()).await?.ok_or(error)?
            }
        };
        request_chunks(channel, sink).await;
    }
}

async fn next_frame(channel: &mut Channel) -> Result<Bytes, TransportError> {
    let frame = with_io_deadline(channel.stream.next()).await?;
    frame.ok_or_else(|| failed("the leader closed the channel"))?
}
