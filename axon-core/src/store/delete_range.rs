//! Range deletes: atomically as one command, or in batches for a range of any size.

use super::{DeletedRange, Op, OpResult, Selection, Store, Write, WriteResult, unexpected};
use crate::error::{Error, Rejection};
use crate::runtime;
use crate::types::Revision;

impl Store {
    /// Removes the keys of `range`, atomically and under one revision. Skips
    /// [lock keys](crate::KeyValue::is_lock_key), so the locks in the range stay held.
    ///
    /// Not cancel safe: if the future is dropped, the keys may still be removed.
    ///
    /// # Errors
    /// [`Rejection::TooCostly`] if the range is too large for one command. Nothing is changed then:
    /// use [`delete_range_in_batches`](Self::delete_range_in_batches). Otherwise as
    /// [`put`](Self::put).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// use axon_core::KeyRange;
    ///
    /// store.put("job/1", "x").await?;
    /// store.put("job/2", "y").await?;
    /// let done = store.delete_range(KeyRange::prefix("job/")).await?;
    /// assert_eq!((done.deleted, done.revision.0), (2, 4));
    /// # Ok(()) }
    /// ```
    pub async fn delete_range(&self, range: impl Into<Selection>) -> Result<DeletedRange, Error> {
        let done = self.txn().then([Op::delete_range(range)]).commit().await?;
        match done.results[..] {
            [OpResult::DeleteRange { deleted }] => {
                Ok(DeletedRange { revision: done.revision, deleted })
            }
            _ => Err(unexpected(&done)),
        }
    }

    /// Removes the keys of a `range` of any size, in batches of up to 1,000 keys. Each batch has
    /// its own revision, and this handle's timeout. Other writes are applied between the batches,
    /// and their keys may be removed, too. Lock keys are skipped.
    ///
    /// Under an idempotency key each batch is applied once: a repeated call gets the results of the
    /// batches that were applied before, and applies the others.
    ///
    /// Not cancel safe: if the future is dropped, some batches are applied, and one more may be.
    ///
    /// # Errors
    /// As [`put`](Self::put) in the first batch, and [`Error::PartlyApplied`] after it.
    pub async fn delete_range_in_batches(
        &self,
        range: impl Into<Selection>,
    ) -> Result<DeletedRange, Error> {
        let Selection { range, namespace } = range.into();
        self.check_namespace(namespace.as_ref())?;
        self.runtime().run(self.delete_in_batches(Write::DeleteBatch(range))).await
    }

    /// Repeats `write` until it has removed all keys of its range or its lease.
    pub(super) async fn delete_in_batches(&self, write: Write) -> Result<DeletedRange, Error> {
        let mut total = DeletedRange { revision: Revision(0), deleted: 0 };

        for batch_index in 0.. {
            // After the first batch, an error must tell the caller that some keys are gone.
            let with_progress = |error: Error| {
                if batch_index == 0 {
                    error
                } else {
                    error.after_batch(total.revision, total.deleted)
                }
            };

            let result = match self.write_batch_with_retries(&write, batch_index).await {
                // The leader has removed the rest of the lease.
                Err(Error::Rejected(Rejection::LeaseNotFound { .. })) if batch_index > 0 => {
                    let revision = self.snapshot().await.map_err(with_progress)?.revision();
                    return Ok(DeletedRange { revision, ..total });
                }
                result => result.map_err(with_progress)?,
            };
            let WriteResult::DeletedBatch { done, more } = result else {
                return Err(unexpected(&result));
            };

            total.revision = done.revision;
            total.deleted += done.deleted;
            if !more {
                break;
            }
        }
        Ok(total)
    }

    /// Applies one batch. Any batch but the first is retried while the store is overloaded, because
    /// giving up would leave the write partly applied.
    pub(super) async fn write_batch_with_retries(
        &self,
        write: &Write,
        batch_index: u32,
    ) -> Result<WriteResult, Error> {
        let started = runtime::now();
        loop {
            match self.write_batch(write.clone(), batch_index).await {
                Err(Error::Overloaded { retry_after })
                    if batch_index > 0 && started.elapsed() < self.timeout =>
                {
                    tokio::time::sleep(retry_after).await;
                }
                result => return result,
            }
        }
    }
}
