//! Conformance suite for [`Transport`]: [`check_transport`].
//!
//! It relies only on the contract in [`transport`](crate::transport). Each check waits on a
//! condition, for at most [`DEADLINE`], and panics with the rule that is violated. It runs on any
//! tokio runtime, with or without a paused clock.
//!
//! It does not measure performance, and it does not check a transport on a broken network: how a
//! network can be broken depends on the transport.

use crate::error::TransportError;
use crate::runtime;
use crate::transport::{Channel, FRAME_BYTES_MAX, FrameSink, FrameStream, Lane, Transport};
use bytes::Bytes;
use futures_util::{FutureExt, SinkExt, StreamExt};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// The time limit of a check.
const DEADLINE: Duration = Duration::from_mins(1);

/// A sink that accepts nothing for this long counts as blocked.
const BLOCKED_AFTER: Duration = Duration::from_secs(1);

/// What a transport may buffer for an idle reader, including the operating system's buffers.
const BUFFERED_BYTES_MAX: usize = 64 << 20;

/// Checks a transport against the contract.
///
/// `make` returns a new transport, listening on an address of its own, that can reach the ones
/// returned before.
///
/// Cancel safe.
///
/// # Panics
/// If the transport violates the contract.
pub async fn check_transport(make: impl AsyncFn() -> Arc<dyn Transport>) {
    within("frames arrive in order and complete, in both directions", async {
        frames_arrive_in_order_and_complete(open(&make).await).await;
    })
    .await;

    within("the sink rejects a frame over the limit", async {
        a_frame_over_the_limit_is_rejected(open(&make).await).await;
    })
    .await;

    within("flushed frames arrive before the end of the stream", async {
        flushed_frames_arrive_before_the_end(open(&make).await).await;
    })
    .await;

    within("dropping either end ends the other", async {
        let pair = open(&make).await;
        dropping_an_end_ends_the_other(pair.dialed, pair.accepted).await;
        let pair = open(&make).await;
        dropping_an_end_ends_the_other(pair.accepted, pair.dialed).await;
    })
    .await;

    within("an idle reader blocks the writer", async {
        let pair = open(&make).await;
        an_idle_reader_blocks_the_writer(pair.dialed, pair.accepted).await;
        let pair = open(&make).await;
        an_idle_reader_blocks_the_writer(pair.accepted, pair.dialed).await;
    })
    .await;

    within("channels do not mix", channels_do_not_mix(make().await, make().await)).await;

    within("a transport can dial its own address", async {
        let transport = make().await;
        join(&*transport, &*transport).await;
    })
    .await;

    within("dialing an address without a listener fails as unreachable", async {
        dialing_without_a_listener_fails(make().await, make().await).await;
    })
    .await;

    within("`close` ends the channels that were not accepted", async {
        closing_ends_waiting_channels(make().await, make().await).await;
    })
    .await;

    within("`accept` and `connect` are cancel safe", async {
        cancelled_calls_have_no_effect(make().await, make().await).await;
    })
    .await;
}

/// Runs `check`, and panics with the rule `what` if it does not end in time.
async fn within<F: Future>(what: &str, check: F) -> F::Output {
    timeout(DEADLINE, check).await.unwrap_or_else(|_| panic!("not within {DEADLINE:?}: {what}"))
}

/// Both ends of a channel, and the transports, which must outlive it.
struct ChannelPair {
    dialed: Channel,
    accepted: Channel,
    _transports: [Arc<dyn Transport>; 2],
}

/// Makes two transports, and a channel between them.
async fn open(make: &impl AsyncFn() -> Arc<dyn Transport>) -> ChannelPair {
    let transports = [make().await, make().await];
    let [a, b] = &transports;
    let (dialed, accepted) = join(&**a, &**b).await;
    ChannelPair { dialed, accepted, _transports: transports }
}

/// Opens a channel. Returns the dialed end, and the accepted one.
async fn join(from: &dyn Transport, to: &dyn Transport) -> (Channel, Channel) {
    let address = to.local_address();
    let (dialed, accepted) =
        futures_util::future::join(from.connect(&address, Lane::Control), to.accept()).await;
    (
        dialed.expect("a transport that listens can be dialed"),
        accepted.expect("a dialed transport accepts"),
    )
}

/// Returns a frame in which every byte depends on the frame's number and the byte's position.
fn pattern(number: usize, length: usize) -> Bytes {
    (0..length).map(|position| (number * 131 + position + (position >> 8)) as u8).collect()
}

async fn send_all(mut sink: FrameSink, frames: Vec<Bytes>) -> FrameSink {
    for (number, frame) in frames.into_iter().enumerate() {
        sink.feed(frame).await.expect("an open channel accepts frames");
        if number % 3 == 0 {
            sink.flush().await.expect("an open channel flushes");
        }
    }
    sink.flush().await.expect("an open channel flushes");
    sink
}

async fn expect_all(mut stream: FrameStream, frames: &[Bytes]) -> FrameStream {
    for (number, expected) in frames.iter().enumerate() {
        let frame = stream.next().await.expect("the channel is open").expect("it is not broken");
        assert_eq!(frame.len(), expected.len(), "frame {number} has another length");
        assert!(frame == *expected, "frame {number} has other bytes");
    }
    stream
}

async fn frames_arrive_in_order_and_complete(pair: ChannelPair) {
    let sizes = [0, 1, 0, 7, 300, 4095, 8191, 8192, 8193, 65_535, 65_536, 65_537, 1 << 20, 3];
    let mut frames: Vec<_> = sizes.iter().enumerate().map(|(n, size)| pattern(n, *size)).collect();
    frames.push(pattern(99, FRAME_BYTES_MAX));
    frames.extend((0..2_000).map(|number| pattern(number, number % 500)));

    let ChannelPair { dialed, accepted, _transports } = pair;
    let _ends = futures_util::future::join4(
        send_all(dialed.sink, frames.clone()),
        expect_all(accepted.stream, &frames),
        send_all(accepted.sink, frames.clone()),
        expect_all(dialed.stream, &frames),
    )
    .await;
}

async fn a_frame_over_the_limit_is_rejected(mut pair: ChannelPair) {
    let got = FRAME_BYTES_MAX + 1;
    let error = pair.dialed.sink.feed(Bytes::from(vec![0; got])).await;
    assert_eq!(error, Err(TransportError::FrameTooLarge { limit: FRAME_BYTES_MAX, got }));
}

async fn flushed_frames_arrive_before_the_end(pair: ChannelPair) {
    let ChannelPair { dialed, accepted, _transports } = pair;
    let frames: Vec<_> = (0..200).map(|number| pattern(number, 100)).collect();
    let sink = send_all(dialed.sink, frames.clone()).await;
    drop((sink, dialed.stream));

    let mut stream = expect_all(accepted.stream, &frames).await;
    assert!(stream.next().await.is_none(), "an orderly end is not an error");
}

async fn dropping_an_end_ends_the_other(gone: Channel, mut left: Channel) {
    drop(gone);
    let last = left.stream.next().await;
    assert!(!matches!(last, Some(Ok(_))), "nothing was sent, but a frame arrived");

    // A socket notices that its peer is gone only when it writes.
    while left.sink.send(Bytes::from_static(b"anybody?")).await.is_ok() {
        tokio::task::yield_now().await;
    }
}

async fn an_idle_reader_blocks_the_writer(writer: Channel, reader: Channel) {
    let mut sink = writer.sink;
    let mut stream = reader.stream;
    let frame = pattern(1, 64 << 10);

    let mut sent = 0;
    while let Ok(accepted) = timeout(BLOCKED_AFTER, sink.feed(frame.clone())).await {
        accepted.expect("an open channel accepts frames");
        sent += 1;
        let bytes = sent * frame.len();
        assert!(bytes <= BUFFERED_BYTES_MAX, "{bytes} bytes were buffered for an idle reader");
    }
    assert!(sent > 0, "an empty channel accepts a frame");

    // Once the reader reads, every accepted frame arrives and the writer continues.
    let flushing = runtime::spawn(async move {
        sink.flush().await.expect("a channel that is read flushes");
        sink
    });
    for _ in 0..sent {
        let arrived = stream.next().await.expect("the channel is open").expect("not broken");
        assert!(arrived == frame, "a frame was damaged in the buffer");
    }

    let mut sink = flushing.await.expect("flushing does not panic");
    sink.send(frame.clone()).await.expect("a channel that is read accepts frames");
    assert!(stream.next().await.is_some_and(|arrived| arrived == Ok(frame)));
}

async fn channels_do_not_mix(a: Arc<dyn Transport>, b: Arc<dyn Transport>) {
    const CHANNELS: usize = 40;
    const FRAMES: usize = 50;
    let address = b.local_address();

    let acceptor = runtime::spawn(async move {
        let mut echoes = Vec::new();
        for _ in 0..CHANNELS {
            let mut channel = b.accept().await.expect("a dialed transport accepts");
            echoes.push(runtime::spawn(async move {
                while let Some(Ok(frame)) = channel.stream.next().await {
                    channel.sink.send(frame).await.expect("the dialer keeps reading");
                }
            }));
        }
        futures_util::future::join_all(echoes).await
    });

    let talk = async |number: usize| {
        let connected = a.connect(&address, Lane::Replication).await;
        let mut channel = connected.expect("a transport that listens can be dialed");
        for frame in 0..FRAMES {
            let frame = pattern(number, 1 + frame * 20);
            channel.sink.send(frame.clone()).await.expect("an open channel accepts frames");
            let echoed = channel.stream.next().await;
            assert!(echoed == Some(Ok(frame)), "channel {number} returned a frame of another one");
        }
    };

    futures_util::future::join_all((0..CHANNELS).map(talk)).await;
    for echo in acceptor.await.expect("the acceptor does not panic") {
        echo.expect("an echo does not panic");
    }
}

async fn dialing_without_a_listener_fails(a: Arc<dyn Transport>, gone: Arc<dyn Transport>) {
    let address = gone.local_address();
    drop(gone);

    // The listener may take a moment to close.
    loop {
        match a.connect(&address, Lane::Control).await {
            Ok(_) => tokio::task::yield_now().await,
            Err(TransportError::Unreachable { address: named, .. }) => {
                assert_eq!(named, address, "the error names the unreachable address");
                return;
            }
            Err(other) => panic!("not `Unreachable` but {other:?}"),
        }
    }
}

async fn closing_ends_waiting_channels(a: Arc<dyn Transport>, b: Arc<dyn Transport>) {
    let address = b.local_address();
    // A transport may make the dialer wait for `accept`.
    let dialed = timeout(BLOCKED_AFTER, a.connect(&address, Lane::Control)).await;
    // Gives the other end time to finish its handshake.
    tokio::time::sleep(BLOCKED_AFTER / 10).await;

    b.close().await;
    if let Ok(Ok(mut waiting)) = dialed {
        assert!(!matches!(waiting.stream.next().await, Some(Ok(_))), "nothing was sent");
    }
    assert!(a.connect(&address, Lane::Control).await.is_err(), "a closed transport was dialed");
}

async fn cancelled_calls_have_no_effect(a: Arc<dyn Transport>, b: Arc<dyn Transport>) {
    assert!(b.accept().now_or_never().is_none(), "nobody has dialed");
    drop(a.connect(&b.local_address(), Lane::Control).now_or_never());

    // `accept` may still return the cancelled connection, closed; the next one works.
    let (dialed, accepted) = join_skipping_closed(&*a, &*b).await;
    let frames = [pattern(1, 10)];
    let _sink = send_all(dialed.sink, frames.to_vec()).await;
    let _stream = expect_all(accepted.stream, &frames).await;

    // Dropping an accepted channel closes the dialer's end.
    let (mut dialed, accepted) = join_skipping_closed(&*a, &*b).await;
    drop(accepted);
    assert!(
        !matches!(dialed.stream.next().await, Some(Ok(_))),
        "a frame arrived from a closed channel"
    );
}

/// Connects two transports after an earlier dial between them was cancelled half-way.
async fn join_skipping_closed(from: &dyn Transport, to: &dyn Transport) -> (Channel, Channel) {
    let (mut dialed, mut accepted) = join(from, to).await;
    let mark = Bytes::from_static(b"mark");
    dialed.sink.send(mark.clone()).await.expect("an open channel accepts frames");

    while accepted.stream.next().await != Some(Ok(mark.clone())) {
        accepted = to.accept().await.expect("a dialed transport accepts");
    }
    (dialed, accepted)
}
