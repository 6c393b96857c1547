//! Whether this replica can serve: the space on its disk, its lag behind the leader, the progress
//! of its followers, and the integrity of its state.

pub(crate) mod disk_guard;
pub(crate) mod followers;
pub(crate) mod lag;
pub(crate) mod state_health;
