//! Runs `axon` as a user does: in a shell, with and without a terminal.
#![allow(clippy::unwrap_used, reason = "tests")]

mod archive;
mod certificates;
mod cluster;
mod commands;
mod embedded;
mod help;
mod import;
mod inputs;
mod jobs;
mod migrate;
mod migrate_export;
mod migrate_lag;
mod migrate_prefix;
mod migrate_switch;
mod nodes;
mod patterns;
mod shell;
