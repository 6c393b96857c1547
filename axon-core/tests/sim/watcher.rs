//! Watchers: each follows some keys for the whole run and resumes on another replica when it loses its own.

use crate::record::Record;
use crate::world::{Instance, World};
use axon_core::internals::Rng;
use axon_core::internals::runtime::{self, simulation};
use axon_core::{Error, KeyRange, Revision, Store};
use axon_testkit::history::{Start, WatchId, WatchMessage};
use futures_util::StreamExt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::mpsc;

/// How often an idle watch reports its progress.
const PROGRESS: Duration = Duration::from_millis(150);
/// The time limit for starting a watch.
const START_DEADLINE: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_millis(40);
/// How long a watch may deliver nothing before the watcher tries another replica.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// The current watch and how far it has delivered.
#[derive(Debug, Clone, Copy)]
struct Position {
    watch: WatchId,
    /// `None` until the first event that determines it.
    delivered_to: Option<Revision>,
}

pub struct Watcher {
    pub world: Arc<World>,
    pub record: Record,
    pub number: u64,
    pub rng: Rng,
    pub progress: Arc<Progress>,
}

/// The progress of a watcher, for others to wait on.
#[derive(Default)]
pub struct Progress {
    position: Mutex<Option<Position>>,
    /// The last revision that watchers wait for at the end; 0 until it is known.
    pub wanted: AtomicU64,
}

impl Progress {
    fn position(&self) -> Option<Position> {
        *self.position.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set(&self, position: Option<Position>) {
        *self.position.lock().unwrap_or_else(PoisonError::into_inner) = position;
    }

    /// Returns the watch if it has delivered everything up to `revision`.
    pub fn reached(&self, revision: Revision) -> Option<WatchId> {
        self.position()
            .filter(|position| position.delivered_to >= Some(revision))
            .map(|position| position.watch)
    }

    /// Returns the last delivered revision, for messages.
    pub fn delivered_to(&self) -> Option<u64> {
        self.position()?.delivered_to.map(|revision| revision.0)
    }
}

type Events = mpsc::UnboundedReceiver<Result<WatchMessage, Error>>;

impl Watcher {
    pub async fn run(mut self) {
        let range = if self.rng.once_in(2) {
            KeyRange::prefix("k/")
        } else {
            KeyRange::key(crate::client::key(self.rng.below(self.world.plan.keys)))
        };
        while !self.world.has_failed() {
            let instances = self.world.running();
            if instances.is_empty() {
                tokio::time::sleep(RETRY).await;
                continue;
            }
            let instance = &instances[self.rng.below(instances.len() as u64) as usize];
            match self.begin(instance, &range).await {
                Some(events) => self.follow(instance, events).await,
                None => tokio::time::sleep(RETRY).await,
            }
        }
    }

    /// Starts a watch on `instance`: resumes the previous one, or creates a new one.
    async fn begin(&mut self, instance: &Instance, range: &KeyRange) -> Option<Events> {
        let resumed = self
            .progress
            .position()
            .and_then(|position| Some((position.watch, position.delivered_to?)));
        let start = match resumed {
            Some((_, delivered_to)) => Start::From(delivered_to.next()),
            None => match self.rng.below(2) {
                0 => Start::State,
                _ => Start::Now(self.world.trace.moment()),
            },
        };
        let delay_millis = if self.rng.once_in(3) { self.rng.below(60) } else { 0 };
        let (store, range_wanted) = (instance.cluster.store(), range.clone());
        let (events, received) = mpsc::unbounded_channel();
        let (started, answer) = tokio::sync::oneshot::channel();
        let watching = watch(store, range_wanted, start, delay_millis, started, events);
        simulation::on_node(instance.node, async { drop(runtime::spawn(watching)) }).await;
        let reason = match tokio::time::timeout(START_DEADLINE, answer).await {
            Ok(Ok(Ok(()))) => {
                let may_lag = self.world.plan.history_is_short;
                let watch = match (resumed, start) {
                    (Some((earlier, _)), Start::From(from)) => self.record.resume(earlier, from),
                    _ => self.record.watch(range.clone().into(), start, may_lag),
                };
                let delivered_to = resumed.map(|(_, delivered_to)| delivered_to);
                self.progress.set(Some(Position { watch, delivered_to }));
                self.note(instance, &format!("starts {start:?}"));
                return Some(received);
            }
            Ok(Ok(Err(error))) => {
                if matches!(error, Error::Compacted { .. }) {
                    if !self.world.plan.history_is_short {
                        self.world.fail("watch", format!("{error}, but nothing was compacted"));
                    }
                    self.progress.set(None);
                }
                error.to_string()
            }
            Ok(Err(_)) => "lost".to_owned(),
            Err(_) => "timeout".to_owned(),
        };
        self.note(instance, &format!("cannot start {start:?}: {reason}"));
        None
    }

    /// Reads events until the replica is lost or silent.
    async fn follow(&mut self, instance: &Instance, mut events: Events) {
        let Some(Position { watch, mut delivered_to }) = self.progress.position() else { return };
        let mut has_state = delivered_to.is_some();
        loop {
            let event = tokio::time::timeout(SILENCE_MAX, events.recv()).await;
            let Ok(Some(Ok(message))) = event else {
                let reason = match event {
                    Err(_) => "silent".to_owned(),
                    Ok(Some(Err(error))) => error.to_string(),
                    _ => "lost".to_owned(),
                };
                self.note(instance, &format!("ends at {delivered_to:?}: {reason}"));
                // An incomplete initial state cannot be resumed.
                if !has_state {
                    self.progress.set(None);
                }
                return;
            };
            self.note(instance, &short(&message));
            let (revision, is_complete) = match &message {
                WatchMessage::Batch { revision, .. } => (*revision, false),
                WatchMessage::Progress(revision) => (*revision, true),
                WatchMessage::Resync { to, .. } => (*to, true),
            };
            has_state |= is_complete;
            if has_state {
                delivered_to = delivered_to.max(Some(revision));
                self.progress.set(Some(Position { watch, delivered_to }));
            }
            self.record.deliver(watch, message);
            let wanted = self.progress.wanted.load(Ordering::Relaxed);
            if wanted > 0 && delivered_to >= Some(Revision(wanted)) {
                return std::future::pending().await;
            }
        }
    }

    fn note(&self, instance: &Instance, what: &str) {
        self.world.trace.note(format!("watcher {} on n{}: {what}", self.number, instance.number));
    }
}

fn short(message: &WatchMessage) -> String {
    match message {
        WatchMessage::Batch { revision, changes } => {
            format!("revision {revision}, {} keys", changes.len())
        }
        other => format!("{other:?}"),
    }
}

/// The part of a watcher that runs on the replica.
async fn watch(
    store: Store,
    range: KeyRange,
    start: Start,
    delay_millis: u64,
    started: tokio::sync::oneshot::Sender<Result<(), Error>>,
    events: mpsc::UnboundedSender<Result<WatchMessage, Error>>,
) {
    let watch = store.range(range).watch().progress_interval(PROGRESS).with_previous();
    let watch = match start {
        Start::From(from) => watch.from(from),
        Start::State => watch.with_initial_state(),
        Start::Now(_) => watch,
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
            tokio::time::sleep(Duration::from_millis(delay_millis)).await;
        }
    }
}
