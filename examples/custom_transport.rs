//! A custom transport: Unix domain sockets, with a length before each frame.
//!
//! A transport moves frames between replicas without interpreting them. The example first runs the
//! conformance suite, which Axon's own transports pass as well, and then three replicas on the
//! transport. Run it with `cargo run --example custom_transport [directory]`.

use async_trait::async_trait;
use axon_core::testing::check_transport;
use axon_core::transport::{Channel, FRAME_BYTES_MAX, Lane, Transport, TransportError};
use axon_core::{Cluster, Error};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::{SinkExt, TryStreamExt};
use std::cell::Cell;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Mutex;
use tokio_util::codec::{Decoder, Encoder, FramedRead, FramedWrite};

const DEADLINE: Duration = Duration::from_secs(30);
/// The pause after a failed `accept`, for example because there are no file descriptors left.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// A transport whose addresses are paths of sockets.
struct UnixTransport {
    path: PathBuf,
    /// `None` after `close`.
    listener: Mutex<Option<UnixListener>>,
}

impl UnixTransport {
    fn bind(path: PathBuf) -> Result<Self, TransportError> {
        // A socket's file survives a crash. Removing it is safe here, because each replica has its
        // own path and a lock on its data directory.
        let _ = std::fs::remove_file(&path);

        match UnixListener::bind(&path) {
            Ok(listener) => Ok(Self { path, listener: Mutex::new(Some(listener)) }),
            Err(error) => Err(TransportError::CannotListen {
                address: path.display().to_string(),
                message: error.to_string(),
            }),
        }
    }
}

#[async_trait]
impl Transport for UnixTransport {
    async fn connect(&self, address: &str, _: Lane) -> Result<Channel, TransportError> {
        match UnixStream::connect(address).await {
            Ok(socket) => Ok(channel(socket)),
            Err(error) => Err(TransportError::Unreachable {
                address: address.into(),
                message: error.to_string(),
            }),
        }
    }

    async fn accept(&self) -> Result<Channel, TransportError> {
        while let Some(listener) = &*self.listener.lock().await {
            match listener.accept().await {
                Ok((socket, _)) => return Ok(channel(socket)),
                // Returning an error would mean that the transport accepts no more connections.
                Err(_) => tokio::time::sleep(ACCEPT_RETRY).await,
            }
        }
        Err(TransportError::Closed { message: "no longer listening".into() })
    }

    fn local_address(&self) -> String {
        self.path.display().to_string()
    }

    async fn close(&self) {
        *self.listener.lock().await = None;
    }
}

fn channel(socket: UnixStream) -> Channel {
    let (read, write) = socket.into_split();
    Channel::new(
        Box::pin(FramedWrite::new(write, Frames).sink_map_err(|FrameError(error)| error)),
        Box::pin(FramedRead::new(read, Frames).map_err(|FrameError(error)| error)),
    )
}

/// The framing: four bytes of length, little-endian, then the frame.
struct Frames;

/// Why a channel ended.
struct FrameError(TransportError);

impl From<io::Error> for FrameError {
    fn from(error: io::Error) -> Self {
        Self(TransportError::Closed { message: error.to_string() })
    }
}

fn check_length(got: usize) -> Result<(), FrameError> {
    let limit = FRAME_BYTES_MAX;
    if got > limit {
        return Err(FrameError(TransportError::FrameTooLarge { limit, got }));
    }
    Ok(())
}

impl Encoder<Bytes> for Frames {
    type Error = FrameError;

    fn encode(&mut self, frame: Bytes, buffer: &mut BytesMut) -> Result<(), FrameError> {
        check_length(frame.len())?;
        buffer.reserve(4 + frame.len());
        buffer.put_u32_le(frame.len() as u32);
        buffer.put(frame);
        Ok(())
    }
}

impl Decoder for Frames {
    type Item = Bytes;
    type Error = FrameError;

    fn decode(&mut self, buffer: &mut BytesMut) -> Result<Option<Bytes>, FrameError> {
        let Some(length) = buffer.first_chunk::<4>() else { return Ok(None) };
        let length = u32::from_le_bytes(*length) as usize;

        // The peer may send any length, so it is checked before the frame is buffered.
        check_length(length)?;
        if buffer.len() < 4 + length {
            return Ok(None);
        }

        buffer.advance(4);
        Ok(Some(buffer.split_to(length).freeze()))
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let scratch = tempfile::tempdir()?;
    let root = std::env::args().nth(1).map_or_else(|| scratch.path().to_owned(), PathBuf::from);

    let count = Cell::new(0);
    check_transport(async || {
        count.set(count.get() + 1);
        let path = scratch.path().join(count.get().to_string());
        Arc::new(UnixTransport::bind(path).expect("the socket is free")) as Arc<dyn Transport>
    })
    .await;
    println!("the Unix socket transport conforms");

    let names = ["one", "two", "three"];
    let is_first_run = !root.join(names[0]).exists();
    let members =
        names.map(|name| scratch.path().join(format!("{name}.socket")).display().to_string());
    let [one, two, three] = [0, 1, 2].map(|at| start(&root, names[at], &members[at], &members));
    let (one, two, three) = tokio::try_join!(one, two, three)?;

    // A start never creates a cluster. A real service does this once, when its operator says so.
    if is_first_run {
        one.create_cluster(DEADLINE).await?;
    }
    for replica in [&one, &two, &three] {
        replica.wait_ready(DEADLINE).await?;
    }

    one.store().put("greeting", "hello over a socket").await?;
    let found = three.store().get("greeting").await?.ok_or("the value must be there")?;
    println!("written through one, read through three: {:?}", found.value);
    assert_eq!(found.value, "hello over a socket");
    for member in three.members()? {
        println!("{} listens on {}", member.member.name, member.member.peer_address);
    }

    for replica in [one, two, three] {
        replica.shutdown().await?;
    }
    Ok(())
}

/// Starts a replica with its own transport.
async fn start(
    root: &Path,
    name: &str,
    socket: &str,
    members: &[String],
) -> Result<Cluster, Error> {
    let transport = UnixTransport::bind(socket.into())?;
    let builder = Cluster::builder().name(name).data_dir(root.join(name)).members(members);
    builder.transport(Arc::new(transport)).start().await
}
