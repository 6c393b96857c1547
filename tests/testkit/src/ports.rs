//! Ports that stay reserved while nothing listens on them.
//!
//! Port 0 suits only a listener whose address is not used after it closes: the system may assign a
//! released port to any other socket. A test that restarts a node, needs its address in advance, or
//! expects a refused connection takes its port from here.

use rand::RngExt;
use std::io;
use std::net::{SocketAddr, TcpListener};
use tokio::net::TcpSocket;

/// The distance between the API ports of two nodes. A node's peer port follows its API port.
pub const STEP: u16 = 10;

/// The number of random ranges that are tried.
const ATTEMPTS_MAX: usize = 200;

/// Returns a loopback address that is reserved until this process exits.
pub fn address() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], find(1).unwrap()))
}

/// Finds a range of free ports for `nodes` nodes, and returns its first port.
///
/// The range lies below the ports that the system assigns to outgoing connections, so that none of
/// those can take a port later.
pub fn find(nodes: usize) -> Result<u16, String> {
    let nodes = nodes as u16;
    for _ in 0..ATTEMPTS_MAX {
        let base = rand::rng().random_range(1_100..3_200 - nodes) * STEP;
        match reserve(base, nodes) {
            Ok(()) => return Ok(base),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            Err(error) => return Err(format!("cannot reserve a port: {error}")),
        }
    }
    Err("no range of free ports between 11000 and 32000".into())
}

/// Listens on the last port of each step of a range, which no node uses, until this process exits.
///
/// Nodes release their own ports when they restart. These listeners keep other tests from choosing
/// an overlapping range meanwhile.
fn reserve(base: u16, nodes: u16) -> io::Result<()> {
    let mut reservation = Vec::new();
    for node in 0..nodes {
        let api_port = base + node * STEP;
        reservation.push(TcpListener::bind(("127.0.0.1", api_port + STEP - 1))?);
        check_free(api_port)?;
        check_free(api_port + 1)?;
    }

    std::mem::forget(reservation);
    Ok(())
}

/// Binds `port` without listening. A child process that another test is starting shares the socket,
/// and would keep a listening one in use after this has returned.
fn check_free(port: u16) -> io::Result<()> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(SocketAddr::from(([127, 0, 0, 1], port)))
}
