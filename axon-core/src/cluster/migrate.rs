//! Migration from another store.

use super::Cluster;
use crate::access::Authorization;
use crate::error::Error;
use crate::machine::commands::Migrate;
use crate::migration::Step;

impl Cluster {
    /// Applies a step of a [migration](crate::migration), if `authorization` holds at that moment.
    ///
    /// Not cancel safe: if the future is dropped, the step may still be applied. The call can be
    /// repeated.
    ///
    /// # Errors
    /// [`Error::Rejected`] if the step does not follow from the state of the store; and as
    /// [`Store::put`](crate::Store::put).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let cluster = axon_core::Cluster::open(dir.path()).await?;
    /// use axon_core::Revision;
    /// use axon_core::access::{Accounts, Authorization};
    /// use axon_core::migration::{Migration, Step};
    ///
    /// // A source without keys, at revision 70.
    /// let start = Revision(70);
    /// let migration = Migration { source: 1, start_revision: start };
    /// for step in [
    ///     Step::Begin { migration, revision: Revision::INITIAL },
    ///     Step::Apply { after: Revision::INITIAL, upto: start, changes: Vec::new() },
    ///     Step::Finish { revision: start, accounts: Accounts::default() },
    /// ] {
    ///     cluster.migrate(Authorization::TRUSTED, step).await?;
    /// }
    /// assert_eq!(cluster.store().put("key", "value").await?.revision, Revision(71));
    /// # Ok(()) }
    /// ```
    pub async fn migrate(&self, authorization: Authorization, step: Step) -> Result<(), Error> {
        if let Step::Finish { accounts, .. } = &step {
            accounts.check_new_names()?;
            if !accounts.users.is_empty() {
                self.check_users_allowed()?;
            }
        }

        let command = Migrate { step }.into();
        let applying = self.local.execute(authorization, command, self.request_timeout());
        self.inner.runtime.run(applying).await
    }
}
