//! Finds damage in the state, and decides when a replica gives up its files.
//!
//! * [`scrub`] reads the state again, and [`compare`] compares its hash with the other members'.
//! * [`quarantine`] takes a replica out at once if it is proven wrong.
//! * [`repair`] waits until the cluster can do without a damaged replica. [`directory`] records
//!   what such a replica needs to rejoin.

pub(crate) mod compare;
pub(crate) mod directory;
pub(crate) mod quarantine;
pub(crate) mod repair;
pub(crate) mod scrub;
