//! The HTTP client of the tests.
//!
//! [`HttpPool`] sends a [`Call`] to any node and returns an [`Answer`], or an error for a test that
//! expects faults. [`SseStream`] reads a response that is a stream. Every call has a deadline.
//!
//! There are two shorthands for `HttpPool`. [`Client`] is for tests of one server, and panics if
//! there is no response. [`send_blocking`] is for tests without a runtime.
//!
//! `HttpPool` sends only well-formed requests, and opens connections as it needs them. A test that
//! sends malformed or unfinished requests, reads slowly, or depends on one particular connection
//! uses a bare [`RawConnection`].

mod answer;
mod call;
mod client;
mod connection;
mod events;
mod pool;

pub use answer::{Answer, NoAnswer};
pub use call::{Call, WAIT_MAX, encoded};
pub use client::Client;
pub use connection::RawConnection;
pub use events::{OpenError, SseEvent, SseStream};
pub use pool::{HttpPool, SECRET, send_blocking};
