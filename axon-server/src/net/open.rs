//! Opens a connection, with or without TLS, and closes it.

use super::until_draining;
use crate::net::tls::{Tls, common_name};
use crate::wire::problem::{Code, Problem};
use ipnet::IpNet;
use rustls::pki_types::CertificateDer;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

/// The first byte of a TLS connection. No HTTP request begins with it.
const TLS_HANDSHAKE: u8 = 0x16;
/// How long a closed connection is drained.
const LINGER: Duration = Duration::from_secs(1);
/// How much of a closed connection is drained.
const LINGER_BYTES_MAX: usize = 16 << 20;

/// How long a client may take.
///
/// Later versions may add fields, so always end a struct expression with `..Timeouts::default()`.
#[derive(Debug, Clone, Copy)]
pub struct Timeouts {
    /// The time for a request head, from its first byte or from the start of the connection.
    /// Default 10 s.
    pub head: Duration,
    /// The time between two requests. Default 60 s.
    pub idle: Duration,
    /// The time for which a client may accept no byte of a response. It begins when a client that
    /// reads 32 KiB/s would have read everything that it accepted before. Default 30 s.
    pub stall: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            head: Duration::from_secs(10),
            idle: Duration::from_mins(1),
            stall: Duration::from_secs(30),
        }
    }
}

/// A connection: `Left` without TLS, `Right` with it.
pub type Socket = Either<TcpStream, TlsStream<TcpStream>>;

/// A request extension that marks the requests of TLS connections.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Encrypted {
    /// The common name in the client's verified certificate, if it has presented one.
    pub client: Option<String>,
}

/// Waits for the first byte of a new connection, and completes the TLS handshake if there is one.
///
/// Returns `None` if the client is too slow, the handshake fails or the server stops. Also returns
/// `None` for a client without TLS that is neither on this machine nor in a network of `plaintext`.
pub async fn open(
    stream: TcpStream,
    tls: Option<&Tls>,
    plaintext: &[IpNet],
    timeouts: Timeouts,
    draining: watch::Receiver<bool>,
) -> Option<Socket> {
    tokio::select! {
        opened = timeout(timeouts.head, negotiate(stream, tls, plaintext)) => {
            opened.ok().flatten()
        }
        () = until_draining(draining) => None,
    }
}

async fn negotiate(stream: TcpStream, tls: Option<&Tls>, plaintext: &[IpNet]) -> Option<Socket> {
    let mut first = [0];
    if stream.peek(&mut first).await.ok()? == 0 {
        return None;
    }

    if first == [TLS_HANDSHAKE]
        && let Some(tls) = tls
    {
        return tls.accept(stream).await.map(Either::Right);
    }

    let client = stream.peer_addr().ok()?.ip().to_canonical();
    if client.is_loopback() || plaintext.iter().any(|network| network.contains(&client)) {
        return Some(Either::Left(stream));
    }

    let message = "remote clients must use https:// (`axon-server ca` prints the CA certificate)";
    linger(stream, Some(&Problem::new(Code::Forbidden, message))).await;
    None
}

/// Describes the encryption of `socket`, if it has any.
pub(super) fn encryption(socket: &Socket) -> Option<Encrypted> {
    let Either::Right(_) = socket else { return None };

    // A certificate without exactly one common name gets the empty name, which no user has.
    let leaf = client_chain(socket).first();
    Some(Encrypted { client: leaf.map(|leaf| common_name(leaf).unwrap_or_default()) })
}

/// Returns the certificate chain that the client has presented. It is empty if there is none.
pub(crate) fn client_chain(socket: &Socket) -> &[CertificateDer<'static>] {
    let Either::Right(stream) = socket else { return &[] };
    stream.get_ref().1.peer_certificates().unwrap_or_default()
}

/// Sends `problem`, if any, and closes the connection once the client has stopped sending. The wait
/// is bounded in time and bytes.
///
/// If the socket were closed with unread bytes, the kernel would reset the connection, and the
/// client could lose the last response.
pub(super) async fn linger(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    problem: Option<&Problem>,
) {
    let closing = async {
        if let Some(problem) = problem {
            stream.write_all(&problem.raw_response()).await?;
        }
        stream.shutdown().await?;

        let mut scratch = [0; 4096];
        let mut drained = 0;
        while drained < LINGER_BYTES_MAX {
            match stream.read(&mut scratch).await? {
                0 => break,
                bytes => drained += bytes,
            }
        }
        io::Result::Ok(())
    };

    // The connection ends either way.
    let _ = timeout(LINGER, closing).await;
}
