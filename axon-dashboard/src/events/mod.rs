//! The event log: what happened to the cluster and who requested it.
//!
//! The newest events are kept in memory. A background thread writes all events to a few files
//! (`store.rs`).
//!
//! * Recording waits neither for the disk nor for a reader.
//! * Ids increase by one, also across restarts.
//! * An event that a node reported is stored with its position in the node's own list, so that the
//!   monitor resumes there after a restart ([`EventLog::position`]).
//!
//! The log is only for operators: no decision about the cluster depends on it.

pub(crate) mod reported;
mod store;

use crate::report::EventPosition;
use crate::wire::{Event, Severity, millis};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::Path;
use std::time::SystemTime;
use store::{EventOrigin, EventRecord, EventStore, FILES_MAX};

/// The number of events that are kept in memory.
const IN_MEMORY_MAX: usize = 1_000;

/// The longest text that is stored, in bytes.
const TEXT_BYTES_MAX: usize = 4 << 10;

impl Event {
    /// Creates an event of the launcher at the current time. It gets its id when it is recorded.
    pub fn new(severity: Severity, kind: impl Into<String>, text: impl Into<String>) -> Self {
        Self {
            id: 0,
            t: millis(SystemTime::now()),
            severity,
            kind: kind.into(),
            node: None,
            term: None,
            text: text.into(),
            actor: "launcher".to_owned(),
            operation: None,
            is_request: false,
            exit: None,
        }
    }

    /// Sets the node that the event concerns.
    #[must_use]
    pub fn node(self, name: &(impl ToString + ?Sized)) -> Self {
        Self { node: Some(name.to_string()), ..self }
    }

    /// Sets who requested or reported the event.
    #[must_use]
    pub fn actor(self, actor: impl Into<String>) -> Self {
        Self { actor: actor.into(), ..self }
    }
}

/// Selects events; the default selects all.
#[derive(Debug, Clone, Default)]
pub struct Filter {
    /// Of these kinds; empty: of all.
    pub kinds: Vec<String>,
    /// Of this severity or a higher one.
    pub severity: Option<Severity>,
    /// About this node, or reported by it.
    pub node: Option<String>,
    /// Containing this text, ignoring case. Must be given in lower case.
    pub text: Option<String>,
    /// Not before this moment.
    pub since: Option<u64>,
    /// Not after this moment.
    pub until: Option<u64>,
    /// With a smaller id.
    pub before: Option<u64>,
}

impl Filter {
    /// Returns whether the filter selects `event`.
    pub fn accepts(&self, event: &Event) -> bool {
        let is_about = |node: &String| event.node.as_ref() == Some(node) || event.actor == *node;

        (self.kinds.is_empty() || self.kinds.contains(&event.kind))
            && self.severity.is_none_or(|least| event.severity >= least)
            && self.node.as_ref().is_none_or(is_about)
            && self.text.as_ref().is_none_or(|text| event.text.to_lowercase().contains(text))
            && self.since.is_none_or(|since| event.t >= since)
            && self.until.is_none_or(|until| event.t <= until)
            && self.before.is_none_or(|before| event.id < before)
    }
}

/// The event log. The default one is in memory only.
#[derive(Debug, Default)]
pub struct EventLog {
    recent: Mutex<CachedEvents>,
    store: Option<EventStore>,
}

/// The part of the log that is in memory.
#[derive(Debug, Default)]
struct CachedEvents {
    last_id: u64,
    /// The newest events, oldest first.
    events: VecDeque<Event>,
    /// Whether older events were evicted, and are only on disk.
    has_evicted: bool,
    /// How far the list of each node was read, by its name.
    positions: BTreeMap<String, EventPosition>,
}

impl CachedEvents {
    fn push(&mut self, record: EventRecord) {
        self.last_id = self.last_id.max(record.event.id);
        if let Some(origin) = record.source {
            self.advance(origin);
        }

        self.events.push_back(record.event);
        if self.events.len() > IN_MEMORY_MAX {
            self.events.pop_front();
            self.has_evicted = true;
        }
    }

    /// Notes that a node's list was read up to `origin`.
    fn advance(&mut self, origin: EventOrigin) {
        self.positions.insert(origin.node, (origin.boot, origin.seq));
    }
}

impl EventLog {
    /// Opens the log in `directory`, with the events of earlier runs.
    pub fn open(directory: &Path) -> io::Result<Self> {
        let store = EventStore::open(directory)?;

        // The oldest file has the highest number.
        let mut recent = CachedEvents::default();
        for number in (0..FILES_MAX).rev() {
            for record in store.read(number)? {
                recent.push(record);
            }
        }
        Ok(Self { recent: Mutex::new(recent), store: Some(store) })
    }

    /// Records an event.
    ///
    /// Never waits for the disk or a reader, and never fails: an event that cannot be written stays
    /// in memory, and a warning is logged.
    pub fn record(&self, event: Event) {
        self.append(event, None);
    }

    /// Records an event from a node's own list.
    fn record_reported(&self, event: Event, origin: EventOrigin) {
        self.append(event, Some(origin));
    }

    fn append(&self, mut event: Event, origin: Option<EventOrigin>) {
        event.text.truncate(event.text.floor_char_boundary(TEXT_BYTES_MAX));

        // The event is queued under the lock, so that the files are in the order of the ids.
        let mut recent = self.recent.lock();
        event.id = recent.last_id + 1;
        let record = EventRecord { event, source: origin };
        if let Some(store) = &self.store {
            store.write(&record);
        }
        recent.push(record);
    }

    /// Returns up to `limit` events that `filter` selects, newest first. May block on the disk.
    pub fn find(&self, filter: &Filter, limit: usize) -> io::Result<Vec<Event>> {
        let recent = self.recent.lock();
        let selected = recent.events.iter().rev().filter(|event| filter.accepts(event));
        let mut found: Vec<Event> = selected.take(limit).cloned().collect();
        let mut oldest_seen = recent.events.front().map_or(u64::MAX, |event| event.id);
        let has_evicted = recent.has_evicted;
        drop(recent);

        let store = match &self.store {
            Some(store) if has_evicted => store,
            _ => return Ok(found),
        };
        for number in 0..FILES_MAX {
            if found.len() >= limit {
                break;
            }
            for EventRecord { event, .. } in store.read(number)?.into_iter().rev() {
                // The files also have the events in memory, and a file that is rotated meanwhile is
                // read twice.
                if event.id >= oldest_seen {
                    continue;
                }
                oldest_seen = event.id;
                if filter.accepts(&event) {
                    found.push(event);
                }
            }
        }

        found.truncate(limit);
        Ok(found)
    }

    /// Returns up to `limit` of the newest events in memory with an id above `after`, oldest first.
    pub fn latest(&self, after: u64, limit: usize) -> Vec<Event> {
        let recent = self.recent.lock();
        let newest = recent.events.iter().rev().take_while(|event| event.id > after).take(limit);
        let mut latest: Vec<Event> = newest.cloned().collect();
        latest.reverse();
        latest
    }

    /// Returns how far the list of `node` was read.
    pub(crate) fn position(&self, node: &str) -> Option<EventPosition> {
        self.recent.lock().positions.get(node).copied()
    }

    /// Moves a node's position past an event without recording the event.
    fn skip(&self, origin: EventOrigin) {
        self.recent.lock().advance(origin);
    }

    /// Returns whether an event in memory matches.
    fn any(&self, matches: impl FnMut(&Event) -> bool) -> bool {
        self.recent.lock().events.iter().rev().any(matches)
    }

    /// Returns the times of the events in memory that match.
    fn times_of(&self, matches: impl FnMut(&&Event) -> bool) -> Vec<u64> {
        self.recent.lock().events.iter().filter(matches).map(|event| event.t).collect()
    }

    /// Waits until all events are on disk, for 2 s at most.
    pub fn flush(&self) {
        if let Some(store) = &self.store {
            store.flush();
        }
    }
}

#[cfg(test)]
mod tests;
