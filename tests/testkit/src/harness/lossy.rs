//! A TCP proxy that delivers requests and loses responses.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinHandle, JoinSet};

/// A running proxy. It loses nothing at first, and stops when it is dropped.
pub struct LossyProxy {
    pub address: SocketAddr,
    losses: Arc<Losses>,
    task: JoinHandle<()>,
}

/// Which responses are lost. A "part" is what one read from the server returns.
#[derive(Default)]
struct Losses {
    /// One in this many parts is lost; none if it is 0.
    one_in: AtomicU32,
    /// Every part that contains these bytes is lost; none if there are no bytes.
    marker: Mutex<&'static [u8]>,
    dropped: AtomicU32,
}

impl Losses {
    /// Decides whether `part` is lost.
    fn loses(&self, part: &[u8]) -> bool {
        let marker = *self.marker.lock().unwrap();
        if !marker.is_empty() && part.windows(marker.len()).any(|window| window == marker) {
            return true;
        }

        let one_in = self.one_in.load(Relaxed);
        one_in > 0 && rand::random_ratio(1, one_in)
    }
}

impl LossyProxy {
    /// Listens on a free port, and forwards connections to `target`.
    pub async fn start(target: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let losses = Arc::<Losses>::default();

        let shared = losses.clone();
        let task = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                connections.spawn(forward(client, target, shared.clone()));
                while connections.try_join_next().is_some() {}
            }
        });
        Ok(Self { address, losses, task })
    }

    /// Drops a random one in `parts` of the parts that the server sends, and closes its connection.
    /// Drops none if `parts` is 0.
    pub fn drop_one_in(&self, parts: u32) {
        self.losses.one_in.store(parts, Relaxed);
    }

    /// Drops each part that contains `marker`, and closes its connection. Drops none if `marker` is
    /// empty.
    pub fn drop_containing(&self, marker: &'static [u8]) {
        *self.losses.marker.lock().unwrap() = marker;
    }

    /// Returns how many parts were dropped.
    pub fn dropped(&self) -> u32 {
        self.losses.dropped.load(Relaxed)
    }
}

impl Drop for LossyProxy {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Forwards one connection, until either side closes it or a response is lost.
async fn forward(mut client: TcpStream, target: SocketAddr, losses: Arc<Losses>) -> io::Result<()> {
    let mut server = TcpStream::connect(target).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = server.split();

    let responses = async {
        let mut part = vec![0; 64 << 10];
        while let bytes @ 1.. = from_server.read(&mut part).await? {
            if losses.loses(&part[..bytes]) {
                losses.dropped.fetch_add(1, Relaxed);
                break;
            }
            to_client.write_all(&part[..bytes]).await?;
        }
        Ok(())
    };
    tokio::select! {
        sent = tokio::io::copy(&mut from_client, &mut to_server) => sent.map(drop),
        received = responses => received,
    }
}
