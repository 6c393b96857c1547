//! The two-level state, through what its owner calls.

mod checkpoints;
mod compaction;
mod conformance;
mod counts;
mod damage;
mod full_disk;
mod hashes;
mod layers;
mod old_revisions;
mod replay;
mod snapshots;
pub mod support;
