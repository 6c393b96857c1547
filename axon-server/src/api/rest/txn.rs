//! Transactions: compare and change several keys atomically.

use crate::api::rest::conditions;
use crate::api::rest::openapi::responses::{BODY, IDEMPOTENT, QUORUM, WRITE, problems};
use crate::api::rest::params::Params;
use crate::api::rest::{json, require_json, with_revision};
use crate::auth::caller::Caller;
use crate::net::RequestBody;
use crate::net::receive;
use crate::service::node::Shared;
use crate::wire::problem::{Code, Problem};
use crate::wire::txn;
use axon_core::access::Permission;
use axon_core::txn::{Op, Txn};
use axon_core::types::{KeyRange, Limits};
use axum::body::Body;
use axum::http::{Method, Request, Response};
use bytes::Bytes;
use std::sync::Arc;
use utoipa::OpenApi;
use utoipa_axum::router::OpenApiRouter;

problems! {
    TxnProblems = [Code::BadCompare, Code::DuplicateKey, Code::LeaseNotFound], BODY, IDEMPOTENT, WRITE, QUORUM;
}

#[derive(OpenApi)]
#[openapi(paths(answer))]
struct Operations;

/// The route of transactions. Only described here: they are dispatched before the router.
pub(crate) fn routes() -> OpenApiRouter<Arc<Shared>> {
    OpenApiRouter::with_openapi(Operations::openapi())
}

/// Compares keys and applies one of two lists of operations, atomically and under one revision.
#[utoipa::path(
    post, path = "/v1/txn", tag = "data", operation_id = "transact",
    params(
        ("Idempotency-Key" = Option<String>, Header, description = "Repeated requests with the same key have no further effect. 1 to 128 visible ASCII characters."),
    ),
    request_body(content = txn::TxnRequest, example = json!({
        "compare": [{"key": "t1", "target": "version", "op": "=", "version": 0}],
        "success": [
            {"put": {"key": "t1", "value": "1"}},
            {"delete": {"key": "t2"}},
            {"delete_range": {"prefix": "tmp/"}},
        ],
        "failure": [{"get": {"key": "t1"}}],
    })),
    responses(
        (status = 200, description = "Whether the compares held, and the results of the operations.", body = txn::TxnAnswer<'_>,
            headers(("X-Axon-Revision" = u64, description = "The revision of the store after the transaction."))),
        TxnProblems,
    ),
)]
pub(super) async fn answer(
    shared: &Shared,
    caller: &Caller,
    request: Request<RequestBody>,
) -> Result<Response<Body>, Problem> {
    let (head, body) = request.into_parts();
    if head.method != Method::POST {
        return Err(Problem::method_not_allowed("POST"));
    }
    Params::parse(head.uri.query())?.finish()?;
    require_json(&head.headers)?;
    conditions::reject_conditions(&head.headers)?;
    let store = caller.sign(conditions::idempotent(&shared.store, &head.headers)?);
    // A complete command, of which JSON may write each byte as `\u0001`. One transaction must not use up the
    // budget of all bodies, though: half of the default budget holds the largest command in base64.
    let limit = (Limits::COMMAND_BYTES_MAX * 6).min(shared.options.body_bytes_in_flight_max / 2);
    let received =
        receive::receive(body, limit, shared.options.body_timeout, &shared.bodies).await?;
    let txn = txn::parse(received.bytes()).map_err(malformed)?;
    caller.may(|| needed(&txn)).await?;
    let memory =
        shared.txns.acquire_values(reads(&txn), shared.options.limits.value_bytes_max).await?;
    let transaction = store.txn().when(txn.when).then(txn.then).or_else(txn.or_else);
    let result = transaction.commit().await?;
    Ok(memory.hold(with_revision(result.revision, json(&txn::TxnAnswer::from(&result)))))
}

/// Counts the values that a transaction may return.
fn reads(txn: &Txn) -> usize {
    let of = |ops: &[Op]| -> usize {
        let reads = ops.iter().map(|op| match op {
            Op::Get { .. } => 1,
            Op::Txn(inner) => reads(inner),
            _ => 0,
        });
        reads.sum()
    };
    of(&txn.then).max(of(&txn.or_else))
}

/// Returns what a transaction needs, whichever branches are chosen: a compare reads its key.
fn needed(txn: &Txn) -> Vec<Permission> {
    let read = |key: &Bytes| Permission::Read(KeyRange::key(key));
    let mut needed: Vec<_> = txn.when.iter().map(|compare| read(&compare.key)).collect();
    for op in txn.then.iter().chain(&txn.or_else) {
        match op {
            Op::Get { key } => needed.push(read(key)),
            Op::Put { key, .. } | Op::PutLeased { key, .. } | Op::Delete { key } => {
                needed.push(Permission::Write(KeyRange::key(key)));
            }
            Op::DeleteRange { range } => needed.push(Permission::Write(range.clone())),
            Op::Txn(inner) => needed.extend(self::needed(inner)),
        }
    }
    needed
}

fn malformed(fault: txn::Fault) -> Problem {
    let code = if fault.in_compare { Code::BadCompare } else { Code::BadRequest };
    Problem::new(code, format!("the transaction is malformed at {}: {}", fault.place, fault.reason))
        .detail("at", fault.place)
}
