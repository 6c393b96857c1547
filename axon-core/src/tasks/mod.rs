//! The background work of a running replica. Each task is started with the replica and ends with
//! it.
//!
//! A task is given a struct with the parts that it reads and those that it may act with
//! (`lifecycle/wiring.rs`). A decision that can cost the quorum or data is a function of plain
//! data, and is tested by a table: [`membership`]'s planner, [`leadership`], [`handover`],
//! [`repair`], and the budget of [`compaction`].

pub(crate) mod announce;
pub(crate) mod compaction;
pub(crate) mod disk_space;
pub(crate) mod fencing;
pub(crate) mod handover;
pub(crate) mod idempotency_keys;
pub(crate) mod integrity;
pub(crate) mod leader_finder;
pub(crate) mod leadership;
pub(crate) mod membership;
pub(crate) mod repair;
pub(crate) mod scrub;
pub(crate) mod settings;
pub(crate) mod stale_watches;
