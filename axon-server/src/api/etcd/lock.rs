//! The `Lock` service. Its locks are the same as those of core and of etcd's client libraries.
//!
//! As in etcd, a lease has only one key in the queue of a lock: locking again with the same lease
//! finds that key. In Axon's own API, each attempt gets a new one.

use super::convert::{self, header, local_header};
use super::messages::{HeaderResponse, LockRequest, LockResponse, UnlockRequest};
use super::status::GrpcStatus;
use crate::service::Call;
use axon_core::Lease;
use std::sync::Arc;
use std::time::Duration;

/// The time to live of a lease that the server creates because the client has none.
const TTL: Duration = Duration::from_mins(1);

/// Waits for a lock, which is then held until it is released or its lease ends.
pub(crate) async fn lock(
    call: Arc<Call>,
    request: LockRequest,
) -> Result<LockResponse, GrpcStatus> {
    let lease = lease_or_new(&call, request.lease).await?;
    let guard = call.wait_in_queue(call.store.lock(request.name.clone()).reentrant(&lease)).await?;

    let key = guard.key().clone();
    // Dropping the guard would release the lock. From here on only the client's lease holds it.
    let _ = guard.detach();
    Ok(LockResponse { header: local_header(&call).await, key })
}

/// Releases a lock, or leaves its queue.
pub(crate) async fn unlock(
    call: Arc<Call>,
    request: UnlockRequest,
) -> Result<HeaderResponse, GrpcStatus> {
    let deleted = call.store.lenient().delete(request.key).await?;
    Ok(HeaderResponse { header: header(&call, deleted.revision) })
}

/// Returns the client's `lease`, or a new one if that is 0. The server keeps neither alive.
pub(super) async fn lease_or_new(call: &Arc<Call>, lease: i64) -> Result<Lease, GrpcStatus> {
    let id = match convert::lease(lease) {
        Some(id) => {
            call.authorize_lease(id).await?;
            id
        }
        None => call.store.leases().grant(None, TTL).await?,
    };
    Ok(call.store.foreign_lease(id).await?)
}
