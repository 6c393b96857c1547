//! Client sessions: each request of a session is applied once.
//!
//! A session stores a window of outcomes by sequence number.
//!
//! * A request whose outcome is in the window is answered with it, and not applied again.
//! * A request below the window, or of an unknown session, is answered with [`Outcome::Expired`] and
//!   not applied. Whether it was applied before is no longer known.
//! * A window spans at most [`WINDOW`] sequence numbers, and at most [`SESSIONS_MAX`] sessions are
//!   open. A session that was idle for [`IDLE_MAX`] may expire, the longest idle first. All of this
//!   depends on the log alone, so that it happens on every replica alike.
//! * A session's row is written once a batch, and its content depends only on the log up to there.
//!
//! The sender is not checked: a session's id is no secret.
//!
//! The row: `1`, lowest sequence number, time of the last request (varints), then for each outcome, in
//! order: the distance of its sequence number from the one before (at first from the lowest) as a
//! varint, and the outcome ([`Outcome::put`]).

use super::clock::ClusterTime;
use super::commands::Outcome;
use super::rows::{self, Reader, put_varint};
use super::{Batch, ReadRows, corrupt};
use crate::storage::{Result, Space};
use crate::types::{RequestId, SessionId};
use bytes::{BufMut, Bytes, BytesMut};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// Sequence numbers in a window: the most requests that a client may have in flight.
pub const WINDOW: u64 = 4_096;
/// The most sessions that are open.
pub const SESSIONS_MAX: usize = 100_000;
/// Cluster time after which an idle session may expire.
pub const IDLE_MAX: Duration = Duration::from_hours(1);
/// Sessions that expire when one opens, at most. More than one, so that a backlog shrinks; bounded, so
/// that no entry takes long.
const EXPIRED_PER_OPEN: usize = 16;

const FORMAT: u8 = 1;

#[derive(Debug, Default, PartialEq, Eq)]
struct SessionState {
    last_active: ClusterTime,
    floor: u64,
    /// Sorted by sequence; nearly always appended to.
    outcomes: VecDeque<(u64, Outcome)>,
}

/// All open sessions.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Sessions {
    open: BTreeMap<SessionId, SessionState>,
    by_idleness: BTreeSet<(ClusterTime, SessionId)>,
    /// Changed since the last flush.
    dirty: BTreeSet<SessionId>,
}

impl Sessions {
    /// Reads the sessions' rows.
    pub fn load(rows: impl Iterator<Item = Result<(Bytes, Bytes)>>) -> Result<Self> {
        let mut sessions = Self::default();
        for row in rows {
            let (key, row) = row?;
            let id = SessionId(rows::number(&key)?);
            let session = SessionState::decode(&row)?;
            sessions.by_idleness.insert((session.last_active, id));
            sessions.open.insert(id, session);
        }
        Ok(sessions)
    }

    /// Counts the open sessions.
    pub fn count(&self) -> usize {
        self.open.len()
    }

    /// Opens a session, and expires some that are idle.
    pub fn open(&mut self, id: SessionId, now: ClusterTime) {
        for _ in 0..EXPIRED_PER_OPEN {
            let Some(&(since, oldest)) = self.by_idleness.first() else { break };
            if now.since(since) < IDLE_MAX && self.open.len() < SESSIONS_MAX {
                break;
            }
            self.by_idleness.pop_first();
            self.open.remove(&oldest);
            self.dirty.insert(oldest);
        }
        self.open.insert(id, SessionState { last_active: now, ..SessionState::default() });
        self.by_idleness.insert((now, id));
        self.dirty.insert(id);
    }

    /// Returns the outcome of a request that must not be applied. A new one must be applied, and its
    /// outcome [recorded](Self::record). Drops the outcomes that the client has acknowledged.
    pub fn admit(&mut self, request: RequestId, now: ClusterTime) -> Option<Outcome> {
        let id = request.session;
        let Some(session) = self.open.get_mut(&id) else { return Some(Outcome::Expired) };
        if session.last_active != now {
            let listed = self.by_idleness.remove(&(session.last_active, id));
            assert!(listed, "an open session cannot expire");
            self.by_idleness.insert((now, id));
            session.last_active = now;
        }
        self.dirty.insert(id);
        session.raise_floor(request.lowest_unacknowledged.min(request.sequence));
        if request.sequence < session.floor {
            return Some(Outcome::Expired);
        }
        let known = session.find(request.sequence).ok()?;
        Some(session.outcomes[known].1.clone())
    }

    /// Stores the outcome of a request that was admitted.
    pub fn record(&mut self, request: RequestId, outcome: &Outcome) {
        let Some(session) = self.open.get_mut(&request.session) else { return };
        assert!(request.sequence >= session.floor, "an expired request is applied");
        let position = session.find(request.sequence).expect_err("a request is applied twice");
        session.outcomes.insert(position, (request.sequence, outcome.clone()));
        // A client that keeps to the window loses nothing here. For any other, a request that drops out
        // of the window is answered `Expired`: an unknown outcome is correct, applying it twice is not.
        session.raise_floor(request.sequence.saturating_sub(WINDOW - 1));
    }

    /// Writes the rows of the sessions that changed.
    pub fn flush(&mut self, store: &impl ReadRows, batch: &mut Batch) -> Result<()> {
        while let Some(id) = self.dirty.pop_first() {
            let key = rows::number_key(id.0);
            let old = store.get(Space::Sessions, &key)?;
            let new = self.open.get(&id).map(|session| batch.row(|out| session.encode(out)));
            if old != new {
                batch.change(Space::Sessions, key, old, new);
            }
        }
        Ok(())
    }
}

impl SessionState {
    fn raise_floor(&mut self, floor: u64) {
        self.floor = self.floor.max(floor);
        while self.outcomes.front().is_some_and(|(sequence, _)| *sequence < self.floor) {
            self.outcomes.pop_front();
        }
    }

    /// Returns the position of the outcome of `sequence`, or `Err` with the one to insert it at.
    fn find(&self, sequence: u64) -> std::result::Result<usize, usize> {
        match self.outcomes.back() {
            Some((last, _)) if *last >= sequence => {
                self.outcomes.binary_search_by_key(&sequence, |(known, _)| *known)
            }
            _ => Err(self.outcomes.len()),
        }
    }

    fn encode(&self, out: &mut BytesMut) {
        out.put_u8(FORMAT);
        put_varint(out, self.floor);
        put_varint(out, self.last_active.millis());
        let mut before = self.floor;
        for (sequence, outcome) in &self.outcomes {
            put_varint(out, sequence - before);
            outcome.put(out);
            before = *sequence;
        }
    }

    fn decode(row: &Bytes) -> Result<Self> {
        let mut reader = Reader::new("a session", row, FORMAT)?;
        let floor = reader.varint()?;
        let last_active = ClusterTime::at(reader.varint()?);
        let mut outcomes = VecDeque::new();
        let mut before = floor;
        while reader.remaining() > 0 {
            let distance = reader.varint()?;
            let out_of_order = distance == 0 && !outcomes.is_empty();
            let sequence = before.checked_add(distance).filter(|_| !out_of_order);
            before = sequence.ok_or_else(|| corrupt("a session", "sequences out of order"))?;
            outcomes.push_back((before, Outcome::take(&mut reader)?));
        }
        Ok(Self { last_active, floor, outcomes })
    }
}
