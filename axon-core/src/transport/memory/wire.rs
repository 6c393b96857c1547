//! A channel in memory: a queue of frames for each direction, each frame with its due time.
//!
//! An injected fault can silently hold back the frames of either direction.

use super::{ChannelSide, Cut, Faults};
use crate::error::TransportError;
use crate::runtime::{self, lock};
use crate::transport::{Channel, SinkPoll, check_length};
use bytes::Bytes;
use futures_util::{Sink, stream};
use rand::rngs::SmallRng;
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use tokio::sync::Notify;
use tokio::time::Instant;

/// The most bytes in one direction of a channel before its sink waits.
const QUEUE_BYTES_MAX: usize = 256 << 10;

/// What a frame counts in a queue besides its bytes, so that empty frames are bounded, too.
const FRAME_COST: usize = 64;

const BROKEN: &str = "connection reset by the network";

/// Both directions of a channel.
pub(super) struct Wire {
    from_dialer: Mutex<Pipe>,
    from_acceptor: Mutex<Pipe>,
}

impl Wire {
    /// Creates a channel with the faults on the way from the dialer, and on the way back.
    pub(super) fn new(there: Faults, back: Faults) -> Self {
        Self {
            from_dialer: Mutex::new(Pipe::new(there, back)),
            from_acceptor: Mutex::new(Pipe::new(back, there)),
        }
    }

    /// Returns the end of the channel that belongs to `side`.
    pub(super) fn end(wire: &Arc<Self>, side: ChannelSide) -> Channel {
        let sink = MemSink { wire: wire.clone(), side, fed: Vec::new(), fed_cost: 0 };
        let reader = MemReader { wire: wire.clone(), sender: side.opposite() };
        let stream = stream::try_unfold(reader, MemReader::next);
        Channel::new(Box::pin(sink), Box::pin(stream))
    }

    /// Locks the direction in which `sender` writes.
    fn direction(&self, sender: ChannelSide) -> MutexGuard<'_, Pipe> {
        match sender {
            ChannelSide::Dialer => lock(&self.from_dialer),
            ChannelSide::Acceptor => lock(&self.from_acceptor),
        }
    }

    /// Sets the faults of the direction in which `sender` writes.
    pub(super) fn set_faults(&self, sender: ChannelSide, faults: Faults) {
        {
            let mut direction = self.direction(sender);
            direction.faults = faults;
            direction.wake();
        }
        {
            let mut opposite = self.direction(sender.opposite());
            opposite.is_opposite_silent = faults.is_silent();
            opposite.wake();
        }

        if faults.whole_cut() == Some(Cut::Break) {
            self.reset();
        }
    }

    /// Breaks both directions, and discards their frames.
    fn reset(&self) {
        for sender in [ChannelSide::Dialer, ChannelSide::Acceptor] {
            let mut direction = self.direction(sender);
            direction.broken = true;
            direction.queue.clear();
            direction.wake();
        }
    }
}

/// One direction of a channel.
struct Pipe {
    /// Frames with their due times, which never decrease.
    queue: VecDeque<(Instant, Bytes)>,
    /// The size of the queue, with [`FRAME_COST`] for each frame.
    cost: usize,
    /// The latest due time that was drawn.
    due_last: Instant,
    faults: Faults,
    /// The opposite direction is stalled, so the writer cannot notice that its reader is gone.
    is_opposite_silent: bool,
    /// When the reader notices that the writer has closed.
    closes: Option<Instant>,
    reader_gone: bool,
    broken: bool,
    rng: SmallRng,
    /// Notified when the reader should look again.
    readable: Arc<Notify>,
    /// The writer, while it waits for room in the queue.
    writer: Option<Waker>,
}

/// The result of a read.
enum ReadResult {
    Frame(Bytes),
    /// The next frame, or the end, arrives at this time.
    DueAt(Instant),
    /// Nothing arrives until the reader is notified.
    Nothing,
    Closed,
    Broken,
}

impl Pipe {
    fn new(faults: Faults, opposite: Faults) -> Self {
        Self {
            queue: VecDeque::new(),
            cost: 0,
            due_last: runtime::now(),
            faults,
            is_opposite_silent: opposite.is_silent(),
            closes: None,
            reader_gone: false,
            broken: false,
            rng: runtime::rng(),
            readable: Arc::default(),
            writer: None,
        }
    }

    fn wake(&mut self) {
        self.readable.notify_one();
        self.wake_writer();
    }

    fn wake_writer(&mut self) {
        if let Some(writer) = self.writer.take() {
            writer.wake();
        }
    }

    /// Fails if the writer knows that its frames cannot arrive.
    fn check(&self) -> Result<(), TransportError> {
        if self.broken {
            return Err(TransportError::closed(BROKEN));
        }
        if self.reader_gone && !self.is_opposite_silent {
            return Err(TransportError::closed("connection closed by the peer"));
        }
        Ok(())
    }

    /// Draws the time at which the next frame arrives: never before the previous one.
    fn draw_due(&mut self) -> Instant {
        let delay = self.faults.draw_delay(&mut self.rng);
        self.due_last = self.due_last.max(runtime::now() + delay);
        self.due_last
    }

    /// Queues the frames; `false` if one of them breaks the channel.
    fn push(&mut self, frames: &mut Vec<Bytes>) -> bool {
        if frames.is_empty() {
            // A needless wake-up could wake the writer's own task, and repeat forever.
            return true;
        }

        for frame in frames.drain(..) {
            if self.faults.draw_break(&mut self.rng) {
                return false;
            }
            let due = self.draw_due();
            self.cost += FRAME_COST + frame.len();
            self.queue.push_back((due, frame));
        }

        self.readable.notify_one();
        true
    }

    fn close(&mut self) {
        if self.closes.is_none() {
            self.closes = Some(self.draw_due());
            self.wake();
        }
    }

    /// Takes the next frame if it is due.
    fn next(&mut self) -> ReadResult {
        if self.broken {
            return ReadResult::Broken;
        }

        let is_stopped = self.queue.front().is_some_and(|(_, frame)| self.faults.stops(frame));
        if self.faults.is_silent() || is_stopped {
            return ReadResult::Nothing;
        }

        let Some(due) = self.queue.front().map(|(due, _)| *due).or(self.closes) else {
            return ReadResult::Nothing;
        };
        if due > runtime::now() {
            return ReadResult::DueAt(due);
        }

        let Some((_, frame)) = self.queue.pop_front() else { return ReadResult::Closed };
        self.cost -= FRAME_COST + frame.len();
        if self.cost < QUEUE_BYTES_MAX {
            self.wake_writer();
        }
        ReadResult::Frame(frame)
    }
}

/// The sending half of an end.
struct MemSink {
    wire: Arc<Wire>,
    side: ChannelSide,
    /// The frames that were fed, but not flushed yet.
    fed: Vec<Bytes>,
    fed_cost: usize,
}

impl MemSink {
    fn flush(&mut self) -> Result<(), TransportError> {
        let mut direction = self.wire.direction(self.side);
        direction.check()?;

        self.fed_cost = 0;
        let is_intact = direction.push(&mut self.fed);
        if is_intact {
            return Ok(());
        }

        drop(direction);
        self.wire.reset();
        Err(TransportError::closed(BROKEN))
    }
}

impl Sink<Bytes> for MemSink {
    type Error = TransportError;

    fn poll_ready(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> SinkPoll {
        // Flush before waiting. Only the reader makes room, and it cannot take frames that were
        // only fed, so both ends would wait forever.
        let is_full = self.wire.direction(self.side).cost + self.fed_cost >= QUEUE_BYTES_MAX;
        if is_full {
            self.flush()?;
        }

        let mut direction = self.wire.direction(self.side);
        direction.check()?;
        if direction.cost + self.fed_cost < QUEUE_BYTES_MAX {
            return Poll::Ready(Ok(()));
        }
        direction.writer = Some(context.waker().clone());
        Poll::Pending
    }

    fn start_send(mut self: Pin<&mut Self>, frame: Bytes) -> Result<(), TransportError> {
        check_length(&frame)?;
        self.fed_cost += FRAME_COST + frame.len();
        self.fed.push(frame);
        Ok(())
    }

    fn poll_flush(mut self: Pin<&mut Self>, _context: &mut Context<'_>) -> SinkPoll {
        Poll::Ready(self.flush())
    }

    fn poll_close(mut self: Pin<&mut Self>, _context: &mut Context<'_>) -> SinkPoll {
        self.flush()?;
        self.wire.direction(self.side).close();
        Poll::Ready(Ok(()))
    }
}

impl Drop for MemSink {
    fn drop(&mut self) {
        self.wire.direction(self.side).close();
    }
}

/// The receiving half of an end.
struct MemReader {
    wire: Arc<Wire>,
    /// The side whose frames it reads.
    sender: ChannelSide,
}

impl MemReader {
    async fn next(self) -> Result<Option<(Bytes, Self)>, TransportError> {
        let readable = self.wire.direction(self.sender).readable.clone();
        loop {
            let next = self.wire.direction(self.sender).next();
            match next {
                ReadResult::Frame(frame) => return Ok(Some((frame, self))),
                ReadResult::DueAt(due) => {
                    let _ = tokio::time::timeout_at(due, readable.notified()).await;
                }
                ReadResult::Nothing => readable.notified().await,
                ReadResult::Closed => return Ok(None),
                ReadResult::Broken => return Err(TransportError::closed(BROKEN)),
            }
        }
    }
}

impl Drop for MemReader {
    fn drop(&mut self) {
        let mut direction = self.wire.direction(self.sender);
        direction.reader_gone = true;
        direction.wake();
    }
}
