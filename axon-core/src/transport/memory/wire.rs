//! A channel in memory: a queue of frames for each direction, each frame with its due time.

use super::{Cut, Faults};
use crate::error::TransportError;
use crate::runtime::{self, lock};
use crate::transport::{Channel, SinkPoll, check_length};
use bytes::Bytes;
use futures_util::{Sink, stream};
use rand::rngs::SmallRng;
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use tokio::sync::Notify;
use tokio::time::Instant;

/// The most bytes in one direction of a channel before its sink waits.
const QUEUE_BYTES_MAX: usize = 256 << 10;

/// What a frame counts in a queue besides its bytes, so that empty frames are bounded, too.
const FRAME_COST: usize = 64;

const BROKEN: &str = "connection reset by the network";

/// Both directions of a channel. Side 0 writes to direction 0 and reads direction 1, and side 1 vice versa.
pub(super) struct Wire {
    directions: [Mutex<Direction>; 2],
}

impl Wire {
    /// Creates a channel, with the faults of both links.
    pub(super) fn new(there: Faults, back: Faults) -> Self {
        Self { directions: [(there, back), (back, there)].map(Direction::new).map(Mutex::new) }
    }

    pub(super) fn end(wire: &Arc<Self>, side: usize) -> Channel {
        let sink = MemSink { wire: wire.clone(), side, fed: Vec::new(), fed_cost: 0 };
        let reader = MemReader { wire: wire.clone(), direction: 1 - side };
        let stream = stream::try_unfold(reader, MemReader::next);
        Channel::new(Box::pin(sink), Box::pin(stream))
    }

    pub(super) fn set_faults(&self, direction: usize, faults: Faults) {
        {
            let mut direction = lock(&self.directions[direction]);
            direction.faults = faults;
            direction.wake();
        }
        {
            let mut opposite = lock(&self.directions[1 - direction]);
            opposite.answers_silent = faults.silent();
            opposite.wake();
        }
        if faults.whole_cut() == Some(Cut::Break) {
            self.break_off();
        }
    }

    fn break_off(&self) {
        for direction in &self.directions {
            let mut direction = lock(direction);
            direction.broken = true;
            direction.queue.clear();
            direction.wake();
        }
    }
}

/// One direction of a channel.
struct Direction {
    /// Frames with their due times, which never decrease.
    queue: VecDeque<(Instant, Bytes)>,
    cost: usize,
    due_last: Instant,
    faults: Faults,
    /// The opposite direction is stalled, so the writer cannot notice that its reader is gone.
    answers_silent: bool,
    /// When the reader notices that the writer has closed.
    closes: Option<Instant>,
    reader_gone: bool,
    broken: bool,
    rng: SmallRng,
    /// Notified when the reader should look again.
    readable: Arc<Notify>,
    writer: Option<Waker>,
}

/// The result of a read.
enum ReadResult {
    Frame(Bytes),
    DueAt(Instant),
    Nothing,
    Closed,
    Broken,
}

impl Direction {
    fn new((faults, opposite): (Faults, Faults)) -> Self {
        Self {
            queue: VecDeque::new(),
            cost: 0,
            due_last: runtime::now(),
            faults,
            answers_silent: opposite.silent(),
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
        self.writer.take().into_iter().for_each(Waker::wake);
    }

    /// Fails if the writer knows that its frames cannot arrive.
    fn check(&self) -> Result<(), TransportError> {
        if self.broken {
            return Err(TransportError::closed(BROKEN));
        }
        if self.reader_gone && !self.answers_silent {
            return Err(TransportError::closed("connection closed by the peer"));
        }
        Ok(())
    }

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

    fn next(&mut self) -> ReadResult {
        if self.broken {
            return ReadResult::Broken;
        }
        let is_stopped = self.queue.front().is_some_and(|(_, frame)| self.faults.stops(frame));
        if self.faults.silent() || is_stopped {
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
            self.writer.take().into_iter().for_each(Waker::wake);
        }
        ReadResult::Frame(frame)
    }
}

struct MemSink {
    wire: Arc<Wire>,
    side: usize,
    fed: Vec<Bytes>,
    fed_cost: usize,
}

impl MemSink {
    fn flush(&mut self) -> Result<(), TransportError> {
        let mut direction = lock(&self.wire.directions[self.side]);
        direction.check()?;
        self.fed_cost = 0;
        if direction.push(&mut self.fed) {
            return Ok(());
        }
        drop(direction);
        self.wire.break_off();
        Err(TransportError::closed(BROKEN))
    }
}

impl Sink<Bytes> for MemSink {
    type Error = TransportError;

    fn poll_ready(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> SinkPoll {
        let full = lock(&self.wire.directions[self.side]).cost + self.fed_cost >= QUEUE_BYTES_MAX;
        if full {
            self.flush()?;
        }
        let mut direction = lock(&self.wire.directions[self.side]);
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
        lock(&self.wire.directions[self.side]).close();
        Poll::Ready(Ok(()))
    }
}

impl Drop for MemSink {
    fn drop(&mut self) {
        lock(&self.wire.directions[self.side]).close();
    }
}

/// The receiving half of an end.
struct MemReader {
    wire: Arc<Wire>,
    direction: usize,
}

impl MemReader {
    async fn next(self) -> Result<Option<(Bytes, Self)>, TransportError> {
        let readable = lock(&self.wire.directions[self.direction]).readable.clone();
        loop {
            let next = lock(&self.wire.directions[self.direction]).next();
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
        let mut direction = lock(&self.wire.directions[self.direction]);
        direction.reader_gone = true;
        direction.wake();
    }
}
