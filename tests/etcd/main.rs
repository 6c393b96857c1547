//! Tests Axon with etcd's clients, as Kubernetes uses it, and against a real etcd.
#![allow(clippy::unwrap_used, reason = "tests")]
#![allow(clippy::needless_pass_by_value, reason = "`json!` makes values")]

mod clients;
mod differential;
mod etcdctl;
mod import;
mod kubernetes;

use axon_testkit::gateway::{Gateway, call, encoded, keys};
use std::process::{Command, Stdio};

/// Reports whether a program is installed. If not, its test does nothing.
fn is_installed(program: &str) -> bool {
    let mut command = Command::new(program);
    let command = command.arg("--help").stdin(Stdio::null()).stdout(Stdio::null());
    let installed = command.stderr(Stdio::null()).status().is_ok();
    if !installed {
        eprintln!("skipped: {program} is not installed");
    }
    installed
}
