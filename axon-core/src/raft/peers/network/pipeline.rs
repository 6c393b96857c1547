//! Sends a stream of appends to one follower, without waiting for each reply.
//!
//! After each commit, openraft sends an append without entries, which only has the new commit index.
//! While writes follow each other closely, the next append brings the same news. So the empty one
//! is held back for up to [`COMMIT_DELAY_MAX`], unless the follower serves calls that may wait for
//! it.
//!
//! Heartbeats take another channel, so this one carries nothing without writes. A firewall would
//! forget it, and drop the next entries. So an idle channel repeats its last append, without the
//! entries.

use super::{Answer, PIPELINE_APPENDS_MAX, PeerConnection, Result, rpc_error};
use crate::deadlines::TICK;
use crate::error::TransportError;
use crate::raft::engine::types::TypeConfig;
use crate::raft::peers::message;
use crate::runtime;
use crate::transport::{Channel, with_io_deadline};
use futures_util::{SinkExt, Stream, StreamExt};
use openraft::errors::NetworkError;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use std::collections::VecDeque;
use std::pin::Pin;
use std::time::Duration;
use tokio::time::{Instant, Interval, MissedTickBehavior, Sleep};

/// The most bytes of unacknowledged appends to one follower.
const PIPELINE_BYTES_MAX: usize = 8 << 20;
/// The most unacknowledged appends after a failed append. A break loses all unacknowledged appends, so a link that keeps
/// breaking within a full window would never advance the follower.
pub(super) const PIPELINE_APPENDS_MIN: usize = 16;
/// How long a commit index may wait for the next entries, counted from the previous ones.
const COMMIT_DELAY_MAX: Duration = Duration::from_millis(2);
/// How often an idle channel is used.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);

/// A stream of appends on one channel.
pub(super) struct Pipeline<'n, S> {
    connection: &'n mut PeerConnection,
    channel: Option<Channel>,
    input: S,
    /// Whether no more appends are sent, because the input has ended or an append has failed.
    ended: bool,
    /// The sizes of the unacknowledged appends, oldest first.
    unacknowledged: VecDeque<usize>,
    /// The sum of those sizes.
    unacknowledged_bytes: usize,
    /// Since when the oldest unacknowledged append has been the oldest.
    oldest_since: Instant,
    /// The leader's term.
    term: u64,
    /// When entries were last sent.
    entries_sent: Option<Instant>,
    /// An append without entries, which the next append replaces.
    held: Option<AppendEntriesRequest<TypeConfig>>,
    /// Ends when more entries are no longer expected. Moving one timer is cheaper than creating one.
    hold_timer: Pin<Box<Sleep>>,
    /// An append without entries that follows the last one that was sent.
    keepalive: Option<AppendEntriesRequest<TypeConfig>>,
    keepalive_timer: Interval,
    /// Whether the next answer is that to a keepalive, which openraft doesn't expect.
    awaits_keepalive: bool,
}

impl<'n, S> Pipeline<'n, S>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
{
    pub(super) fn new(
        connection: &'n mut PeerConnection,
        channel: Option<Channel>,
        input: S,
    ) -> Self {
        let first_keepalive = runtime::now() + KEEPALIVE_INTERVAL;
        let mut keepalive_timer = tokio::time::interval_at(first_keepalive, KEEPALIVE_INTERVAL);
        keepalive_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);

        Self {
            connection,
            channel,
            input,
            ended: false,
            unacknowledged: VecDeque::new(),
            unacknowledged_bytes: 0,
            oldest_since: runtime::now(),
            term: 0,
            entries_sent: None,
            held: None,
            hold_timer: Box::pin(tokio::time::sleep(Duration::ZERO)),
            keepalive: None,
            keepalive_timer,
            awaits_keepalive: false,
        }
    }

    /// Returns the result of the next append, or `None` at the end. Adapts the window to it.
    pub(super) async fn next(&mut self) -> Option<Result<AppendResult<TypeConfig>>> {
        let answer = self.send_until_answer().await.transpose()?;

        // The outer error is one of the channel; the inner one is a rejection by the follower.
        let is_accepted = matches!(answer, Ok(Ok(_)));
        if is_accepted {
            self.connection.window = PIPELINE_APPENDS_MAX.min(self.connection.window + 1);
        } else {
            // The follower also closes the channel after an error, so the next stream dials again.
            self.channel = None;
            self.ended = true;
            self.held = None;
            self.unacknowledged.clear();
            self.connection.window = PIPELINE_APPENDS_MIN;
            self.connection.compared = None;
        }

        // A conflict does not say how many entries the peer lacks, and the next append may refill
        // its log. A ping detects a rollback while the evidence is still there.
        let is_conflict = matches!(answer, Ok(Err(AppendError::Conflict { .. })));
        if is_conflict && self.connection.needs_log_check {
            self.connection.needs_log_check = false;
            self.connection.peers.ping(self.connection.id, self.connection.address(), TICK).await;
        }
        Some(answer)
    }

    /// Sends appends while the window has room, until the oldest one is answered.
    async fn send_until_answer(&mut self) -> Result<Option<AppendResult<TypeConfig>>> {
        loop {
            if self.ended && self.unacknowledged.is_empty() {
                // Keep the channel for the next stream.
                *self.connection.channel() = self.channel.take();
                return Ok(None);
            }

            let may_send = !self.ended && self.has_room();
            let oldest_bytes = self.unacknowledged.front().copied();
            let answer = async {
                match (&mut self.channel, oldest_bytes) {
                    (Some(channel), Some(bytes)) => {
                        self.connection.next_answer(channel, bytes, self.oldest_since).await
                    }
                    _ => std::future::pending().await,
                }
            };

            tokio::select! {
                biased;
                frame = answer => {
                    let result = self.acknowledge(frame)?;
                    if !std::mem::take(&mut self.awaits_keepalive) {
                        return Ok(Some(result));
                    }
                    result.map_err(|_| NetworkError::from_string("a keepalive was rejected"))?;
                }
                request = self.input.next(), if may_send => {
                    if let Some(request) = request {
                        self.send_or_hold(request).await?;
                    } else {
                        self.ended = true;
                        self.send_held().await?;
                    }
                }
                () = &mut self.hold_timer, if self.held.is_some() => self.send_held().await?,
                _ = self.keepalive_timer.tick(), if oldest_bytes.is_none() => {
                    self.send_keepalive().await?;
                }
            }
        }
    }

    /// Sends `request`, unless it has no entries and more are expected soon.
    async fn send_or_hold(&mut self, request: AppendEntriesRequest<TypeConfig>) -> Result<()> {
        let now = runtime::now();
        if request.entries.is_empty() {
            let expects_entries = now < self.hold_timer.deadline();
            if expects_entries && !self.connection.peers.serves_calls(self.connection.id) {
                self.held = Some(request);
                return Ok(());
            }
        } else {
            // The commit of a single write is announced at once.
            let previous = self.entries_sent.replace(now);
            if previous.is_some_and(|previous| now < previous + COMMIT_DELAY_MAX) {
                self.hold_timer.as_mut().reset(now + COMMIT_DELAY_MAX);
            }
        }

        self.held = None;
        self.send(&request).await
    }

    async fn send_held(&mut self) -> Result<()> {
        let Some(held) = self.held.take() else { return Ok(()) };
        self.send(&held).await
    }

    /// Sends a keepalive if the channel is idle. All appends must be acknowledged.
    async fn send_keepalive(&mut self) -> Result<()> {
        // An append restarts the follower's election timer, which needs a leader with a quorum.
        let is_idle = self.oldest_since.elapsed() >= KEEPALIVE_INTERVAL / 2;
        if !is_idle || !self.connection.peers.is_acknowledged() {
            return Ok(());
        }

        let Some(keepalive) = self.keepalive.take() else { return Ok(()) };
        self.awaits_keepalive = true;
        self.send(&keepalive).await
    }

    /// Reports whether the window has room for another append.
    fn has_room(&self) -> bool {
        let has_bytes_left =
            self.unacknowledged.is_empty() || self.unacknowledged_bytes < PIPELINE_BYTES_MAX;
        has_bytes_left && self.unacknowledged.len() < self.connection.window
    }

    /// Removes the oldest append from the window, and decodes the `answer` to it.
    fn acknowledge(&mut self, answer: Answer) -> Result<AppendResult<TypeConfig>> {
        self.unacknowledged_bytes -= self.unacknowledged.pop_front().unwrap_or(0);
        self.oldest_since = runtime::now();
        let frame = answer.map_err(rpc_error)?;

        let oldest_bytes = self.unacknowledged.front().copied().unwrap_or(0);
        self.connection.peers.set_append_bytes(self.connection.id, oldest_bytes);
        self.connection.process_result(self.term, &frame)
    }

    /// Sends one append.
    async fn send(&mut self, request: &AppendEntriesRequest<TypeConfig>) -> Result<()> {
        if self.connection.marks.is_purging_after(request.prev_log_id) {
            return Err(NetworkError::from_string("the entries are being purged").into());
        }

        // Dial only now. openraft waits for its backoff inside the stream of requests, so dialing
        // before a request is taken would retry without a pause.
        let channel = if let Some(channel) = &mut self.channel {
            self.connection.compare_entries(request).await?;
            channel
        } else {
            self.channel.insert(self.connection.open(request).await?)
        };
        let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
        let last_index = last.map_or(0, |id| id.index);
        self.connection.compared = self.connection.compared.max(Some(last_index));
        self.keepalive =
            Some(AppendEntriesRequest { prev_log_id: last, entries: Vec::new(), ..*request });

        self.connection.marks.announce_commit(request.leader_commit);
        let frame = message::encode_append(request);
        self.term = request.vote.leader_id.term;
        self.unacknowledged_bytes += frame.len();
        if self.unacknowledged.is_empty() {
            self.oldest_since = runtime::now();
            self.connection.peers.set_append_bytes(self.connection.id, frame.len());
        }
        self.unacknowledged.push_back(frame.len());

        let sent = with_io_deadline(channel.sink.send(frame)).await.flatten();
        if let Err(error @ TransportError::FrameTooLarge { .. }) = &sent {
            // Unlike other errors, this one is permanent, and openraft retries silently.
            tracing::error!(follower = %self.connection.id, %error, "cannot replicate the log");
        }
        sent.map_err(rpc_error)
    }
}
