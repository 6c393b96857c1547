//! Lease expiry. The leader's [`lessor`] decides when leases expire, and the [`client`] of any
//! replica asks it to keep them alive.

pub(crate) mod client;
mod deadlines;
pub(crate) mod lessor;
