//! The path that every request takes, in every API.
//!
//! Each line of the table in [`api`](crate::api) is a [`Route`]. [`Service::begin`] finds the route
//! of a request and applies its rules; the handler gets a [`Call`]. In this order, a request is:
//!
//! 1. rejected if a page of another site has sent it;
//! 2. identified, and charged to the budgets of its client. Unauthenticated clients share a small
//!    budget of their own;
//! 3. authorized for the [`RouteAccess`] of its route, by a replica that is up to date if the
//!    request changes anything;
//! 4. handled, and authorized again if it only reads;
//! 5. counted in the metrics and the usage, and logged. This happens also if it was refused or
//!    cancelled, or if its handler has panicked.
//!
//! The response stays charged to the client until the client has read it.
//!
//! Nothing here decides what a command means or needs. That is left to core.

mod actions;
mod budgets;
mod call;
mod exchange;
mod members;
pub(crate) mod metrics;
#[cfg(feature = "dashboard")]
mod monitor;
mod node;
mod open_watches;
mod options;
mod permissions;
mod request_id;
mod route;
mod usage;

pub(crate) use call::{BatchedCall, Call};
pub(crate) use exchange::{Failed, IDEMPOTENCY_KEY, Service};
pub(crate) use members::Question;
pub(crate) use node::Node;
pub(crate) use options::CLIENT_MEMORY_BYTES_MIN;
pub use options::{ClientAuth, Options};
pub(crate) use route::{Api, Handler, Router, Rules};
pub use route::{Class, Route, RouteAccess};
