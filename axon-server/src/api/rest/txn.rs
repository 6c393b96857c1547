//! Transactions: compare and change several keys atomically.

use super::conditions;
use super::openapi::responses::{BODY, IDEMPOTENT, QUORUM, WRITE, problems};
use super::{Answer, Request, json, require_json, with_revision};
use crate::net::receive::ReceivedBody;
use crate::service::Call;
use crate::wire::problem::{Code, Problem};
use crate::wire::{self, txn};
use std::sync::Arc;

problems! {
    TxnProblems = [Code::BadCompare, Code::DuplicateKey, Code::LeaseNotFound, Code::NotANumber, Code::Overflow], BODY, IDEMPOTENT, WRITE, QUORUM;
}

/// Compares keys and applies one of two lists of operations, atomically and in a single revision.
#[utoipa::path(
    post, path = "/v1/txn", tag = "data", operation_id = "transact",
    params(
        ("Idempotency-Key" = Option<String>, Header, description = "Repeated requests with the same key have no further effect. 1 to 128 printable ASCII characters."),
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
        (status = 200, description = "Whether the comparisons succeeded, and the results of the operations.", body = txn::TxnAnswer<'_>,
            headers(("X-Axon-Revision" = u64, description = "The revision of the store after the transaction."))),
        TxnProblems,
    ),
)]
pub(crate) async fn transact(call: Arc<Call>, request: Request) -> Answer {
    require_json(request.headers())?;
    let store = conditions::idempotent(&call.store, request.headers())?;

    let parse = |body: &ReceivedBody| txn::parse(body.bytes()).map_err(malformed);
    let txn = call.receive_json(request.into_body(), body_limit(&call), parse).await?;

    txn.check_counts()?;
    call.authorize(&txn.needed_permissions()).await?;

    if let Some(bytes) = call.txn_reservation(&txn).await {
        call.reserve(bytes).await?;
    }

    let result = store.raw_txn(txn).commit().await?;
    Ok(with_revision(result.revision, json(&txn::TxnAnswer::from(&result))))
}

/// Returns the limit for a body that carries commands: the size of the largest command in base64,
/// or less on a node with little memory for its clients.
pub(super) fn body_limit(call: &Call) -> usize {
    // A sixteenth is a third of one client's share of the memory for requests. The body must not
    // fill that share: a request is also charged for its parsed values.
    wire::batch::BODY_BYTES_MAX.min(call.options.client_memory_bytes / 16)
}

fn malformed(fault: txn::TxnJsonError) -> Problem {
    let code = if fault.in_compare { Code::BadCompare } else { Code::BadRequest };
    Problem::new(code, format!("the transaction is malformed at {}: {}", fault.path, fault.reason))
        .detail("at", fault.path)
}
