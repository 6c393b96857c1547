//! The settings of a replica, with defaults and units, and their validation.

pub use crate::error::ConfigError;
pub use crate::runtime::memory::memory_limit;
pub use crate::transport::certificate::Certificate;
#[cfg(feature = "tcp")]
pub use crate::transport::secret::Secret;
pub use crate::types::{Limits, Promotion};

use crate::error::Error;
use crate::settings::AllowedValues::{AtLeast, Between};
use crate::settings::{Settings, VOTERS_MAX, check_duration, check_label, check_size, invalid};
use crate::types::ClusterId;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

/// The default of [`Config::election_timeout_min`].
pub(crate) const ELECTION_TIMEOUT_MIN_DEFAULT: Duration = Duration::from_millis(750);

/// How a replica gets into a cluster if its data directory is empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Origin {
    /// The replica resumes from its directory, and fails to start on an empty one.
    #[default]
    Resume,
    /// The peer addresses of the replicas that create the cluster. The list is the same for each
    /// replica, listed or not, and safe on every start.
    ///
    /// With an empty directory, the replica joins the cluster of any listed replica that belongs to
    /// one. If none does, it waits for [`Cluster::create_cluster`](crate::Cluster::create_cluster),
    /// unless it is in memory.
    Members(Vec<String>),
    /// With an empty directory, the replica asks these peer addresses to join until it is accepted.
    Join(Vec<String>),
    /// The replica creates a cluster if there is nothing to resume. This is for replicas that no
    /// other can reach, and for those in memory: with a network, a replica fails to start on an
    /// empty directory. For [`Builder::create_cluster`](crate::Builder::create_cluster), this may
    /// set the id of the new cluster.
    Init(Option<ClusterId>),
}

impl Origin {
    /// Returns the configured addresses of other replicas.
    pub(crate) fn addresses(&self) -> &[String] {
        match self {
            Self::Members(addresses) | Self::Join(addresses) => addresses,
            Self::Resume | Self::Init(_) => &[],
        }
    }
}

/// How much history a new cluster retains for reads at a revision, cursors and watches.
///
/// Age is measured in cluster time, which stops without a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum History {
    /// History up to these limits. Beyond either, the oldest revisions are compacted, soon and in
    /// small batches.
    Keep {
        /// Bytes of superseded versions and change records. Default 1 GiB.
        bytes: u64,
        /// How long a superseded version is retained, if the bytes allow: a few percent longer,
        /// never shorter. Default 24 h.
        age: Duration,
    },
    /// Only the latest version of each key: others are compacted as soon as possible.
    LatestOnly,
}

impl Default for History {
    fn default() -> Self {
        Self::Keep { bytes: Settings::HISTORY_BYTES_DEFAULT, age: Settings::HISTORY_AGE_DEFAULT }
    }
}

/// The runtime of a replica's own tasks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum RuntimeChoice {
    /// A small runtime of its own, so that a host that blocks its runtime does not lose leadership.
    #[default]
    Own,
    /// The caller's runtime: one task switch less, for a process that only serves the store.
    /// Applying a write may then block one of its threads on the disk.
    Callers,
}

/// The shares of [`Config::memory_bytes`]. Memory is taken when it is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemoryBudget {
    /// The size of the memtable (the changes since the last checkpoint) that triggers a checkpoint:
    /// a quarter. In a larger checkpoint, more rows share a page, and a key that changes often is
    /// written once.
    pub checkpoint_bytes: usize,
    /// The size of the memtable at which writes wait until the previous one is written: five
    /// sixteenths.
    pub memtable_bytes_max: usize,
    /// The cache of current key-values: a quarter.
    pub row_cache_bytes: usize,
    /// The cache of the built-in storage engine: an eighth.
    pub page_cache_bytes: usize,
}

/// The settings of a replica.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
#[allow(clippy::struct_excessive_bools, reason = "each is a setting of its own")]
pub struct Config {
    /// Its name. Default `node1`.
    pub name: String,
    /// Its data directory. Required, unless it is [`in_memory`](Self::in_memory).
    pub data_dir: Option<PathBuf>,
    /// Whether it keeps everything in memory, for tests: its writes are lost when it stops.
    pub in_memory: bool,
    /// The address to listen on for peers (`host:port`); `None` for a replica without a network.
    pub listen: Option<String>,
    /// The address for its peers, if it differs from `listen` (port 0, a wildcard, NAT).
    pub advertise: Option<String>,
    /// The address of its API, published to the other members; empty if it has none.
    pub api_address: String,
    /// How it gets into a cluster.
    pub origin: Origin,
    /// The id of its cluster. If this is set, the replica never creates a cluster, and neither
    /// joins nor opens another one. Set it once the cluster exists. Default `None`.
    pub expected_cluster_id: Option<ClusterId>,
    /// Whether a joining replica may replace a member with its name that does not answer, even if
    /// that member had another peer address. Set it only if that member is gone for good. Default
    /// `false`: it replaces only a member at its own address.
    pub replace: bool,
    /// The number of voters. A new number replaces the one in the cluster's [`Settings`] once all
    /// members have it. Default `None`: as many as there are listed members, and at least three.
    pub voters: Option<usize>,
    /// Its failure domain, such as an availability zone. The cluster spreads its votes over the
    /// zones. Up to 64 bytes; default empty.
    pub zone: String,
    /// The version of the service that embeds it: see
    /// [`Builder::service_version`](crate::Builder::service_version). Default `Some(0)`. `None` says
    /// that the process never looks at values, like `axon-server`: it then suits every minimum.
    pub service_version: Option<u32>,
    /// Who may give it a vote.
    pub promotion: Promotion,
    /// Whether it hands leadership to another voter that has caught up: for a small or distant
    /// machine. It leads only while no other voter can. Default `false`.
    pub prefer_follower: bool,
    /// How long a member without a vote may be gone before it is removed: at least 5 s. If it
    /// returns later, it rejoins by itself. The leader's setting applies. Default `None`: ten
    /// minutes for a standby, and never for other learners and for invited nodes.
    pub remove_after: Option<Duration>,
    /// Size limits of keys and values, if it creates a cluster. Afterwards they are among the
    /// cluster's [`Settings`].
    pub limits: Limits,
    /// The timeout of a call. Default 5 s: longer than the slowest election.
    pub request_timeout: Duration,
    /// A write that takes longer than this is logged with its [cause](crate::status::WritePhase),
    /// under the target `axon_slow`. A server also logs its other slow requests. Default 1 s.
    pub slow_request: Duration,
    /// The interval between a leader's heartbeats. Default 125 ms.
    pub heartbeat_interval: Duration,
    /// The shortest time without a heartbeat after which a follower starts an election. Three round
    /// trips to the most distant voter are added. Default 750 ms.
    ///
    /// While a call waits, followers probe the leader, and replace it after a silence of about
    /// 125 ms. Whatever you add to the default is added to that time too.
    pub election_timeout_min: Duration,
    /// The longest such time. Five round trips are added. Default 1 s.
    pub election_timeout_max: Duration,
    /// Bytes of recent log entries cached in memory, for replication and apply. Default 4 MiB.
    pub log_cache_bytes: usize,
    /// The most bytes of log retained on disk for lagging members; less if the state is smaller.
    /// For a member that responds, the leader retains more, up to the size of the state. Default
    /// 1 GiB.
    pub log_retention_bytes: u64,
    /// Bytes of memory for recent changes and for caches of the state: see [`MemoryBudget`].
    /// Default `None`: a sixteenth of [`memory_limit`], between 32 and 256 MiB. Between one and
    /// two million keys, that upper bound grows by 160 MiB, which are used only for recent changes.
    pub memory_bytes: Option<usize>,
    /// The age of a change at which a checkpoint is due, and the longest time that a checkpoint is
    /// slowed down for the sake of writes. While a large store is written quickly, a checkpoint
    /// waits until the memtable is full, for up to 14 intervals. Default 5 s.
    pub checkpoint_interval: Duration,
    /// How much history is retained, if it creates a cluster. Afterwards that is among the
    /// cluster's [`Settings`].
    pub history: History,
    /// Members compare the hashes of their states each time this many revisions were written, after
    /// an election, and when a member returns; 0 disables all that. The leader's setting applies.
    /// Default 10,000: a comparison costs a log entry and a request to each member, a fraction of a
    /// percent of that many writes.
    pub compare_revisions: u64,
    /// A checkpoint smaller than this is read and verified before the replica starts; a larger
    /// one soon after, in the background. A row counts as at least 1 KiB. Default 64 MiB, which
    /// takes a fraction of a second.
    pub scrub_bytes_max: u64,
    /// The pause between two background scrubs of the checkpoint. Default 24 h: bit rot takes
    /// months.
    pub scrub_interval: Duration,
    /// The speed of a background scrub, in bytes of rows. Default 8 MiB/s, which hardly affects
    /// reads and checkpoints; 10 GiB take 22 minutes.
    pub scrub_bytes_per_second: u64,
    /// The secret from which the members of a cluster derive the keys of their connections. Without
    /// one, anyone who can connect is trusted, and `listen` must be an address that only this
    /// machine reaches.
    #[cfg(feature = "tcp")]
    pub secret: Option<Secret>,
    /// The interval between gossip rounds. Default 500 ms.
    pub gossip_interval: Duration,
    /// Bytes reserved on its disk, and released for deletes when the disk is full; at most a tenth
    /// of the disk. Default 64 MiB, which is enough for the largest delete. The reserve of a small
    /// store starts at 8 MiB, and grows with its data.
    pub disk_reserve_bytes: u64,
    /// Free bytes on its disk below which it accepts no more data; at most 5 % of the disk. It is
    /// raised to what a delete needs, up to 36 MiB. Default 512 MiB.
    pub disk_low_bytes: u64,
    /// A leader hands over leadership if the 99th percentile of its log syncs stays above this, and
    /// another voter's is at most half as long. Default 500 ms.
    pub sync_p99_max: Duration,
    /// The interval between uploads of the log to the archive, if there is one. Default 5 s.
    pub archive_interval: Duration,
    /// The interval between the base backups of the archive, and between its verifications. Default
    /// 24 h.
    pub archive_base_backup_interval: Duration,
    /// How far the archive reaches back at least, from its newest entry. The cluster keeps the
    /// longest period of any replica, until you change [`Settings::archive_retention`]. Default 7
    /// days.
    pub archive_retention: Duration,
    /// Bytes of log retained on disk until they are archived, unless disk space is short. Default
    /// 4 GiB.
    pub archive_backlog_bytes: u64,
    /// Whether the archive may be a directory on the file system of the data, on the root file
    /// system or on a tmpfs. Otherwise that is taken for a volume that is not mounted. Default
    /// `false`.
    pub archive_local: bool,
    /// The runtime of its own tasks.
    pub runtime: RuntimeChoice,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            name: Self::NAME_DEFAULT.into(),
            data_dir: None,
            in_memory: false,
            listen: None,
            advertise: None,
            api_address: String::new(),
            origin: Origin::default(),
            expected_cluster_id: None,
            replace: false,
            voters: None,
            zone: String::new(),
            service_version: Some(0),
            promotion: Promotion::default(),
            prefer_follower: false,
            remove_after: None,
            limits: Limits::default(),
            request_timeout: Duration::from_secs(5),
            slow_request: Duration::from_secs(1),
            heartbeat_interval: Duration::from_millis(125),
            election_timeout_min: ELECTION_TIMEOUT_MIN_DEFAULT,
            election_timeout_max: Duration::from_secs(1),
            log_cache_bytes: 4 << 20,
            log_retention_bytes: 1 << 30,
            memory_bytes: None,
            checkpoint_interval: Duration::from_secs(5),
            history: History::default(),
            compare_revisions: 10_000,
            scrub_bytes_max: 64 << 20,
            scrub_interval: Duration::from_hours(24),
            scrub_bytes_per_second: 8 << 20,
            #[cfg(feature = "tcp")]
            secret: None,
            gossip_interval: Duration::from_millis(500),
            disk_reserve_bytes: 64 << 20,
            disk_low_bytes: 512 << 20,
            sync_p99_max: Duration::from_millis(500),
            archive_interval: Duration::from_secs(5),
            archive_base_backup_interval: Duration::from_hours(24),
            archive_retention: Settings::archive_retention_default(),
            archive_backlog_bytes: 4 << 30,
            archive_local: false,
            runtime: RuntimeChoice::default(),
        }
    }
}

impl Config {
    /// Returns the shares of [`memory_bytes`](Self::memory_bytes), or of its default.
    pub fn memory(&self) -> MemoryBudget {
        self.memory_for(0)
    }

    /// Like [`memory`](Self::memory), for a state with so many `keys`. The more pages they take,
    /// the more changes a checkpoint needs before its changes share pages.
    pub(crate) fn memory_for(&self, keys: u64) -> MemoryBudget {
        let default_max = 256 * keys.clamp(1 << 20, 2 << 20) as usize;
        let default = || (memory_limit().unwrap_or(usize::MAX) / 16).clamp(32 << 20, default_max);
        let bytes = self.memory_bytes.unwrap_or_else(default);
        MemoryBudget {
            checkpoint_bytes: bytes / 4,
            memtable_bytes_max: bytes / 16 * 5,
            row_cache_bytes: bytes / 4,
            page_cache_bytes: bytes / 8,
        }
    }

    /// Returns the settings of a cluster that it creates.
    pub(crate) fn initial_settings(&self) -> Settings {
        let listed = match &self.origin {
            Origin::Members(members) => members.iter().collect::<BTreeSet<_>>().len(),
            _ => 0,
        };
        let voters = self.voters.unwrap_or(listed.clamp(Settings::VOTERS_DEFAULT, VOTERS_MAX));

        let Self { limits, archive_retention, .. } = *self;
        let defaults = Settings { limits, voters, archive_retention, ..Settings::default() };
        match self.history {
            History::Keep { bytes, age } => {
                Settings { history_bytes: bytes, history_age: age, ..defaults }
            }
            History::LatestOnly => Settings { history_age: Duration::ZERO, ..defaults },
        }
    }

    /// Fails if its service is below the cluster's `minimum`.
    pub(crate) fn check_service_version(&self, minimum: u32) -> Result<(), Error> {
        match self.service_version {
            Some(version) if version < minimum => Err(Error::replica_too_old(minimum, version)),
            _ => Ok(()),
        }
    }

    /// Reports whether it listens for peers, and does not authenticate them.
    pub(crate) fn admits_any_peer(&self) -> bool {
        #[cfg(feature = "tcp")]
        if self.secret.is_some() {
            return false;
        }
        self.listen.is_some()
    }

    /// Returns the certificate of a replica that has one instead of the cluster's secret.
    #[cfg_attr(not(feature = "tcp"), allow(clippy::unused_self, reason = "as with the feature"))]
    pub(crate) fn certificate(&self) -> Option<&Certificate> {
        #[cfg(feature = "tcp")]
        if let Some(secret) = &self.secret {
            return secret.certificate();
        }
        None
    }

    /// Reports whether it hands leadership over. A read replica can be the leader only if it was a
    /// voter before it got that setting.
    pub(crate) fn prefers_follower(&self) -> bool {
        self.prefer_follower || self.promotion == Promotion::Never
    }

    /// Reports whether its own address is in [`Origin::Members`].
    pub(crate) fn is_listed(&self) -> bool {
        let Origin::Members(members) = &self.origin else { return false };
        self.peer_address().is_some_and(|own| members.contains(own))
    }

    /// The name of a replica that was given none.
    pub(crate) const NAME_DEFAULT: &str = "node1";

    /// The longest list of [`Origin::Members`]: a start may ask all of them.
    pub const MEMBERS_MAX: usize = 32;

    /// Validates the settings and their combinations.
    ///
    /// # Errors
    /// Names the first invalid setting, with the reason.
    pub fn validate(&self) -> Result<(), ConfigError> {
        validate_name(&self.name)?;
        self.validate_ranges()?;
        self.initial_settings().validate()?;

        if self.heartbeat_interval * 2 >= self.election_timeout_min {
            return invalid(
                "heartbeat_interval",
                "must be less than half of election_timeout_min, or followers will depose a \
                 healthy leader",
            );
        }
        if self.election_timeout_max <= self.election_timeout_min {
            return invalid(
                "election_timeout_max",
                "must be greater than election_timeout_min, or candidates will keep splitting the \
                 vote",
            );
        }
        check_label("zone", &self.zone)?;

        match &self.origin {
            Origin::Init(_) if self.promotion == Promotion::Never => invalid(
                "promotion",
                "a read replica cannot create a cluster, because the first member must be a voter",
            ),
            Origin::Join(_) if self.listen.is_none() => {
                invalid("join", "a joining replica needs `listen`")
            }
            Origin::Members(members) => self.validate_members(members),
            _ => Ok(()),
        }
    }

    /// Rejects values with which a replica would do little else than housekeeping, or refuse every
    /// write.
    fn validate_ranges(&self) -> Result<(), ConfigError> {
        // An optional setting that is not set is checked as the highest value, which passes.
        let millis = Duration::from_millis;
        let seconds = Duration::from_secs;
        for (setting, duration, allowed) in [
            ("request_timeout", self.request_timeout, Between(millis(50), seconds(3_600))),
            ("heartbeat_interval", self.heartbeat_interval, Between(millis(10), seconds(60))),
            ("election_timeout_min", self.election_timeout_min, Between(millis(50), seconds(600))),
            ("election_timeout_max", self.election_timeout_max, Between(millis(50), seconds(600))),
            ("remove_after", self.remove_after.unwrap_or(Duration::MAX), AtLeast(seconds(5))),
            ("gossip_interval", self.gossip_interval, Between(millis(100), seconds(60))),
            ("sync_p99_max", self.sync_p99_max, AtLeast(millis(1))),
            ("checkpoint_interval", self.checkpoint_interval, AtLeast(millis(10))),
            ("scrub_interval", self.scrub_interval, AtLeast(seconds(1))),
            ("archive_interval", self.archive_interval, Between(millis(100), seconds(60))),
            (
                "archive_base_backup_interval",
                self.archive_base_backup_interval,
                AtLeast(seconds(1)),
            ),
            ("archive_retention", self.archive_retention, AtLeast(seconds(1))),
        ] {
            check_duration(setting, duration, allowed)?;
        }

        for (setting, bytes, allowed) in [
            ("memory_bytes", self.memory_bytes.unwrap_or(usize::MAX) as u64, AtLeast(8 << 10)),
            ("disk_reserve_bytes", self.disk_reserve_bytes, Between(0, 1 << 30)),
            ("disk_low_bytes", self.disk_low_bytes, AtLeast(1 << 20)),
            ("scrub_bytes_per_second", self.scrub_bytes_per_second, AtLeast(64 << 10)),
        ] {
            check_size(setting, bytes, allowed)?;
        }
        Ok(())
    }

    /// Rejects settings with which a replica cannot start, or could never be reached by another
    /// one.
    pub(crate) fn validate_start(&self) -> Result<(), ConfigError> {
        match (&self.data_dir, self.in_memory) {
            (None, false) => {
                let reason = "is required; a replica in a test may set `in_memory` instead, and \
                              loses acknowledged writes when it stops";
                return invalid("data_dir", reason);
            }
            (Some(_), true) => return invalid("in_memory", "cannot be combined with `data_dir`"),
            _ => {}
        }

        if self.in_memory && self.origin == Origin::Resume {
            return invalid(
                "data_dir",
                "an in-memory replica has nothing to resume: set `data_dir`, or create a cluster \
                 with `init`",
            );
        }

        if self.peer_address().is_some_and(|address| is_wildcard(address)) {
            return invalid(
                "advertise",
                "peers cannot connect to a wildcard such as 0.0.0.0: set `advertise` to a \
                 routable address of this replica",
            );
        }
        Ok(())
    }

    fn validate_members(&self, members: &[String]) -> Result<(), ConfigError> {
        let Some(own) = self.peer_address() else {
            return invalid("members", "a replica with `members` needs `listen`");
        };

        let is_read_replica = self.promotion == Promotion::Never;
        if is_read_replica && members.iter().min() == Some(own) {
            let reason = format!(
                "the first address, {own}, creates the cluster, so it cannot be a read replica: \
                 list only the voters"
            );
            return invalid("members", reason);
        }

        let distinct = members.iter().collect::<BTreeSet<_>>().len();
        if !(1..=Self::MEMBERS_MAX).contains(&distinct) {
            return invalid("members", format!("must list 1 to {} replicas", Self::MEMBERS_MAX));
        }
        Ok(())
    }

    /// Returns the address that its peers dial.
    fn peer_address(&self) -> Option<&String> {
        self.advertise.as_ref().or(self.listen.as_ref())
    }
}

/// Validates a replica's name, which may be any host name: `[A-Za-z0-9][A-Za-z0-9._-]{0,252}`.
///
/// # Errors
/// If the name does not match.
pub fn validate_name(name: &str) -> Result<(), ConfigError> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    let has_valid_characters =
        name.starts_with(|c: char| c.is_ascii_alphanumeric()) && name.chars().all(is_allowed);
    if has_valid_characters && name.len() <= 253 {
        return Ok(());
    }

    let reason = format!(
        "must be 1 to 253 letters, digits, '.', '-' and '_', and begin with a letter or digit; got \
         {name:?}"
    );
    invalid("name", reason)
}

/// Reports whether the host of `address`, which is `host:port`, is `0.0.0.0` or `[::]`.
fn is_wildcard(address: &str) -> bool {
    let Some((host, _port)) = address.rsplit_once(':') else { return false };
    host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
}
