//! The event log: what happened to the cluster and who requested it.
//!
//! The newest events are in memory, all of them in a few files (`store.rs`) that a thread of its own writes.
//!
//! * Recording waits neither for the disk nor for a reader.
//! * Ids grow by one, also over restarts.
//! * An event of a node is stored with its position in the node's own list, so that the monitor continues
//!   there after a restart ([`EventLog::position`]).
//!
//! Nothing depends on the content of the log.

pub(crate) mod reported;
mod store;

use crate::wire::{Event, Severity, millis};
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::Path;
use std::time::SystemTime;
use store::{EventStore, FILES_MAX, Record, Source};

/// Events in memory.
const IN_MEMORY_MAX: usize = 1_000;

/// The longest text that is stored, in bytes.
const TEXT_BYTES_MAX: usize = 4 << 10;

impl Event {
    /// An event of the launcher, now. It gets its number when it is recorded.
    pub fn new(severity: Severity, kind: impl Into<String>, text: impl Into<String>) -> Self {
        let (kind, text, actor) = (kind.into(), text.into(), "launcher".to_owned());
        let (t, node, term, exit) = (millis(SystemTime::now()), None, None, None);
        Self { id: 0, t, severity, kind, node, term, text, actor, exit }
    }

    /// Sets the node that it concerns.
    #[must_use]
    pub fn node(self, name: &(impl ToString + ?Sized)) -> Self {
        Self { node: Some(name.to_string()), ..self }
    }

    /// Sets who requested or reported it.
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
    /// With this text in lower case, ignoring case.
    pub text: Option<String>,
    /// Not before this moment.
    pub since: Option<u64>,
    /// Not after this moment.
    pub until: Option<u64>,
    /// With a smaller number.
    pub before: Option<u64>,
}

impl Filter {
    /// Returns whether it selects `event`.
    pub fn accepts(&self, event: &Event) -> bool {
        let about = |node: &String| event.node.as_ref() == Some(node) || event.actor == *node;
        (self.kinds.is_empty() || self.kinds.contains(&event.kind))
            && self.severity.is_none_or(|least| event.severity >= least)
            && self.node.as_ref().is_none_or(about)
            && self.text.as_ref().is_none_or(|text| event.text.to_lowercase().contains(text))
            && self.since.is_none_or(|since| event.t >= since)
            && self.until.is_none_or(|until| event.t <= until)
            && self.before.is_none_or(|before| event.id < before)
    }
}

/// The event log. The default one is in memory only.
#[derive(Debug, Default)]
pub struct EventLog {
    recent: Mutex<Recent>,
    store: Option<EventStore>,
}

#[derive(Debug, Default)]
struct Recent {
    last: u64,
    newest: VecDeque<Event>,
    /// Whether there are older events on disk.
    older: bool,
    positions: BTreeMap<String, (u64, u64)>,
}

impl Recent {
    fn push(&mut self, record: Record) {
        self.last = self.last.max(record.event.id);
        if let Some(Source { node, boot, seq }) = record.source {
            self.positions.insert(node, (boot, seq));
        }
        self.newest.push_back(record.event);
        if self.newest.len() > IN_MEMORY_MAX {
            self.newest.pop_front();
            self.older = true;
        }
    }
}

impl EventLog {
    /// Opens the log in `directory`, with the events of earlier runs.
    pub fn open(directory: &Path) -> io::Result<Self> {
        let store = EventStore::open(directory)?;
        let mut recent = Recent::default();
        for number in (0..FILES_MAX).rev() {
            store.read(number)?.into_iter().for_each(|record| recent.push(record));
        }
        Ok(Self { recent: Mutex::new(recent), store: Some(store) })
    }

    /// Records an event. Never waits for the disk or a reader, and never fails: an event that cannot be written
    /// stays in memory, with a warning in the log.
    pub fn record(&self, event: Event) {
        self.append(event, None);
    }

    /// Records an event of a node's own list.
    fn record_reported(&self, event: Event, source: Source) {
        self.append(event, Some(source));
    }

    fn append(&self, mut event: Event, source: Option<Source>) {
        event.text.truncate(event.text.floor_char_boundary(TEXT_BYTES_MAX));
        let mut recent = self.lock();
        event.id = recent.last + 1;
        let record = Record { event, source };
        self.store.iter().for_each(|store| store.write(&record));
        recent.push(record);
    }

    /// Returns up to `limit` events that `filter` selects, newest first. May read files, and block.
    pub fn find(&self, filter: &Filter, limit: usize) -> io::Result<Vec<Event>> {
        let (mut found, mut before, files) = {
            let recent = self.lock();
            let newest = recent.newest.iter().rev().filter(|event| filter.accepts(event));
            let oldest = recent.newest.front().map_or(u64::MAX, |event| event.id);
            let files = if recent.older { FILES_MAX } else { 0 };
            (newest.take(limit).cloned().collect::<Vec<_>>(), oldest, files)
        };
        for number in 0..files {
            let Some(store) = self.store.as_ref().filter(|_| found.len() < limit) else { break };
            for Record { event, .. } in store.read(number)?.into_iter().rev() {
                // A file that is rotated meanwhile is read twice; the ids tell.
                if event.id < before {
                    before = event.id;
                    found.extend(Some(event).filter(|event| filter.accepts(event)));
                }
            }
        }
        found.truncate(limit);
        Ok(found)
    }

    /// Returns up to `limit` of the newest events in memory with an id above `after`, oldest first.
    pub fn latest(&self, after: u64, limit: usize) -> Vec<Event> {
        let recent = self.lock();
        let newest = recent.newest.iter().rev().take_while(|event| event.id > after).take(limit);
        let mut latest: Vec<Event> = newest.cloned().collect();
        latest.reverse();
        latest
    }

    /// Returns how far a node's own list was read: the node's boot id, and the last sequence number.
    pub(crate) fn position(&self, node: &str) -> Option<(u64, u64)> {
        self.lock().positions.get(node).copied()
    }

    /// Moves the position behind an event that is not recorded.
    fn skip(&self, Source { node, boot, seq }: Source) {
        self.lock().positions.insert(node, (boot, seq));
    }

    /// Returns whether an event in memory matches.
    fn any(&self, matches: impl FnMut(&Event) -> bool) -> bool {
        self.lock().newest.iter().rev().any(matches)
    }

    /// Waits until all events are on disk, for 2 s at most.
    pub fn flush(&self) {
        self.store.iter().for_each(EventStore::flush);
    }

    fn lock(&self) -> MutexGuard<'_, Recent> {
        self.recent.lock()
    }
}

#[cfg(test)]
mod tests;
