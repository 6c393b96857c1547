//! Lease expiry. The leader's [`lessor`] decides when leases expire; the [`client`] of any replica asks it to keep
//! them alive.

pub(crate) mod client;
mod deadlines;
pub(crate) mod lessor;
