//! For the tests of services ([`TestCluster`]) and of plug-ins (conformance suites), and the building
//! blocks of Axon's own tests. Feature `testing`.

#[cfg(planted_bugs)]
pub mod bug;
mod cluster;
mod engine_suite;
mod faulty_disk;
pub mod history;
#[doc(hidden)]
pub mod internals;
mod log_suite;
pub mod rng;
mod state_suite;
mod tamper;
mod transport_suite;

pub use cluster::TestCluster;
pub use engine_suite::check_engine;
pub use faulty_disk::{Fault, FaultyDisk};
pub use log_suite::{LogUnderTest, check_log};
pub use state_suite::check_state;
pub use transport_suite::check_transport;
