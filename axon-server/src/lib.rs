//! Serves one Axon replica over HTTP and gRPC: the library of the `axon-server` program.
//!
//! A service that embeds a replica starts it from `Settings`, which are those of a node, or from a
//! builder with [`start`]. Both serve it on a listener of its own. To mount the HTTP API and the
//! dashboard in an axum router instead, it calls [`router`]. With [`Accounts`], it manages the users
//! and tokens of its clients. These four and the types in their signatures are a stable API.
//! Everything else is for Axon's own programs, and the compiler reports the unstable calls of
//! `axon-core` that they use:
//!
//! ```compile_fail
//! #![deny(deprecated)]
//! let _ = axon_core::Store::lenient;
//! ```
//!
//! | feature | adds |
//! |---|---|
//! | `dashboard` | the dashboard and alerts |
//! | `archive` | continuous backup |
//! | `settings` | `Settings`, and the archive |
//! | `commands` | the program and its commands, and the settings |

// Each module uses only those above it:
//
// | module | |
// |---|---|
// | `wire` | the JSON types, and errors |
// | `net` | connections, TLS, deadlines, and the budgets that clients share |
// | `auth` | who sends a request; passwords, invitations, the audit log |
// | `service` | the one path of every request, which applies the rules of its route |
// | `api` | the table of routes, and the handlers of Axon's own API, of etcd's and of the dashboard's |
// | `etcd_snapshot` | reads and writes etcd's snapshot files |
// | `listener` | all routes on a listener |
// | `embed` | the API of a replica that a service embeds |
// | `cli` | the settings and the commands of the program |
//
// A setting is declared in `cli/args/table.rs`, a metric in `service/metrics.rs`, and a route in
// `api/table.rs`.

#![deny(missing_docs)]
// Private code that only the program calls is not marked item by item.
#![cfg_attr(
    not(feature = "commands"),
    allow(dead_code, unused_imports, reason = "only the program calls it")
)]

mod api;
mod embed;
mod listener;
mod service;

pub use auth::guard::BearerToken;
#[cfg(feature = "settings")]
pub use cli::{NodeError, Program, Settings};
pub use embed::{Accounts, Permission, Server, Token, User, router, start};
pub use net::Timeouts;
pub use net::tls::{Certificates, ClientCa, Tls, TlsVersion};
pub use service::{ClientAuth, Options};

// The rest is not stable, so the manual omits it.
#[cfg_attr(manual, doc(hidden))]
pub mod auth;
#[cfg(feature = "settings")]
#[cfg_attr(manual, doc(hidden))]
pub mod cli;
#[cfg_attr(manual, doc(hidden))]
pub mod etcd_snapshot;
#[cfg_attr(manual, doc(hidden))]
pub mod net;
#[cfg_attr(manual, doc(hidden))]
pub mod wire;

#[cfg(feature = "dashboard")]
#[cfg_attr(manual, doc(hidden))]
pub use api::{dashboard, monitor_router};
#[cfg_attr(manual, doc(hidden))]
pub use {
    api::{etcd::messages as etcd, rest::params, routes, routes_at},
    auth::guard::{FORWARDED_FOR, Hosts, bearer, random_digits},
    listener::serve,
    service::{Class, Route, RouteAccess},
};

/// Exit codes of the `axon-server` program, besides 0.
pub mod exit_code {
    /// It failed to start, or to stop cleanly.
    pub const FAILED: u8 = 1;
    /// The command line, the environment or the settings file is invalid.
    pub const USAGE: u8 = 2;
    /// The replica halted after a fault.
    pub const HALTED: u8 = 3;
    /// The replica was removed from its cluster.
    pub const REMOVED: u8 = 4;
    /// The disk is full.
    pub const DISK_FULL: u8 = 5;
    /// The system has run out of file descriptors, memory or threads.
    pub const SHORTAGE: u8 = 6;
    /// The replica has halted for good, for example because its directory is a copy.
    pub const QUARANTINED: u8 = 7;

    /// Returns the code of a program that exits because of `error`.
    #[must_use]
    pub fn of(error: &std::io::Error) -> u8 {
        use rustix::io::Errno;
        match Errno::from_io_error(error) {
            Some(Errno::NOSPC | Errno::DQUOT) => DISK_FULL,
            Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM | Errno::AGAIN) => SHORTAGE,
            _ => FAILED,
        }
    }
}
