//! What ends by time. The leader decides, and writes the decision to the log.
//!
//! * Leases: the [`lessor`] expires them, and the [`lease_client`] of any replica asks it to keep
//!   them alive.
//! * [`keys`] with a time to live.
//! * [`idempotency_keys`] that no write has removed.

pub(crate) mod idempotency_keys;
pub(crate) mod keys;
pub(crate) mod lease_client;
mod lease_deadlines;
pub(crate) mod lessor;
