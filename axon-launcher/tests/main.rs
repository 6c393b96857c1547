//! The integration tests, in one program: linking takes longer than compiling.
#![allow(clippy::unwrap_used, reason = "tests")]

mod actions;
mod cluster;
mod documents;
mod guard;
mod live;
mod quarantine;
mod recover;
mod support;
