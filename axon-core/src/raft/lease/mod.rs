//! The time of leases. The leader's [`lessor`] decides when they end; the [`client`] of any replica asks it to keep
//! them alive.

pub(crate) mod client;
mod deadlines;
pub(crate) mod lessor;
