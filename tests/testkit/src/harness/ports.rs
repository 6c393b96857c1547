//! Free ports for nodes.

use super::Check;
use rand::RngExt;
use std::net::TcpListener;

/// Distance between the API ports of two nodes; a node's peer port is the next after its API port.
pub const STEP: u16 = 10;

/// Finds a range of free ports for `nodes` nodes and returns its first. The range lies below the ports that
/// the system assigns to outgoing connections, so that none of those can take a port later.
pub fn find(nodes: usize) -> Check<u16> {
    let last = nodes as u16 * STEP;
    for _ in 0..200 {
        let base = rand::rng().random_range(1_100..3_200 - nodes as u16) * STEP;
        // Listens on ports in between until this process exits, because nodes release theirs when they
        // restart: no other run can take a range that overlaps.
        let reserve = |node: u16| TcpListener::bind(("127.0.0.1", base + node * STEP + STEP - 1));
        let Ok(reserved) = (0..=nodes as u16).map(reserve).collect::<Result<Vec<_>, _>>() else {
            continue;
        };
        let used = (0..last).step_by(STEP.into()).flat_map(|at| [base + at, base + at + 1]);
        if used.into_iter().all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok()) {
            std::mem::forget(reserved);
            return Ok(base);
        }
    }
    Err("no range of free ports between 11000 and 32000".into())
}
