//! All integration tests in one program, because linking takes longer than compiling.
#![allow(clippy::unwrap_used, reason = "tests")]

mod archive;
mod backup;
mod cluster;
mod creation;
mod damage;
mod deploys;
mod discovery;
mod disk_space;
mod edits;
mod exactly_once;
mod expiry;
mod failover;
mod findings;
mod formats;
mod full_disks;
mod golden;
mod health;
mod history;
mod interactions;
mod join_by_name;
mod json;
mod large_requests;
mod leases;
mod log;
mod lost_disk;
mod machine;
mod migration;
mod plugins;
mod proposals;
mod queries;
mod recovery;
mod releases;
mod rollbacks;
mod service_versions;
mod slow_disks;
mod slow_log;
mod standbys;
mod state;
mod test_cluster;
mod transactions;
mod transport;
mod two_builds;
mod views;
mod watch;

/// Shows the log of each test that fails from now on. `RUST_LOG=axon_core=debug` shows more.
fn capture_log() {
    let filter = std::env::var("RUST_LOG").unwrap_or("axon_core=info".into());
    let subscriber = tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false);
    // Another test may have been first.
    let _ = subscriber.with_test_writer().try_init();
}
