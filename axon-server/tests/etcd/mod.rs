//! Tests etcd's API over the JSON gateway and over gRPC. `tests/etcd` at the top level tests it with etcd's clients.

#![allow(clippy::needless_pass_by_value, reason = "`json!` makes values")]

mod access;
mod gateway;
mod grpc;
mod hostile;
mod size;
mod streams;
mod watches;

use axon_testkit::gateway::{Gateway, call, encoded, keys};
