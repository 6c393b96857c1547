//! Health, metrics and version, for supervisors, load balancers and monitoring.

use crate::api::etcd;
use crate::api::rest::json;
use crate::api::rest::openapi::responses::{Problems, QUORUM, problems};
use crate::service::metrics;
use crate::service::node::Shared;
use crate::wire::problem::Problem;
use crate::wire::{self, Check, EtcdHealth, Health, Version};
use axum::body::Body;
use axum::extract::{RawQuery, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderValue, Response};
use std::sync::Arc;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

problems! {
    ReadyProblems = QUORUM;
}

/// The routes of the process.
pub(crate) fn routes() -> OpenApiRouter<Arc<Shared>> {
    OpenApiRouter::new()
        .routes(routes!(livez))
        .routes(routes!(readyz))
        .routes(routes!(health))
        .routes(routes!(metrics))
        .routes(routes!(version))
}

/// Reports whether the process responds.
///
/// The process exits when its replica halts.
#[utoipa::path(
    get, path = "/livez", tag = "process",
    responses((status = 200, description = "The process is alive.", body = wire::Health), Problems),
)]
async fn livez() -> Response<Body> {
    json(&Health { status: "ok", checks: Vec::new() })
}

/// Reports whether this node can serve linearizable reads.
#[utoipa::path(
    get, path = "/readyz", tag = "process",
    params(("verbose" = Option<String>, Query, description = "If present, the response lists all checks.")),
    responses((status = 200, description = "The node is ready.", body = wire::Health), ReadyProblems),
)]
async fn readyz(
    State(shared): State<Arc<Shared>>,
    RawQuery(query): RawQuery,
) -> Result<Response<Body>, Problem> {
    let readiness = shared.readiness();
    let named = |pair: &str| pair.split('=').next() == Some("verbose");
    let verbose = query.is_some_and(|query| query.split('&').any(named));
    let checks = if verbose { checks(&shared) } else { Vec::new() };
    match readiness {
        Ok(()) => Ok(json(&Health { status: "ok", checks })),
        Err(error) if checks.is_empty() => Err(error.into()),
        Err(error) => Err(Problem::from(error).detail("checks", serde_json::json!(checks))),
    }
}

/// Reports the same as `/readyz`, in the form of etcd.
#[utoipa::path(
    get, path = "/health", tag = "process",
    responses((status = 200, description = "The node is ready.", body = wire::EtcdHealth), ReadyProblems),
)]
async fn health(State(shared): State<Arc<Shared>>) -> Result<Response<Body>, Problem> {
    shared.readiness()?;
    Ok(json(&EtcdHealth { health: "true" }))
}

fn checks(shared: &Shared) -> Vec<Check> {
    let check = |name, result: Result<String, String>| Check {
        name,
        ok: result.is_ok(),
        message: result.unwrap_or_else(|reason| reason),
    };
    let draining = *shared.draining.borrow();
    let serving = if draining { Err("shutting down".into()) } else { Ok("accepting".into()) };
    let replica = shared.cluster.readiness();
    let replica = replica.map(|()| "caught up".into()).map_err(|error| error.to_string());
    let mut checks = vec![check("server", serving), check("replica", replica)];
    match shared.cluster.status() {
        Err(error) => checks.push(check("membership", Err(error.to_string()))),
        Ok(status) => {
            let leader = match &status.leader {
                Some((id, member)) => Ok(format!("{} (id {id})", member.name)),
                None => Err("unknown".into()),
            };
            checks.push(check("leader", leader));
            checks.push(check("membership", Ok(status.membership.as_str().into())));
            let (applied, committed) = (status.applied_index, status.committed_index);
            checks.push(check("applied", Ok(format!("{applied} of {committed} committed"))));
            checks.push(check("fault", status.halted.map_or_else(|| Ok("none".into()), Err)));
        }
    }
    checks
}

/// Returns the metrics of this node, in Prometheus' text format.
#[utoipa::path(
    get, path = "/metrics", tag = "process",
    responses(
        (status = 200, description = "The metrics.", body = String, content_type = metrics::MEDIA_TYPE),
        Problems,
    ),
)]
async fn metrics(State(shared): State<Arc<Shared>>) -> Response<Body> {
    let ready = shared.readiness().is_ok();
    let page = metrics::page(&shared.cluster, ready, &shared.requests);
    let mut response = Response::new(Body::from(page));
    let media_type = HeaderValue::from_static(metrics::MEDIA_TYPE);
    response.headers_mut().insert(CONTENT_TYPE, media_type);
    response
}

/// Returns the version of the server.
#[utoipa::path(
    get, path = "/version", tag = "process",
    responses((status = 200, description = "The version.", body = wire::Version), Problems),
)]
async fn version() -> Response<Body> {
    let vocabulary = axon_core::VOCABULARY;
    let (etcdserver, etcdcluster) = (etcd::VERSION, etcd::VERSION);
    json(&Version { version: wire::VERSION, vocabulary, etcdserver, etcdcluster })
}
