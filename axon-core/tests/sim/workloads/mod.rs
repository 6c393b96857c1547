//! The clients that run against the cluster while the faults are injected.
//!
//! [`kv`] and [`watch`] record a history, which the linearizability checker judges after the run.
//! The others check their own results.

pub mod archive;
pub mod bank;
pub mod bulk;
pub mod full_disks;
pub mod kv;
pub mod leases;
pub mod tenants;
pub mod watch;
