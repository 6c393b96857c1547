//! Checks the permissions of a request, for as long as it runs.
//!
//! Users and roles are replicated, so this replica may know an outdated version of them:
//!
//! * Before a write is authorized, a replica that is behind [catches up](Call::catch_up_access).
//!   If it cannot, the write is refused.
//! * Before a request is refused, the replica catches up as well. So a new permission is valid on
//!   every node at once.
//! * A request remembers the permissions that it has used, and ends when it loses one of them.
//!
//! Core says which permissions a transaction, a queue or a lease needs.

use super::call::usage_prefix;
use super::node::shutting_down;
use super::{Call, Class};
use crate::auth::caller::Caller;
use crate::net::until_draining;
use crate::wire::problem::{Code, Problem};
use axon_core::access::Permission;
use axon_core::{Error, KeyRange, LeaseId};
use bytes::Bytes;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Poll, ready};
use std::time::Duration;
use tokio::time::sleep;

/// How long the stream of an unauthenticated client may last.
const UNAUTHENTICATED_STREAM_TIME: Duration = Duration::from_secs(30);

impl Call {
    /// Brings the replica's users and roles up to date, if they are too old for a request of
    /// `class`.
    ///
    /// If that is impossible, a write fails. A read or a backup proceeds with what the replica
    /// knows.
    pub(crate) async fn catch_up_access(&self, class: Class) -> Result<(), Problem> {
        // The handler of a mixed request calls this again for each write.
        let class = if matches!(class, Class::Mixed | Class::Txn) { Class::Read } else { class };
        if !self.must_catch_up(class) {
            return Ok(());
        }

        // Catching up may reveal that the caller's credentials were revoked.
        let caught_up = Box::pin(self.read_barrier()).await;
        self.recheck_permissions()?;

        match caught_up {
            Err(error) if !matches!(class, Class::Read | Class::Backup) => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Reports whether a request of `class` must wait for the replica to catch up. Also records in
    /// `was_current` when the replica is first seen to be current.
    fn must_catch_up(&self, class: Class) -> bool {
        let was_current = self.was_current.load(Ordering::Relaxed);
        match (class, &*self.caller) {
            // Even a replica that counts as current may be 2 s behind, and miss a revocation.
            (Class::Admin | Class::Backup, Caller::User(_)) => return true,
            // The node's own token does not depend on the replicated state.
            (_, Caller::Owner(..)) => return false,
            // A partitioned replica serves local reads without trying to catch up, unless it has
            // never been current since it started.
            (Class::Read, _) if was_current => return false,
            _ => {}
        }

        let is_current = self.cluster.is_access_current();
        if is_current && !was_current {
            self.was_current.store(true, Ordering::Relaxed);
        }
        !is_current
    }

    /// Checks that the caller has the permissions `needed`, and that no key in them is too long.
    pub(crate) async fn authorize(&self, needed: &[Permission]) -> Result<(), Problem> {
        if self.check_permissions(needed).is_ok() {
            return Ok(());
        }

        // The permission or the limit may be new. Without a leader, what the replica knows decides.
        let _ = Box::pin(self.read_barrier()).await;
        self.check_permissions(needed).map_err(|problem| self.audit_refusal(problem))
    }

    /// Checks `needed` against the permissions that the replica knows now. The first key that a
    /// request is checked for also determines its prefix in the usage.
    fn check_permissions(&self, needed: &[Permission]) -> Result<(), Problem> {
        if let Some(prefix) = usage_prefix(needed) {
            self.state().prefix.get_or_insert_with(|| prefix.into());
        }

        // Sizes come first, because the check copies the keys, and the request keeps them.
        self.cluster.check_key_lengths(needed)?;
        self.caller.check(&self.cluster, needed)
    }

    pub(crate) async fn authorize_read(&self, keys: KeyRange) -> Result<(), Problem> {
        self.authorize(&[Permission::Read(keys)]).await
    }

    pub(crate) async fn authorize_write(&self, keys: KeyRange) -> Result<(), Problem> {
        self.authorize(&[Permission::Write(keys)]).await
    }

    /// Checks that the caller may read each of `keys`.
    pub(crate) async fn authorize_read_each(&self, keys: &[Bytes]) -> Result<(), Problem> {
        let needed: Vec<_> = keys.iter().map(KeyRange::key).map(Permission::Read).collect();
        self.authorize(&needed).await
    }

    /// Checks that the caller may keep `lease` alive. Knowing its id, which is no secret, is not
    /// enough.
    pub(crate) async fn authorize_lease(self: &Arc<Self>, lease: LeaseId) -> Result<(), Problem> {
        // Any caller but a user may do everything: an unauthenticated client does not get this far.
        let Some(user) = self.caller.name() else { return Ok(()) };
        self.cluster.authorize_lease(user, lease, self.permission_check()).await
    }

    /// Checks that the caller may write all keys of `lease`, which a revocation deletes.
    pub(crate) async fn authorize_revoke(self: &Arc<Self>, lease: LeaseId) -> Result<(), Problem> {
        // As in `authorize_lease`, only a user can lack a permission.
        if self.caller.name().is_none() {
            return Ok(());
        }
        self.cluster.authorize_revoke(lease, self.permission_check()).await
    }

    /// Returns a function that checks permissions of the caller. It does not catch up before it
    /// refuses, as [`authorize`](Self::authorize) does: core has just done so.
    fn permission_check(self: &Arc<Self>) -> impl Fn(&[Permission]) -> Result<(), Problem> + use<> {
        let call = self.clone();
        move |needed: &[Permission]| {
            call.check_permissions(needed).map_err(|problem| call.audit_refusal(problem))
        }
    }

    /// Checks that the caller's credentials are still valid, that the caller still has the
    /// permissions that the request has used, and that its service is still new enough.
    pub(crate) fn recheck_permissions(&self) -> Result<(), Problem> {
        self.caller.recheck(&self.cluster).map_err(|problem| self.audit_refusal(problem))?;
        self.check_service_version()
    }

    /// Refuses a client that has stated a version below the cluster's minimum.
    pub(super) fn check_service_version(&self) -> Result<(), Problem> {
        let Some(version) = self.service_version else { return Ok(()) };
        Ok(self.cluster.check_client_version(version)?)
    }

    /// Reports whether the caller is the launcher that manages this node.
    #[cfg(feature = "dashboard")]
    pub(crate) fn is_from_launcher(&self) -> bool {
        self.authenticator.is_launcher(&self.caller)
    }

    /// Waits in the queue of a lock or an election.
    ///
    /// Fails if the server stops or the caller loses a permission. Then `queued` or its result is
    /// dropped, which must leave the queue.
    pub(crate) async fn wait_in_queue<T>(
        &self,
        queued: impl IntoFuture<Output = Result<T, Error>>,
    ) -> Result<T, Problem> {
        let acquired = tokio::select! {
            biased;
            acquired = queued => acquired?,
            problem = self.interrupted() => return Err(problem),
        };

        self.recheck_permissions()?;
        Ok(acquired)
    }

    /// Returns a stream of `items` that ends with an error when the server stops or the caller
    /// loses a permission.
    pub(crate) fn guard_stream<T, E: From<Problem>, S: Stream<Item = Result<T, E>>>(
        self: Arc<Self>,
        items: S,
    ) -> impl Stream<Item = Result<T, E>> + Unpin + use<T, E, S> {
        let mut items = Box::pin(items);
        let call = self.clone();
        let mut interrupted = Some(async move { call.interrupted().await }.boxed());

        stream::poll_fn(move |context| {
            // `None` once the error has been returned.
            let Some(waiting) = &mut interrupted else { return Poll::Ready(None) };

            let problem = match waiting.poll_unpin(context) {
                Poll::Ready(problem) => problem,
                Poll::Pending => {
                    let item = ready!(items.poll_next_unpin(context));

                    // The item may have been written after the caller lost a permission, which
                    // `interrupted` notices only with a delay.
                    match (item, self.recheck_permissions()) {
                        (Some(Ok(_)), Err(problem)) => problem,
                        (item, _) => return Poll::Ready(item),
                    }
                }
            };

            interrupted = None;
            Poll::Ready(Some(Err(problem.into())))
        })
    }

    /// Waits until a request that [waits](super::Route::waits) must end, and returns the reason.
    async fn interrupted(&self) -> Problem {
        tokio::select! {
            biased;
            () = until_draining(self.draining.subscribe()) => shutting_down().into(),
            problem = self.caller.revoked(&self.cluster) => self.audit_refusal(problem),
            () = sleep(UNAUTHENTICATED_STREAM_TIME), if self.caller.is_unauthenticated() => {
                let error = "unauthenticated streams are limited to 30 s";
                Problem::new(Code::RequestTimeout, error).retryable()
            }
        }
    }
}
