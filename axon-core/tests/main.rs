//! All integration tests in one program, because linking takes longer than compiling.
#![allow(clippy::unwrap_used, reason = "tests")]

mod archive;
mod backup;
mod cluster;
mod discovery;
mod disk_space;
mod exactly_once;
mod formats;
mod golden;
mod history;
mod interactions;
mod leases;
mod log;
mod lost_disk;
mod machine;
mod plugins;
mod proposals;
mod queries;
mod recovery;
mod state;
mod transactions;
mod transport;
mod views;
mod watch;
