//! For the tests of services ([`cluster::TestCluster`]) and of plug-ins (conformance suites, and a disk that
//! fails). Feature `testing`.

pub mod cluster;
pub mod engine_suite;
pub mod faulty_disk;
pub mod log_suite;
#[doc(hidden)]
pub mod rng;
pub mod state_suite;
#[doc(hidden)]
pub mod tamper;
pub mod transport_suite;
