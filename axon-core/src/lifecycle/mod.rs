//! The lifecycle of a replica: startup and shutdown.
//!
//! [`life`] is the task that starts and stops a replica, and [`handle`] is what callers hold
//! meanwhile. [`startup`] resumes a replica or creates a cluster, [`join`] joins one, and
//! [`bootstrap`] decides which of several empty replicas creates theirs. [`recovery`] makes a new
//! cluster from a survivor.

mod bootstrap;
#[cfg_attr(not(feature = "discovery"), path = "no_gossip.rs")]
pub(crate) mod gossip;
pub(crate) mod handle;
mod join;
pub(crate) mod life;
pub(crate) mod plugins;
pub mod recovery;
pub(crate) mod resources;
pub(crate) mod startup;
