//! All integration tests in one program, because linking takes longer than compiling.
#![allow(clippy::unwrap_used, reason = "tests")]

mod backup;
mod certificates;
mod cluster;
mod discovery;
mod disk_space;
mod exactly_once;
mod formats;
mod golden;
mod history;
mod history_checker;
mod leases;
mod log_conformance;
mod log_corruption;
mod log_full_disk;
mod log_power_cuts;
mod log_retention;
mod lost_disk;
mod machine;
mod plugins;
mod proposals;
mod queries;
mod recovery;
mod rpc;
mod state;
mod state_conformance;
mod tls;
mod transport_conformance;
mod unauthenticated;
mod views;
mod watch;

/// Returns the size of a randomised test: `quick`, or `deep` if `AXON_DEEP` is set, as in `make test-deep`.
fn size<T>(quick: T, deep: T) -> T {
    if std::env::var_os("AXON_DEEP").is_some() { deep } else { quick }
}
