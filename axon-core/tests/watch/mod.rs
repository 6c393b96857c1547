//! Watches: feeds over a state, then watches of real replicas.

mod feeds;
mod fixture;
mod model;
mod replicas;
