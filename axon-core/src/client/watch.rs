//! A watch that resumes on another node.
//!
//! The watch knows the next revision that it must deliver, and asks for that whenever it connects.
//! So it misses no change and repeats none.
//!
//! Nodes are asked for progress every few seconds at least, so a silent connection is a dead one.
//! If the caller wants progress less often, the surplus events are dropped here.

use super::failover::{NodePool, RemoteNode};
use super::http::Body;
use super::target::{RequestTarget, encoded};
use crate::error::{Error, Stage};
use crate::runtime::{self, lock};
use crate::types::Revision;
use crate::watch::{Interest, ProgressPrompt, ProgressRequester, WatchEvent};
use crate::wire::watch::EventLine;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// The bounds of the interval at which a node sends progress.
const PROGRESS_MIN: Duration = Duration::from_millis(100);
const PROGRESS_MAX: Duration = Duration::from_secs(2);
/// How long a connection may be silent before it counts as dead.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// The shortest pause before the watch connects again.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// How long a node may take to answer a request for progress.
const PROMPT_TIMEOUT: Duration = Duration::from_secs(1);

/// Where to request the progress of a watch.
#[derive(Clone)]
struct PromptTarget {
    node: Weak<RemoteNode>,
    target: RequestTarget,
}

/// The state of a watch, which outlives its connections.
pub(super) struct Subscription {
    nodes: Arc<NodePool>,
    interest: Interest,
    timeout: Duration,
    pub(super) progress: ProgressRequester,
    /// `None` if the node of the latest connection takes no such requests.
    prompt_target: Arc<Mutex<Option<PromptTarget>>>,
    connection: Option<(Arc<RemoteNode>, Body)>,
    /// The next revision to deliver; `None` until the end of the initial state.
    next: Option<Revision>,
    /// When the last event was delivered, or else when the watch was created.
    delivered_at: Instant,
    has_delivered: bool,
}

impl Subscription {
    pub(super) fn new(
        nodes: Arc<NodePool>,
        interest: Interest,
        next: Option<Revision>,
        timeout: Duration,
    ) -> Self {
        Self {
            nodes,
            interest,
            timeout,
            progress: ProgressRequester::default(),
            prompt_target: Arc::default(),
            connection: None,
            next,
            delivered_at: runtime::now(),
            has_delivered: false,
        }
    }

    /// Connects to a node.
    pub(super) async fn open(&mut self) -> Result<(), Error> {
        let Interest { range, with_previous, progress_interval, .. } = &self.interest;
        let progress_ms = progress_interval.clamp(&PROGRESS_MIN, &PROGRESS_MAX).as_millis();
        // A replica would report revision 0 as compacted. No change has the revision 0 or 1, so a
        // watch from 1 gets the same events.
        let from = self.next.map(|next| next.max(Revision::INITIAL));

        let target = RequestTarget::new("/v1/watch")
            .with_range(range)
            .with_some("from", from)
            .with("initial", from.is_none())
            .with("previous", with_previous)
            .with("user", true)
            .with("time", true)
            .with("progress_ms", progress_ms);
        let request = target.request("GET")?.watch();

        let (node, body) = self.nodes.open(&request, self.timeout).await?;
        *lock(&self.prompt_target) = body.watch_id.as_ref().map(|id| PromptTarget {
            node: Arc::downgrade(&node),
            target: RequestTarget::new(format!("/v1/watch/{}/progress", encoded(id.as_bytes()))),
        });
        self.connection = Some((node, body));
        Ok(())
    }

    /// Returns the prompt, which asks whichever node serves the watch at the time.
    pub(super) fn progress_prompt(&self) -> ProgressPrompt {
        let nodes = self.nodes.clone();
        let prompt_target = self.prompt_target.clone();
        let progress = self.progress.clone();

        ProgressPrompt::new(move |revision| {
            progress.request();
            let nodes = nodes.clone();
            let prompt_target = lock(&prompt_target).clone();

            async move {
                let Some(PromptTarget { node, target }) = prompt_target else { return };
                let Some(node) = node.upgrade() else { return };
                let Ok(request) = target.with("revision", revision).request("POST") else { return };

                // After a failure, the node's periodic progress does the same.
                let _ = tokio::time::timeout(PROMPT_TIMEOUT, nodes.send_to(&node, &request)).await;
            }
        })
    }

    /// Returns the next event for the caller.
    pub(super) async fn next(&mut self) -> Result<WatchEvent, Error> {
        loop {
            let event = self.receive().await?;
            let is_wanted = match event {
                WatchEvent::Progress { .. } => {
                    let is_requested = self.progress.take();
                    is_requested || self.is_progress_due()
                }
                WatchEvent::Batch { .. } | WatchEvent::Resync { .. } => true,
            };
            self.advance_past(&event);

            if is_wanted {
                self.delivered_at = runtime::now();
                self.has_delivered = true;
                return Ok(event);
            }
        }
    }

    fn is_in_initial_state(&self) -> bool {
        self.next.is_none()
    }

    /// Reports whether to deliver a progress event that the caller has not requested.
    fn is_progress_due(&self) -> bool {
        // The event marks the end of the initial state.
        if self.is_in_initial_state() {
            return true;
        }

        // The node was not asked for more progress than the caller wants, so none is surplus.
        let interval = self.interest.progress_interval;
        if interval <= PROGRESS_MAX {
            return true;
        }

        // The node's next event may take `PROGRESS_MAX`. Deliver this one if that would be late.
        self.delivered_at.elapsed() + PROGRESS_MAX > interval
    }

    /// Moves the revision at which the watch would resume past `event`.
    fn advance_past(&mut self, event: &WatchEvent) {
        let last = match *event {
            // More batches of the same revision may follow.
            WatchEvent::Batch { .. } if self.is_in_initial_state() => return,
            WatchEvent::Batch { revision, .. } | WatchEvent::Progress { revision, .. } => revision,
            WatchEvent::Resync { to, .. } => to,
        };
        self.next = self.next.max(Some(last.next()));
    }

    /// Returns the next event from a node. Reconnects after errors, for as long as the timeout.
    ///
    /// A failure to reconnect is final, because [`NodePool::open`] has already retried.
    async fn receive(&mut self) -> Result<WatchEvent, Error> {
        let mut first_failure = None;
        loop {
            let Some((node, body)) = &mut self.connection else {
                if let Some(resync) = self.reconnect().await? {
                    return Ok(resync);
                }
                continue;
            };

            let error = match read_event(node, body).await {
                Ok(event) => return Ok(event),
                Err(error) => error,
            };
            if error.is_retryable() {
                self.nodes.avoid(node);
            }
            self.connection = None;

            let failing_since = *first_failure.get_or_insert_with(runtime::now);
            if !self.can_resume_after(&error) || failing_since.elapsed() >= self.timeout {
                return Err(error);
            }

            tokio::time::sleep(RETRY_INTERVAL + runtime::jitter(RETRY_INTERVAL)).await;
        }
    }

    /// Connects again. If the next revision has been compacted meanwhile, stays disconnected and
    /// returns the `Resync` event that tells the caller so.
    async fn reconnect(&mut self) -> Result<Option<WatchEvent>, Error> {
        match (self.open().await, self.next) {
            (Ok(()), _) => Ok(None),
            (Err(Error::Compacted { oldest, .. }), Some(from)) => {
                Ok(Some(WatchEvent::Resync { from, to: oldest.max(from) }))
            }
            (Err(error), _) => Err(error),
        }
    }

    /// Reports whether a new connection can continue the watch after `error`.
    fn can_resume_after(&self, error: &Error) -> bool {
        // With a password, the next request signs in again.
        let is_transient = error.is_retryable() || matches!(error, Error::Unauthenticated { .. });
        // A partial initial state cannot be resumed: a new one may have another revision.
        let has_partial_state = self.is_in_initial_state() && self.has_delivered;
        is_transient && !has_partial_state
    }
}

/// Reads the next event from the response of `node`. Any end of the response is an error.
async fn read_event(node: &RemoteNode, body: &mut Body) -> Result<WatchEvent, Error> {
    let Some(line) = body.line::<EventLine>(Some(SILENCE_MAX)).await? else {
        return Err(node.endpoint.failed(Stage::Http, "the watch has ended"));
    };

    match line.into_event() {
        Ok(event_or_error) => event_or_error,
        Err(reason) => Err(node.endpoint.malformed(reason)),
    }
}
