//! The minimum version of the service that embeds the replicas.

use super::Cluster;
use crate::error::Error;
use crate::replica::service_version;

impl Cluster {
    /// Raises the cluster's minimum [version of your service](crate::Builder::service_version) to
    /// `version`, if every member has at least that. A member that is down counts with the version
    /// that it last reported. Returns once this replica has applied the change.
    ///
    /// Until then, you can roll any member back. From then on, an older build neither starts nor
    /// joins, and an older client is refused, so your service can write what only new builds read:
    /// see [`Store::minimum_version`](crate::Store::minimum_version). The minimum is never lowered,
    /// and a lower `version` changes nothing.
    ///
    /// The cluster does not know its clients, so it does not wait for them.
    ///
    /// Not cancel safe: if the future is dropped, the minimum may still be raised. The call can be
    /// repeated.
    ///
    /// # Errors
    /// [`Error::Conflict`] with the members that are too old; [`Error::UpgradeNeeded`] until the
    /// [upgrade](Self::finish_upgrade) to Axon 0.4 is finished; those of a write.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// use axon_core::Cluster;
    ///
    /// let cluster = Cluster::builder().in_memory().init().service_version(2).start().await?;
    /// assert!(cluster.raise_minimum_version(3).await.is_err());
    ///
    /// cluster.raise_minimum_version(2).await?;
    /// assert_eq!(cluster.store().minimum_version().await?, 2);
    /// # Ok(()) }
    /// ```
    pub async fn raise_minimum_version(&self, version: u32) -> Result<(), Error> {
        let replica = self.inner.joined_replica().await?;
        let raising = async move {
            service_version::raise_minimum(&replica.context, &replica.client, version).await
        };
        self.inner.run(raising).await
    }

    /// Refuses a client whose `version` is below the minimum, as far as this replica has applied it.
    /// A server calls this after each read, so the client gets no value of a later version.
    ///
    /// # Errors
    /// [`Error::ServiceTooOld`].
    #[cfg(any(feature = "serve", feature = "testing"))]
    #[doc(hidden)]
    #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
    pub fn check_client_version(&self, version: u32) -> Result<(), Error> {
        Ok(self.inner.running()?.context.state.service_versions().check(version)?)
    }
}
