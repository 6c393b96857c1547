//! The parts of the `axon-server` program: its settings, its log, and its commands besides `run`.

pub mod archive;
pub mod args;
pub mod input;
pub mod logging;
pub mod notation;
pub mod offline;
pub mod reload;
pub mod signals;
pub mod systemd;
pub mod watched_file;
