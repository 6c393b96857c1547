//! The lifecycle of a replica: startup and shutdown.
//!
//! [`life`] is the task that starts and stops a replica, and [`handle`] is what callers hold
//! meanwhile. [`startup`] resumes a replica or creates a cluster, [`join`] joins one, and
//! [`bootstrap`] decides which of several empty replicas creates theirs. [`end`] notices that a
//! replica cannot go on, and [`repair`] replaces its damaged files. [`recovery`] makes a new cluster
//! from a survivor.

mod bootstrap;
pub(crate) mod end;
#[cfg_attr(not(feature = "discovery"), path = "no_gossip.rs")]
pub(crate) mod gossip;
pub(crate) mod handle;
mod join;
pub(crate) mod life;
pub(crate) mod plugins;
pub mod recovery;
mod repair;
pub(crate) mod resources;
pub(crate) mod startup;
