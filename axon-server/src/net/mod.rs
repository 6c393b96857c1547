//! The connections of Axon's HTTP servers, the node's and the launcher's: hyper on a socket, with
//! limits.
//!
//! A server calls [`ConnectionLimits::accept`] with a function that serves one connection through
//! [`open()`] and [`drive`]. Everything that a slow or hostile client can hold on to is bounded here:
//!
//! * the number of connections, within the limit on file descriptors: [`ConnectionLimits`];
//! * the time for a TLS handshake, for a request head, between requests, and for a response that
//!   the client does not read: [`Timeouts`];
//! * the time for a request body, for handlers that do not bound it themselves: [`BodyHandle`];
//! * the unread rest of a request that is answered early: [`RequestBody`];
//! * memory, over all connections and fairly between clients: [`Budget`].
//!
//! One port serves both HTTP and HTTPS; the first byte of a connection tells them apart. Plain HTTP
//! is only for clients on this machine and in the configured networks. Others are told to use TLS.
//!
//! A request head that is malformed or too large gets hyper's 400, 414 or 431, without a body.
//! HTTP/2 connections have limits of their own ([`http2`]). Routing is out of scope.

mod accept;
mod attempts;
mod body;
mod budget;
mod conn;
mod drain;
pub(crate) mod http2;
mod open;
mod proxies;
pub(crate) mod receive;
pub(crate) mod stream_permits;
pub mod tls;
mod unread;

pub use accept::{Connection, ConnectionLimits, raise_open_files_limit};
pub use attempts::Attempts;
pub use body::{BodyHandle, map_data};
pub(crate) use budget::network;
#[cfg(test)]
pub(crate) use budget::tests::permit;
pub use budget::{Budget, BudgetAccount, ClientId, Permit};
pub use conn::drive;
pub use drain::RequestBody;
pub use ipnet::IpNet;
pub(crate) use open::client_chain;
pub use open::{Encrypted, Socket, Timeouts, open};
pub use proxies::{client_behind, parse_network};

use tokio::sync::watch;

/// The largest request head: a key of 4 KiB is 12 KiB when every byte is percent-encoded.
pub const HEAD_BYTES_MAX: usize = 64 << 10;

/// Waits until `draining` is `true`: running requests may finish, but no new ones are taken. The
/// server signals its shutdown that way.
pub(crate) async fn until_draining(mut draining: watch::Receiver<bool>) {
    drop(draining.wait_for(|draining| *draining).await);
}
