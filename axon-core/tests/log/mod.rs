//! The write-ahead log: its contract, and what it does on a disk that fails.

mod conformance;
mod corruption;
mod full_disk;
mod power_cuts;
mod retention;
