//! The `axon-server` program, and the parts of it that a service or another program uses: its
//! settings, its log, and its commands.

#[cfg(feature = "jemalloc")]
mod allocator;
pub mod archive;
pub mod args;
mod error;
pub mod input;
pub mod logging;
mod node;
pub mod notation;
mod offline;
mod program;
mod reload;
mod service;
pub mod signals;
mod systemd;
pub mod watched_file;

pub use error::NodeError;
pub use program::main;
pub use service::{Program, Settings, names_of};
#[cfg(feature = "jemalloc")]
pub use tikv_jemallocator::Jemalloc;
