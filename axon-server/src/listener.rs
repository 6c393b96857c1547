//! Serves a replica on a listener: accepts connections, and hands their requests to the service.

use crate::api;
use crate::net::{self, Connection};
use crate::service::{Node, Options, Service};
use axon_core::Cluster;
use axum::http::Version;
use futures_util::future::{BoxFuture, Either, pending, ready, select};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// How long the running requests of a connection may take once its client certificate is invalid.
const DISTRUST_GRACE: Duration = Duration::from_secs(1);

/// Serves `cluster` on `listener` until `shutdown` completes, then finishes the requests in flight.
///
/// Returns how many connections were closed because they did not finish within
/// [`Options::shutdown_grace`]. The cluster keeps running. Dropping the future closes all
/// connections.
pub fn serve(
    cluster: Cluster,
    listener: TcpListener,
    options: Options,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> BoxFuture<'static, usize> {
    // The body of an `async fn` is compiled in each crate that awaits it, and this one contains
    // every route. Behind a boxed future it is compiled only here.
    serve_boxed(cluster, listener, options, Box::pin(shutdown))
}

/// Boxes the server's future. Unlike [`serve`], this is not generic, and it is never inlined, so
/// that its code is generated in this crate and not in the caller's.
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
    mut options: Options,
    shutdown: BoxFuture<'static, ()>,
) -> usize {
    let is_loopback = listener.local_addr().is_ok_and(|address| address.ip().is_loopback());
    if !is_loopback {
        options.require_credentials();
    }

    let node = Node::new(cluster, options, api::router());
    let service = Arc::new(Service::new(node, is_loopback));
    let Node { connections, options, .. } = &*service.node;
    if connections.max() < options.connections_max.get() {
        tracing::warn!(
            connections_max = connections.max(),
            configured = options.connections_max,
            "the file descriptor limit allows fewer connections than configured: raise ulimit -n"
        );
    }

    let serve = |stream, connection| serve_connection(service.clone(), stream, connection);
    let mut tasks = JoinSet::new();
    tokio::select! {
        () = connections.accept(&listener, &mut tasks, serve) => {}
        () = service.node.run_until(shutdown) => {}
    }

    // The kernel refuses new connections from here on.
    drop(listener);
    let finished = async { while tasks.join_next().await.is_some() {} };
    let _ = tokio::join!(service.node.drain(), timeout(options.shutdown_grace, finished));

    // Dropping `tasks` aborts the connections that are left.
    tasks.len()
}

/// Why a connection with a client certificate stops taking requests.
enum DrainCause {
    /// The certificate is no longer valid.
    Distrusted,
    /// The server shuts down.
    Shutdown,
}

async fn serve_connection(service: Arc<Service>, stream: TcpStream, connection: Connection) {
    let options = &service.node.options;
    let draining = service.node.draining.subscribe();

    let tls = options.tls.as_deref();
    let opened =
        net::open(stream, tls, &options.plaintext_clients, options.timeouts, draining.clone());
    let Some(socket) = opened.await else { return };

    // A certificate authenticates all requests of its connection, so they end with its validity.
    let chain = net::client_chain(&socket).to_vec();
    let tls = match tls {
        Some(tls) if !chain.is_empty() => tls,
        _ => return serve_requests(&service, socket, connection, draining).await,
    };

    // This connection gets a signal of its own, which is also set when the server shuts down.
    let address = connection.address();
    let (start_drain, connection_draining) = watch::channel(false);

    // Completes when the connection must be cut off, even if requests are still running.
    let cutoff = async {
        let cause = tokio::select! {
            () = tls.until_distrusted(&chain) => DrainCause::Distrusted,
            () = net::until_draining(draining) => DrainCause::Shutdown,
        };

        match cause {
            DrainCause::Distrusted => {
                tracing::info!(%address, "closing a connection: its client certificate is no longer valid");
                start_drain.send_replace(true);
                tokio::time::sleep(DISTRUST_GRACE).await;
            }
            DrainCause::Shutdown => {
                start_drain.send_replace(true);
                // No cutoff here: `serve_until` enforces the grace period of a shutdown.
                pending::<()>().await;
            }
        }
    };

    let cutoff = Box::pin(cutoff);
    let requests = Box::pin(serve_requests(&service, socket, connection, connection_draining));
    select(cutoff, requests).await;
}

/// Detects the HTTP version of a connection, and serves its requests until it ends.
async fn serve_requests(
    service: &Service,
    mut socket: net::Socket,
    connection: Connection,
    draining: watch::Receiver<bool>,
) {
    let options = &service.node.options;
    let begin = |request| service.begin(request, &connection);
    match net::http2::version(&mut socket, options.timeouts, draining.clone()).await {
        None => {}
        // Boxed: a connection takes only the memory of its own protocol.
        Some(Version::HTTP_2) => {
            Box::pin(net::http2::serve(socket, &connection, begin, options.timeouts, draining))
                .await;
        }
        // HTTP/1.1.
        Some(_) => {
            // `drive` needs a future for each request, even if `begin` refuses it at once.
            let handle = |request| match begin(request) {
                Ok(response) => Either::Right(response),
                Err(refusal) => Either::Left(ready(*refusal)),
            };
            Box::pin(net::drive(socket, handle, options.timeouts, draining)).await;
        }
    }
}
