//! The settings and the quotas of the cluster.

use super::Cluster;
use crate::access::Authorization;
use crate::error::Error;
use crate::machine::commands::ChangeSettings;
use crate::settings::{Change, QuotaStatus, Settings};

impl Cluster {
    /// Returns the settings of the cluster as this replica has applied them, which may be a moment
    /// ago.
    ///
    /// For the current ones, take a linearizable [`snapshot`](crate::Store::snapshot) first.
    ///
    /// # Errors
    /// [`Error::NotReady`] while the replica is joining.
    pub fn settings(&self) -> Result<Settings, Error> {
        let replica = self.inner.replica()?;
        match replica.context.state.settings() {
            Some(stored) if stored.retention_source.is_some() => Ok(stored.current.clone()),
            // Until the cluster has recorded a retention, each replica goes by its own.
            Some(stored) => {
                let archive_retention = replica.context.initial_settings.archive_retention;
                Ok(Settings { archive_retention, ..stored.current.clone() })
            }
            // This replica has created the cluster, and is about to record these.
            None if replica.context.raft.has_joined() => {
                Ok(Settings::clone(&replica.context.initial_settings))
            }
            None => Err(Error::catching_up()),
        }
    }

    /// Returns the quotas with their usage, in the order of their prefixes. They are as fresh as
    /// the [`settings`](Self::settings).
    ///
    /// # Errors
    /// [`Error::NotReady`] while the replica is joining.
    pub fn quotas(&self) -> Result<Vec<QuotaStatus>, Error> {
        // Fail as `settings` does, because a replica that is still joining would list no quotas.
        self.settings()?;
        Ok(self.inner.replica()?.context.state.quotas().statuses().collect())
    }

    /// Changes settings and quotas, all or none. Returns once this replica has applied it.
    ///
    /// Not cancel safe: if the future is dropped, the changes may still be applied.
    ///
    /// # Errors
    /// [`Error::Config`] for an invalid value, [`Error::Rejected`] for a failed check; and as
    /// [`Store::put`](crate::Store::put).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let cluster = axon_core::Cluster::open(dir.path()).await?;
    /// use axon_core::{Error, Rejection};
    /// use axon_core::settings::{Change, Quota};
    ///
    /// let quota = Quota::new(None, Some(1));
    /// cluster.change_settings([Change::SetQuota { prefix: "shop/".into(), quota }]).await?;
    ///
    /// cluster.store().put("shop/tea", "4").await?;
    /// let second = cluster.store().put("shop/coffee", "5").await;
    /// assert!(matches!(second, Err(Error::Rejected(Rejection::QuotaExceeded { .. }))));
    /// # Ok(()) }
    /// ```
    pub async fn change_settings(
        &self,
        changes: impl IntoIterator<Item = Change>,
    ) -> Result<(), Error> {
        self.apply_settings(Authorization::TRUSTED, changes.into_iter().collect()).await
    }

    /// Like [`change_settings`](Self::change_settings), if `authorization` holds at the moment when
    /// the changes are applied.
    ///
    /// Not cancel safe: if the future is dropped, the changes may still be applied.
    ///
    /// # Errors
    /// Also [`Error::Unauthenticated`] and [`Error::Forbidden`].
    #[cfg(feature = "serve")]
    #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
    pub async fn change_settings_as(
        &self,
        authorization: Authorization,
        changes: Vec<Change>,
    ) -> Result<(), Error> {
        self.apply_settings(authorization, changes).await
    }

    async fn apply_settings(
        &self,
        authorization: Authorization,
        changes: Vec<Change>,
    ) -> Result<(), Error> {
        // Not a rule of the command: every release must apply that in the same way.
        changes.iter().try_for_each(Change::check_name)?;

        let command = ChangeSettings { changes }.into();
        let changing = self.local.execute(authorization, command, self.config().request_timeout);
        self.inner.runtime.run(changing).await?;

        self.wait_until_visible().await;
        Ok(())
    }
}
