//! The lifecycle of a replica: startup and shutdown.
//!
//! [`startup`] and [`bootstrap`] find its identity: it resumes, joins or creates a cluster. [`life`] is the task that
//! starts and stops it, and [`handle`] what callers hold meanwhile. [`recovery`] makes a new cluster from a
//! survivor.

mod bootstrap;
#[cfg_attr(not(feature = "discovery"), path = "no_gossip.rs")]
pub(crate) mod gossip;
pub(crate) mod handle;
pub(crate) mod life;
pub(crate) mod plugins;
pub mod recovery;
pub(crate) mod resources;
pub(crate) mod startup;
