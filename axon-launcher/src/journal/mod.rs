//! What happened ([`events`]) and what is in progress ([`operations`]).
//!
//! The layers above write here and the dashboard reads. Nothing in this module knows about nodes or processes.

pub mod events;
pub mod operations;
