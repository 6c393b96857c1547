//! Hostile input: the server keeps running, and other connections are not affected.

use super::*;
use proptest::prelude::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// What an attacker sends.
enum Attack {
    /// Bytes, on a connection of its own.
    Bytes(Vec<u8>),
    /// Frames, as a member.
    Frames(Vec<Vec<u8>>),
}

/// Attacks a server over TCP, and checks that it closes the connection and still works.
async fn survives(attack: Attack) {
    let (a, b) = (tcp().await, tcp().await);
    let address = b.local_address();
    let server = TestRpcServer::start(b, 16);
    // The server may close the connection before everything is sent.
    let closed = async {
        match attack {
            Attack::Bytes(bytes) => {
                let mut raw = TcpStream::connect(&address).await.unwrap();
                let _ = raw.write_all(&bytes).await;
                let _ = raw.shutdown().await;
                let _ = raw.read_to_end(&mut Vec::new()).await;
                assert_eq!(server.accepted.load(Ordering::SeqCst), 0);
            }
            Attack::Frames(frames) => {
                let (_, mut channel) =
                    rpc::dial(&*a, &address, &hello(1), None, DEADLINE).await.unwrap();
                for frame in frames {
                    let _ = channel.sink.send(frame.into()).await;
                }
                let _ = channel.sink.close().await;
                while let Some(Ok(_)) = channel.stream.next().await {}
            }
        }
    };
    timeout(DEADLINE, closed).await.expect("the connection is closed");
    let client = client_with(&a, &address, hello(1));
    assert_eq!(client.request(body("ealive"), DEADLINE).await.unwrap(), "alive");
}

fn run(attack: Attack) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(survives(attack));
}

/// The start of a TLS handshake: a record with the beginning of a client's hello.
const CLIENT_HELLO: &[u8] = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03";

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn random_bytes_are_harmless(
        attack in prop::collection::vec(any::<u8>(), 0..2_000),
        valid_start in 0..3,
    ) {
        let start = [&b""[..], b"AXP\x01", &[b"AXP\x01", CLIENT_HELLO].concat()][valid_start as usize].to_vec();
        run(Attack::Bytes([start, attack].concat()));
    }

    #[test]
    fn random_frames_of_a_member_are_harmless(
        frames in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..200), 0..20),
    ) {
        run(Attack::Frames(frames));
    }
}

#[test]
fn megabytes_in_a_handshake_are_harmless() {
    run(Attack::Bytes([b"AXP\x01", CLIENT_HELLO, &vec![0; 5 << 20]].concat()));
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_sends_invalid_answers_breaks_only_its_own_connection() {
    let network = MemNetwork::new();
    let a: Arc<dyn Transport> = Arc::new(network.transport("a"));
    let b = network.transport("b");
    let client = client_with(&a, "b", hello(1));
    let nonsense = async {
        let channel = b.accept().await.unwrap();
        let (_, mut channel) = rpc::accept(channel, DEADLINE, decide).await.unwrap();
        channel.stream.next().await.unwrap().unwrap();
        // An unexpected answer is ignored; a frame without a number closes the connection.
        channel.sink.feed(Bytes::from_static(b"12345678nobody")).await.unwrap();
        channel.sink.send(Bytes::from_static(b"short")).await.unwrap();
        channel
    };
    let (answer, _channel) = tokio::join!(client.request(body("e"), DEADLINE), nonsense);
    assert!(matches!(answer, Err(TransportError::Malformed { .. })), "{answer:?}");
    assert!(!client.is_connected());
}
