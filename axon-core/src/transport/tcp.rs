//! Channels over TCP, encrypted with TLS 1.3.
//!
//! On the wire: a preamble of 4 bytes in each direction (`AXP` and the version of the framing); the
//! TLS handshake, in which both ends prove the cluster's secret ([`tls`]); then frames, each after
//! its length in 4 bytes, little-endian. Order and completeness come from TCP, confidentiality and
//! integrity from TLS.
//!
//! * `accept` returns only channels of peers that have the secret. Other clients (a browser, a port
//!   scanner, a silent client) never block it, and learn nothing except a public key.
//! * Unauthenticated connections are bounded in time and number. If there are too many, the address
//!   with the most loses its oldest one.
//! * Without a secret, everybody knows the keys. The transport then listens only where no other
//!   machine can connect.
//! * A length is checked against the limit before any memory is allocated, and memory grows with
//!   the bytes that have arrived.
//! * Small frames are collected in one write. An incoming frame has memory of its own, so it can be
//!   retained.
//!
//! The transport does not reconnect or detect a silent peer: deadlines belong to the layers above.

use super::resolver::Resolver;
use super::secret::Secret;
use super::tls::{self, Keys, Socket, Trust};
use super::unauthenticated::Unauthenticated;
use super::{Channel, FRAME_BYTES_MAX, Lane, SinkPoll, Transport};
use crate::error::TransportError;
use crate::names::run_flag;
use crate::runtime::{self, AbortOnDrop, lock};
use async_trait::async_trait;
use bytes::buf::Chain;
use bytes::{Buf, Bytes, BytesMut};
use futures_util::{Sink, stream};
use socket2::SockRef;
use std::io::{self, IoSlice};
use std::net::{IpAddr, Shutdown, SocketAddr};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt, BufWriter, ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, mpsc, watch};
use tokio::time::Instant;

/// The first bytes from both ends; the last one is the version of the framing.
const PREAMBLE: [u8; 4] = *b"AXP\x01";

/// How long an unauthenticated connection may take to prove the secret, and then to be accepted.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// How often a dial that gets no answer looks up the name again.
const LOOKUP_INTERVAL: Duration = Duration::from_millis(500);

/// The most unauthenticated connections. A replica has at most a few dozen peers.
const UNAUTHENTICATED_MAX: usize = 128;

/// The most channels waiting for `accept`.
const ACCEPTED_MAX: usize = 64;

/// The pause after an error of `accept`, such as too many open files.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// Peers that fail to prove the secret are logged at most this often.
const REJECTION_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Smaller frames are collected in one buffer, and encrypted together.
const COPY_BELOW: usize = 16 << 10;

/// The size of a read buffer.
const BLOCK_BYTES: usize = 64 << 10;

/// The size of the length before each frame.
const PREFIX_BYTES: usize = 4;

/// A transport over TCP. Dropping it stops listening; open channels stay open.
pub struct TcpTransport {
    local: SocketAddr,
    resolver: Resolver,
    keys: watch::Sender<Arc<Keys>>,
    accepted: Mutex<mpsc::Receiver<Channel>>,
    /// `None` after `close`.
    listening: Mutex<Option<AbortOnDrop>>,
}

opaque_debug!(TcpTransport);

impl TcpTransport {
    /// Listens on `listen` (`host:port`; port 0 lets the system choose) for peers that have
    /// `secret`.
    ///
    /// # Errors
    /// [`TransportError::CannotListen`], with advice; also if other machines could connect and
    /// there is no secret.
    pub async fn bind(listen: &str, secret: Option<&Secret>) -> Result<Self, TransportError> {
        let cannot_listen =
            |message: String| TransportError::CannotListen { address: listen.to_owned(), message };
        let io_error = |error: io::Error| cannot_listen(advice(&error));

        let listener = Listener(TcpListener::bind(listen).await.map_err(io_error)?);
        let local = listener.0.local_addr().map_err(io_error)?;
        if secret.is_none() && !local.ip().is_loopback() {
            return Err(cannot_listen(format!(
                "anyone who can connect to this address could join the cluster: set the same \
                 `secret` on every member ({}), or listen on 127.0.0.1",
                run_flag("secret-file")
            )));
        }

        let secret = secret.cloned().unwrap_or_else(Secret::public);
        let (keys, _) = watch::channel(Arc::new(Keys::new(&secret)));

        let (sender, accepted) = mpsc::channel(ACCEPTED_MAX);
        let acceptor = Acceptor {
            keys: keys.subscribe(),
            accepted: sender,
            last_logged: std::sync::Mutex::default(),
        };
        let listening = AbortOnDrop::new(runtime::spawn(accept_all(listener, Arc::new(acceptor))));

        Ok(Self {
            local,
            resolver: Resolver::new(None),
            keys,
            accepted: Mutex::new(accepted),
            listening: Mutex::new(Some(listening)),
        })
    }

    /// Keeps the addresses of the peers' names in `file`, for a start while the name server is
    /// down.
    pub(crate) fn with_address_file(self, file: Option<PathBuf>) -> Self {
        Self { resolver: Resolver::new(file), ..self }
    }

    /// Connects to the first of the addresses of the name `address` at which a peer answers.
    async fn dial(&self, address: &str) -> io::Result<Socket> {
        let keys = self.keys.borrow().clone();
        let candidates = self.resolver.resolve(address).await?;

        let (resolved, socket) = tokio::select! {
            biased;
            result = handshake_at_any(&candidates, &keys) => result?,
            moved = self.dial_new_address(address, &candidates, &keys) => moved,
        };

        // Only now is it proven that the address belongs to a peer.
        self.resolver.record_success(address, resolved).await;
        Ok(socket)
    }

    /// Waits until `name` has an address other than those `tried`, and a peer answers there.
    ///
    /// A pod that restarts gets a new address, and its old one goes silent. Without this, a dial
    /// that began before the name was updated would hide the pod until it times out.
    async fn dial_new_address(
        &self,
        name: &str,
        tried: &[SocketAddr],
        keys: &Keys,
    ) -> (SocketAddr, Socket) {
        loop {
            tokio::time::sleep(LOOKUP_INTERVAL).await;

            let mut candidates = self.resolver.resolve(name).await.unwrap_or_default();
            candidates.retain(|candidate| !tried.contains(candidate));
            if let Ok(connected) = handshake_at_any(&candidates, keys).await {
                return connected;
            }
        }
    }
}

/// Connects to the first of `candidates` at which a peer answers.
async fn handshake_at_any(
    candidates: &[SocketAddr],
    keys: &Keys,
) -> io::Result<(SocketAddr, Socket)> {
    let attempts = candidates.iter().map(|candidate| handshake_at(*candidate, keys)).collect();
    runtime::first_success(attempts, runtime::STAGGER).await.map_err(most_informative)
}

/// Connects to `address`, and exchanges the preambles and the TLS handshake.
async fn handshake_at(address: SocketAddr, keys: &Keys) -> io::Result<(SocketAddr, Socket)> {
    let mut socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;

    socket.write_all(&PREAMBLE).await?;
    check_preamble(read_preamble(&mut socket).await?)?;
    Ok((address, keys.connect(socket).await?))
}

/// Returns an error of a handshake rather than one of the operating system, such as a refused
/// connection to the IPv6 address of a peer that listens only on IPv4.
fn most_informative(errors: Vec<io::Error>) -> io::Error {
    let best = errors.into_iter().min_by_key(|error| error.raw_os_error().is_some());
    best.unwrap_or_else(|| io::Error::other("the name has no address"))
}

#[async_trait]
impl Transport for TcpTransport {
    async fn connect(&self, address: &str, _lane: Lane) -> Result<Channel, TransportError> {
        match self.dial(address).await.map_err(tls::error) {
            Ok(socket) => Ok(channel(socket, self.keys.subscribe())),
            // No frame was sent yet, so the peer counts as unreachable.
            Err(TransportError::Closed { message }) => {
                Err(TransportError::unreachable(address, message))
            }
            Err(refused) => Err(refused),
        }
    }

    async fn resolve(&self, address: &str) -> Vec<String> {
        match self.resolver.resolve(address).await {
            Ok(found) if found.len() > 1 => found.iter().map(ToString::to_string).collect(),
            // The name of one peer is kept, so that errors show it, and its address is remembered.
            _ => vec![address.to_owned()],
        }
    }

    async fn accept(&self) -> Result<Channel, TransportError> {
        let ended = || TransportError::closed("no longer listening");
        self.accepted.lock().await.recv().await.ok_or_else(ended)
    }

    fn local_address(&self) -> String {
        self.local.to_string()
    }

    fn set_secret(&self, secret: &Secret) {
        self.keys.send_replace(Arc::new(Keys::new(secret)));
    }

    async fn close(&self) {
        if let Some(listening) = self.listening.lock().await.take() {
            listening.abort();
            // When the task has ended, its socket is closed.
            let _ = listening.await;
        }

        // Drop the channels that wait. The queue ends once the handshakes have ended, which were
        // aborted together with that task.
        while self.accept().await.is_ok() {}
    }
}

/// Explains an error of listening, and what to do about it.
fn advice(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => {
            "address in use by another process: stop that process, or choose another port".into()
        }
        io::ErrorKind::AddrNotAvailable => {
            "address not available on this machine: use a local address, or 0.0.0.0 for all \
             interfaces"
                .into()
        }
        io::ErrorKind::PermissionDenied => {
            "permission denied: choose port 1024 or higher, or allow the process to bind \
             privileged ports"
                .into()
        }
        io::ErrorKind::InvalidInput => format!("{error}: expected host:port"),
        _ => error.to_string(),
    }
}

async fn read_preamble(socket: &mut TcpStream) -> io::Result<[u8; PREAMBLE.len()]> {
    let mut preamble = [0; PREAMBLE.len()];
    socket.read_exact(&mut preamble).await?;
    Ok(preamble)
}

fn check_preamble(theirs: [u8; PREAMBLE.len()]) -> io::Result<()> {
    let [.., version] = PREAMBLE;
    match theirs {
        PREAMBLE => Ok(()),
        [b'A', b'X', b'P', found] => Err(io::Error::other(format!(
            "peer protocol mismatch: got {found}, expected {version}"
        ))),
        _ => Err(io::Error::other("not an Axon peer: invalid preamble")),
    }
}

/// A listening socket whose address is free as soon as it is dropped.
struct Listener(TcpListener);

impl Drop for Listener {
    /// Closing the socket is not enough: a child process that is being started shares it, and would
    /// keep the address in use meanwhile.
    fn drop(&mut self) {
        // Only Linux can shut down a listening socket.
        let _ = SockRef::from(&self.0).shutdown(Shutdown::Read);
    }
}

/// Accepts connections, and authenticates each in a task of its own.
async fn accept_all(listener: Listener, acceptor: Arc<Acceptor>) {
    let mut unauthenticated: Unauthenticated<IpAddr> = Unauthenticated::new(UNAUTHENTICATED_MAX);
    loop {
        match listener.0.accept().await {
            Ok((socket, peer)) => {
                let acceptor = acceptor.clone();
                unauthenticated
                    .admit(peer.ip(), async move { acceptor.handshake(socket, peer).await });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a peer connection; retrying");
                tokio::time::sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

/// Authenticates connections, and passes them on to `accept`.
struct Acceptor {
    keys: watch::Receiver<Arc<Keys>>,
    accepted: mpsc::Sender<Channel>,
    /// When a failed authentication was last logged.
    last_logged: std::sync::Mutex<Option<Instant>>,
}

impl Acceptor {
    async fn handshake(&self, socket: TcpStream, peer: SocketAddr) {
        let authenticated =
            tokio::time::timeout(HANDSHAKE_TIMEOUT, self.authenticate(socket, peer)).await;
        if let Err(reason) = authenticated.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            tracing::debug!(%peer, %reason, "closed a connection whose handshake failed");
        }
    }

    async fn authenticate(&self, mut socket: TcpStream, peer: SocketAddr) -> io::Result<()> {
        // A peer with another version of the framing gets our preamble too, so that it can report
        // the difference.
        let theirs = read_preamble(&mut socket).await?;
        if theirs.starts_with(b"AXP") {
            socket.write_all(&PREAMBLE).await?;
        }
        check_preamble(theirs)?;
        socket.set_nodelay(true)?;

        let keys = self.keys.borrow().clone();
        match keys.accept(socket).await {
            Ok(socket) => {
                // This fails only if the transport is gone, and the socket is closed with it.
                let ended = |_| io::Error::other("no longer listening");
                self.accepted.send(channel(socket, self.keys.clone())).await.map_err(ended)
            }
            Err((error, mut socket)) => {
                self.log_rejection(peer, &tls::error(error));

                // Closing the socket while the peer still sends would discard the TLS alert that
                // tells it why. So read until the peer closes its end.
                socket.shutdown().await?;
                tokio::io::copy(&mut socket, &mut tokio::io::sink()).await?;
                Ok(())
            }
        }
    }

    fn log_rejection(&self, peer: SocketAddr, reason: &TransportError) {
        let mut last_logged = lock(&self.last_logged);
        if last_logged.is_none_or(|last| last.elapsed() >= REJECTION_LOG_INTERVAL) {
            *last_logged = Some(runtime::now());
            tracing::warn!(%peer, "peer authentication failed: {reason}");
        }
    }
}

/// Turns an authenticated socket into a channel, which ends if `keys` no longer accept the peer.
fn channel(socket: Socket, keys: watch::Receiver<Arc<Keys>>) -> Channel {
    let trust = Trust::new(&socket, keys);
    let certificate = trust.certificate.clone();
    let (read, write) = tokio::io::split(socket);

    let writer = FrameWriter {
        half: BufWriter::with_capacity(COPY_BELOW, write),
        frame: Bytes::new().chain(Bytes::new()),
        trust: trust.clone(),
    };
    let reader = FrameReader { half: read, buffer: BytesMut::new(), trust };
    let frames = stream::try_unfold(reader, FrameReader::next);
    Channel { sink: Box::pin(writer), stream: Box::pin(frames), certificate }
}

/// The receiving half of a channel.
struct FrameReader {
    half: ReadHalf<Socket>,
    /// The bytes that were received, but not returned as a frame yet.
    buffer: BytesMut,
    trust: Trust,
}

impl FrameReader {
    /// Reads the next frame; `None` if the peer has closed the channel between two frames.
    async fn next(mut self) -> Result<Option<(Bytes, Self)>, TransportError> {
        loop {
            if let Some(frame) = take_frame(&mut self.buffer)? {
                self.trust.check()?;
                return Ok(Some((frame, self)));
            }

            let is_eof = match self.half.read_buf(&mut self.buffer).await {
                Ok(bytes) => bytes == 0,
                // The peer closed the socket without a TLS `close_notify`. Whatever it has flushed
                // has arrived.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => true,
                Err(error) => return Err(tls::error(error)),
            };

            if is_eof && self.buffer.is_empty() {
                return Ok(None);
            }
            if is_eof {
                return Err(TransportError::closed("unexpected EOF in frame"));
            }
        }
    }
}

/// Removes the first frame from `buffer`. If more bytes are needed, makes room for some of them
/// and returns `None`.
fn take_frame(buffer: &mut BytesMut) -> Result<Option<Bytes>, TransportError> {
    let Some(prefix) = buffer.first_chunk::<PREFIX_BYTES>() else {
        // Use the rest of a block before allocating a new one.
        buffer.reserve(BLOCK_BYTES / 8);
        return Ok(None);
    };

    let length = u32::from_le_bytes(*prefix) as usize;
    if length > FRAME_BYTES_MAX {
        return Err(TransportError::FrameTooLarge { limit: FRAME_BYTES_MAX, got: length });
    }

    let missing = (PREFIX_BYTES + length).saturating_sub(buffer.len());
    if missing > 0 {
        // At most double the buffer: a peer that announces a large frame must also send it.
        buffer.reserve(missing.min(buffer.len().max(BLOCK_BYTES)));
        return Ok(None);
    }

    buffer.advance(PREFIX_BYTES);
    if length <= BLOCK_BYTES {
        // A slice would keep the whole buffer alive, for as long as the log caches its entry.
        let frame = Bytes::copy_from_slice(&buffer[..length]);
        buffer.advance(length);
        return Ok(Some(frame));
    }

    // The frame takes the large block, and the rest moves to a new one. Otherwise an idle channel
    // would keep the large block.
    let frame = buffer.split_to(length).freeze();
    let mut rest = BytesMut::with_capacity(BLOCK_BYTES.max(buffer.len()));
    rest.extend_from_slice(buffer);
    *buffer = rest;
    Ok(Some(frame))
}

/// The sending half of a channel.
struct FrameWriter {
    half: BufWriter<WriteHalf<Socket>>,
    /// The unwritten part of the latest frame: its length, and then its bytes.
    frame: Chain<Bytes, Bytes>,
    trust: Trust,
}

impl Sink<Bytes> for FrameWriter {
    type Error = TransportError;

    /// Writes the rest of the latest frame, which makes room for the next one.
    fn poll_ready(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> SinkPoll {
        let Self { half, frame, .. } = &mut *self;
        while frame.has_remaining() {
            let mut slices = [IoSlice::new(&[]); 2];
            let count = frame.chunks_vectored(&mut slices);
            let written = Pin::new(&mut *half).poll_write_vectored(context, &slices[..count]);
            match ready!(written).map_err(tls::error)? {
                0 => return Poll::Ready(Err(TransportError::closed("the socket is full"))),
                written => frame.advance(written),
            }
        }
        Poll::Ready(Ok(()))
    }

    fn start_send(mut self: Pin<&mut Self>, frame: Bytes) -> Result<(), TransportError> {
        super::check_length(&frame)?;
        self.trust.check()?;

        let length = (frame.len() as u32).to_le_bytes();
        self.frame = Bytes::copy_from_slice(&length).chain(frame);
        Ok(())
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> SinkPoll {
        ready!(self.as_mut().poll_ready(context))?;
        Pin::new(&mut self.half).poll_flush(context).map_err(tls::error)
    }

    fn poll_close(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> SinkPoll {
        ready!(self.as_mut().poll_ready(context))?;
        Pin::new(&mut self.half).poll_shutdown(context).map_err(tls::error)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use bytes::BufMut;
    use proptest::prelude::*;
    use std::sync::atomic::{AtomicBool, Ordering};

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_child_process_does_not_keep_the_address_in_use() {
        let listener = Listener(TcpListener::bind(axon_testkit::ports::address()).await.unwrap());
        let address = listener.0.local_addr().unwrap();
        let _inherited = SockRef::from(&listener.0).try_clone().unwrap();

        drop(listener);
        TcpListener::bind(address).await.unwrap();
    }

    #[tokio::test]
    async fn a_silent_address_of_a_name_does_not_hide_a_working_one() {
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut transport = TcpTransport::bind("127.0.0.1:0", None).await.unwrap();
        transport.resolver.look_up = |name| {
            let addresses = name.split(',').map(|address| address.parse().unwrap()).collect();
            Box::pin(async { Ok(addresses) })
        };

        let name = format!("{},{}", silent.local_addr().unwrap(), transport.local);
        let dialing = transport.connect(&name, Lane::Control);
        tokio::time::timeout(axon_testkit::DEADLINE, dialing).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn a_dial_to_a_silent_address_follows_the_name_to_a_new_one() {
        static HAS_MOVED: AtomicBool = AtomicBool::new(false);

        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut transport = TcpTransport::bind("127.0.0.1:0", None).await.unwrap();
        transport.resolver.look_up = |name| {
            let (old, new) = name.split_once(',').unwrap();
            let current = if HAS_MOVED.swap(true, Ordering::SeqCst) { new } else { old };
            let address = current.parse().unwrap();
            Box::pin(async move { Ok(vec![address]) })
        };

        let name = format!("{},{}", silent.local_addr().unwrap(), transport.local);
        let dialing = transport.connect(&name, Lane::Control);
        tokio::time::timeout(axon_testkit::DEADLINE, dialing).await.unwrap().unwrap();
    }

    #[test]
    fn an_announced_length_allocates_nothing() {
        for length in [u32::MAX, FRAME_BYTES_MAX as u32 + 1, FRAME_BYTES_MAX as u32] {
            let mut buffer = BytesMut::with_capacity(BLOCK_BYTES);
            buffer.put_u32_le(length);
            let taken = take_frame(&mut buffer);
            assert_eq!(taken.is_err(), length as usize > FRAME_BYTES_MAX, "{length}: {taken:?}");
            assert!(buffer.capacity() <= 4 * BLOCK_BYTES, "{length}: {}", buffer.capacity());
        }
    }

    #[test]
    fn a_large_frame_releases_its_block() {
        let mut buffer = BytesMut::new();
        buffer.put_u32_le(1 << 20);
        buffer.put_bytes(7, (1 << 20) + 3);
        assert_eq!(take_frame(&mut buffer).unwrap().unwrap().len(), 1 << 20);
        assert_eq!(&buffer[..], &[7, 7, 7]);
        assert!(buffer.capacity() <= BLOCK_BYTES);
    }

    proptest! {
        #[test]
        fn frames_survive_any_split_of_the_bytes(
            frames in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..200), 0..20),
            cut in 1_usize..50,
        ) {
            let mut wire = Vec::new();
            for frame in &frames {
                wire.put_u32_le(frame.len() as u32);
                wire.put_slice(frame);
            }
            let mut buffer = BytesMut::new();
            let mut taken = Vec::new();

            for piece in wire.chunks(cut) {
                buffer.extend_from_slice(piece);
                while let Some(frame) = take_frame(&mut buffer).unwrap() {
                    taken.push(frame.to_vec());
                }
            }
            prop_assert_eq!(taken, frames);
        }

        #[test]
        fn decodes_any_bytes_without_a_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let mut buffer = BytesMut::from(&bytes[..]);
            while let Ok(Some(frame)) = take_frame(&mut buffer) {
                prop_assert!(frame.len() < bytes.len());
            }
        }
    }

    #[test]
    fn a_small_frame_does_not_keep_the_read_buffer_alive() {
        let mut buffer = BytesMut::with_capacity(BLOCK_BYTES);
        buffer.extend_from_slice(b"\x03\0\0\0put");
        let frame = take_frame(&mut buffer).ok().flatten().expect("it is complete");
        assert!(frame == "put" && frame.is_unique());
    }
}
