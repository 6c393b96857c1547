//! For the tests of services ([`TestCluster`]) and of plug-ins (conformance suites, and a disk that
//! fails). Feature `testing`.
//!
//! # Testing durability
//!
//! The conformance suites pass an engine that never syncs, although it loses acknowledged writes in
//! a power cut. If your engine accesses its files through a [`Disk`](crate::storage::disk::Disk),
//! test it on a [`FaultyDisk`], whose [`crash`](FaultyDisk::crash) drops what was not synced.
//! Otherwise, check with `strace` that each append, vote and commit waits for its sync.

mod chaos;
mod cluster;
mod engine_suite;
mod faulty_disk;
mod file_contents;
#[cfg(feature = "serve")]
#[doc(hidden)]
pub mod internals;
mod log_suite;
mod occupancy;
mod reconnecting_store;
mod rng;
mod state_suite;
mod tamper;
mod transport_suite;

pub use chaos::Chaos;
pub use cluster::TestCluster;
pub use engine_suite::check_engine;
pub use faulty_disk::{Fault, FaultyDisk};
pub use log_suite::{LogUnderTest, check_log};
pub use state_suite::check_state;
pub use transport_suite::check_transport;
