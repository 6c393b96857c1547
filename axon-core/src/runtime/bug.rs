//! Bugs that tests inject on purpose, to prove that the tests detect them.
//!
//! Where a single line of code upholds a guarantee, it asks [`on`] whether to skip its work.
//!
//! * Without `--cfg planted_bugs`, which only `make mutants` sets, [`on`] is always `false`, and the
//!   check is compiled away.
//! * With it, a bug is active only on the thread of one simulation.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

/// A bug to inject.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bug {
    /// A vote is not synced before it is sent.
    SkipVoteSync,
    /// The leader acknowledges a put before a majority has it.
    AckBeforeCommit,
    /// A replica reports entries as durable as soon as they are queued.
    AckBeforeSync,
    /// A linearizable read returns whatever this replica has applied.
    LocalReads,
    /// A command is applied again although its request id or idempotency key was used.
    DropDedupe,
    /// A checkpoint commits its rows before the log position they belong to.
    AppliedNotAtomic,
    /// The next joining node gets the last allocated node id again.
    ReuseNodeId,
    /// Checksums of rows, and the hash over all rows, are not verified.
    IgnoreChecksum,
    /// The log is purged up to the last applied entry, not up to the checkpoint.
    PurgeEarly,
    /// A leader serves reads under a wall-clock lease, without asking a quorum.
    WallClockLease,
    /// An unanswered vote request counts as granted.
    QuorumHalf,
    /// A new leader does not know the leases of its predecessors, so that they never end.
    ForgottenLeases,
    /// A keepalive is acknowledged, but gives its lease only half of its time.
    EarlyExpiry,
    /// A keepalive gives its lease a minute too much.
    LateExpiry,
    /// A lock is given to everybody who waits for it.
    SharedLock,
}

#[cfg(planted_bugs)]
impl Bug {
    /// Every bug.
    pub const ALL: [Self; 15] = [
        Self::SkipVoteSync,
        Self::AckBeforeCommit,
        Self::AckBeforeSync,
        Self::LocalReads,
        Self::DropDedupe,
        Self::AppliedNotAtomic,
        Self::ReuseNodeId,
        Self::IgnoreChecksum,
        Self::PurgeEarly,
        Self::WallClockLease,
        Self::QuorumHalf,
        Self::ForgottenLeases,
        Self::EarlyExpiry,
        Self::LateExpiry,
        Self::SharedLock,
    ];
}

/// Duration of a lease on the wall clock: shorter than any election.
const LEASE_MILLIS: u64 = 150;

thread_local! {
    static PLANTED: Cell<Option<Bug>> = const { Cell::new(None) };
    /// When the lease of each leader ends, on the wall clock.
    static LEASES: RefCell<BTreeMap<u64, u64>> = const { RefCell::new(BTreeMap::new()) };
}

/// Activates a bug on this thread, in place of the previous one.
#[cfg(planted_bugs)]
pub fn plant(bug: Option<Bug>) {
    PLANTED.set(bug);
    LEASES.with_borrow_mut(BTreeMap::clear);
}

/// Reports whether `bug` is active on this thread.
#[must_use]
pub fn on(bug: Bug) -> bool {
    cfg!(planted_bugs) && PLANTED.get() == Some(bug)
}

/// Reports whether the lease of the leader `id` is valid at `wall_millis`.
pub(crate) fn lease_holds(id: u64, wall_millis: u64) -> bool {
    LEASES.with_borrow(|leases| leases.get(&id).is_some_and(|until| wall_millis < *until))
}

/// Renews the lease of the leader `id`.
pub(crate) fn renew_lease(id: u64, wall_millis: u64) {
    LEASES.with_borrow_mut(|leases| leases.insert(id, wall_millis + LEASE_MILLIS));
}
