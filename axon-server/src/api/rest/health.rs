//! Health, metrics and version, for supervisors, load balancers and monitoring.

use super::cluster::{NodeParam, ask};
use super::openapi::responses::{Problems, QUORUM, REPLICA, problems};
use super::{Answer, Request, json, typed};
use crate::service::metrics;
use crate::service::{Call, Question};
use crate::wire::counters::Counters;
use crate::wire::problem::{Code, Problem};
use crate::wire::usage::Usage;
use crate::wire::{self, Check, EtcdHealth, Health, Version};
use axon_core::access::Permission;
use axum::body::Body;
use std::sync::Arc;

problems! {
    ReadyProblems = QUORUM;
    UsageProblems = [Code::NotFound], REPLICA;
}

/// Reports whether the process responds.
///
/// The process exits when its replica halts.
#[utoipa::path(
    get, path = "/livez", tag = "process",
    responses((status = 200, description = "The process is alive.", body = wire::Health), Problems),
)]
pub(crate) async fn livez(_: Arc<Call>, _: Request) -> Answer {
    Ok(json(&Health { status: "ok", checks: Vec::new() }))
}

/// Reports whether this node can serve linearizable reads.
#[utoipa::path(
    get, path = "/readyz", tag = "process",
    params(("verbose" = Option<String>, Query, description = "If present, the response lists all checks. Ignored without the `monitor` permission.")),
    responses((status = 200, description = "The node is ready.", body = wire::Health), ReadyProblems),
)]
pub(crate) async fn readyz(call: Arc<Call>, request: Request) -> Answer {
    let readiness = call.readiness();

    let mut pairs = request.uri().query().unwrap_or_default().split('&');
    let is_verbose = pairs.any(|pair| pair.split('=').next() == Some("verbose"));

    // The checks tell what `/v1/status` does. A probe that asks for them still gets its status.
    let shows_checks =
        is_verbose && call.caller.check(&call.cluster, &[Permission::Monitor]).is_ok();
    let checks = if shows_checks { checks(&call) } else { Vec::new() };

    match readiness {
        Ok(()) => Ok(json(&Health { status: "ok", checks })),
        Err(error) if checks.is_empty() => Err(error.into()),
        Err(error) => Err(Problem::from(error).detail("checks", serde_json::json!(checks))),
    }
}

/// Reports the same status as `/readyz`, in etcd's format.
#[utoipa::path(
    get, path = "/health", tag = "process",
    params(("serializable" = Option<String>, Query, description = "If `true`, a node is healthy if it can serve local reads, even without a quorum.")),
    responses((status = 200, description = "The node is ready.", body = wire::EtcdHealth), ReadyProblems),
)]
pub(crate) async fn health(call: Arc<Call>, request: Request) -> Answer {
    // Probes for etcd send further parameters, such as `exclude`.
    let mut pairs = request.uri().query().unwrap_or_default().split('&');
    if pairs.any(|pair| pair == "serializable=true") {
        call.local_snapshot().await?;
    } else {
        call.readiness()?;
    }
    Ok(json(&EtcdHealth { health: "true" }))
}

/// Lists what the readiness of this node depends on.
fn checks(call: &Call) -> Vec<Check> {
    let passed = |name, message: &str| Check { name, ok: true, message: message.into() };
    let failed = |name, message: &str| Check { name, ok: false, message: message.into() };
    let mut checks = Vec::new();

    let is_draining = *call.draining.borrow();
    checks.push(if is_draining {
        failed("server", "shutting down")
    } else {
        passed("server", "accepting")
    });
    checks.push(match call.cluster.readiness() {
        Ok(()) => passed("replica", "caught up"),
        Err(error) => failed("replica", &error.to_string()),
    });

    let status = match call.cluster.status() {
        Ok(status) => status,
        Err(error) => {
            checks.push(failed("membership", &error.to_string()));
            return checks;
        }
    };

    checks.push(match &status.leader {
        Some(leader) => passed("leader", &format!("{} (id {})", leader.name, leader.id)),
        None => failed("leader", "unknown"),
    });
    checks.push(passed("membership", status.membership.as_str()));

    let progress = format!("{} of {} committed", status.applied_index, status.committed_index);
    checks.push(passed("applied", &progress));
    checks.push(match &status.halted {
        Some(cause) => failed("fault", cause),
        None => passed("fault", "none"),
    });
    checks
}

/// Returns this node's metrics in the Prometheus text format.
#[utoipa::path(
    get, path = "/metrics", tag = "process",
    responses(
        (status = 200, description = "The metrics.", body = String, content_type = metrics::MEDIA_TYPE),
        Problems,
    ),
)]
pub(crate) async fn metrics(call: Arc<Call>, _: Request) -> Answer {
    Ok(typed(metrics::MEDIA_TYPE, Body::from(metrics::page(&call))))
}

/// Returns the counters that a dashboard needs, as totals since this node started.
#[utoipa::path(
    get, path = "/v1/counters", tag = "process",
    params(NodeParam),
    responses((status = 200, description = "The counters.", body = Counters), UsageProblems),
)]
pub(crate) async fn counters(call: Arc<Call>, request: Request) -> Answer {
    ask(&call, request, Question::Counters).await
}

/// Returns the load on this node in the last minute, by user, address and key prefix.
#[utoipa::path(
    get, path = "/v1/usage", tag = "process",
    params(NodeParam),
    responses((status = 200, description = "The top 100 entries of each kind, by load.", body = Usage), UsageProblems),
)]
pub(crate) async fn usage(call: Arc<Call>, request: Request) -> Answer {
    ask(&call, request, Question::Usage { user: call.caller.name().cloned() }).await
}

/// Returns the version of the server.
#[utoipa::path(
    get, path = "/version", tag = "process",
    responses((status = 200, description = "The version.", body = wire::Version), Problems),
)]
pub(crate) async fn version(_: Arc<Call>, _: Request) -> Answer {
    Ok(json(&Version {
        version: wire::VERSION,
        cluster_version: axon_core::serve::CLUSTER_VERSION,
        debug_build: cfg!(debug_assertions),
        etcdserver: wire::ETCD_VERSION,
        etcdcluster: wire::ETCD_VERSION,
    }))
}
