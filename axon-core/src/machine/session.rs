//! Client sessions: each request of a session is applied exactly once (Raft thesis, section 6.3).
//!
//! A session stores a window of outcomes by sequence number.
//!
//! * A request whose outcome is in the window gets that outcome, and is not applied again. The
//!   exception is a request that exceeded its cost limit, and is retried with a higher one.
//! * A request below the window, or of an unknown session, gets [`Outcome::Expired`] and is not
//!   applied. Whether it was applied before is no longer known.
//! * A window spans at most [`window`] sequence numbers, and at most [`SESSIONS_MAX`] sessions of
//!   replicas are open.
//! * A session that was idle for [`IDLE_MAX`] may expire, the longest idle first. Expiry depends on
//!   the log alone, so it is the same on every replica.
//! * Clients of servers are not trusted to acknowledge outcomes. So their sessions are bounded by
//!   [weight](weight), each and together, and never displace those of replicas. When they are too
//!   heavy together, the user who has the most loses the session that was idle longest.
//! * A session's row is written once per apply batch, and its content depends only on the log up to
//!   there.
//!
//! The sender is not checked here: a server derives the id of a client's session from its user.
//!
//! The row of a session, with numbers as varints:
//!
//! ```text
//! 2 | length of the user's name | name
//! lowest sequence number | time of the last request
//! for each outcome: distance from the previous (or the lowest) sequence number | outcome
//! ```

use super::clock::ClusterTime;
use super::commands::{OpOutcome, Outcome};
use super::metadata::VERSION_2;
use super::rows::{self, RowReader, put_varint};
use super::{Metadata, ReadRows, WriteBatch, corrupt};
use crate::error::Rejection;
use crate::storage::{Result, Table};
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
/// The bytes of a quota's prefix that weigh as much as a small outcome.
const PREFIX_BYTES_PER_WEIGHT: usize = 64;
/// Cluster time after which an idle session may expire.
pub const IDLE_MAX: Duration = Duration::from_hours(1);
/// The most sessions that expire when one opens. It is more than one so that a backlog shrinks, and
/// bounded so that no entry takes long.
const EXPIRED_PER_OPEN: usize = 16;

const FORMAT: u8 = 2;

#[derive(Debug, Default, PartialEq, Eq)]
struct SessionState {
    /// The user who has opened it; empty if there was none.
    user: Bytes,
    last_active: ClusterTime,
    /// The lowest sequence number of the window. Requests below it have expired.
    floor: u64,
    /// Sorted by sequence number; nearly always appended to.
    outcomes: VecDeque<StoredOutcome>,
    /// The sum of the [weights](weight) of the outcomes.
    weight: u64,
}

#[derive(Debug, PartialEq, Eq)]
struct StoredOutcome {
    sequence: u64,
    outcome: Outcome,
}

/// Sessions with the time of their last request, the longest idle first.
type ByIdleness = BTreeSet<(ClusterTime, SessionId)>;

/// Returns the widest span of sequence numbers whose outcomes a session stores.
const fn window(id: SessionId) -> u64 {
    if id.is_of_client() { SessionId::CLIENT_WINDOW } else { SessionId::WINDOW }
}

/// Estimates the memory of an outcome, in units of a small one. A transaction weighs the number of
/// its operations, and an exceeded quota more if its prefix is long.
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
        Outcome::Rejected(Rejection::QuotaExceeded { prefix, .. }) => {
            1 + (prefix.len() / PREFIX_BYTES_PER_WEIGHT) as u64
        }
        _ => 1,
    }
}

/// The sessions of the clients of one user. There is at least one.
#[derive(Debug, Default, PartialEq, Eq)]
struct Share {
    weight: u64,
    by_idleness: ByIdleness,
}

/// All open sessions.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Sessions {
    open: BTreeMap<SessionId, SessionState>,
    of_replicas: ByIdleness,
    of_clients: ByIdleness,
    /// The sessions of clients again, for each user.
    by_user: BTreeMap<Bytes, Share>,
    /// The sum of the weights of all shares.
    clients_weight: u64,
    /// Changed since the last flush.
    dirty: BTreeSet<SessionId>,
}

impl Sessions {
    /// Adds the session of a row.
    pub(super) fn load(&mut self, key: &[u8], row: &Bytes) -> Result<()> {
        self.insert(SessionId(rows::decode_number(key)?), SessionState::decode(row)?);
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
            let kind = self.same_kind(id);
            let Some(&(since, oldest)) = kind.first() else { break };

            let has_too_many = !id.is_of_client() && kind.len() >= SESSIONS_MAX;
            if now.since(since) < IDLE_MAX && !has_too_many {
                break;
            }
            self.expire(oldest);
        }

        self.insert(id, SessionState { user, last_active: now, ..SessionState::default() });
        self.dirty.insert(id);
        self.evict_clients();
    }

    /// Looks up a request, and drops the outcomes that it acknowledges.
    ///
    /// Returns its outcome if it must not be applied. Otherwise the caller must apply it, and
    /// [record](Self::record) its outcome.
    pub fn admit(
        &mut self,
        request: RequestId,
        cost_limit: u64,
        now: ClusterTime,
    ) -> Option<Outcome> {
        let id = request.session;
        let Some(session) = self.open.get(&id) else { return Some(Outcome::Expired) };

        // The indexes are sorted by the time of the last request, so the session moves in them.
        if session.last_active != now {
            let session = self.remove(id);
            self.insert(id, SessionState { last_active: now, ..session });
        }
        self.dirty.insert(id);

        self.update(id, |session| session.admit(request, cost_limit)).flatten()
    }

    /// Stores the outcome of a request that was admitted.
    pub fn record(&mut self, request: RequestId, outcome: &Outcome, metadata: &Metadata) {
        let RequestId { session: id, sequence, .. } = request;

        // A client cannot foresee the weight of a long prefix, so it would overrun its window.
        let mut outcome = outcome.clone();
        if let Outcome::Rejected(Rejection::QuotaExceeded { prefix, .. }) = &mut outcome
            && metadata.cluster_version >= VERSION_2
        {
            prefix.truncate(PREFIX_BYTES_PER_WEIGHT - 1);
        }

        self.update(id, |session| {
            assert!(sequence >= session.floor, "an expired request is applied");
            let position = session.find(sequence).expect_err("a request is applied twice");
            session.weight += weight(&outcome);
            session.outcomes.insert(position, StoredOutcome { sequence, outcome });

            // A client that keeps to the window loses nothing here. Any other gets `Expired` for a
            // request that drops out: an unknown outcome is correct, applying it twice is not.
            let window = window(id);
            session.raise_floor(sequence.saturating_sub(window - 1));

            // For a client, the window also bounds the weight of the outcomes.
            while id.is_of_client() && session.weight > window {
                // This cannot overflow: the oldest outcome is not the last one.
                session.raise_floor(session.outcomes[0].sequence + 1);
            }
        });

        self.evict_clients();
    }

    /// Returns the sessions of the same kind as `id`: those of clients, or those of replicas.
    fn same_kind(&mut self, id: SessionId) -> &mut ByIdleness {
        if id.is_of_client() { &mut self.of_clients } else { &mut self.of_replicas }
    }

    fn insert(&mut self, id: SessionId, session: SessionState) {
        self.same_kind(id).insert((session.last_active, id));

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
        self.same_kind(id).remove(&(session.last_active, id));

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

    /// Changes the outcomes of a session if it is open, and keeps the sums of weights up to date.
    fn update<T>(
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

    /// Expires sessions of the heaviest user until all sessions of clients are within their limit.
    fn evict_clients(&mut self) {
        while self.clients_weight > CLIENTS_WEIGHT_MAX {
            let heaviest = self.by_user.values().max_by_key(|share| share.weight);
            let idlest = heaviest.and_then(|share| share.by_idleness.first());
            let (_, id) = *idlest.expect("the weight belongs to sessions");
            self.expire(id);
        }
    }

    /// Writes the rows of the sessions that changed.
    pub fn flush(&mut self, store: &impl ReadRows, batch: &mut WriteBatch) -> Result<()> {
        while let Some(id) = self.dirty.pop_first() {
            let key = rows::number_key(id.0);
            let old = store.get(Table::System, &key)?;
            let new = self.open.get(&id).map(|session| batch.row(|out| session.encode(out)));
            if old != new {
                batch.change(Table::System, key, old, new);
            }
        }
        Ok(())
    }
}

impl SessionState {
    /// The part of [`Sessions::admit`] that concerns the window of outcomes.
    fn admit(&mut self, request: RequestId, cost_limit: u64) -> Option<Outcome> {
        // A request cannot acknowledge its own outcome. Otherwise it would raise the floor above
        // itself, and expire without being applied.
        self.raise_floor(request.lowest_unacknowledged.min(request.sequence));
        if request.sequence < self.floor {
            return Some(Outcome::Expired);
        }

        let Ok(known) = self.find(request.sequence) else { return None };

        // An attempt that exceeded its cost limit changed nothing, so it may be tried with more.
        let outcome = &self.outcomes[known].outcome;
        if let Outcome::Rejected(Rejection::TooCostly { limit }) = outcome
            && cost_limit > *limit
        {
            self.weight -= weight(outcome);
            self.outcomes.remove(known);
            return None;
        }

        Some(self.outcomes[known].outcome.clone())
    }

    /// Moves the window up to `floor`, and drops the outcomes below it.
    fn raise_floor(&mut self, floor: u64) {
        self.floor = self.floor.max(floor);

        while let Some(dropped) = self.outcomes.pop_front_if(|stored| stored.sequence < self.floor)
        {
            self.weight -= weight(&dropped.outcome);
        }
    }

    /// Returns the position of the outcome of `sequence`, or `Err` with the one to insert it at.
    fn find(&self, sequence: u64) -> std::result::Result<usize, usize> {
        // A new request nearly always comes after the last outcome, which needs no search.
        match self.outcomes.back() {
            Some(last) if last.sequence >= sequence => {
                self.outcomes.binary_search_by_key(&sequence, |stored| stored.sequence)
            }
            _ => Err(self.outcomes.len()),
        }
    }

    fn encode(&self, out: &mut BytesMut) {
        out.put_u8(FORMAT);
        put_varint(out, self.user.len() as u64);
        out.put_slice(&self.user);
        put_varint(out, self.floor);
        put_varint(out, self.last_active.millis());

        let mut previous = self.floor;
        for StoredOutcome { sequence, outcome } in &self.outcomes {
            put_varint(out, sequence - previous);
            outcome.put(out);
            previous = *sequence;
        }
    }

    fn decode(row: &Bytes) -> Result<Self> {
        let mut reader = RowReader::new("a session", row, FORMAT)?;
        let user_len = reader.varint()?;
        let user = Bytes::copy_from_slice(&reader.bytes(user_len)?);
        let floor = reader.varint()?;
        let last_active = ClusterTime::at(reader.varint()?);

        let out_of_order = || corrupt("a session", "sequences out of order");
        let mut outcomes = VecDeque::new();
        let mut sequence = floor;
        while reader.remaining() > 0 {
            // Only the first outcome can be at a distance of 0, from the floor.
            let distance = reader.varint()?;
            if distance == 0 && !outcomes.is_empty() {
                return Err(out_of_order());
            }

            sequence = sequence.checked_add(distance).ok_or_else(out_of_order)?;
            outcomes.push_back(StoredOutcome { sequence, outcome: Outcome::take(&mut reader)? });
        }

        let weight = outcomes.iter().map(|stored| weight(&stored.outcome)).sum();
        Ok(Self { user, last_active, floor, outcomes, weight })
    }
}
