//! The HTTP client of the tests.
//!
//! [`Http`] sends a [`Call`] to any node and returns an [`Answer`], or an error for a test that
//! expects faults. [`Events`] reads a response that is a stream. Every call has a deadline.
//!
//! There are two shorthands for `Http`. [`Client`] is for tests of one server, and panics if there
//! is no response. [`send_blocking`] is for tests without a runtime.
//!
//! `Http` sends only well-formed requests, and opens connections as it needs them. A test that
//! sends malformed or unfinished requests, reads slowly, or depends on one particular connection
//! uses a bare [`Connection`].

mod answer;
mod call;
mod client;
mod connection;
mod events;
mod pool;

pub use answer::{Answer, NoAnswer};
pub use call::{Call, WAIT_MAX, encoded};
pub use client::Client;
pub use connection::Connection;
pub use events::{Event, Events, OpenError};
pub use pool::{Http, SECRET, send_blocking};
