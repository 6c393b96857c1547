//! Serves all routes inside the axum router of a host application.

use crate::api;
use crate::net::Connection;
use crate::service::{Node, Options, Service};
use crate::wire::problem::Problem;
use axon_core::Cluster;
use axum::Router;
use axum::extract::{ConnectInfo, Request, State};
use axum::response::{IntoResponse, Response};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

/// Returns Axon's HTTP API, `/metrics` and the dashboard for `cluster`, to be nested into a host's
/// router with [`nest_service`](Router::nest_service).
///
/// Below a path, only browsers and plain HTTP clients can use it. For `axon`, etcd's clients and
/// `Store::connect`, use [`start`](crate::start) instead.
///
/// Clients need [`Options::token`] or the token of a user. If the host's own middleware decides who
/// may reach the router, set [`Options::insecure`] instead. [`Options::name`] is replaced by the
/// name of `cluster`.
///
/// The host manages connections, their timeouts and TLS, including client certificates. If it
/// provides [`ConnectInfo`], budgets and logs know the addresses of clients.
///
/// Streams end when `shutdown` completes, so that a graceful shutdown of the host can finish. Until
/// then, the router keeps the replica alive.
///
/// # Panics
/// If called outside of a tokio runtime.
pub fn router(
    cluster: &Cluster,
    options: Options,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> Router {
    let mut options = super::adapt(options, &cluster.config().name);
    options.require_credentials();

    let node = Node::new(cluster.clone(), options, api::router());
    // The address of the host's listener is unknown here.
    let is_loopback = false;
    let service = Arc::new(Service::new(node.clone(), is_loopback));

    tokio::spawn(async move {
        tokio::select! {
            () = node.run_until(shutdown) => {}
            _ = node.cluster.stopped() => {}
        }
        node.drain().await;
    });

    Router::new().fallback(respond).with_state(service)
}

async fn respond(State(service): State<Arc<Service>>, request: Request) -> Response {
    let peer = request.extensions().get::<ConnectInfo<SocketAddr>>();
    let address = peer.map_or(Ipv4Addr::UNSPECIFIED.into(), |peer| peer.ip().to_canonical());

    // The host's connections are unknown here, so the budgets treat each request as one.
    let connection = Connection::new(service.node.connections.clone(), address);
    let responding = match service.begin(request.map(Into::into), &connection) {
        Ok(responding) => responding,
        Err(refusal) => return *refusal,
    };

    tokio::select! {
        response = responding => response,
        // A budget has evicted the request, whose write may be under way.
        () = connection.closed() => {
            Problem::overloaded("too many requests are in flight").outcome_unknown().into_response()
        }
    }
}
