//! What is on the wire between two replicas, and what somebody between them can do.

use axon_core::config::Secret;
use axon_core::internals::transport::tcp::TcpTransport;
use axon_core::transport::{Channel, Lane, RefusalCode, Transport, TransportError};
use bytes::Bytes;
use futures_util::{FutureExt, SinkExt, StreamExt};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

const DEADLINE: Duration = Duration::from_secs(30);
const OLD: &str = "86a3f7d0c1e95b24";
const NEW: &str = "d1e0937ab5c2f846";

async fn transport(secret: Option<&str>) -> TcpTransport {
    let secret = secret.map(|text| Secret::new(text).unwrap());
    TcpTransport::bind("127.0.0.1:0", secret.as_ref()).await.unwrap()
}

/// Dials `to`, and returns both ends.
async fn connect(
    from: &TcpTransport,
    to: &TcpTransport,
) -> Result<(Channel, Channel), TransportError> {
    let address = to.local_address();
    let dialed = async {
        let mut channel = from.connect(&address, Lane::Control).await?;
        channel.sink.send(Bytes::from_static(b"hello")).await?;
        // The acceptor's refusal arrives after the handshake.
        let echo = channel.stream.next().await.ok_or_else(|| TransportError::closed("ended"))??;
        assert_eq!(echo, "hello");
        Ok::<_, TransportError>(channel)
    };
    let mut accepted = None;
    let accepting = async {
        let mut channel = to.accept().await.unwrap();
        let received = channel.stream.next().await.unwrap().unwrap();
        channel.sink.send(received).await.unwrap();
        accepted = Some(channel);
        std::future::pending::<()>().await;
    };
    let dialed = tokio::select! {
        dialed = timeout(DEADLINE, dialed) => dialed.expect("in time")?,
        () = accepting => unreachable!(),
    };
    Ok((dialed, accepted.unwrap()))
}

fn secrets_differ<T>(result: &Result<T, TransportError>) -> bool {
    let expected = RefusalCode::SecretsDiffer;
    matches!(result, Err(TransportError::Refused { code, .. }) if *code == expected)
}

/// Relays the next connection to `to`. Flips a bit of byte `flip` that the dialer sends. Returns all bytes in both
/// directions.
async fn relay(listener: TcpListener, to: String, flip: Option<usize>) -> Vec<Vec<u8>> {
    let (dialer, _) = listener.accept().await.unwrap();
    let (mut from_dialer, mut to_dialer) = dialer.into_split();
    let (mut from_acceptor, mut to_acceptor) = TcpStream::connect(to).await.unwrap().into_split();
    let up = async {
        let (mut sent, mut buffer) = (Vec::new(), [0; 4096]);
        while let Ok(bytes @ 1..) = from_dialer.read(&mut buffer).await {
            let piece = &mut buffer[..bytes];
            if let Some(at) =
                flip.and_then(|at| at.checked_sub(sent.len())).filter(|at| *at < bytes)
            {
                piece[at] ^= 1;
            }
            sent.extend_from_slice(piece);
            if to_acceptor.write_all(piece).await.is_err() {
                break;
            }
        }
        let _ = to_acceptor.shutdown().await;
        sent
    };
    let down = async {
        let mut sent = Vec::new();
        let mut buffer = [0; 4096];
        while let Ok(bytes @ 1..) = from_acceptor.read(&mut buffer).await {
            sent.extend_from_slice(&buffer[..bytes]);
            if to_dialer.write_all(&buffer[..bytes]).await.is_err() {
                break;
            }
        }
        let _ = to_dialer.shutdown().await;
        sent
    };
    let (up, down) = tokio::join!(up, down);
    vec![up, down]
}

/// Sends a value through a relay. Returns what arrived, and what the relay has seen.
async fn send_through_relay(flip: Option<usize>) -> (Option<Bytes>, Vec<Vec<u8>>) {
    let (a, b) = (transport(Some(OLD)).await, transport(Some(OLD)).await);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let between = listener.local_addr().unwrap().to_string();
    let relaying = tokio::spawn(relay(listener, b.local_address(), flip));
    let sending = async {
        let mut channel = a.connect(&between, Lane::Control).await.ok()?;
        let _ = channel.sink.send(Bytes::from_static(b"the value of a key")).await;
        while let Some(Ok(_)) = channel.stream.next().await {}
        Some(())
    };
    let receiving = async {
        let mut channel = b.accept().await.ok()?;
        channel.stream.next().await?.ok()
    };
    let received = timeout(DEADLINE, async {
        tokio::select! {
            received = receiving => received,
            _ = sending => None,
        }
    });
    let received = received.await.expect("in time");
    drop((a, b));
    (received, timeout(DEADLINE, relaying).await.expect("in time").unwrap())
}

#[tokio::test]
async fn a_relay_can_neither_read_nor_change_anything() {
    let (received, seen) = send_through_relay(None).await;
    assert_eq!(received.unwrap(), "the value of a key");
    let total = seen[0].len();
    for bytes in &seen {
        for part in [&b"the value"[..], OLD.as_bytes()] {
            assert!(!bytes.windows(part.len()).any(|window| window == part));
        }
    }
    for at in (0..total).step_by(23).chain([total - 1]) {
        let (received, _) = send_through_relay(Some(at)).await;
        assert_eq!(received, None, "byte {at} of {total} was changed");
    }
}

#[tokio::test]
async fn a_recorded_connection_cannot_be_replayed() {
    let (_, seen) = send_through_relay(None).await;
    let b = transport(Some(OLD)).await;
    let mut raw = TcpStream::connect(b.local_address()).await.unwrap();
    raw.write_all(&seen[0]).await.unwrap();
    raw.shutdown().await.unwrap();
    let _ = timeout(DEADLINE, raw.read_to_end(&mut Vec::new())).await.expect("it is closed");
    assert!(b.accept().now_or_never().is_none());
}

#[tokio::test]
async fn different_secrets_are_rejected_with_an_explanation() {
    for (ours, theirs) in [(Some(OLD), Some(NEW)), (Some(OLD), None), (None, Some(OLD))] {
        let (a, b) = (transport(ours).await, transport(theirs).await);
        let connected = connect(&a, &b).await;
        assert!(secrets_differ(&connected), "{:?}", connected.err());
        assert!(b.accept().now_or_never().is_none());
    }
}

#[tokio::test]
async fn a_secret_is_replaced_without_a_gap_and_then_no_longer_opens_anything() {
    let (a, b) = (transport(Some(OLD)).await, transport(Some(OLD)).await);
    let (mut dialed, mut accepted) = connect(&a, &b).await.unwrap();
    let both = [format!("{OLD}\naccept: {NEW}"), format!("{NEW}\naccept: {OLD}"), NEW.to_owned()];
    for text in &both {
        for changed in [&a, &b] {
            // In between, the two have different files.
            changed.set_secret(&Secret::new(text).unwrap());
            connect(&a, &b).await.unwrap();
            connect(&b, &a).await.unwrap();
        }
        if text.contains(OLD) {
            dialed.sink.send(Bytes::from_static(b"still open")).await.unwrap();
            assert_eq!(accepted.stream.next().await.unwrap().unwrap(), "still open");
        }
    }
    dialed.sink.send(Bytes::from_static(b"late")).await.unwrap_err();
    accepted.sink.send(Bytes::from_static(b"late")).await.unwrap_err();
    assert!(secrets_differ(&connect(&transport(Some(OLD)).await, &b).await));
    // The dialer still accepts the old secret, the acceptor does not.
    let early = transport(Some(&format!("{OLD}\naccept: {NEW}"))).await;
    assert!(secrets_differ(&connect(&early, &b).await));
}
