//! The start of a connection: with TLS or without.

use super::conn::{Timeouts, linger};
use super::drained;
use crate::net::tls::{Tls, common_name};
use crate::wire::problem::{Code, Problem};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;
use tokio_util::either::Either;

/// The first byte of a TLS connection. No request begins with it.
const HANDSHAKE: u8 = 0x16;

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
/// `None` if the client cannot be served: it is too slow, is on another machine and does not use TLS, or the server stops.
pub async fn open(
    stream: TcpStream,
    tls: Option<&Tls>,
    timeouts: Timeouts,
    draining: watch::Receiver<bool>,
) -> Option<Socket> {
    tokio::select! {
        opened = timeout(timeouts.head, begin(stream, tls)) => opened.ok().flatten(),
        () = drained(draining) => None,
    }
}

async fn begin(stream: TcpStream, tls: Option<&Tls>) -> Option<Socket> {
    let mut first = [0];
    if stream.peek(&mut first).await.ok()? == 0 {
        return None;
    }
    if let Some(tls) = tls.filter(|_| first[0] == HANDSHAKE) {
        return tls.accept(stream).await.map(Either::Right);
    }
    if stream.peer_addr().ok()?.ip().to_canonical().is_loopback() {
        return Some(Either::Left(stream));
    }
    let sentence =
        "other machines must use https:// (`axon-server ca` prints the certificate to trust)";
    linger(stream, Some(&Problem::new(Code::Forbidden, sentence))).await;
    None
}

/// Describes the encryption of `socket`, if it has any.
pub(super) fn encryption(socket: &Socket) -> Option<Encrypted> {
    let Either::Right(stream) = socket else { return None };
    let shown = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
    Some(Encrypted { client: shown.and_then(common_name) })
}
