//! The HTTP client of the tests.
//!
//! [`Http`] sends a [`Call`] to any node and returns an [`Answer`]. Every call has a deadline.

mod answer;
mod call;
mod pool;

pub use answer::{Answer, NoAnswer};
pub use call::{Call, encoded};
pub use pool::{Http, SECRET};
