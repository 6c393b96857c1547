//! The one path of every request, on every API.
//!
//! A line of the table in [`api`](crate::api) is a [`Route`]. [`Service::begin`] finds it and applies its rules; the
//! handler gets a [`Call`]. In this order, a request is:
//!
//! 1. rejected if a page of another site has sent it;
//! 2. identified, and charged to the budgets of its client, or else to those of strangers;
//! 3. authorized for the [`Access`] of its route, by a replica that is current if the request changes anything;
//! 4. handled, and if it only reads, authorized again;
//! 5. counted in the metrics and the usage, and logged: also if it was refused, cancelled, or has panicked.
//!
//! Its response is charged to its client until that has read it.

mod actions;
mod call;
mod exchange;
mod members;
pub(crate) mod metrics;
#[cfg(feature = "dashboard")]
mod monitor;
mod node;
mod options;
mod request_id;
mod route;
mod usage;

pub(crate) use call::Call;
pub(crate) use exchange::{Failed, Service};
pub(crate) use members::Question;
pub(crate) use node::Node;
pub use options::Options;
pub use route::{Access, Class, Route};
pub(crate) use route::{Api, Handler, Router, Rules};
