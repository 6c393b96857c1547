//! A TCP relay that makes a port look distant: it delays what passes, and can limit its bandwidth.
//! With several targets it is a load balancer.
//!
//! It runs on threads of its own, because tokio's timers add up to two milliseconds.

use super::Check;
use rand::RngExt;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

/// By how much a delay varies, in both directions.
const JITTER: f64 = 0.1;
const CHUNK_BYTES: usize = 16 << 10;
/// Chunks in transit in one direction of a connection.
const CHUNKS_MAX: usize = 1_024;

/// Forwards the connections to one address to another. Dropping it stops listening.
pub struct Relay {
    address: SocketAddr,
    link: Arc<Mutex<Link>>,
}

struct Link {
    round_trip: Duration,
    bytes_per_second: Option<u32>,
    /// Until when each direction is busy. All connections share it.
    busy_until: [Instant; 2],
    /// They take turns to get the next connection.
    targets: Vec<SocketAddr>,
    connections: usize,
    bytes: usize,
    is_closed: bool,
}

impl Relay {
    /// Listens on `address`, and forwards to `target` without a delay.
    pub fn start(address: SocketAddr, target: SocketAddr) -> Check<Self> {
        let listener = TcpListener::bind(address).map_err(|error| format!("{address}: {error}"))?;
        let address = listener.local_addr().map_err(|error| error.to_string())?;

        let link = Arc::new(Mutex::new(Link {
            round_trip: Duration::ZERO,
            bytes_per_second: None,
            busy_until: [Instant::now(); 2],
            targets: vec![target],
            connections: 0,
            bytes: 0,
            is_closed: false,
        }));
        let shared = link.clone();
        spawn(move || {
            for client in listener.incoming().flatten() {
                if shared.lock().unwrap().is_closed {
                    return;
                }
                let link = shared.clone();
                spawn(move || connect(&client, &link));
            }
        });
        Ok(Self { address, link })
    }

    /// Like [`start`](Self::start), on any port.
    pub fn to(target: SocketAddr) -> Self {
        Self::start(([127, 0, 0, 1], 0).into(), target).unwrap()
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Forwards new connections to `targets` in turn.
    pub fn set_targets(&self, targets: &[SocketAddr]) {
        self.link.lock().unwrap().targets = targets.to_vec();
    }

    /// Returns how many connections it has accepted.
    pub fn connections(&self) -> usize {
        self.link.lock().unwrap().connections
    }

    /// Returns how many bytes it has forwarded, in both directions.
    pub fn bytes(&self) -> usize {
        self.link.lock().unwrap().bytes
    }

    /// Sets the round trip, also of open connections.
    pub fn set_round_trip(&self, round_trip: Duration) {
        self.link.lock().unwrap().round_trip = round_trip;
    }

    /// Limits the bandwidth of each direction.
    pub fn set_bandwidth(&self, bytes_per_second: u32) {
        self.link.lock().unwrap().bytes_per_second = Some(bytes_per_second);
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.link.lock().unwrap().is_closed = true;
        // Wakes the thread that accepts.
        let _ = TcpStream::connect(self.address);
    }
}

impl Link {
    fn next_target(&mut self) -> SocketAddr {
        let target = self.targets[self.connections % self.targets.len()];
        self.connections += 1;
        target
    }

    /// Returns when `bytes` that are sent now have left, and when they arrive.
    fn send(&mut self, direction: usize, bytes: usize) -> (Instant, Instant) {
        self.bytes += bytes;

        let sending = self.bytes_per_second.map(|rate| Duration::from_secs(bytes as u64) / rate);
        let busy_until = &mut self.busy_until[direction];
        *busy_until = (*busy_until).max(Instant::now()) + sending.unwrap_or_default();
        let share = rand::rng().random_range(1.0 - JITTER..1.0 + JITTER) / 2.0;
        (*busy_until, *busy_until + self.round_trip.mul_f64(share))
    }
}

fn connect(client: &TcpStream, link: &Mutex<Link>) {
    let target = link.lock().unwrap().next_target();

    // The handshake of TCP.
    let round_trip = link.lock().unwrap().round_trip;
    sleep(round_trip);
    let Ok(server) = TcpStream::connect(target) else { return };
    std::thread::scope(|scope| {
        for (direction, (mut from, mut to)) in
            [(client, &server), (&server, client)].into_iter().enumerate()
        {
            let (sender, in_transit) = mpsc::sync_channel::<(Instant, Vec<u8>)>(CHUNKS_MAX);
            let _ = to.set_nodelay(true);
            scope.spawn(move || {
                let mut chunk = [0; CHUNK_BYTES];
                while let Ok(bytes @ 1..) = from.read(&mut chunk) {
                    let (sent, arrives) = link.lock().unwrap().send(direction, bytes);
                    if sender.send((arrives, chunk[..bytes].to_vec())).is_err() {
                        return;
                    }
                    sleep(sent.saturating_duration_since(Instant::now()));
                }
            });
            scope.spawn(move || {
                for (arrives, chunk) in in_transit {
                    sleep(arrives.saturating_duration_since(Instant::now()));
                    if to.write_all(&chunk).is_err() {
                        break;
                    }
                }
                let _ = to.shutdown(Shutdown::Both);
            });
        }
    });
}
