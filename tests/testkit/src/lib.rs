//! What Axon's own tests and benchmarks share.
#![allow(clippy::unwrap_used, reason = "tests")]

#[cfg(feature = "server")]
pub mod gateway;
#[cfg(feature = "server")]
pub mod harness;
pub mod history;
#[cfg(feature = "server")]
pub mod server;

/// Returns the size of a randomised test: `quick`, or `deep` if `AXON_DEEP` is set, as in `make test-deep`.
pub fn size<T>(quick: T, deep: T) -> T {
    if std::env::var_os("AXON_DEEP").is_some() { deep } else { quick }
}
