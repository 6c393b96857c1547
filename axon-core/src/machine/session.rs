//! Client sessions: each request of a session is applied once.
//!
//! A session stores a window of outcomes by sequence number.
//!
//! * A request whose outcome is in the window is answered with it, and not applied again. Only
//!   one that exceeded its allowance is tried again, if it comes with a higher one.
//! * A request below the window, or of an unknown session, is answered with [`Outcome::Expired`] and
//!   not applied. Whether it was applied before is no longer known.
//! * A window spans at most [`SessionId::window`] sequence numbers, and at most [`SESSIONS_MAX`]
//!   sessions of replicas are open.
//! * A session that was idle for [`IDLE_MAX`] may expire, the longest idle first. All of this
//!   depends on the log alone, so that it happens on every replica alike.
//! * Clients of servers are not trusted to acknowledge outcomes. So their sessions are bounded by [weight](weight), each
//!   and together, and never displace those of replicas. When they are too heavy together, the user
//!   who has the most loses its longest idle session.
//! * A session's row is written once a batch, and its content depends only on the log up to there.
//!
//! The sender is not checked here: a server derives the id of a client's session from its user.
//!
//! The row: `1`, lowest sequence number, time of the last request (varints), then for each outcome, in
//! order: the distance of its sequence number from the one before (at first from the lowest) as a
//! varint, and the outcome ([`Outcome::put`]). The row of a user's session begins with `2` and the
//! name after its length instead.

use super::clock::ClusterTime;
use super::commands::{OpOutcome, Outcome};
use super::rows::{self, Reader, put_varint};
use super::{Batch, ReadRows, corrupt};
use crate::storage::{Result, Space};
use crate::types::{RequestId, SessionId};
use bytes::{BufMut, Bytes, BytesMut};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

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
/// The format of a session that belongs to a user.
const FORMAT_WITH_USER: u8 = 2;

#[derive(Debug, Default, PartialEq, Eq)]
struct SessionState {
    /// Who has opened it; empty if that was no user.
    user: Bytes,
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

    match outcome {
        Outcome::Txn(done) => count(&done.results).max(1),
        Outcome::QuotaExceeded(exceeded) => 1 + exceeded.prefix.len() as u64 / 64,
        _ => 1,
    }
}

/// The sessions of the clients of one user. There is at least one.
#[derive(Debug, Default, PartialEq, Eq)]
struct Share {
    weight: u64,
    by_idleness: BTreeSet<(ClusterTime, SessionId)>,
}

/// All open sessions.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Sessions {
    open: BTreeMap<SessionId, SessionState>,
    /// Those of replicas, and those of clients.
    by_idleness: [BTreeSet<(ClusterTime, SessionId)>; 2],
    by_user: BTreeMap<Bytes, Share>,
    clients_weight: u64,
    /// Changed since the last flush.
    dirty: BTreeSet<SessionId>,
}

impl Sessions {
    /// Adds the session of a row.
    pub(super) fn load(&mut self, key: &[u8], row: &Bytes) -> Result<()> {
        self.insert(SessionId(rows::number(key)?), SessionState::decode(row)?);
        Ok(())
    }

    /// Counts the open sessions.
    pub fn count(&self) -> usize {
        self.open.len()
    }

    /// Opens a session of `user`, unless it is open, and expires some of its kind that are idle.
    pub fn open(&mut self, id: SessionId, user: Bytes, now: ClusterTime) {
        if self.open.contains_key(&id) {
            return;
        }

        for _ in 0..EXPIRED_PER_OPEN {
            let kind = self.kind(id);
            let Some(&(since, oldest)) = kind.first() else { break };

            let has_too_many = !id.is_of_client() && kind.len() >= SESSIONS_MAX;
            if now.since(since) < IDLE_MAX && !has_too_many {
                break;
            }
            self.expire(oldest);
        }

        self.insert(id, SessionState { user, last_active: now, ..SessionState::default() });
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
        let Some(session) = self.open.get(&id) else { return Some(Outcome::Expired) };
        if session.last_active != now {
            let session = self.remove(id);
            self.insert(id, SessionState { last_active: now, ..session });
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
            let window = request.session.window();
            session.raise_floor(request.sequence.saturating_sub(window - 1));
            while request.session.is_of_client() && session.weight > window {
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

        if id.is_of_client() {
            let share = self.by_user.entry(session.user.clone()).or_default();
            share.by_idleness.insert((session.last_active, id));
            share.weight += SESSION_WEIGHT + session.weight;
            self.clients_weight += SESSION_WEIGHT + session.weight;
        }
        self.open.insert(id, session);
    }

    fn remove(&mut self, id: SessionId) -> SessionState {
        let session = self.open.remove(&id).expect("a listed session is open");
        self.kind(id).remove(&(session.last_active, id));

        if id.is_of_client() {
            let share = self.by_user.get_mut(&session.user).expect("its user has a share");
            share.by_idleness.remove(&(session.last_active, id));
            share.weight -= SESSION_WEIGHT + session.weight;
            self.clients_weight -= SESSION_WEIGHT + session.weight;

            if share.by_idleness.is_empty() {
                self.by_user.remove(&session.user);
            }
        }
        session
    }

    /// Changes the outcomes of a session, if it is open.
    fn change<T>(
        &mut self,
        id: SessionId,
        change: impl FnOnce(&mut SessionState) -> T,
    ) -> Option<T> {
        let session = self.open.get_mut(&id)?;
        let weight_before = session.weight;
        let result = change(session);

        if id.is_of_client() {
            let share = self.by_user.get_mut(&session.user).expect("its user has a share");
            share.weight = share.weight + session.weight - weight_before;
            self.clients_weight = self.clients_weight + session.weight - weight_before;
        }
        Some(result)
    }

    fn expire(&mut self, id: SessionId) {
        self.remove(id);
        self.dirty.insert(id);
    }

    fn bound_clients(&mut self) {
        while self.clients_weight > CLIENTS_WEIGHT_MAX {
            let heaviest = self.by_user.values().max_by_key(|share| share.weight);
            let idlest = heaviest.and_then(|share| share.by_idleness.first());
            let (_, id) = *idlest.expect("the weight belongs to sessions");
            self.expire(id);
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
        if self.user.is_empty() {
            out.put_u8(FORMAT);
        } else {
            out.put_u8(FORMAT_WITH_USER);
            put_varint(out, self.user.len() as u64);
            out.put_slice(&self.user);
        }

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
        let has_user = row.first() == Some(&FORMAT_WITH_USER);
        let format = if has_user { FORMAT_WITH_USER } else { FORMAT };
        let mut reader = Reader::new("a session", row, format)?;

        let user_len = if has_user { reader.varint()? } else { 0 };
        let user = Bytes::copy_from_slice(&reader.bytes(user_len)?);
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
        Ok(Self { user, last_active, floor, outcomes, weight })
    }
}
