//! Requests and responses over any transport, with handshakes and deadlines.
//!
//! * [`dial`] and [`accept`] exchange a [`Hello`] before anything else. Members of other clusters,
//!   removed replicas and other protocol versions are rejected with a reason.
//! * [`RpcClient`] sends requests to one address on one lane: one connection, opened on demand,
//!   with many requests in flight. Its errors distinguish "not sent" from "possibly sent".
//! * [`serve`] handles requests concurrently and in any order, up to a limit.
//!
//! On the wire, the first frame in each direction is the handshake: the protocol version in
//! 2 bytes, little-endian, at a position that never changes, and the data described in `hello.rs`.
//! Every later frame is a number in 8 bytes, little-endian, and a body. A response has the number
//! of its request.
//!
//! This module does not retry, interpret bodies or authenticate. The transport connects members
//! only, and a peer's id is what it claims, unless its certificate says otherwise.

mod client;
mod hello;
mod server;

pub use client::RpcClient;
#[cfg(feature = "testing")]
pub use hello::PROTOCOL;
pub(crate) use hello::decode;
pub use hello::{Hello, Refusal, accept, dial};
pub use server::{Handler, serve};

use super::FRAME_BYTES_MAX;
use crate::error::TransportError;
use bytes::{Buf, BufMut, Bytes};
use std::time::Duration;

/// The longest body of a request or response, in bytes.
pub const BODY_BYTES_MAX: usize = FRAME_BYTES_MAX - NUMBER_BYTES;

/// The timeout of a dial. It is long, because a dial takes four round trips with TLS and the
/// handshake, and the time of a round trip is not known before the first dial.
pub const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The size of a request number in a frame.
const NUMBER_BYTES: usize = 8;

/// Prefixes a body with its number.
fn frame(number: u64, body: &[u8]) -> Bytes {
    let mut frame = Vec::with_capacity(NUMBER_BYTES + body.len());
    frame.put_u64_le(number);
    frame.put_slice(body);
    frame.into()
}

/// Splits a frame into number and body.
fn unframe(mut frame: Bytes) -> Result<(u64, Bytes), TransportError> {
    if frame.len() < NUMBER_BYTES {
        let reason = format!("a frame of {} bytes has no request number", frame.len());
        return Err(TransportError::Malformed { reason });
    }
    Ok((frame.get_u64_le(), frame))
}
