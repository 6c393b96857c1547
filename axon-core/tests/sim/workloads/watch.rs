//! Watchers. Each follows some keys for the whole run, and records what it receives. When its watch
//! ends or falls silent, it resumes on a random replica.

use super::kv;
use crate::recorder::Recorder;
use crate::simulation::{Instance, Simulation};
use axon_core::internals::Rng;
use axon_core::internals::runtime::{self, simulation};
use axon_core::{Error, KeyRange, Revision, Store};
use axon_testkit::history::{RecordedStart, WatchId, WatchMessage};
use futures_util::StreamExt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

/// How often an idle watch reports its progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(150);
/// The time limit for starting a watch.
const START_DEADLINE: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(40);
/// How long a watch may deliver nothing before the watcher tries another replica.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// The current watch and how far it has delivered.
#[derive(Debug, Clone, Copy)]
struct WatchPosition {
    watch: WatchId,
    /// `None` until the first event that determines it.
    delivered_to: Option<Revision>,
}

pub struct WatchClient {
    pub sim: Arc<Simulation>,
    pub recorder: Recorder,
    pub number: u64,
    pub rng: Rng,
    pub progress: Arc<WatcherProgress>,
}

/// The progress of a watcher, for others to wait on.
#[derive(Default)]
pub struct WatcherProgress {
    position: Mutex<Option<WatchPosition>>,
    /// The revision at which the watcher stops; 0 until it is known.
    final_revision: AtomicU64,
}

impl WatcherProgress {
    fn position(&self) -> Option<WatchPosition> {
        *self.position.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set(&self, position: Option<WatchPosition>) {
        *self.position.lock().unwrap_or_else(PoisonError::into_inner) = position;
    }

    /// Tells the watcher to stop once it has delivered `revision`.
    pub fn stop_at(&self, revision: Revision) {
        self.final_revision.store(revision.0, Ordering::Relaxed);
    }

    /// Returns the watch if it has delivered everything up to `revision`.
    pub fn reached(&self, revision: Revision) -> Option<WatchId> {
        let position = self.position()?;
        if position.delivered_to >= Some(revision) { Some(position.watch) } else { None }
    }

    /// Returns the last delivered revision, for messages.
    pub fn delivered_to(&self) -> Option<u64> {
        self.position()?.delivered_to.map(|revision| revision.0)
    }
}

type Events = mpsc::UnboundedReceiver<Result<WatchMessage, Error>>;

impl WatchClient {
    pub async fn run(mut self) {
        let range = if self.rng.once_in(2) {
            KeyRange::prefix(kv::PREFIX)
        } else {
            KeyRange::key(kv::key(self.rng.below(self.sim.plan.keys)))
        };

        while !self.sim.has_failed() {
            let instances = self.sim.running();
            if instances.is_empty() {
                sleep(RETRY_INTERVAL).await;
                continue;
            }

            let instance = &instances[self.rng.below(instances.len() as u64) as usize];
            match self.start_watch(instance, &range).await {
                Some(events) => self.follow(instance, events).await,
                None => sleep(RETRY_INTERVAL).await,
            }
        }
    }

    /// Starts a watch on `instance`. It resumes the previous one if that is possible.
    async fn start_watch(&mut self, instance: &Instance, range: &KeyRange) -> Option<Events> {
        let previous = self.progress.position();
        let start = match previous.and_then(|position| position.delivered_to) {
            Some(delivered_to) => RecordedStart::From(delivered_to.next()),
            None if self.rng.once_in(2) => RecordedStart::State,
            None => RecordedStart::Now(self.sim.trace.moment()),
        };

        // Some watches are read slowly, so that they fall behind.
        let delay_millis = if self.rng.once_in(3) { self.rng.below(60) } else { 0 };

        let store = instance.cluster.store();
        let (event_sender, events) = mpsc::unbounded_channel();
        let (started_sender, started) = oneshot::channel();
        let forwarding =
            forward_events(store, range.clone(), start, delay_millis, started_sender, event_sender);
        simulation::on_node(instance.node, async { drop(runtime::spawn(forwarding)) }).await;

        let reason = match timeout(START_DEADLINE, started).await {
            Ok(Ok(Ok(()))) => {
                self.record_start(previous, range, start);
                self.note(instance, &format!("starts {start:?}"));
                return Some(events);
            }
            Ok(Ok(Err(error))) => {
                if matches!(error, Error::Compacted { .. }) {
                    self.start_over_after_compaction(&error);
                }
                error.to_string()
            }
            Ok(Err(_)) => "lost".to_owned(),
            Err(_) => "timeout".to_owned(),
        };
        self.note(instance, &format!("cannot start {start:?}: {reason}"));
        None
    }

    /// Records a watch that has started, and makes it the current one.
    fn record_start(
        &self,
        previous: Option<WatchPosition>,
        range: &KeyRange,
        start: RecordedStart,
    ) {
        let position = if let (Some(previous), RecordedStart::From(from)) = (previous, start) {
            WatchPosition { watch: self.recorder.resume(previous.watch, from), ..previous }
        } else {
            let may_lag = self.sim.plan.history_is_short;
            let watch = self.recorder.watch(range.clone().into(), start, may_lag);
            WatchPosition { watch, delivered_to: None }
        };
        self.progress.set(Some(position));
    }

    /// Gives up a position that has been compacted. That may only happen with a short history.
    fn start_over_after_compaction(&self, error: &Error) {
        if !self.sim.plan.history_is_short {
            self.sim.fail("watch", format!("{error}, but nothing was compacted"));
        }
        self.progress.set(None);
    }

    /// Records events until the watch ends or falls silent. Never returns once the final revision
    /// is delivered.
    async fn follow(&mut self, instance: &Instance, mut events: Events) {
        let Some(WatchPosition { watch, mut delivered_to }) = self.progress.position() else {
            return;
        };

        let reason = loop {
            let message = match timeout(SILENCE_MAX, events.recv()).await {
                Ok(Some(Ok(message))) => message,
                Ok(Some(Err(error))) => break error.to_string(),
                Ok(None) => break "lost".to_owned(),
                Err(_) => break "silent".to_owned(),
            };
            self.note(instance, &describe(&message));

            delivered_to = match &message {
                // This may be a part of the initial state, which ends with a progress message.
                WatchMessage::Batch { .. } if delivered_to.is_none() => None,
                WatchMessage::Batch { revision, .. }
                | WatchMessage::Progress(revision)
                | WatchMessage::Resync { to: revision, .. } => delivered_to.max(Some(*revision)),
            };
            self.progress.set(Some(WatchPosition { watch, delivered_to }));
            self.recorder.deliver(watch, message);

            let final_revision = self.progress.final_revision.load(Ordering::Relaxed);
            if final_revision > 0 && delivered_to >= Some(Revision(final_revision)) {
                // Returning would make `run` start another watch.
                return std::future::pending().await;
            }
        };
        self.note(instance, &format!("ends at {delivered_to:?}: {reason}"));

        // An incomplete initial state cannot be resumed.
        if delivered_to.is_none() {
            self.progress.set(None);
        }
    }

    fn note(&self, instance: &Instance, what: &str) {
        self.sim.trace.note(format!("watcher {} on n{}: {what}", self.number, instance.number));
    }
}

/// Describes a message briefly, for the trace.
fn describe(message: &WatchMessage) -> String {
    match message {
        WatchMessage::Batch { revision, changes } => {
            format!("revision {revision}, {} keys", changes.len())
        }
        other => format!("{other:?}"),
    }
}

/// Runs on the replica's node: starts a watch, reports that to `started`, and forwards its events
/// with a delay after each.
async fn forward_events(
    store: Store,
    range: KeyRange,
    start: RecordedStart,
    delay_millis: u64,
    started: oneshot::Sender<Result<(), Error>>,
    events: mpsc::UnboundedSender<Result<WatchMessage, Error>>,
) {
    let watch = store.range(range).watch().progress_interval(PROGRESS_INTERVAL).with_previous();
    let watch = match start {
        RecordedStart::From(from) => watch.from(from),
        RecordedStart::State => watch.with_initial_state(),
        RecordedStart::Now(_) => watch,
    };

    let mut watcher = match watch.start().await {
        Ok(watcher) => watcher,
        Err(error) => {
            let _ = started.send(Err(error));
            return;
        }
    };
    if started.send(Ok(())).is_err() {
        return;
    }

    while let Some(event) = watcher.next().await {
        if events.send(event.map(WatchMessage::from)).is_err() {
            return;
        }
        if delay_millis > 0 {
            sleep(Duration::from_millis(delay_millis)).await;
        }
    }
}
