//! The in-memory transport, with names, and with every sent frame added to the trace.

use crate::dns::Dns;
use crate::trace::SimTrace;
use async_trait::async_trait;
use axon_core::internals::runtime::{STAGGER, first_success};
use axon_core::internals::transport::memory::MemTransport;
use axon_core::transport::{Channel, FrameSink, Lane, Transport, TransportError};
use bytes::Bytes;
use futures_util::Sink;
use std::pin::Pin;
use std::task::{Context, Poll};

/// The transport of a simulated replica.
pub struct TracedTransport {
    pub inner: MemTransport,
    pub dns: Dns,
    pub trace: SimTrace,
}

impl TracedTransport {
    /// Traces the frames that are sent on `channel`, labeled with `direction`.
    fn wrap(&self, mut channel: Channel, direction: String) -> Channel {
        channel.sink =
            Box::pin(TracedSink { sink: channel.sink, direction, trace: self.trace.clone() });
        channel
    }
}

#[async_trait]
impl Transport for TracedTransport {
    async fn connect(&self, address: &str, lane: Lane) -> Result<Channel, TransportError> {
        // The addresses of a name are tried as the TCP transport tries them.
        let addresses = self.dns.resolve(address);
        let mut attempts = Vec::new();
        for resolved in &addresses {
            attempts.push(self.inner.connect(resolved, lane));
        }

        let channel = first_success(attempts, STAGGER).await.map_err(|mut errors| {
            errors.pop().unwrap_or(TransportError::unreachable(address, "the name has no address"))
        })?;
        Ok(self.wrap(channel, format!("{} > {address} {lane:?}", self.local_address())))
    }

    async fn resolve(&self, address: &str) -> Vec<String> {
        self.dns.resolve(address)
    }

    async fn accept(&self) -> Result<Channel, TransportError> {
        let channel = self.inner.accept().await?;
        Ok(self.wrap(channel, format!("{} accepts", self.local_address())))
    }

    fn local_address(&self) -> String {
        self.inner.local_address()
    }

    async fn close(&self) {
        self.inner.close().await;
    }
}

struct TracedSink {
    sink: FrameSink,
    direction: String,
    trace: SimTrace,
}

impl Sink<Bytes> for TracedSink {
    type Error = TransportError;

    fn poll_ready(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Result<(), TransportError>> {
        self.sink.as_mut().poll_ready(context)
    }

    fn start_send(mut self: Pin<&mut Self>, frame: Bytes) -> Result<(), TransportError> {
        self.trace.frame(&self.direction, &frame);
        self.sink.as_mut().start_send(frame)
    }

    fn poll_flush(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Result<(), TransportError>> {
        self.sink.as_mut().poll_flush(context)
    }

    fn poll_close(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Result<(), TransportError>> {
        self.sink.as_mut().poll_close(context)
    }
}
