//! Keeps the files of a replica within their limits, and the replica working on a full disk.
//!
//! * [`disk`] measures the free space, and decides which writes `raft/disk_guard.rs` admits.
//! * [`purge`] decides how much of the log stays.
//! * [`compaction`] decides how much of the history stays.

pub(crate) mod compaction;
pub(crate) mod disk;
pub(crate) mod purge;
