//! The writes of a client, which its session makes safe to repeat.

use super::{Remote, Result};
use crate::client::attempts::Retried;
use crate::client::http::HttpRequest;
use crate::error::{Error, ErrorOutcome, Rejection};
use crate::store::{Deadline, Write, WriteRequest, WriteResult};
use crate::types::SessionId;
use crate::wire::batch::{BatchAction, BatchCall, NewSession, Reply};
use bytes::Bytes;
use hyper::Method;
use std::time::Duration;
use tokio::sync::SemaphorePermit;

impl Remote {
    /// Sends a write until a node answers. The cluster applies it at most once.
    pub(super) async fn write_once(&self, request: WriteRequest) -> Result<WriteResult> {
        let WriteRequest { write, idempotency_key, lock_id, service_version, timeout, .. } =
            request;

        // A transaction takes a number for each operation: see `SessionId::CLIENT_WINDOW`.
        let sequence_numbers = match &write {
            Write::Txn(txn) => txn.operations().max(1) as u64,
            _ => 1,
        };
        let is_revoke = matches!(write, Write::RevokeLease(_));
        let mut call = BatchCall {
            idempotency_key,
            lock_id,
            service_version,
            ..BatchCall::new(BatchAction::Write(write))
        };

        let deadline = Deadline::after(timeout);
        let _permit = self.admit(deadline).await?;

        // An expired session is replaced, once.
        for _ in 0..2 {
            let open = || self.open_session(deadline.left());
            let ticket =
                self.session.ticket(sequence_numbers, deadline.left_to_queue(), open).await?;
            deadline.check()?;

            call.id = Some(ticket.id);
            let Retried { result, was_repeated } =
                self.call(&call, deadline.left(), Reply::into_written).await;

            match result {
                // No attempt was applied, so a new id cannot duplicate the write.
                Ok(WriteResult::SessionExpired) if !was_repeated => {
                    self.session.forget(ticket.id.session);
                }
                // An earlier attempt may have been applied, and its outcome is gone.
                Ok(WriteResult::SessionExpired) | Err(Error::RequestExpired) => {
                    self.session.forget(ticket.id.session);
                    break;
                }
                Ok(result) => {
                    if let Some(revision) = result.revision() {
                        self.observe(revision);
                    }
                    return Ok(result);
                }
                // A node cannot authorize the repetition of a revoke that was applied. The lease
                // is gone either way, so the outcome is not in doubt.
                Err(Error::Indeterminate { cause, .. })
                    if is_revoke
                        && matches!(*cause, Error::Rejected(Rejection::LeaseNotFound { .. })) =>
                {
                    return Err(*cause);
                }
                Err(error) => return Err(error),
            }
        }
        Err(Error::RequestExpired)
    }

    /// Waits until another write may be sent. Cancel safe.
    async fn admit(&self, deadline: Deadline) -> Result<SemaphorePermit<'_>> {
        // Nearly all writes need not wait, and so need no timer.
        if let Ok(permit) = self.writes.try_acquire() {
            return Ok(permit);
        }

        let waiting = tokio::time::timeout(deadline.left_to_queue(), self.writes.acquire());
        match Box::pin(waiting).await {
            Ok(permit) => Ok(permit.expect("the semaphore is never closed")),
            Err(_) => Err(Error::queue_full()),
        }
    }

    /// Opens a session for the writes of this client.
    async fn open_session(&self, timeout: Duration) -> Result<SessionId> {
        let convert = |NewSession { session }| {
            u64::from_str_radix(&session, 16).map(SessionId).map_err(|error| error.to_string())
        };
        let request = HttpRequest::to(Method::POST, "/v1/sessions", Bytes::new());

        self.fetch(request, timeout, convert).await.map_err(|mut error| {
            // The caller gets this error for its write, which was not sent. Whether a session was
            // opened does not matter to it.
            if let Error::NoLeader { outcome, .. }
            | Error::NoQuorum { outcome, .. }
            | Error::Timeout { outcome, .. } = &mut error
            {
                *outcome = ErrorOutcome::NotApplied;
            }
            error
        })
    }
}
