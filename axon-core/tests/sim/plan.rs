//! What a seed determines before a run begins: the replicas and their settings, the workloads, and
//! the number and kinds of faults.
//!
//! Each run leaves out some kinds of faults and has plenty of others (swarm testing). Faults of one
//! kind can mask those of another, so runs with a little of everything find fewer bugs.

use crate::random::{millis_between, one_of};
use axon_core::Config;
use axon_core::config::History;
use axon_core::internals::Rng;
use axon_core::internals::sizes::SHRINK_MAX;
use axon_core::internals::storage::wal::WalConfig;
use axon_core::internals::transport::memory::Faults;
use axon_testkit::bucket::{Behavior, FaultyBucket};
use axon_testkit::fill;
use std::time::Duration;

/// The size of each disk in a plan that [fills them](RunPlan::fills_disks).
pub const SMALL_DISK_BYTES: u64 = 64 << 20;

/// A kind of fault that the nemesis injects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultKind {
    /// The network splits the replicas into two groups.
    Partition,
    /// One replica, possibly the leader, is cut off.
    Isolate,
    /// One direction between two replicas delivers nothing.
    OneWay,
    /// Channels break and frames are slow.
    SlowNetwork,
    /// A replica crashes; unsynced writes may be lost.
    Crash,
    /// A replica loses power in the middle of a write.
    PowerCut,
    /// All replicas crash at the same time.
    CrashAll,
    /// A replica shuts down and restarts.
    Stop,
    /// A replica is paused for a while.
    Pause,
    /// A write or a sync fails.
    DiskError,
    /// A disk becomes slow.
    SlowDisk,
    /// A disk is full for a while.
    FullDisk,
    /// A wall clock jumps.
    Clock,
    /// Leadership is transferred.
    Transfer,
    /// A replica joins.
    Add,
    /// A replica is removed.
    Remove,
    /// A stopped replica restarts with a flipped bit in its state.
    Corruption,
    /// A voter crashes as soon as it has voted.
    CrashVoter,
}

const KINDS: [FaultKind; 18] = [
    FaultKind::Partition,
    FaultKind::Isolate,
    FaultKind::OneWay,
    FaultKind::SlowNetwork,
    FaultKind::Crash,
    FaultKind::PowerCut,
    FaultKind::CrashAll,
    FaultKind::Stop,
    FaultKind::Pause,
    FaultKind::DiskError,
    FaultKind::SlowDisk,
    FaultKind::FullDisk,
    FaultKind::Clock,
    FaultKind::Transfer,
    FaultKind::Add,
    FaultKind::Remove,
    FaultKind::Corruption,
    FaultKind::CrashVoter,
];

/// What a seed determines before a run begins.
pub struct RunPlan {
    pub replicas: u64,
    /// Clients whose operations are recorded. They never run beside other writers, because the
    /// checker must know every write.
    pub clients: u64,
    pub watchers: u64,
    /// Clients that use leases and locks.
    pub lessees: u64,
    /// Clients whose writes reach the limits. They run beside the lessees.
    pub bulk_writers: u64,
    /// Clients that transfer money in transactions.
    pub bankers: u64,
    /// Whether the disks are small, and a client fills them.
    pub fills_disks: bool,
    /// The number of keys that the recorded clients share.
    pub keys: u64,
    /// The number of faults.
    pub faults: usize,
    /// The longest time from one fault to the next.
    pub gap_max: Duration,
    /// The longest pause of a client between two operations.
    pub think_max: Duration,
    /// One in this many values is large.
    pub large_once_in: u64,
    /// How often the sizes of frames, chunks, costs and thresholds are halved.
    pub shrink: u32,
    /// Whether watches may find that their history was compacted.
    pub history_is_short: bool,
    /// The settings of every replica, except its name.
    pub config: Config,
    pub wal: WalConfig,
    /// The delays and losses of all links while no fault is injected.
    pub network: Faults,
    /// How long the clients work before the first fault. The leader must not change meanwhile.
    pub undisturbed: Duration,
    /// The archive of all replicas.
    pub bucket: Option<FaultyBucket>,
    /// The kinds of faults in this run, with their relative frequencies.
    weights: Vec<(FaultKind, u64)>,
}

impl RunPlan {
    pub fn random(rng: &mut Rng) -> Self {
        let replicas = one_of(rng, &[3, 3, 3, 4, 5, 5, 7]);
        let config = random_config(rng);
        let wal = random_wal_config(rng);
        let weights = random_weights(rng);

        Self {
            replicas,
            clients: 3 + rng.below(4),
            watchers: 1 + rng.below(3),
            lessees: 0,
            bulk_writers: 0,
            bankers: 0,
            fills_disks: false,
            keys: 2 + rng.below(7),
            faults: 24 + rng.below(25) as usize,
            gap_max: millis_between(rng, 300, 1_400),
            think_max: millis_between(rng, 5, 120),
            large_once_in: one_of(rng, &[2, 4, 20]),
            shrink: SHRINK_MAX - one_of(rng, &[0, 0, 1, 2, SHRINK_MAX]),
            history_is_short: config.history != History::default(),
            config,
            wal,
            network: random_network(rng),
            undisturbed: Duration::ZERO,
            bucket: None,
            weights,
        }
    }

    /// Like [`random`](Self::random), but a channel breaks only if the scenario breaks it.
    pub fn random_with_reliable_channels(rng: &mut Rng) -> Self {
        let mut plan = Self::random(rng);
        plan.network.break_probability = 0.0;
        plan
    }

    /// Replaces all clients with some that use leases and locks, and some that write in bulk.
    pub fn with_lessees(self) -> Self {
        Self { clients: 0, watchers: 0, lessees: 4, bulk_writers: 2, ..self }
    }

    /// Replaces all clients with 64 that transfer money, on three replicas.
    pub fn with_bankers(self) -> Self {
        Self { replicas: 3, clients: 0, watchers: 0, bankers: 64, ..self }
    }

    /// Replaces all clients with one that fills the small disks of three replicas.
    pub fn with_small_disks(mut self) -> Self {
        // A new replica needs a snapshot, for which a full disk has no space, so the membership
        // stays as it is. Only the client may take space.
        let excluded =
            [FaultKind::Add, FaultKind::Remove, FaultKind::Corruption, FaultKind::FullDisk];
        self.weights.retain(|(kind, _)| !excluded.contains(kind));

        // A snapshot of hundreds of chunks starts again whenever its channel breaks.
        self.network.break_probability = 0.0;

        self.config.memory_bytes = Some(32 << 20);
        self.config.disk_reserve_bytes = Config::default().disk_reserve_bytes;
        self.config.request_timeout += Duration::from_secs(2);

        Self {
            replicas: 3,
            clients: 0,
            watchers: 0,
            fills_disks: true,
            shrink: 3,
            wal: WalConfig::default(),
            gap_max: 4 * self.gap_max,
            ..self
        }
    }

    /// Adds an archive in a bucket that fails.
    pub fn with_archive(mut self, rng: &mut Rng) -> Self {
        self.config.archive_interval = millis_between(rng, 100, 600);
        self.config.archive_base_backup_interval = millis_between(rng, 3_000, 12_000);
        self.config.archive_retention = Duration::from_secs(one_of(rng, &[12, 3_600]));

        let bucket = self.bucket.insert(FaultyBucket::default());
        bucket.set(Behavior::Flaky);
        self
    }

    /// Compacts the history as soon as possible.
    pub fn without_history(mut self) -> Self {
        self.config.history = History::LatestOnly;
        Self { history_is_short: true, ..self }
    }

    /// Gives all links a round trip of up to 400 ms, with 10 % of jitter.
    pub fn at_a_distance(mut self, rng: &mut Rng) -> Self {
        // One run in three has the longest round trip.
        let random = millis_between(rng, 10, 400);
        let round_trip = one_of(rng, &[random, random, Duration::from_millis(400)]);
        // Each direction takes half of the round trip, give or take 10 %.
        let delay_min = round_trip * 9 / 20;
        let delay_max = round_trip * 11 / 20;

        self.config.request_timeout += 6 * round_trip;
        Self {
            gap_max: self.gap_max + 4 * round_trip,
            network: Faults { delay_min, delay_max, ..Faults::default() },
            undisturbed: Duration::from_secs(15),
            ..self
        }
    }

    /// Draws a kind of fault according to the weights; a crash if the plan has left out all kinds.
    pub fn next_fault(&self, rng: &mut Rng) -> FaultKind {
        let total: u64 = self.weights.iter().map(|(_, weight)| weight).sum();
        let mut left = rng.below(total.max(1));

        for (kind, weight) in &self.weights {
            if left < *weight {
                return *kind;
            }
            left -= weight;
        }
        FaultKind::Crash
    }

    pub fn may_inject(&self, kind: FaultKind) -> bool {
        self.weights.iter().any(|(weighted, weight)| *weighted == kind && *weight > 0)
    }
}

fn random_config(rng: &mut Rng) -> Config {
    let history = match rng.below(6) {
        0 => History::LatestOnly,
        1 | 2 => History::Keep { bytes: 1 << 20, age: millis_between(rng, 1_000, 3_000) },
        _ => History::default(),
    };
    let memory_bytes = Some(one_of(rng, &[8 << 10, 32 << 10, 128 << 10, 512 << 10]));
    let election_timeout_min = millis_between(rng, 600, 1_200);

    fill!(Config {
        history,
        request_timeout: millis_between(rng, 800, 2_500),
        election_timeout_min,
        election_timeout_max: election_timeout_min * 4 / 3,
        log_cache_bytes: one_of(rng, &[2 << 10, 32 << 10, 1 << 20]),
        log_retention_bytes: one_of(rng, &[0, 0, 0, 64 << 10, 1 << 30]),
        memory_bytes,
        checkpoint_interval: millis_between(rng, 50, 1_500),
        disk_reserve_bytes: 0
    })
}

/// Returns a log with segments so small that they are recycled all the time.
fn random_wal_config(rng: &mut Rng) -> WalConfig {
    let first_segment_bytes = one_of(rng, &[5 << 10, 16 << 10, 64 << 10]);
    let segment_bytes = first_segment_bytes * one_of(rng, &[1, 4]);
    WalConfig { segment_bytes, first_segment_bytes, spare_segments: 1 }
}

/// Leaves out about a quarter of the kinds of faults, and triples the weight of another quarter.
fn random_weights(rng: &mut Rng) -> Vec<(FaultKind, u64)> {
    let mut weights = Vec::new();
    for kind in KINDS {
        let factor: u64 = one_of(rng, &[0, 1, 1, 3]);
        if factor > 0 {
            weights.push((kind, factor * kind.usual_weight()));
        }
    }
    weights
}

fn random_network(rng: &mut Rng) -> Faults {
    Faults {
        delay_min: Duration::from_micros(100 + rng.below(900)),
        delay_max: millis_between(rng, 1, 10),
        break_probability: one_of(rng, &[0.0, 0.0, 0.001, 0.01]),
        ..Faults::default()
    }
}

impl FaultKind {
    /// Returns the relative frequency of this kind, before a plan changes it. Never zero.
    const fn usual_weight(self) -> u64 {
        match self {
            Self::CrashAll | Self::Corruption | Self::FullDisk => 1,
            Self::SlowNetwork | Self::Clock | Self::SlowDisk | Self::Stop | Self::DiskError => 2,
            Self::Add | Self::Remove | Self::Transfer | Self::OneWay => 3,
            Self::Isolate | Self::Pause | Self::PowerCut | Self::CrashVoter => 4,
            Self::Partition | Self::Crash => 5,
        }
    }
}
