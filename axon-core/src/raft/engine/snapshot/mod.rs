//! Snapshots. The last checkpoint is the snapshot, so building one is O(1), and sending one streams
//! its rows.
//!
//! Each transfer has its own channel. The leader sends a [`SnapshotHeader`], and the follower
//! replies with the point at which to start. The leader then sends the chunks of
//! [`transfer`](crate::mvcc::transfer) and an empty frame, and the follower sends its final
//! [`SnapshotReply`]. If it does not need the snapshot or cannot take it, it replies early, which
//! ends the transfer.
//!
//! If the channel breaks, the leader repeats the header on a new one, and the transfer continues
//! after the last row that the follower has received.
//!
//! Both replicas keep serving reads and writes until the follower has verified the complete new
//! state and replaces its own.

pub(crate) mod incoming;

use super::encoding::EncodedVote;
use super::position::decode_position;
use super::types::{TypeConfig, Vote};
use crate::error::{StorageError, TransportError};
use crate::mvcc::transfer::{ResumePoint, SnapshotSource, VerifiedSnapshot};
use crate::mvcc::{Checkpointer, Position, StateReader};
use crate::raft::engine::snapshot::incoming::ReceivePermit;
use crate::runtime::codec;
use crate::runtime::{self, lock};
use crate::status::Transfers;
use crate::status::events::{EventBuffer, EventKind};
use crate::transport::{Channel, FrameSink, FrameStream, IO_DEADLINE, with_io_deadline};
use crate::types::{LogIndex, NodeId};
use futures_util::{SinkExt, StreamExt};
use openraft::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::raft::SnapshotResponse;
use openraft::storage::RaftSnapshotBuilder;
use serde::{Deserialize, Serialize};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// The pause before each attempt to continue an interrupted transfer.
const REDIAL_PAUSE: Duration = Duration::from_millis(250);

/// A snapshot that is sent or received.
pub(crate) enum SnapshotData {
    /// To be sent.
    Source(Box<SnapshotSource>),
    /// Received and verified, to be installed. Holds its permit until then.
    Verified(Box<VerifiedSnapshot>, Option<ReceivePermit>),
    /// Not received, because the follower has committed all of its entries.
    Covered,
}

/// Counts the snapshots sent and installed since the start, and records them as events.
#[derive(Debug, Default)]
pub(crate) struct SnapshotCounters {
    pub(crate) sent: Mutex<Transfers>,
    pub(crate) installed: Mutex<Transfers>,
    events: Arc<EventBuffer>,
}

impl SnapshotCounters {
    pub(crate) fn new(events: Arc<EventBuffer>) -> Self {
        Self { events, ..Self::default() }
    }

    pub(crate) fn record_sent(&self, to: NodeId, bytes: u64, took: Duration) {
        count_transfer(&self.sent, bytes, took);
        self.record(EventKind::SnapshotSent, format!("a snapshot was sent to id {to}"));
    }

    pub(crate) fn record_received(&self, bytes: u64, took: Duration) {
        count_transfer(&self.installed, bytes, took);
    }

    pub(crate) fn record_installed(&self, index: LogIndex) {
        let text = format!("a snapshot was installed up to entry {index}");
        self.record(EventKind::SnapshotInstalled, text);
    }

    /// Records an event in its own task: the callers run in openraft's tasks, which do not log.
    fn record(&self, kind: EventKind, text: String) {
        let events = self.events.clone();
        runtime::spawn(async move { events.record(kind, text) });
    }
}

fn count_transfer(transfers: &Mutex<Transfers>, bytes: u64, took: Duration) {
    let mut transfers = lock(transfers);
    transfers.bytes += bytes;
    transfers.micros.record(took.as_micros() as u64);
}

/// Builds a snapshot from the last checkpoint; makes the first checkpoint if there is none.
pub(crate) struct SnapshotBuilder {
    pub(crate) checkpointer: Checkpointer,
    pub(crate) reader: StateReader,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<TypeConfig, SnapshotData>, io::Error> {
        if self.checkpointer.position().is_start() {
            self.checkpointer.checkpoint_now().await?;
        }
        open(self.reader.clone()).await
    }
}

/// Opens the last checkpoint as a snapshot.
pub(crate) async fn open(
    reader: StateReader,
) -> Result<SnapshotOf<TypeConfig, SnapshotData>, io::Error> {
    // openraft stops at this error, and keeps only its text.
    let faults = reader.fault_latch().clone();
    let source = runtime::blocking(move || reader.checkpointed_snapshot()).await;
    let source = source.inspect_err(|error| faults.latch(error))?;

    let meta = meta(source.position())?;
    Ok(SnapshotOf::<TypeConfig, _> { meta, snapshot: SnapshotData::Source(Box::new(source)) })
}

/// Returns openraft's metadata for the snapshot at `position`.
pub(crate) fn meta(position: &Position) -> Result<SnapshotMetaOf<TypeConfig>, StorageError> {
    let (last_log_id, last_membership) = decode_position(position)?;
    Ok(SnapshotMetaOf::<TypeConfig> { last_log_id, last_membership })
}

/// The first frame of a transfer.
#[derive(Serialize, Deserialize)]
pub(crate) struct SnapshotHeader {
    pub(crate) vote: EncodedVote,
    pub(crate) position: Position,
    /// The bytes of the snapshot's rows.
    pub(crate) bytes: u64,
}

/// The follower's reply.
#[derive(Serialize, Deserialize)]
pub(crate) enum SnapshotReply {
    /// With the follower's vote.
    Installed(EncodedVote),
    Failed(String),
    /// The follower waits for the chunks from this point on.
    Continue(ResumePoint),
}

/// Sends a snapshot over `channel`, and waits until the follower has installed it. Gets a new
/// channel from `redial` if that one breaks. Returns the follower's response and the number of
/// bytes sent.
pub(crate) async fn send<F: Future<Output = Result<Channel, TransportError>>>(
    channel: Channel,
    redial: impl Fn() -> F,
    vote: Vote,
    snapshot: SnapshotOf<TypeConfig, SnapshotData>,
) -> Result<(SnapshotResponse<TypeConfig>, u64), TransportError> {
    let SnapshotData::Source(source) = snapshot.snapshot else {
        return Err(failed("a received snapshot cannot be forwarded"));
    };
    let mut outgoing = OutgoingSnapshot { vote, source, bytes: 0, interrupted_at: None };

    let mut reply = outgoing.send_over(channel).await;
    while reply.is_err() && outgoing.interrupted_at.is_some_and(|at| at.elapsed() < IO_DEADLINE) {
        tokio::time::sleep(REDIAL_PAUSE).await;
        if let Ok(channel) = redial().await {
            reply = outgoing.send_over(channel).await;
        }
    }

    match reply? {
        SnapshotReply::Installed(vote) => Ok((SnapshotResponse::new(vote.into()), outgoing.bytes)),
        SnapshotReply::Failed(reason) => Err(failed(reason)),
        SnapshotReply::Continue(_) => Err(failed("the follower asked for chunks twice")),
    }
}

/// A snapshot that is being sent.
struct OutgoingSnapshot {
    vote: Vote,
    /// Stays at the start of the snapshot.
    source: Box<SnapshotSource>,
    /// The bytes of all chunks so far.
    bytes: u64,
    /// Since when the follower waits for the transfer to continue.
    interrupted_at: Option<Instant>,
}

impl OutgoingSnapshot {
    /// Sends what the follower lacks, and returns its final reply. An error is that of the channel.
    async fn send_over(&mut self, channel: Channel) -> Result<SnapshotReply, TransportError> {
        let Channel { mut sink, mut stream, .. } = channel;
        let header = SnapshotHeader {
            vote: self.vote.into(),
            position: self.source.position().clone(),
            bytes: self.source.summary().totals.all_bytes(),
        };
        with_io_deadline(sink.send(codec::encode(&header))).await??;

        let point = match with_io_deadline(next_reply(&mut stream)).await?? {
            SnapshotReply::Continue(point) => point,
            reply => return Ok(reply),
        };

        // The follower may reply before it has all chunks.
        let reply = tokio::select! {
            biased;
            reply = next_reply(&mut stream) => reply,
            sent = self.send_chunks(&mut sink, point) => match sent {
                Ok(Ok(())) => with_io_deadline(next_reply(&mut stream)).await.flatten(),
                Ok(Err(broken)) => Err(broken),
                Err(unreadable) => Ok(SnapshotReply::Failed(unreadable.to_string())),
            },
        };
        reply.inspect_err(|_| self.interrupted_at = Some(runtime::now()))
    }

    /// Sends the chunks from `point` on, and the empty frame that ends them.
    async fn send_chunks(
        &mut self,
        sink: &mut FrameSink,
        point: ResumePoint,
    ) -> Result<Result<(), TransportError>, StorageError> {
        let mut source = Box::new(self.source.resume(point)?);
        loop {
            // The source moves to a blocking thread for each chunk, and comes back with it. It
            // needs no pacing: the follower has more work for each row, and so limits the speed.
            let read = move || source.next_chunk().map(|chunk| (source, chunk));
            let chunk;
            (source, chunk) = runtime::blocking(read).await?;

            let is_last = chunk.is_none();
            let frame = chunk.unwrap_or_default();
            self.bytes += frame.len() as u64;

            let sent = with_io_deadline(sink.send(frame)).await.flatten();
            if is_last || sent.is_err() {
                return Ok(sent);
            }
        }
    }
}

/// Waits for the follower's next reply. Cancel safe.
async fn next_reply(stream: &mut FrameStream) -> Result<SnapshotReply, TransportError> {
    let frame = stream.next().await.ok_or_else(|| failed("the follower closed the channel"))??;
    codec::decode(&frame).map_err(failed)
}

/// Returns the error that ends a transfer.
pub(crate) fn failed(reason: impl std::fmt::Display) -> TransportError {
    TransportError::Closed { message: format!("{reason}") }
}
