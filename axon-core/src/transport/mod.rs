//! The transport interface: dials and accepts channels of frames.
//!
//! A transport moves opaque frames, between replicas of one cluster only. The meaning of frames,
//! and the matching of responses to requests, are up to core. The contract:
//!
//! * **Whoever is at the other end is trusted**, in both directions: core believes what a peer
//!   reports about itself, and serves it all data. A transport that others can reach must
//!   authenticate and encrypt. The built-in one does, with keys derived from the cluster's secret.
//! * A replica can dial its own address. That is how it finds out that the address is its own.
//! * Frames of a channel arrive in the order they were sent, each once and complete, or the channel
//!   breaks.
//! * A channel may break at any time, even at one end only. It is never repaired: dial a new one.
//! * A sink applies back-pressure: it buffers a bounded number of bytes, then `ready` waits.
//! * Dropping a channel closes it. The peer's stream ends after everything that was flushed, unless
//!   the network breaks first. Frames that were fed but not flushed are lost.
//! * The sink rejects frames over [`FRAME_BYTES_MAX`], and so does the stream, before it allocates
//!   memory for them.

pub(crate) mod certificate;
#[cfg_attr(not(feature = "testing"), allow(dead_code, reason = "only tests inject faults"))]
pub(crate) mod memory;
#[cfg(feature = "tcp")]
mod resolver;
pub(crate) mod rpc;
#[cfg(feature = "tcp")]
pub(crate) mod secret;
#[cfg(feature = "tcp")]
pub(crate) mod tcp;
#[cfg(feature = "tcp")]
mod tls;
pub(crate) mod unauthenticated;

pub use crate::error::{RefusalCode, TransportError};

use crate::sizes::Sizes;
use crate::transport::certificate::Certificate;
#[cfg(feature = "tcp")]
use crate::transport::secret::Secret;
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{Sink, Stream};
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

pub use crate::sizes::FRAME_BYTES_MAX;

/// How long a frame may take on a slow link, and a replica to install a snapshot.
pub(crate) const IO_DEADLINE: Duration = Duration::from_mins(1);

/// Waits for one send or receive on a channel, with a deadline: a frozen peer neither reads
/// nor closes its end.
pub(crate) async fn with_io_deadline<T>(
    operation: impl Future<Output = T>,
) -> Result<T, TransportError> {
    let timeout = TransportError::Timeout { waited: IO_DEADLINE };
    tokio::time::timeout(IO_DEADLINE, operation).await.map_err(|_| timeout)
}

/// [Resolves](Transport::resolve) `addresses`, and leaves out the replica's `own` one.
pub(crate) async fn resolve_others(
    transport: &dyn Transport,
    addresses: &[String],
    own: &str,
) -> Vec<String> {
    let others = addresses.iter().filter(|address| *address != own);
    let mut resolved = join_all(others.map(|address| transport.resolve(address))).await.concat();
    resolved.retain(|address| address != own);
    resolved
}

/// Rejects a frame that exceeds the limit; for sinks.
fn check_length(frame: &Bytes) -> Result<(), TransportError> {
    let limit = Sizes::current().frame_bytes_max;
    if frame.len() > limit {
        return Err(TransportError::FrameTooLarge { limit, got: frame.len() });
    }
    Ok(())
}

/// The purpose of a channel. Each lane has its own channels, so that a heartbeat never waits behind
/// a batch. The numbers go over the wire: append only.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize,
)]
#[non_exhaustive]
pub enum Lane {
    /// Votes, heartbeats, read indexes, forwarded commands, join requests.
    Control,
    /// Pipelined log entries.
    Replication,
    /// Snapshots.
    Snapshot,
}

/// The sending half of a channel. `feed` queues a frame, `flush` sends what is queued.
pub type FrameSink = Pin<Box<dyn Sink<Bytes, Error = TransportError> + Send>>;

/// The return type of the methods of a sink.
type SinkPoll = Poll<Result<(), TransportError>>;

/// The receiving half of a channel; ends when the peer has closed it.
pub type FrameStream = Pin<Box<dyn Stream<Item = Result<Bytes, TransportError>> + Send>>;

/// An ordered channel of frames to one peer.
pub struct Channel {
    /// Frames to the peer.
    pub sink: FrameSink,
    /// Frames from the peer.
    pub stream: FrameStream,
    /// The certificate that the peer has presented, if any. It limits the peer to one node id.
    pub(crate) certificate: Option<Arc<Certificate>>,
}

impl Channel {
    /// Creates a channel to a peer that is trusted to say who it is. To wrap a channel of another
    /// transport, replace its fields instead: that keeps what the peer has proved.
    #[must_use]
    pub fn new(sink: FrameSink, stream: FrameStream) -> Self {
        Self { sink, stream, certificate: None }
    }
}

opaque_debug!(Channel);

/// Dials peers and accepts their channels.
#[async_trait]
pub trait Transport: Send + Sync + 'static {
    /// Opens a channel to the replica at `address`.
    ///
    /// Cancel safe. The caller sets the deadline.
    ///
    /// # Errors
    /// [`TransportError::Unreachable`] if nobody listens there, [`TransportError::Refused`] if the
    /// peer rejects this replica.
    async fn connect(&self, address: &str, lane: Lane) -> Result<Channel, TransportError>;

    /// Returns the addresses of all replicas that `address` stands for, such as those of a DNS name
    /// with several records. By default, and if the lookup fails, that is `address` itself.
    ///
    /// Cancel safe. It must return within a few seconds.
    async fn resolve(&self, address: &str) -> Vec<String> {
        vec![address.to_owned()]
    }

    /// Waits for the next channel from a peer. Called by one task only. Cancel safe.
    ///
    /// # Errors
    /// Only if no channel will ever arrive again.
    async fn accept(&self) -> Result<Channel, TransportError>;

    /// Returns the address it listens on, with the actual port.
    fn local_address(&self) -> String;

    /// Replaces the secret that peers have to prove, and ends the channels of peers that have
    /// proved another one.
    ///
    /// For transports that use a secret: [`Cluster::set_secret`](crate::Cluster::set_secret) calls
    /// this.
    #[cfg(feature = "tcp")]
    fn set_secret(&self, _secret: &Secret) {}

    /// Stops listening, and returns when another process can listen on the address. Channels that
    /// wait for `accept` are closed, so that their peers dial again; the others stay open.
    ///
    /// A replica calls this when it has stopped, and no longer calls `accept`. It may drop the
    /// transport much later.
    ///
    /// Cancel safe.
    async fn close(&self);
}
