//! Free ports for nodes.

use super::Check;
use rand::RngExt;
use std::net::TcpListener;

/// The distance between the API ports of two nodes. A node's peer port follows its API port.
pub const STEP: u16 = 10;

/// The number of random ranges that are tried.
const ATTEMPTS_MAX: usize = 200;

/// Finds a range of free ports for `nodes` nodes, and returns its first port.
///
/// The range lies below the ports that the system assigns to outgoing connections, so that none of
/// those can take a port later.
pub fn find(nodes: usize) -> Check<u16> {
    let nodes = nodes as u16;
    for _ in 0..ATTEMPTS_MAX {
        let base = rand::rng().random_range(1_100..3_200 - nodes) * STEP;
        let Some(reservation) = reserve(base, nodes) else { continue };

        let mut api_ports = (0..nodes).map(|node| base + node * STEP);
        if api_ports.all(|port| listen(port).is_some() && listen(port + 1).is_some()) {
            // The reservation lasts until this process exits.
            std::mem::forget(reservation);
            return Ok(base);
        }
    }
    Err("no range of free ports between 11000 and 32000".into())
}

/// Listens on the last port of each step of a range, which no node uses.
///
/// Nodes release their own ports when they restart. These listeners keep other tests from choosing
/// an overlapping range meanwhile.
fn reserve(base: u16, nodes: u16) -> Option<Vec<TcpListener>> {
    (0..=nodes).map(|node| listen(base + node * STEP + STEP - 1)).collect()
}

fn listen(port: u16) -> Option<TcpListener> {
    TcpListener::bind(("127.0.0.1", port)).ok()
}
