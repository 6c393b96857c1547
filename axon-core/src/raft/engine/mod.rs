//! openraft's log, state machine and snapshots, on top of Axon's storage.

pub(crate) mod apply;
pub(crate) mod clock;
pub(crate) mod encoding;
pub(crate) mod entry;
pub(crate) mod history;
pub(crate) mod log;
mod log_size;
mod log_times;
pub(crate) mod members;
pub(crate) mod offline;
pub(crate) mod plausible;
pub(crate) mod position;
pub(crate) mod role;
pub(crate) mod snapshot;
#[cfg(test)]
mod suite;
pub(crate) mod types;
