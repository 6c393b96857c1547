//! Snapshots. The last checkpoint is the snapshot, so building one is O(1), and sending one streams
//! its rows.
//!
//! Each transfer has its own channel. The leader sends a [`SnapshotHeader`], then the chunks of
//! [`transfer`](crate::mvcc::transfer), and then an empty frame. The follower sends one
//! [`SnapshotReply`]. If it does not need the snapshot or cannot take it, it replies early, which
//! ends the transfer.
//!
//! Both replicas keep serving reads and writes until the follower has verified the complete new
//! state and replaces its own.

pub(crate) mod incoming;

use super::encoding::EncodedVote;
use super::position::decode_position;
use super::types::{TypeConfig, Vote};
use crate::error::{StorageError, TransportError};
use crate::mvcc::transfer::{SnapshotSource, VerifiedSnapshot};
use crate::mvcc::{Checkpointer, Position, StateReader};
use crate::raft::engine::snapshot::incoming::ReceivePermit;
use crate::runtime::codec;
use crate::runtime::{self, lock};
use crate::status::Transfers;
use crate::status::events::{EventKind, Events};
use crate::transport::{Channel, FrameSink, with_step_deadline};
use crate::types::{LogIndex, NodeId};
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use openraft::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::raft::SnapshotResponse;
use openraft::storage::RaftSnapshotBuilder;
use serde::{Deserialize, Serialize};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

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
    events: Arc<Events>,
}

impl SnapshotCounters {
    pub(crate) fn new(events: Arc<Events>) -> Self {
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
}

/// Sends a snapshot over a new channel, and waits until the follower has installed it. Returns the
/// follower's response and the number of bytes sent.
pub(crate) async fn send(
    channel: Channel,
    vote: Vote,
    snapshot: SnapshotOf<TypeConfig, SnapshotData>,
) -> Result<(SnapshotResponse<TypeConfig>, u64), TransportError> {
    let SnapshotData::Source(source) = snapshot.snapshot else {
        return Err(failed("a received snapshot cannot be forwarded"));
    };
    let header = SnapshotHeader {
        vote: vote.into(),
        position: source.position().clone(),
        bytes: source.summary().totals.all_bytes(),
    };
    let Channel { mut sink, mut stream, .. } = channel;

    let mut bytes = 0;
    let sending = send_frames(&mut sink, &header, source, &mut bytes);

    // The follower may reply before it has all chunks.
    let reply = tokio::select! {
        biased;
        reply = stream.next() => reply,
        sent = sending => {
            sent?;
            with_step_deadline(stream.next()).await?
        }
    };

    let reply = reply.ok_or_else(|| failed("the follower closed the channel"))??;
    match codec::decode(&reply).map_err(failed)? {
        SnapshotReply::Installed(vote) => Ok((SnapshotResponse::new(vote.into()), bytes)),
        SnapshotReply::Failed(reason) => Err(failed(reason)),
    }
}

/// Sends the header, the chunks, and the empty frame that ends them. Adds each chunk to `bytes`, so
/// that the count survives if this future is dropped.
async fn send_frames(
    sink: &mut FrameSink,
    header: &SnapshotHeader,
    mut source: Box<SnapshotSource>,
    bytes: &mut u64,
) -> Result<(), TransportError> {
    with_step_deadline(sink.send(codec::encode(header))).await??;

    loop {
        // The source moves to a blocking thread for each chunk, and comes back with it.
        let (returned, chunk) = runtime::paced(move || {
            let chunk = source.next_chunk();
            (source, chunk)
        })
        .await;
        source = returned;

        let Some(chunk) = chunk.map_err(failed)? else { break };
        *bytes += chunk.len() as u64;
        with_step_deadline(sink.send(chunk)).await??;
    }

    with_step_deadline(sink.send(Bytes::new())).await?
}

/// Returns the error that ends a transfer.
pub(crate) fn failed(reason: impl std::fmt::Display) -> TransportError {
    TransportError::Closed { message: format!("{reason}") }
}
