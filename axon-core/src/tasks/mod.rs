//! The background work of a running replica. Each task is started with the replica and ends with it.

pub(crate) mod compaction;
pub(crate) mod disk_space;
pub(crate) mod integrity;
pub(crate) mod membership;
