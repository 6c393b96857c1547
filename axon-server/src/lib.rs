//! Serves one Axon replica over HTTP and gRPC: the library of the `axon-server` program.
//!
//! [`serve`] answers requests on a listener until it is asked to stop. A process that runs its own
//! [`Cluster`] can serve Axon's HTTP API next to its other work. Routes only call `axon-core`. gRPC clients
//! of etcd use the same port (`etcd`). Guarantees:
//!
//! * Every error, from whichever layer, is an `application/problem+json` document (`problem`).
//! * Everything that a client can hold on to is bounded: connections, the time and size of heads and bodies,
//!   idle time, stalled reads, pages in flight, streams of the whole store.
//! * Requests from pages of other sites are rejected (`guard`).
//! * With users, each request needs a token of a user with the permission for it, or the node's own
//!   [`Token`] (`caller`).
//! * A shutdown finishes the requests in flight, for a bounded time.
//! * Requests from other machines are served with TLS only ([`tls`]).

#![deny(missing_docs)]

mod api;
pub mod auth;
pub mod cli;
pub mod net;
mod service;
pub mod wire;

use crate::net::Timeouts;
pub use api::rest::params;
pub use auth::guard::{FORWARDED_FOR, Hosts, Token, bearer, random_digits};
use axon_core::Cluster;
use axon_core::types::Limits;
use axum::http::Version;
use futures_util::future::BoxFuture;
use net::tls::Tls;
use service::App;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Exit codes of the `axon-server` program, besides 0.
pub mod exit_code {
    /// It failed to start, or to stop cleanly.
    pub const FAILED: u8 = 1;
    /// The command line, the environment or the configuration file is invalid.
    pub const USAGE: u8 = 2;
    /// The replica halted after a fault.
    pub const HALTED: u8 = 3;
    /// The replica was removed from its cluster.
    pub const REMOVED: u8 = 4;
    /// The disk is full.
    pub const DISK_FULL: u8 = 5;
    /// The system has run out of file descriptors, memory or threads.
    pub const SHORTAGE: u8 = 6;

    /// Returns the code of a program that exits because of `error`.
    #[must_use]
    pub fn of(error: &std::io::Error) -> u8 {
        use rustix::io::Errno;
        match Errno::from_io_error(error) {
            Some(Errno::NOSPC | Errno::DQUOT) => DISK_FULL,
            Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM | Errno::AGAIN) => SHORTAGE,
            _ => FAILED,
        }
    }
}

/// How requests are served.
#[derive(Debug, Clone)]
pub struct Options {
    /// The replica's name, returned in `X-Axon-Served-By`.
    pub name: String,
    /// The replica's limits for keys and values. They bound the size of request bodies.
    pub limits: Limits,
    /// Maximum number of open connections. On further ones only health checks are answered, the rest gets
    /// 503. Default 10,000, or fewer if the process may not open that many files; some are reserved for the
    /// replica.
    pub connections_max: usize,
    /// The node's own token, which allows everything. Without it and without users, everybody may do everything.
    /// Default none.
    pub token: Option<Token>,
    /// The token of the launcher that manages the node, which allows everything as well. Clients need no token
    /// because of it. Default none.
    pub launcher_token: Option<Token>,
    /// Encrypts connections. Without it, only clients on this machine are served. Default none.
    pub tls: Option<Arc<Tls>>,
    /// The host that the node advertises. `Host` may name it as well as this machine.
    pub advertised_host: Option<String>,
    /// How long a client may take to send a request head, between two requests, and to read a response.
    pub timeouts: Timeouts,
    /// How long the body of a request may take to arrive. Default 30 s.
    pub body_timeout: Duration,
    /// Bytes of request bodies held at once; beyond that a request is answered 429. Default 64 MiB.
    pub body_bytes_in_flight_max: usize,
    /// How long a shutdown waits for requests in flight. Default 10 s.
    pub shutdown_grace: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            name: "node1".into(),
            limits: Limits::default(),
            connections_max: 10_000,
            token: None,
            launcher_token: None,
            tls: None,
            advertised_host: None,
            timeouts: Timeouts::default(),
            body_timeout: Duration::from_secs(30),
            body_bytes_in_flight_max: 64 << 20,
            shutdown_grace: Duration::from_secs(10),
        }
    }
}

/// Serves `cluster` on `listener` until `shutdown` completes, then finishes the requests in flight.
///
/// Returns how many connections were closed because they did not finish within [`Options::shutdown_grace`].
/// The cluster keeps running. Dropping the future closes all connections.
pub fn serve(
    cluster: Cluster,
    listener: TcpListener,
    options: Options,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> BoxFuture<'static, usize> {
    // The body of an `async fn` is compiled in each crate that awaits it, and this one contains every route.
    serve_boxed(cluster, listener, options, Box::pin(shutdown))
}

#[inline(never)]
fn serve_boxed(
    cluster: Cluster,
    listener: TcpListener,
    options: Options,
    shutdown: BoxFuture<'static, ()>,
) -> BoxFuture<'static, usize> {
    Box::pin(serve_until(cluster, listener, options, shutdown))
}

async fn serve_until(
    cluster: Cluster,
    listener: TcpListener,
    options: Options,
    shutdown: BoxFuture<'static, ()>,
) -> usize {
    let local = listener.local_addr().is_ok_and(|address| address.ip().is_loopback());
    let connections_max = net::connections_within_limit(options.connections_max, 1);
    if connections_max < options.connections_max {
        let configured = options.connections_max;
        tracing::warn!(
            connections_max,
            configured,
            "the limit on open files allows fewer connections than configured: raise it (ulimit -n)"
        );
    }
    let app = Arc::new(App::new(cluster, options, local));
    let draining = &app.shared.draining;
    let serve = |stream, peer: SocketAddr, surplus: bool| {
        let (app, draining) = (app.clone(), draining.subscribe());
        async move {
            let over = surplus.then_some(connections_max);
            let Options { tls, timeouts, .. } = &app.shared.options;
            let opened = net::open(stream, tls.as_deref(), *timeouts, draining.clone()).await;
            let Some(socket) = opened else { return };
            match net::http2::version(&socket, *timeouts, draining.clone()).await {
                None => {}
                Some(Version::HTTP_2) => {
                    let handle = |request| {
                        let app = app.clone();
                        async move { app.handle(request, peer.ip(), over).await }
                    };
                    net::http2::serve(socket, handle, *timeouts, draining).await;
                }
                Some(_) => {
                    let handle = |request| app.handle(request, peer.ip(), over);
                    net::drive(socket, handle, *timeouts, draining).await;
                }
            }
        }
    };
    let count = |open| app.shared.requests.connections.store(open as u64, Ordering::Relaxed);
    let mut connections = JoinSet::new();
    tokio::select! {
        () = net::accept(&listener, connections_max, &mut connections, serve, count) => {}
        () = shutdown => {}
    }
    // The kernel refuses new connections from here on.
    drop(listener);
    draining.send_replace(true);
    let finished = async { while connections.join_next().await.is_some() {} };
    let _ = timeout(app.shared.options.shutdown_grace, finished).await;
    connections.len()
}
