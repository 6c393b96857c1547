//! Tests of the history checker: against a brute-force search over small histories, against every
//! kind of bug that a store could have, and for speed.
//!
//! A failure prints the seed that replays it.

mod brute;
mod generate;
mod mutate;
mod power;
mod speed;
mod store;
mod watched;
