//! The start of a connection, with TLS or without, and its end.

use super::drained;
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

/// The first byte of a TLS connection. No request begins with it.
const HANDSHAKE: u8 = 0x16;
/// How long a closed connection is drained.
const LINGER: Duration = Duration::from_secs(1);
/// How much of a closed connection is drained.
const LINGER_BYTES_MAX: usize = 16 << 20;

/// How long a client may take.
#[derive(Debug, Clone, Copy)]
pub struct Timeouts {
    /// From the first byte of a request head, or the start of the connection, to the last byte of the head.
    /// Default 10 s.
    pub head: Duration,
    /// Between two requests. Default 60 s.
    pub idle: Duration,
    /// Without accepting a byte of a response. The time begins when a client that reads 32 KiB/s would have
    /// read everything that it accepted before. Default 30 s.
    pub stall: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        let [head, idle, stall] = [10, 60, 30].map(Duration::from_secs);
        Self { head, idle, stall }
    }
}

/// A connection, encrypted or not.
pub type Socket = Either<TcpStream, TlsStream<TcpStream>>;

/// An extension of the requests of encrypted connections.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Encrypted {
    /// The common name in the client's certificate, if it has shown one. It was verified.
    pub client: Option<String>,
}

/// Waits for the first byte of a new connection, and completes the handshake if the client speaks TLS.
///
/// `None` if the client cannot be served: it is too slow, does not use TLS although it is neither on this
/// machine nor in a network of `plaintext`, or the server stops.
pub async fn open(
    stream: TcpStream,
    tls: Option<&Tls>,
    plaintext: &[IpNet],
    timeouts: Timeouts,
    draining: watch::Receiver<bool>,
) -> Option<Socket> {
    tokio::select! {
        opened = timeout(timeouts.head, begin(stream, tls, plaintext)) => opened.ok().flatten(),
        () = drained(draining) => None,
    }
}

async fn begin(stream: TcpStream, tls: Option<&Tls>, plaintext: &[IpNet]) -> Option<Socket> {
    let mut first = [0];
    if stream.peek(&mut first).await.ok()? == 0 {
        return None;
    }
    if let Some(tls) = tls.filter(|_| first[0] == HANDSHAKE) {
        return tls.accept(stream).await.map(Either::Right);
    }

    let client = stream.peer_addr().ok()?.ip().to_canonical();
    if client.is_loopback() || plaintext.iter().any(|network| network.contains(&client)) {
        return Some(Either::Left(stream));
    }

    let sentence = "remote clients must use https:// (`axon-server ca` prints the CA certificate)";
    linger(stream, Some(&Problem::new(Code::Forbidden, sentence))).await;
    None
}

/// Describes the encryption of `socket`, if it has any.
pub(super) fn encryption(socket: &Socket) -> Option<Encrypted> {
    let Either::Right(_) = socket else { return None };

    // A certificate without a common name is valid, but no user has its empty name.
    let certificate = client_chain(socket).first();
    Some(Encrypted { client: certificate.map(|one| common_name(one).unwrap_or_default()) })
}

/// Returns the certificate chain that the client has shown; it is empty if there is none.
pub(crate) fn client_chain(socket: &Socket) -> &[CertificateDer<'static>] {
    let Either::Right(stream) = socket else { return &[] };
    stream.get_ref().1.peer_certificates().unwrap_or_default()
}

/// Sends `problem`, if any, and closes once the client has stopped sending; bounded in time and bytes.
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
