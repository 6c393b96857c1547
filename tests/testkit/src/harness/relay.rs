//! A TCP relay that makes a port look distant: it delays the traffic, and can limit its bandwidth.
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

/// The share by which a delay varies, up or down.
const JITTER: f64 = 0.1;
const CHUNK_BYTES: usize = 16 << 10;
/// Chunks in transit in one direction of a connection.
const CHUNKS_MAX: usize = 1_024;

/// Accepts connections at one address and forwards them to another. It stops listening when
/// dropped.
pub struct Relay {
    address: SocketAddr,
    link: Arc<Mutex<RelayState>>,
}

/// The state that all connections of a relay share.
struct RelayState {
    round_trip: Duration,
    bytes_per_second: Option<u32>,
    /// Until when each [`RelayDirection`] is busy with the bytes that were sent before.
    busy_until: [Instant; 2],
    /// New connections go to these addresses in turn.
    targets: Vec<SocketAddr>,
    connections: usize,
    bytes: usize,
    /// How often all connections were broken.
    breaks: usize,
    is_closed: bool,
}

#[derive(Clone, Copy)]
enum RelayDirection {
    ToServer,
    ToClient,
}

/// The timing of a chunk on the link.
struct Transit {
    /// When the bandwidth allows the next chunk to be sent.
    sent: Instant,
    arrives: Instant,
}

/// Bytes on their way.
struct DelayedChunk {
    bytes: Vec<u8>,
    arrives: Instant,
}

impl Relay {
    /// Listens on `address`, and forwards to `target` without a delay.
    pub fn start(address: SocketAddr, target: SocketAddr) -> Check<Self> {
        let listener = TcpListener::bind(address).map_err(|error| format!("{address}: {error}"))?;
        let address = listener.local_addr().map_err(|error| error.to_string())?;

        let link = Arc::new(Mutex::new(RelayState {
            round_trip: Duration::ZERO,
            bytes_per_second: None,
            busy_until: [Instant::now(); 2],
            targets: vec![target],
            connections: 0,
            bytes: 0,
            breaks: 0,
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

    /// Returns how many connections were accepted.
    pub fn connections(&self) -> usize {
        self.link.lock().unwrap().connections
    }

    /// Returns how many bytes were forwarded, in both directions.
    pub fn bytes(&self) -> usize {
        self.link.lock().unwrap().bytes
    }

    /// Sets the round-trip time. It also applies to connections that are open.
    pub fn set_round_trip(&self, round_trip: Duration) {
        self.link.lock().unwrap().round_trip = round_trip;
    }

    /// Breaks each open connection when it carries its next bytes, which are lost.
    pub fn break_connections(&self) {
        self.link.lock().unwrap().breaks += 1;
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

impl RelayState {
    fn next_target(&mut self) -> SocketAddr {
        let target = self.targets[self.connections % self.targets.len()];
        self.connections += 1;
        target
    }

    /// Accounts for `bytes` that are sent now, and returns their timing.
    fn send(&mut self, direction: RelayDirection, bytes: usize) -> Transit {
        self.bytes += bytes;

        let sending = match self.bytes_per_second {
            Some(rate) => Duration::from_secs(bytes as u64) / rate,
            None => Duration::ZERO,
        };
        let busy_until = &mut self.busy_until[direction as usize];
        let sent = (*busy_until).max(Instant::now()) + sending;
        *busy_until = sent;

        // The share of the round trip that this direction takes.
        let one_way = rand::rng().random_range(1.0 - JITTER..1.0 + JITTER) / 2.0;
        Transit { sent, arrives: sent + self.round_trip.mul_f64(one_way) }
    }
}

/// Connects `client` to the next target, and forwards both directions until they end.
fn connect(client: &TcpStream, link: &Mutex<RelayState>) {
    let target = link.lock().unwrap().next_target();

    // TCP's handshake takes one round trip.
    let round_trip = link.lock().unwrap().round_trip;
    sleep(round_trip);
    let Ok(server) = TcpStream::connect(target) else { return };

    // Each direction has two threads, so that the delay of one chunk does not hold up the next.
    let directions =
        [(RelayDirection::ToServer, client, &server), (RelayDirection::ToClient, &server, client)];
    std::thread::scope(|scope| {
        for (direction, from, to) in directions {
            let (sender, in_transit) = mpsc::sync_channel(CHUNKS_MAX);
            let _ = to.set_nodelay(true);
            scope.spawn(move || read_chunks(from, direction, link, &sender));
            scope.spawn(move || deliver_chunks(in_transit, to, link));
        }
    });
}

/// Reads chunks as fast as the bandwidth allows, and puts them in transit.
fn read_chunks(
    mut from: &TcpStream,
    direction: RelayDirection,
    link: &Mutex<RelayState>,
    in_transit: &mpsc::SyncSender<DelayedChunk>,
) {
    let mut buffer = [0; CHUNK_BYTES];
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        let Transit { sent, arrives } = link.lock().unwrap().send(direction, length);
        if in_transit.send(DelayedChunk { bytes: buffer[..length].to_vec(), arrives }).is_err() {
            return;
        }
        sleep(sent.saturating_duration_since(Instant::now()));
    }
}

/// Writes each chunk when it arrives, and closes the connection after the last one.
fn deliver_chunks(
    in_transit: mpsc::Receiver<DelayedChunk>,
    mut to: &TcpStream,
    link: &Mutex<RelayState>,
) {
    let breaks_before = link.lock().unwrap().breaks;
    for chunk in in_transit {
        sleep(chunk.arrives.saturating_duration_since(Instant::now()));
        let is_broken = link.lock().unwrap().breaks > breaks_before;
        if is_broken || to.write_all(&chunk.bytes).is_err() {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Both);
}
