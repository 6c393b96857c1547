//! Puts, deletes and compactions.

use super::convert::{self, header};
use super::format::Format;
use super::messages::{
    CompactionRequest, DeleteRangeRequest, HeaderResponse, PutRequest, PutResponse, RequestOp,
};
use super::reply::GrpcReply;
use super::status::GrpcStatus;
use super::txn;
use crate::service::Call;
use std::sync::Arc;

/// Stores a value.
pub(crate) async fn put(call: Arc<Call>, request: PutRequest) -> Result<GrpcReply, GrpcStatus> {
    request.check()?;

    // A put that depends on the previous key-value is a transaction.
    let uses_previous = request.prev_kv || request.ignore_value || request.ignore_lease;
    if uses_previous {
        let op = RequestOp { request_put: Some(request), ..RequestOp::default() };
        return Box::pin(txn::single(&call, op)).await;
    }

    let put = call.store.lenient().put(request.key, request.value);
    let written = match convert::lease(request.lease) {
        None => put.await?,
        Some(lease) => put.lease(lease).await?,
    };

    let response = PutResponse { header: header(&call, written.revision), prev_kv: None };
    Ok(GrpcReply::of(Format::of(&call), &response))
}

impl PutRequest {
    /// Rejects what etcd rejects, with its errors.
    pub(super) fn check(&self) -> Result<(), GrpcStatus> {
        if self.key.is_empty() {
            return Err(GrpcStatus::EMPTY_KEY);
        }
        if self.ignore_value && !self.value.is_empty() {
            return Err(GrpcStatus::VALUE_PROVIDED);
        }
        if self.ignore_lease && self.lease != 0 {
            return Err(GrpcStatus::LEASE_PROVIDED);
        }
        Ok(())
    }
}

/// Removes a key or a range, under one revision.
pub(crate) async fn delete_range(
    call: Arc<Call>,
    request: DeleteRangeRequest,
) -> Result<GrpcReply, GrpcStatus> {
    let op = RequestOp { request_delete_range: Some(request), ..RequestOp::default() };
    txn::single(&call, op).await
}

/// Compacts the history before a revision.
pub(crate) async fn compact(
    call: Arc<Call>,
    request: CompactionRequest,
) -> Result<HeaderResponse, GrpcStatus> {
    call.set_audit_object(request.revision.to_string());

    let revision = convert::requested_revision(request.revision).ok_or(GrpcStatus::COMPACTED)?;
    call.store.compact(revision).await?;
    Ok(HeaderResponse { header: convert::latest_header(&call).await })
}
