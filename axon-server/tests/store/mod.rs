//! One suite for both backends of `Store`: a replica, and a client of a server.

use axon_core::Store;
use axon_testkit::harness::relay::Relay;
use axon_testkit::server::{Server, WAIT_MAX};

/// Declares two tests for each `async fn(Store)`.
macro_rules! on_both_backends {
    ($($test:ident,)*) => {$(
        mod $test {
            use axon_testkit::server::{Server, WAIT_MAX};

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn embedded() {
                let server = Server::start().await;
                super::$test(server.cluster.store().with_timeout(WAIT_MAX)).await;
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn remote() {
                let server = Server::start().await;
                super::$test(crate::store::connect(&server).await).await;
            }
        }
    )*};
}

mod batches;
mod client;
mod connections;
mod contention;
mod conveniences;
mod coordination;
mod edits;
mod handles;
mod hangs;
mod intent;
mod keys;
mod leaders;
mod namespaces;
mod outages;
mod pairs;
mod queries;
mod registration;
mod transactions;
mod typed;
mod undo;
mod versions;
mod views;

/// Connects to `server`, which advertises an address that is not its own.
fn request(server: &Server) -> axon_core::client::Connect {
    Store::connect([server.address.to_string()]).without_discovery().timeout(WAIT_MAX)
}

async fn connect(server: &Server) -> Store {
    request(server).await.unwrap()
}

/// Connects to whatever is behind `relay`.
fn request_through(relay: &Relay) -> axon_core::client::Connect {
    Store::connect([relay.address().to_string()]).without_discovery().timeout(WAIT_MAX)
}
