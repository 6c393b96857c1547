//! Serves a replica that a service embeds: on a listener of its own, or in the service's router.

mod accounts;
pub(crate) mod exposure;
mod router;
mod server;

pub use accounts::{Accounts, Permission, Token, User};
pub use router::router;
pub use server::{Server, start};

use crate::service::Options;

/// Returns `options` for the replica `name`. The limits that were left at their defaults shrink to
/// fit the machine, as those of a node do.
fn adapt(mut options: Options, name: &str) -> Options {
    name.clone_into(&mut options.name);

    let defaults = Options::default();
    if options.client_memory_bytes == defaults.client_memory_bytes {
        options.fit_memory();
    }
    if options.connections_max == defaults.connections_max {
        options.fit_connections();
    }
    options
}
