//! Bugs that a test enables on purpose, to prove that it finds them.

pub use crate::runtime::bug::{Bug, on, plant};
