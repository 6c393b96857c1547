//! A watch that resumes on another node.
//!
//! It knows the next revision that it must deliver, and asks for that whenever it connects. So it misses no change and
//! repeats none. Nodes send progress every few seconds: a silent connection is a dead one.

use super::failover::{Node, Nodes};
use super::http::Body;
use super::target::Target;
use crate::error::{Error, Stage};
use crate::runtime;
use crate::types::Revision;
use crate::watch::{Interest, ProgressRequester, WatchEvent};
use crate::wire::watch::EventLine;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The bounds of the interval at which a node sends progress.
const PROGRESS_MIN: Duration = Duration::from_millis(100);
const PROGRESS_MAX: Duration = Duration::from_secs(2);
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// The pause before it connects again.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct Subscription {
    nodes: Arc<Nodes>,
    interest: Interest,
    timeout: Duration,
    pub(super) progress: ProgressRequester,
    connection: Option<(Arc<Node>, Body)>,
    /// The next revision to deliver; `None` until the end of the initial state.
    next: Option<Revision>,
    /// When it delivered its last event.
    delivered: Instant,
    has_delivered: bool,
}

impl Subscription {
    pub(super) fn new(
        nodes: Arc<Nodes>,
        interest: Interest,
        next: Option<Revision>,
        timeout: Duration,
    ) -> Self {
        let (progress, connection, has_delivered) = Default::default();
        let delivered = runtime::now();
        Self { nodes, interest, timeout, progress, connection, next, delivered, has_delivered }
    }

    /// Connects to a node.
    pub(super) async fn open(&mut self) -> Result<(), Error> {
        let Interest { range, with_previous, progress_interval, .. } = &self.interest;
        let progress = progress_interval.clamp(&PROGRESS_MIN, &PROGRESS_MAX).as_millis();
        // No change has the revision 0 or 1.
        let from = self.next.map(|next| next.max(Revision::INITIAL));
        let target = (Target::new("/v1/watch").with_range(range).with_some("from", from))
            .with("initial", from.is_none())
            .with("previous", with_previous)
            .with("user", true)
            .with("time", true)
            .with("progress_ms", progress);
        let request = target.request("GET")?.watch();
        self.connection = Some(self.nodes.open(&request, self.timeout).await?);
        Ok(())
    }

    /// Returns the next event.
    pub(super) async fn next(&mut self) -> Result<WatchEvent, Error> {
        loop {
            let event = self.receive().await?;
            let is_initial = self.next.is_none();
            let (last, is_due) = match event {
                WatchEvent::Batch { revision, .. } => ((!is_initial).then_some(revision), true),
                WatchEvent::Resync { to, .. } => (Some(to), true),
                WatchEvent::Progress(revision) => {
                    let interval = self.interest.progress_interval;
                    let is_due = interval <= PROGRESS_MAX
                        || self.delivered.elapsed() + PROGRESS_MAX > interval;
                    (Some(revision), self.progress.take() || is_due || is_initial)
                }
            };
            self.next = self.next.max(last.map(Revision::next));
            if is_due {
                (self.delivered, self.has_delivered) = (runtime::now(), true);
                return Ok(event);
            }
        }
    }

    /// Returns the next event of any node, unless they all fail for the timeout.
    async fn receive(&mut self) -> Result<WatchEvent, Error> {
        let mut interrupted = None;
        loop {
            let Some((node, body)) = &mut self.connection else {
                match (self.open().await, self.next) {
                    (Err(Error::Compacted { oldest, .. }), Some(from)) => {
                        return Ok(WatchEvent::Resync { from, to: oldest.max(from) });
                    }
                    (opened, _) => opened?,
                }
                continue;
            };
            let error = match body.line::<EventLine>(Some(SILENCE_MAX)).await {
                Ok(Some(line)) => match line.into_event() {
                    Ok(Ok(event)) => return Ok(event),
                    Ok(Err(error)) => error,
                    Err(reason) => node.endpoint.malformed(reason),
                },
                Ok(None) => node.endpoint.failed(Stage::Http, "the watch has ended"),
                Err(error) => error,
            };
            if error.is_retryable() {
                self.nodes.avoid(node);
            }
            self.connection = None;

            // Another node would send the initial state of another revision.
            let is_torn = self.next.is_none() && self.has_delivered;
            let since = *interrupted.get_or_insert_with(runtime::now);
            // With a password, the next request signs in again.
            let may_pass = error.is_retryable() || matches!(error, Error::Unauthenticated { .. });
            if !may_pass || is_torn || since.elapsed() >= self.timeout {
                return Err(error);
            }
            tokio::time::sleep(RETRY_INTERVAL + runtime::jitter(RETRY_INTERVAL)).await;
        }
    }
}
