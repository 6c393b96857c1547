//! Receives the stream of appends of a leader.

use super::RaftServer;
use crate::error::TransportError;
use crate::raft::disk_guard::HoldBypass;
use crate::raft::engine::types::{TypeConfig, without_log};
use crate::raft::peers::message;
use crate::transport::{Channel, FrameStream, with_io_deadline};
use crate::types::NodeId;
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt, stream};
use openraft::raft::AppendEntriesRequest;
use std::sync::Arc;

/// Passes a leader's stream of appends to the Raft core, and sends the results back in order.
pub(crate) async fn receive_appends(
    server: &Arc<RaftServer>,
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

    let mut results = std::pin::pin!(server.raft.core.stream_append(appends));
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
    server: Arc<RaftServer>,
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
        server: &RaftServer,
        leader: Option<NodeId>,
        frame: Bytes,
    ) -> Result<AppendEntriesRequest<TypeConfig>, String> {
        let append = message::decode_append(frame)?;
        server.check_append(leader, &append).await?;
        Ok(append)
    }
}
