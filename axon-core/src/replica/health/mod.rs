//! The health of this replica: whether it can serve, and what it tells operators and the others.
//!
//! | question | answered by |
//! |---|---|
//! | Has it halted? Does it accept calls? Is it ready? | [`mod@readiness`] |
//! | Is its disk slow or stalled? | [`disk_speed`] |
//! | What does it report to its peers, and they to it? | [`mod@report`] |
//! | Can an upgrade be finished? | [`upgrade`] |
//! | What should an operator look at? | [`findings`] |
//! | What has happened? | [`events`] |
//! | What are its status and its metrics? | [`mod@status`] |
//! | Should its watchers go elsewhere? | [`stale_watches`] |
//!
//! The verdict on the whole cluster is a pure function of the reports. It is part of the public API
//! (`status/health/`), so that the dashboard and `axon doctor` reach the same verdict.

pub(crate) mod disk_speed;
pub(crate) mod events;
pub(crate) mod findings;
mod readiness;
mod report;
pub(crate) mod stale_watches;
mod status;
pub(crate) mod upgrade;

pub(crate) use readiness::{
    check_leader_reachable, check_not_fenced, check_running, disk_status, fault, faulted, paused,
    prefers_follower, readiness, refused_snapshot_bytes, storage_fault, unless_repairing,
    unreclaimed_bytes,
};
pub(crate) use report::{integrity, pong, progress, report, view};
pub(crate) use status::{add_metrics, member_statuses, status};
