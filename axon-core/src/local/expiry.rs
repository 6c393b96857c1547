//! Keeps keys whose deadlines have passed out of reads, until the leader has deleted them.
//!
//! * A linearizable read does not decide by a clock that a key has expired, because a write that
//!   extends its deadline may be in flight. It waits for the delete, which takes a few
//!   milliseconds. A read of other keys does not wait.
//! * If the deletes have fallen behind, it waits only for the next entry. It then hides the keys
//!   that were due at the time of that entry, which no later write sees either.
//! * While the cluster rejects writes for lack of space, and in any read that is not linearizable,
//!   this replica's clock decides.
//! * A read at a revision returns what was stored then, on every replica. The exception is a read
//!   that continues one of the current state: a later page, or a read of a snapshot. It is told the
//!   time by which the first read has hidden keys. Before cluster version 4, nodes and clients
//!   cannot pass that time on, so every read at a revision hides the keys that are overdue.

use super::{Local, LocalSnapshot, Result, newest_view};
use crate::deadlines::TICK;
use crate::machine::{Metadata, deadlines};
use crate::mvcc::View;
use crate::replica::Replica;
use crate::replica::expiry::keys;
use crate::store::{Deadline, ReadConsistency};
use crate::types::{KeyRange, Revision, key_bytes};
use std::time::Duration;

/// How late the deletes may be before reads stop waiting for them.
const BACKLOG_MILLIS: u64 = 100;
/// The most due keys that a read compares with its range. With more, it waits anyway.
const DUE_KEYS_MAX: usize = 1_000;

/// The keys that the caller reads from a snapshot.
#[derive(Debug, Clone, Copy)]
#[allow(clippy::exhaustive_enums, reason = "the caller builds it")]
pub enum ReadKeys<'a> {
    /// It reads no keys, but for example the revision.
    None,
    /// One key.
    One(&'a [u8]),
    /// The keys of a range.
    In(&'a KeyRange),
    /// Any keys.
    All,
}

impl Local {
    /// Returns a snapshot that is at least as new as `newest`, and in which none of `keys` has
    /// expired.
    pub(crate) async fn without_expired(
        &self,
        newest: LocalSnapshot,
        consistency: ReadConsistency,
        keys: ReadKeys<'_>,
        timeout: Duration,
    ) -> Result<LocalSnapshot> {
        let Some(next_due) = newest.next_due_millis else { return Ok(newest) };
        let replica = self.handle.replica()?;
        let now = keys::now_millis(&replica.context);
        if next_due > now {
            return Ok(newest);
        }
        if consistency != ReadConsistency::Linearizable {
            return Ok(newest.hiding(now));
        }

        let deadline = Deadline::after(timeout);
        if self.is_any_due(&newest, keys, now, deadline).await? {
            return Box::pin(wait_for_deletes(&replica, now, deadline)).await;
        }
        Ok(newest)
    }

    /// Reports whether any of `keys` may be due at `now`.
    async fn is_any_due(
        &self,
        snapshot: &LocalSnapshot,
        keys: ReadKeys<'_>,
        now: u64,
        deadline: Deadline,
    ) -> Result<bool> {
        let view = snapshot.view()?;
        let range = match keys {
            ReadKeys::None => return Ok(false),
            ReadKeys::One(key) => {
                let version = if let Some(version) = view.cached_version(key) {
                    version?
                } else {
                    let key = key_bytes(key);
                    self.lookup(deadline, move || Ok(view.version_at(&key, view.revision())?))
                        .await?
                };
                return Ok(version.is_some_and(|version| version.is_due(now)));
            }
            ReadKeys::In(range) => range.clone(),
            ReadKeys::All => KeyRange::all(),
        };

        let find = move || {
            for (count, found) in view.due_keys(None, now)?.enumerate() {
                if count == DUE_KEYS_MAX || range.contains(&found?.key) {
                    return Ok(true);
                }
            }
            Ok(false)
        };
        self.lookup(deadline, find).await
    }

    /// Returns `snapshot`, which stands in for the current state at its revision, without the keys
    /// that were overdue then and still are.
    pub(crate) async fn without_overdue(
        &self,
        snapshot: LocalSnapshot,
        timeout: Duration,
    ) -> Result<LocalSnapshot> {
        let view = snapshot.view()?;
        let Some(next_due) = deadlines::next_due_millis(view.metadata()) else {
            return Ok(snapshot);
        };
        let now = keys::now_millis(&self.handle.replica()?.context);
        if next_due.saturating_add(BACKLOG_MILLIS) >= now {
            return Ok(snapshot);
        }

        let at = snapshot.revision();
        let then = if at == view.revision() {
            now - BACKLOG_MILLIS
        } else {
            self.lookup(Deadline::after(timeout), move || expiry_millis_of(&view, at)).await?
        };
        Ok(snapshot.hiding(then))
    }
}

/// Returns the first snapshot that lacks, or can hide, all keys that are due at `now`.
async fn wait_for_deletes(
    replica: &Replica,
    now: u64,
    deadline: Deadline,
) -> Result<LocalSnapshot> {
    let mut applied = replica.context.state.applied();
    loop {
        let snapshot = LocalSnapshot::new(newest_view(replica)?);
        let Some(next_due) = snapshot.next_due_millis.filter(|due| *due <= now) else {
            return Ok(snapshot);
        };

        let logged = snapshot.view()?.metadata().expiry_millis;
        let has_backlog = next_due.saturating_add(BACKLOG_MILLIS) < logged;
        let is_stuck = replica.context.disk_guard.policy().rejects_writes;
        if is_stuck || (has_backlog && logged >= now) {
            return Ok(snapshot.hiding(now));
        }

        deadline.check()?;
        let _ = tokio::time::timeout(deadline.left().min(TICK), applied.changed()).await;
    }
}

/// Estimates what the expiry clock showed when `revision` was made; 0 if that is unknown.
fn expiry_millis_of(view: &View, revision: Revision) -> Result<u64> {
    let Metadata { expiry_millis, expiry_wall_millis, .. } = *view.metadata();
    let Some(header) = view.header(revision)? else { return Ok(0) };
    Ok(expiry_millis.saturating_sub(expiry_wall_millis.saturating_sub(header.millis)))
}
