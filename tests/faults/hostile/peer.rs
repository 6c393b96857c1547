//! The port for peers, attacked by unauthenticated connections, by members that send garbage, and by replayed
//! connections. Each must end in bounded time, and an unauthenticated one must learn nothing about the cluster.

use super::tls;
use axon_core::config::Secret;
use axon_core::internals::transport::rpc::{self, Hello, PROTOCOL};
use axon_core::internals::transport::tcp::TcpTransport;
use axon_core::transport::{Channel, FRAME_BYTES_MAX, Lane};
use axon_core::{ClusterId, NodeId};
use axon_testkit::ensure;
use axon_testkit::harness::Check;
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use rand::rngs::StdRng;
use rand::{Rng, RngExt};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

/// How long a connection may stay open without a valid message.
const WAIT_MAX: Duration = Duration::from_secs(15);
const PREAMBLE: &[u8] = b"AXP\x01";
/// More connections than may be unauthenticated at a time.
const SILENT: usize = 300;

/// The peer port of a node, and what its members know.
pub struct PeerPort {
    pub port: u16,
    pub secret: Secret,
    pub cluster: ClusterId,
}

/// A joining node, or a member on a lane.
type Client = Option<Lane>;

impl PeerPort {
    /// Runs all attacks; returns their number and the errors.
    pub async fn attack(&self, rng: &mut StdRng) -> Check<(usize, Vec<String>)> {
        let (mut count, mut errors) = (SILENT, Vec::new());
        let mut record = |name: &str, result: Check| {
            count += 1;
            errors.extend(result.err().map(|error| format!("peer port: {name}: {error}")));
        };
        for (name, bytes) in unauthenticated(rng) {
            record(&name, self.send_bytes(&bytes, Duration::ZERO).await);
        }
        let slow = [PREAMBLE, tls::CLIENT_HELLO].concat();
        record("a slow handshake", self.send_bytes(&slow, Duration::from_secs(6)).await);
        for (name, frames) in frames(rng) {
            for client in [None, Some(Lane::Control), Some(Lane::Replication), Some(Lane::Snapshot)]
            {
                let name = format!("{name}, sent by {client:?}");
                record(&name, self.send_frames(client, frames.clone()).await);
            }
        }
        let recorded = self.record_connection().await?;
        for (name, bytes) in [
            ("a replayed connection", recorded.clone()),
            ("a connection replayed twice", recorded.repeat(2)),
            ("half a connection", recorded[..recorded.len() / 2].to_vec()),
        ] {
            record(name, self.send_bytes(&bytes, Duration::ZERO).await);
        }
        record("silent connections", self.occupy().await);
        Ok((count, errors))
    }

    async fn connect(&self) -> Check<TcpStream> {
        let stream = TcpStream::connect(("127.0.0.1", self.port)).await;
        stream.map_err(|error| format!("no connection: {error}"))
    }

    /// Sends bytes on a connection of their own, with a pause between their halves.
    async fn send_bytes(&self, bytes: &[u8], pause: Duration) -> Check {
        let mut stream = self.connect().await?;
        let (first, second) = bytes.split_at(bytes.len() / 2);
        let (mut reader, mut writer) = stream.split();
        let send = async {
            // The node may close the connection at any time.
            let _ = writer.write_all(first).await;
            tokio::time::sleep(pause).await;
            let _ = writer.write_all(second).await;
            let _ = writer.shutdown().await;
        };
        let mut received = Vec::new();
        let receive = reader.read_to_end(&mut received);
        let ended = timeout(WAIT_MAX, async { tokio::join!(send, receive) }).await;
        ensure!(ended.is_ok(), "still open after {} s", WAIT_MAX.as_secs());
        let contains = |part: &[u8]| received.windows(part.len()).any(|window| window == part);
        let leaks = contains(&self.cluster.0.to_le_bytes()) || contains(b"node1");
        ensure!(!leaks, "an unauthenticated connection learns about the cluster");
        Ok(())
    }

    async fn dial(&self, address: &str, client: Client) -> Check<Channel> {
        let transport = TcpTransport::bind("127.0.0.1:0", Some(&self.secret)).await;
        let transport = transport.map_err(|error| error.to_string())?;
        let id = client.map(|_| NodeId(1));
        let lane = client.unwrap_or(Lane::Control);
        let hello = Hello::new(id.map(|_| self.cluster), id, "attacker", lane);
        let dialed = rpc::dial(&transport, address, &hello, None, WAIT_MAX).await;
        dialed.map(|(_, channel)| channel).map_err(|error| format!("the handshake failed: {error}"))
    }

    /// Sends frames as a replica that has the secret.
    async fn send_frames(&self, client: Client, frames: Vec<Vec<u8>>) -> Check {
        let mut channel = self.dial(&format!("127.0.0.1:{}", self.port), client).await?;
        let exchange = async {
            for frame in frames {
                let _ = channel.sink.send(frame.into()).await;
            }
            let _ = channel.sink.close().await;
            while let Some(Ok(_)) = channel.stream.next().await {}
        };
        let ended = timeout(WAIT_MAX, exchange).await;
        ensure!(ended.is_ok(), "still open after {} s", WAIT_MAX.as_secs());
        Ok(())
    }

    /// Returns the bytes that a member sends on a connection.
    async fn record_connection(&self) -> Check<Vec<u8>> {
        let failed = |error: std::io::Error| format!("no relay: {error}");
        let listener = TcpListener::bind("127.0.0.1:0").await.map_err(failed)?;
        let between = listener.local_addr().map_err(failed)?.to_string();
        let mut outer = self.connect().await?;
        let mut sent = Vec::new();
        let relay = async {
            let (mut inner, _) = listener.accept().await?;
            let (mut up, mut down) = ([0; 4096], [0; 4096]);
            loop {
                tokio::select! {
                    read = inner.read(&mut up) => match read? {
                        0 => return std::io::Result::Ok(()),
                        bytes => {
                            sent.extend_from_slice(&up[..bytes]);
                            outer.write_all(&up[..bytes]).await?;
                        }
                    },
                    read = outer.read(&mut down) => match read? {
                        0 => return Ok(()),
                        bytes => inner.write_all(&down[..bytes]).await?,
                    },
                }
            }
        };
        let talk = async {
            let mut channel = self.dial(&between, Some(Lane::Control)).await?;
            let _ = channel.sink.send(Bytes::from_static(&[0; 12])).await;
            Check::Ok(())
        };
        let (talked, relayed) = tokio::join!(talk, timeout(WAIT_MAX, relay));
        talked?;
        relayed.map_err(|_| "the relay does not end")?.map_err(failed)?;
        Ok(sent)
    }

    /// Opens many silent connections: members can still connect, and the silent ones are closed.
    async fn occupy(&self) -> Check {
        let mut silent = Vec::new();
        for _ in 0..SILENT {
            silent.push(self.connect().await?);
        }
        self.dial(&format!("127.0.0.1:{}", self.port), Some(Lane::Control)).await?;
        for stream in &mut silent {
            let ended = timeout(WAIT_MAX, stream.read_to_end(&mut Vec::new())).await;
            ensure!(ended.is_ok(), "still open after {} s", WAIT_MAX.as_secs());
        }
        Ok(())
    }
}

fn random(rng: &mut StdRng, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    rng.fill_bytes(&mut bytes);
    bytes
}

/// Returns what an unauthenticated connection sends.
fn unauthenticated(rng: &mut StdRng) -> Vec<(String, Vec<u8>)> {
    let mut sent: Vec<(String, Vec<u8>)> = [
        ("nothing", &b""[..]),
        ("a byte", b"A"),
        ("HTTP", b"GET / HTTP/1.1\r\nhost: x\r\n\r\n"),
        ("SSH", b"SSH-2.0-OpenSSH_9.6\r\n"),
        ("zeros", &[0; 4096]),
        ("another framing", b"AXP\x00"),
        ("half a preamble", b"AX"),
    ]
    .map(|(name, bytes)| (name.to_owned(), bytes.to_vec()))
    .into();
    for (name, bytes) in tls::handshakes(rng) {
        sent.push((name.clone(), bytes.clone()));
        sent.push((format!("a preamble and {name}"), [PREAMBLE, &bytes].concat()));
    }
    for number in 0..30 {
        let length = rng.random_range(1..3_000);
        sent.push((format!("random bytes {number}"), random(rng, length)));
        sent.push((
            format!("a preamble and random bytes {number}"),
            [PREAMBLE, &random(rng, length)].concat(),
        ));
    }
    sent
}

/// Returns the frames that a replica with the secret sends.
fn frames(rng: &mut StdRng) -> Vec<(String, Vec<Vec<u8>>)> {
    let mut sent = Vec::new();
    for length in (0..12).chain([FRAME_BYTES_MAX]) {
        sent.push((format!("a frame of {length} bytes"), vec![vec![1; length]]));
    }
    for number in 0..12 {
        let length = rng.random_range(8..2_000);
        sent.push((format!("a random frame {number}"), vec![random(rng, length)]));
        let many = (0..50).map(|_| random(rng, length % 60 + 8)).collect();
        sent.push((format!("random frames {number}"), many));
    }
    // Each request type of the control lane, with an empty and a random body.
    for kind in 0..24_u8 {
        let empty = [&7_u64.to_le_bytes()[..], &[0, 1, kind]].concat();
        let nonsense = [&empty[..], &random(rng, 40)].concat();
        sent.push((format!("request {kind}"), vec![empty, nonsense]));
    }
    for protocol in [0, PROTOCOL, u16::MAX] {
        sent.push((format!("protocol {protocol}"), vec![protocol.to_le_bytes().to_vec(); 3]));
    }
    sent.push(("a thousand frames of one number".into(), vec![vec![5; 16]; 1000]));
    sent
}
