//! The builder of a replica: settings by name, and plug-ins.
//!
//! It wraps [`Config`]: common settings have a method, and [`Builder::configure`] changes all
//! others. Plug-ins (a transport, a storage engine and an archive) cannot be compared or printed,
//! so they are stored beside it.

use super::Cluster;
use crate::config::{Config, Origin};
use crate::error::{ConfigError, Error};
use crate::lifecycle::handle::{Handle, task_runtime};
use crate::lifecycle::plugins::Plugins;
use crate::lifecycle::resources::Resources;
use crate::lifecycle::startup;
use crate::runtime;
use crate::storage::StorageEngine;
use crate::transport::Transport;
#[cfg(feature = "tcp")]
use crate::transport::secret::Secret;
use crate::types::ClusterId;
use std::collections::BTreeSet;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

/// Builds a replica. Created by [`Cluster::builder`].
#[derive(Clone, Default)]
#[must_use = "a builder does nothing until `start` is called"]
pub struct Builder {
    pub(super) config: Config,
    pub(super) plugins: Plugins,
    /// The methods that have set the origin: `members`, `join` and `init` exclude each other.
    origins: BTreeSet<&'static str>,
}

impl Cluster {
    /// Returns a builder with the settings of [`Config::default`].
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let one = tempfile::tempdir().expect("a directory");
    /// # let two = tempfile::tempdir().expect("a directory");
    /// # let a = &axon_testkit::ports::address().to_string();
    /// # let b = &axon_testkit::ports::address().to_string();
    /// use axon_core::Cluster;
    /// use std::time::Duration;
    ///
    /// // Each in its own service; `a` and `b` are addresses such as "10.0.0.1:7000".
    /// let first = Cluster::builder().name("orders-1").data_dir(one.path()).listen(a);
    /// let first = first.members([a, b]).start().await?;
    ///
    /// let second = Cluster::builder().name("orders-2").data_dir(two.path()).listen(b);
    /// let second = second.members([a, b]).start().await?;
    ///
    /// // Only at the first start. `axon-server create-cluster` does the same from outside.
    /// first.create_cluster(Duration::from_secs(30)).await?;
    /// first.wait_ready(Duration::from_secs(30)).await?;
    /// second.wait_ready(Duration::from_secs(30)).await?;
    ///
    /// first.store().put("greeting", "hello").await?;
    /// assert!(second.store().get("greeting").await?.is_some());
    /// # Ok(()) }
    /// ```
    pub fn builder() -> Builder {
        Builder::default()
    }
}

impl fmt::Debug for Builder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder").field("config", &self.config).finish_non_exhaustive()
    }
}

impl Builder {
    /// Replaces all settings by those of `config`.
    pub fn config(mut self, config: Config) -> Self {
        self.config = config;
        self.origins.clear();
        self
    }

    /// Changes any settings of [`Config`].
    ///
    /// ```
    /// use axon_core::config::History;
    /// use axon_core::Cluster;
    ///
    /// let builder = Cluster::builder().configure(|config| {
    ///     config.history = History::LatestOnly;
    ///     config.memory_bytes = Some(64 << 20);
    /// });
    /// # drop(builder);
    /// ```
    pub fn configure(mut self, change: impl FnOnce(&mut Config)) -> Self {
        change(&mut self.config);
        self
    }

    /// Sets the replica's name: any [host name](crate::config::validate_name), by default `node1`.
    ///
    /// The name belongs to the data directory. You can change only the default name, and only while
    /// the replica is the only voter of a cluster that it created. [`Cluster::open`] then no longer
    /// opens the directory.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.config.name = name.into();
        self
    }

    /// Sets the data directory. Required, unless the replica is [in memory](Self::in_memory).
    pub fn data_dir(mut self, path: impl Into<PathBuf>) -> Self {
        self.config.data_dir = Some(path.into());
        self
    }

    /// Stores everything in memory, for tests: acknowledged writes are lost when the replica stops.
    pub fn in_memory(mut self) -> Self {
        self.config.in_memory = true;
        self
    }

    /// Sets the address to listen on for peers, `host:port`. Needs the feature `tcp`, or a
    /// transport. A replica with neither an address nor a transport is alone, without a network.
    pub fn listen(mut self, address: impl Into<String>) -> Self {
        self.config.listen = Some(address.into());
        self
    }

    /// Sets the address for its peers, if it differs from the one it listens on.
    pub fn advertise(mut self, address: impl Into<String>) -> Self {
        self.config.advertise = Some(address.into());
        self
    }

    /// Lists the peer addresses of the first replicas of the cluster, usually three. Use the same
    /// list for every replica and every start, including the first start after a disk was lost. A
    /// replica that is not on the list joins those that are.
    ///
    /// A replica with data resumes. With an empty directory, it joins the cluster of any listed
    /// replica that belongs to one. If none does, it waits for [`Cluster::create_cluster`] or
    /// `axon-server create-cluster`, and [`Cluster::readiness`] says so: missing disks look like a
    /// first start, so a start never creates the cluster.
    ///
    /// Replicas [in memory](Self::in_memory) create their cluster themselves, once all have answered
    /// that they have none.
    pub fn members<A: Into<String>>(self, members: impl IntoIterator<Item = A>) -> Self {
        self.origin("members", Origin::Members(members.into_iter().map(Into::into).collect()))
    }

    /// With an empty data directory, sends join requests to these peer addresses until a member
    /// accepts; resumes otherwise. It never creates a cluster.
    ///
    /// An address may be a DNS name that resolves to all processes of your service, including this
    /// one. The replica then tries each of them.
    pub fn join<A: Into<String>>(self, members: impl IntoIterator<Item = A>) -> Self {
        self.origin("join", Origin::Join(members.into_iter().map(Into::into).collect()))
    }

    /// Sets the id of the cluster that the replica belongs to, from [`Cluster::status`]. The replica
    /// then never creates a cluster, and neither joins nor opens another one.
    ///
    /// It guards against a wrong list in [`members`](Self::members) or [`join`](Self::join). A
    /// restore or a recovery creates a cluster with a new id, so update the id afterwards.
    pub fn expected_cluster_id(mut self, id: ClusterId) -> Self {
        self.config.expected_cluster_id = Some(id);
        self
    }

    /// Creates a cluster if there is nothing to resume: for a replica without a network, and for
    /// tests in memory.
    ///
    /// A replica that others can reach fails to start this way on an empty data directory: its disk
    /// may have been lost, while the others still have the cluster. Use [`members`](Self::members)
    /// for such a replica.
    pub fn init(self) -> Self {
        self.origin("init", Origin::Init(None))
    }

    /// Sets how many replicas vote. The default is the number of listed
    /// [`members`](Self::members), and at least three.
    ///
    /// All other replicas are standbys. They serve reads and writes like voters, and take over
    /// the vote of a replica that shuts down or fails. In an existing cluster, a new number takes
    /// effect once all running replicas have it.
    pub fn voters(mut self, count: usize) -> Self {
        self.config.voters = Some(count);
        self
    }

    /// Sets the replica's failure domain, such as its availability zone. The cluster spreads its
    /// votes over as many zones as it can.
    pub fn zone(mut self, zone: impl Into<String>) -> Self {
        self.config.zone = zone.into();
        self
    }

    /// Sets the version of your service: a number that you raise whenever a build can write what
    /// older builds cannot read. The default is 0.
    ///
    /// The cluster records the version of each member, and has a
    /// [minimum](Cluster::raise_minimum_version). A replica below the minimum neither starts nor
    /// joins, and fails with [`Error::ServiceTooOld`].
    pub fn service_version(mut self, version: u32) -> Self {
        self.config.service_version = Some(version);
        self
    }

    fn origin(mut self, method: &'static str, origin: Origin) -> Self {
        self.origins.insert(method);
        self.config.origin = origin;
        self
    }

    /// Fails if more than one of `members`, `join` and `init` was called.
    fn check_origin(&self) -> Result<(), ConfigError> {
        let mut methods = self.origins.iter();
        let (Some(setting), Some(other)) = (methods.next(), methods.next()) else { return Ok(()) };
        let reason = format!("conflicts with `{other}`: use only one of them");
        Err(ConfigError::new(setting, reason))
    }

    /// Sets the secret of the cluster. Replicas prove it to each other, and encrypt their
    /// connections with keys derived from it; a replica with another secret is rejected. Required
    /// if other machines can connect.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// use axon_core::config::Secret;
    /// use axon_core::Cluster;
    ///
    /// let secret = Secret::new("the text of a file that `openssl rand -hex 32` has written")?;
    /// let builder = Cluster::builder().data_dir(dir.path()).listen("0.0.0.0:0").secret(secret);
    /// builder.clone().create_cluster().await?;
    /// let cluster = builder.advertise("10.0.0.1:7000").start().await?;
    /// cluster.shutdown().await
    /// # }
    /// ```
    #[cfg(feature = "tcp")]
    pub fn secret(mut self, secret: Secret) -> Self {
        self.config.secret = Some(secret);
        self
    }

    /// Uses `transport` in place of TCP. The replica listens on the transport's address, so
    /// [`listen`](Self::listen) is not needed. The transport must connect members only: see
    /// [`transport`](crate::transport).
    pub fn transport(mut self, transport: Arc<dyn Transport>) -> Self {
        self.plugins.transport = Some(transport);
        self
    }

    /// Passes the replica's transport through `wrap` when it starts, for example to count or to
    /// throttle the traffic of the built-in one.
    ///
    /// The wrapper must forward every method of [`Transport`], including those with a default.
    pub fn wrap_transport(
        mut self,
        wrap: impl Fn(Arc<dyn Transport>) -> Arc<dyn Transport> + Send + Sync + 'static,
    ) -> Self {
        self.plugins.wrap_transport = Some(Arc::new(wrap));
        self
    }

    /// Uses `engine` in place of Axon's log and redb. It needs a [`data_dir`](Self::data_dir),
    /// which always stores the replica's identity.
    pub fn storage(mut self, engine: Arc<dyn StorageEngine>) -> Self {
        self.plugins.storage = Some(engine);
        self
    }

    /// Backs the cluster up to `archive`, continuously. Give every replica the same one.
    ///
    /// A member of a cluster also starts if the archive cannot be used. Its
    /// [health](Cluster::health) then says why.
    #[cfg(feature = "archive")]
    pub fn archive(mut self, archive: crate::archive::Archive) -> Self {
        self.plugins.archive = Some(archive);
        self
    }

    /// Creates a new cluster in the data directory, without starting the replica.
    ///
    /// Call it once in the life of a cluster, by hand or from a tool. Code that runs at each start
    /// must not, since it would create another cluster on an empty disk. For replicas that are
    /// running already, there is [`Cluster::create_cluster`].
    ///
    /// Not cancel safe: if it is dropped, the cluster is created nevertheless.
    ///
    /// # Errors
    /// If the directory contains a replica or is not empty. Nothing is changed then.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// use axon_core::Cluster;
    ///
    /// let builder = Cluster::builder().data_dir(dir.path()).listen("127.0.0.1:0");
    /// let id = builder.clone().create_cluster().await?;
    /// assert!(builder.clone().create_cluster().await.is_err(), "it exists");
    ///
    /// let cluster = builder.start().await?;
    /// assert_eq!(cluster.status()?.cluster_id, id);
    /// # Ok(()) }
    /// ```
    pub async fn create_cluster(self) -> Result<ClusterId, Error> {
        self.check_origin()?;
        let Self { config, plugins, .. } = self;
        config.validate()?;

        let engine = startup::storage_engine(&config, plugins.storage);
        let runtime = task_runtime(config.runtime)?;

        // Wait for a replica that is still stopping in this directory. A replica that starts there
        // waits in turn, until `resources` is dropped.
        let resources = Resources::for_short_operation(&config);
        let creating = runtime.spawn(async move {
            resources.wait_until_free().await;
            let created = runtime::blocking(move || startup::init(&config, &*engine)).await;
            drop(resources);
            created
        });
        creating.await.unwrap_or(Err(Error::ShutDown))
    }

    /// Starts the replica. A joining replica is returned before it is a member: calls wait until it
    /// is, and return [`Error::NotReady`] after their timeout (see [`Cluster::wait_ready`]).
    ///
    /// Cancel safe: if the future is dropped, the replica stops, and the same call starts it again.
    /// The data directory may already contain its new cluster.
    ///
    /// # Errors
    /// If a setting, an address or the data directory cannot be used. Nothing is changed then.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// use axon_core::{Cluster, Error};
    ///
    /// // An empty directory needs `init`, `join` or `members`.
    /// let refused = Cluster::builder().data_dir(dir.path()).start().await.err();
    /// assert!(matches!(refused, Some(Error::Storage(_))));
    ///
    /// let cluster = Cluster::builder().data_dir(dir.path()).init().start().await?;
    /// cluster.shutdown().await
    /// # }
    /// ```
    pub async fn start(self) -> Result<Cluster, Error> {
        self.check_origin()?;
        let Self { mut config, plugins, .. } = self;

        if let Some(transport) = &plugins.transport {
            config.listen.get_or_insert_with(|| transport.local_address());
        }
        if plugins.storage.is_some() && config.data_dir.is_none() {
            let reason =
                "is required with a custom storage engine: the replica's identity is stored there";
            return Err(ConfigError::new("data_dir", reason).into());
        }

        Handle::launch(config, plugins).await.map(Cluster::new)
    }
}
