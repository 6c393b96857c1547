//! Client sessions: each request of a session is applied once.
//!
//! A session stores a window of outcomes by sequence number.
//!
//! * A request whose outcome is in the window is answered with it, and not applied again. Only
//!   one that exceeded its allowance is tried again, if it comes with a higher one.
//! * A request below the window, or of an unknown session, is answered with [`Outcome::Expired`] and
//!   not applied. Whether it was applied before is no longer known.
//! * A window spans at most [`WINDOW`] sequence numbers, and at most [`SESSIONS_MAX`] sessions of replicas are
//!   open. A session that was idle for [`IDLE_MAX`] may expire, the longest idle first. All of this
//!   depends on the log alone, so that it happens on every replica alike.
//! * Clients of servers are not trusted to acknowledge outcomes. So their sessions are bounded by [weight](weight), each
//!   and together, and never displace those of replicas.
//! * A session's row is written once a batch, and its content depends only on the log up to there.
//!
//! The sender is not checked here: a server derives the id of a client's session from its user.
//!
//! The row: `1`, lowest sequence number, time of the last request (varints), then for each outcome, in
//! order: the distance of its sequence number from the one before (at first from the lowest) as a
//! varint, and the outcome ([`Outcome::put`]).

use super::clock::ClusterTime;
use super::commands::{OpOutcome, Outcome};
use super::rows::{self, Reader, put_varint};
use super::{Batch, ReadRows, corrupt};
use crate::storage::{Result, Space};
use crate::types::{RequestId, SessionId};
use bytes::{BufMut, Bytes, BytesMut};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// Sequence numbers in a window: the most requests that a client may have in flight.
pub const WINDOW: u64 = SessionId::WINDOW;
/// The most sessions of replicas that are open.
pub const SESSIONS_MAX: usize = 100_000;
/// The most weight of all sessions of clients: about 50 MB.
pub const CLIENTS_WEIGHT_MAX: u64 = 400_000;
/// The weight of a client's session without outcomes.
const SESSION_WEIGHT: u64 = 4;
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
    /// The sum of their [weights](weight).
    weight: u64,
}

/// Returns about how much memory an outcome takes: 1, or the number of a transaction's operations.
fn weight(outcome: &Outcome) -> u64 {
    fn count(results: &[OpOutcome]) -> u64 {
        let inner = |result: &OpOutcome| match result {
            OpOutcome::Txn { results, .. } => count(results),
            _ => 0,
        };
        results.len() as u64 + results.iter().map(inner).sum::<u64>()
    }
    if let Outcome::Txn(done) = outcome { count(&done.results).max(1) } else { 1 }
}

/// All open sessions.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Sessions {
    open: BTreeMap<SessionId, SessionState>,
    /// Those of replicas, and those of clients.
    by_idleness: [BTreeSet<(ClusterTime, SessionId)>; 2],
    clients_weight: u64,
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
            sessions.insert(id, SessionState::decode(&row)?);
        }
        Ok(sessions)
    }

    /// Counts the open sessions.
    pub fn count(&self) -> usize {
        self.open.len()
    }

    /// Opens a session, unless it is open, and expires some of its kind that are idle.
    pub fn open(&mut self, id: SessionId, now: ClusterTime) {
        if self.open.contains_key(&id) {
            return;
        }
        for _ in 0..EXPIRED_PER_OPEN {
            let kind = self.kind(id);
            let Some(&(since, oldest)) = kind.first() else { break };
            if now.since(since) < IDLE_MAX && kind.len() < SESSIONS_MAX {
                break;
            }
            self.expire(oldest);
        }
        self.insert(id, SessionState { last_active: now, ..SessionState::default() });
        self.dirty.insert(id);
        self.bound_clients();
    }

    /// Returns the outcome of a request that must not be applied. A new one must be applied, and its
    /// outcome [recorded](Self::record). Drops the outcomes that the client has acknowledged.
    pub fn admit(
        &mut self,
        request: RequestId,
        allowance: u64,
        now: ClusterTime,
    ) -> Option<Outcome> {
        let id = request.session;
        let Some(session) = self.open.get_mut(&id) else { return Some(Outcome::Expired) };
        let since = std::mem::replace(&mut session.last_active, now);
        if since != now {
            assert!(self.kind(id).remove(&(since, id)), "an open session cannot expire");
            self.kind(id).insert((now, id));
        }
        self.dirty.insert(id);

        self.change(id, |session| {
            session.raise_floor(request.lowest_unacknowledged.min(request.sequence));
            if request.sequence < session.floor {
                return Some(Outcome::Expired);
            }

            let known = session.find(request.sequence).ok()?;
            if let (_, outcome @ Outcome::OverBudget(tried)) = &session.outcomes[known]
                && allowance > tried.allowance
            {
                session.weight -= weight(outcome);
                session.outcomes.remove(known);
                return None;
            }
            Some(session.outcomes[known].1.clone())
        })?
    }

    /// Stores the outcome of a request that was admitted.
    pub fn record(&mut self, request: RequestId, outcome: &Outcome) {
        self.change(request.session, |session| {
            assert!(request.sequence >= session.floor, "an expired request is applied");
            let position = session.find(request.sequence).expect_err("a request is applied twice");
            session.outcomes.insert(position, (request.sequence, outcome.clone()));
            session.weight += weight(outcome);
            // A client that keeps to the window loses nothing here. For any other, a request that drops out
            // of the window is answered `Expired`: an unknown outcome is correct, applying it twice is not.
            session.raise_floor(request.sequence.saturating_sub(WINDOW - 1));
            while request.session.is_of_client() && session.weight > WINDOW {
                // It is not the last outcome, so its number is not the highest possible one.
                session.raise_floor(session.outcomes[0].0 + 1);
            }
        });
        self.bound_clients();
    }

    /// Returns the sessions of the same kind as `id`, the longest idle first.
    fn kind(&mut self, id: SessionId) -> &mut BTreeSet<(ClusterTime, SessionId)> {
        &mut self.by_idleness[usize::from(id.is_of_client())]
    }

    fn insert(&mut self, id: SessionId, session: SessionState) {
        self.kind(id).insert((session.last_active, id));
        self.clients_weight += session.client_weight(id);
        self.open.insert(id, session);
    }

    fn change<T>(
        &mut self,
        id: SessionId,
        change: impl FnOnce(&mut SessionState) -> T,
    ) -> Option<T> {
        let session = self.open.get_mut(&id)?;
        self.clients_weight -= session.client_weight(id);
        let result = change(session);
        self.clients_weight += session.client_weight(id);
        Some(result)
    }

    fn expire(&mut self, id: SessionId) {
        let session = self.open.remove(&id).expect("a listed session is open");
        self.kind(id).remove(&(session.last_active, id));
        self.clients_weight -= session.client_weight(id);
        self.dirty.insert(id);
    }

    fn bound_clients(&mut self) {
        while self.clients_weight > CLIENTS_WEIGHT_MAX {
            let [_, clients] = &self.by_idleness;
            self.expire(clients.first().expect("the weight belongs to sessions").1);
        }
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
        let floor = self.floor;
        while let Some((_, outcome)) = self.outcomes.pop_front_if(|(sequence, _)| *sequence < floor)
        {
            self.weight -= weight(&outcome);
        }
    }

    fn client_weight(&self, id: SessionId) -> u64 {
        if id.is_of_client() { SESSION_WEIGHT + self.weight } else { 0 }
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
        let weight = outcomes.iter().map(|(_, outcome)| weight(outcome)).sum();
        Ok(Self { last_active, floor, outcomes, weight })
    }
}
