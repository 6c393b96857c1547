//! The background work of a running replica. Each task is started with the replica and ends with
//! it.

pub(crate) mod announce;
pub(crate) mod compaction;
mod condition_timer;
pub(crate) mod disk_space;
pub(crate) mod fencing;
pub(crate) mod findings;
pub(crate) mod handover;
pub(crate) mod integrity;
pub(crate) mod leadership;
pub(crate) mod membership;
pub(crate) mod repair;
pub(crate) mod scrub;
pub(crate) mod settings;
pub(crate) mod stale_watches;
