//! Puts, deletes and compactions.

use super::convert::{self, header};
use super::messages::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, HeaderResponse, PutRequest,
    PutResponse, RequestOp,
};
use super::status::{Status, mismatched};
use super::txn;
use crate::service::Call;
use std::sync::Arc;

/// Stores a value.
pub(crate) async fn put(call: Arc<Call>, request: PutRequest) -> Result<PutResponse, Status> {
    request.check()?;
    if request.prev_kv || request.ignore_value || request.ignore_lease {
        let op = RequestOp { request_put: Some(request), ..RequestOp::default() };
        let done = Box::pin(txn::single(call, op)).await?;
        return done.response_put.ok_or_else(mismatched);
    }
    let put = call.store.put(request.key, request.value);
    let written = match convert::lease(request.lease)? {
        None => put.await?,
        Some(lease) => {
            call.authorize_lease(lease).await?;
            put.lease(lease).await?
        }
    };
    Ok(PutResponse { header: header(&call, written.revision), prev_kv: None })
}

impl PutRequest {
    pub(super) fn check(&self) -> Result<(), Status> {
        if self.key.is_empty() {
            return Err(Status::EMPTY_KEY);
        }
        if self.ignore_value && !self.value.is_empty() {
            return Err(Status::VALUE_PROVIDED);
        }
        if self.ignore_lease && self.lease != 0 {
            return Err(Status::LEASE_PROVIDED);
        }
        Ok(())
    }
}

/// Removes a key or a range, under one revision unless it is larger than a transaction may remove.
pub(crate) async fn delete_range(
    call: Arc<Call>,
    request: DeleteRangeRequest,
) -> Result<DeleteRangeResponse, Status> {
    let range = convert::range(&request.key, &request.range_end);
    let in_steps = !request.prev_kv;
    let op = RequestOp { request_delete_range: Some(request), ..RequestOp::default() };
    match txn::single(call.clone(), op).await {
        Err(status) if in_steps && status == Status::TOO_MANY_OPERATIONS => {
            let done = call.store.delete_range(range).await?;
            let header = header(&call, done.revision);
            let deleted = done.deleted.cast_signed();
            Ok(DeleteRangeResponse { header, deleted, prev_kvs: Vec::new() })
        }
        done => done?.response_delete_range.ok_or_else(mismatched),
    }
}

/// Compacts the history before a revision.
pub(crate) async fn compact(
    call: Arc<Call>,
    request: CompactionRequest,
) -> Result<HeaderResponse, Status> {
    call.acts_on(request.revision.to_string());
    let revision = convert::requested(request.revision).ok_or(Status::COMPACTED)?;
    call.store.compact(revision).await?;
    Ok(HeaderResponse { header: convert::current_header(&call).await? })
}
