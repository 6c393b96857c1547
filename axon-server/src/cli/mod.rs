//! The `axon-server` program, and the parts of it that a service or another program uses: its
//! settings, its log, and its commands.

#[cfg(feature = "jemalloc")]
mod allocator;
pub mod archive;
pub mod args;
mod error;
pub mod input;
#[cfg(feature = "commands")]
pub mod logging;
mod node;
pub mod notation;
#[cfg(feature = "commands")]
mod offline;
#[cfg(feature = "commands")]
mod program;
mod reload;
#[cfg(feature = "commands")]
pub mod restore;
mod service;
#[cfg(feature = "commands")]
pub mod signals;
#[cfg(feature = "commands")]
mod systemd;
pub mod watched_file;

pub use error::NodeError;
#[cfg(feature = "commands")]
pub use program::main;
pub use service::{Program, Settings, names_of};
#[cfg(feature = "jemalloc")]
pub use tikv_jemallocator::Jemalloc;
