//! All integration tests in one program, because linking takes longer than compiling.
#![allow(clippy::unwrap_used, reason = "tests")]

mod access;
mod accounts;
mod attacks;
mod backup;
mod cluster;
mod disk;
mod embedded;
mod errors;
mod etcd;
mod hostile;
mod hosts;
mod http2;
mod identity;
mod inputs;
mod migration;
mod observed;
mod openapi;
mod pauses;
mod permissions;
mod process;
mod recovery;
mod rotation;
mod routes;
mod shapes;
mod store;
mod v1;
mod watch;
