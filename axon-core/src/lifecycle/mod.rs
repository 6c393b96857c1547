//! The lifecycle of a replica: startup and shutdown.
//!
//! [`life`] is the task that starts and stops a replica, and [`handle`] is what callers hold
//! meanwhile. [`startup`] resumes a replica or creates a cluster, [`join`] joins one, and
//! [`bootstrap`] polls the listed nodes before one of them creates theirs, which [`create`] asks
//! for. [`repair`] replaces damaged files, and [`recovery`] makes a new cluster from a survivor.
//! What a directory may do is up to [`fencing`](crate::fencing).

mod bootstrap;
pub(crate) mod create;
pub(crate) mod handle;
mod join;
pub(crate) mod life;
pub(crate) mod plugins;
pub mod recovery;
mod repair;
pub(crate) mod resources;
pub(crate) mod startup;
