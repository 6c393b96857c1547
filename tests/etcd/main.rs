//! Tests Axon with etcd's clients, as Kubernetes uses it, and against a real etcd.
//!
//! A test that needs another program is `#[ignore]`d, so it is reported as skipped unless it is asked for, and then
//! fails if the program is missing. `clients/build.sh` provides the programs; `make test-e2e` runs
//! it, then these tests.
#![allow(clippy::unwrap_used, reason = "tests")]
#![allow(clippy::needless_pass_by_value, reason = "`json!` makes values")]

mod clients;
mod differential;
mod etcdctl;
mod kubernetes;

use axon_testkit::gateway::{call, encoded, keys};
