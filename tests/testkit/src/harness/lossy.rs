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

#[derive(Default)]
struct Losses {
    one_in: AtomicU32,
    marker: Mutex<&'static [u8]>,
    dropped: AtomicU32,
}

impl LossyProxy {
    pub async fn start(target: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let (address, losses) = (listener.local_addr()?, Arc::<Losses>::default());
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

    /// Closes the connection instead of delivering a random one in `parts` of what the server sends; none with 0.
    pub fn drop_one_in(&self, parts: u32) {
        self.losses.one_in.store(parts, Relaxed);
    }

    /// Does the same with each part that contains `marker`; with none if that is empty.
    pub fn drop_containing(&self, marker: &'static [u8]) {
        *self.losses.marker.lock().unwrap() = marker;
    }

    /// Returns how often it has done that.
    pub fn dropped(&self) -> u32 {
        self.losses.dropped.load(Relaxed)
    }
}

impl Drop for LossyProxy {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn forward(mut client: TcpStream, target: SocketAddr, losses: Arc<Losses>) -> io::Result<()> {
    let mut server = TcpStream::connect(target).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let ((mut from_client, mut to_client), (mut from_server, mut to_server)) =
        (client.split(), server.split());
    let responses = async {
        let mut part = vec![0; 64 << 10];
        while let bytes @ 1.. = from_server.read(&mut part).await? {
            let (one_in, marker) = (losses.one_in.load(Relaxed), *losses.marker.lock().unwrap());
            let is_marked =
                !marker.is_empty() && part[..bytes].windows(marker.len()).any(|it| it == marker);
            if is_marked || one_in > 0 && rand::random_ratio(1, one_in) {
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
