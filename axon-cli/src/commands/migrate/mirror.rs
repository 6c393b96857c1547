//! Keeps one store equal to another, revision by revision. It works alike in both directions.
//!
//! A running `copy` or `back` command replays the source's revisions in the target. The target's
//! revision says where to continue, so a mirror has no durable state.

use crate::failure::{Failure, FailureCode, Result};
use crate::terminal;
use crate::values::quoted;
use axon_core::migration::SourceChange;
use axon_core::{Bytes, KeyValue, LeaseId, Revision};
use futures_util::stream::{self, LocalBoxStream};
use futures_util::{FutureExt, StreamExt, TryStreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

/// How often a mirror copies the leases, and checks both revisions.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a failure that may pass.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The cost of the revisions that are applied together, unless a single one costs more.
const BATCH_COST: u64 = 2 << 20;
/// The leases that are updated together.
const BATCH_LEASES: usize = 1_000;
/// The calls about leases that run at once.
pub const LEASE_CALLS: usize = 16;

/// How long to wait for the changes of a revision. A compacted one may have none left.
const CHANGES_TIMEOUT: Duration = Duration::from_secs(2);
/// By how much etcd may raise a short time to live.
const TTL_ROUNDING: Duration = Duration::from_secs(5);

/// The time to live of each lease.
pub type Ttls = BTreeMap<LeaseId, Duration>;

/// etcd or Axon.
pub trait MirrorSide {
    const NAME: &str;
    /// The command that makes this store follow the other one.
    const FOLLOW_COMMAND: &str;

    /// Returns the current revision.
    async fn revision(&self) -> Result<Revision>;

    /// Reports whether its clients may write to it.
    async fn takes_writes(&self) -> Result<bool>;

    /// Counts all keys.
    async fn count(&self, at: Revision) -> Result<u64>;

    /// Returns all keys, in order.
    async fn keys(&self, at: Revision) -> Result<LocalBoxStream<'_, Result<KeyValue>>>;

    /// Returns the changes of each revision. The stream ends only after an error.
    async fn revisions(
        &self,
        from: Revision,
    ) -> Result<LocalBoxStream<'_, Result<Vec<SourceChange>>>>;

    async fn leases(&self) -> Result<BTreeSet<LeaseId>>;

    /// Returns the time to live that a lease was granted with; `None` if it does not exist.
    async fn ttl(&self, lease: LeaseId) -> Result<Option<Duration>>;

    /// Gives all leases their full time.
    async fn renew_leases(&self) -> Result<Ttls>;

    /// Replays `changes`, which are the whole revisions of `source` that follow `after`.
    async fn apply(
        &self,
        source: &impl MirrorSide,
        after: Revision,
        changes: Vec<SourceChange>,
    ) -> Result;

    /// Creates leases, or corrects their times to live if it can.
    async fn grant_leases(&self, leases: Ttls) -> Result;

    /// Removes those of `leases` that have no keys.
    async fn end_leases(&self, leases: &[LeaseId]) -> Result;
}

/// A source, and the target that follows it.
pub struct Mirror<'a, Source, Target> {
    pub source: &'a Source,
    pub target: &'a Target,
    /// The leases whose times to live it has copied.
    copied_leases: BTreeSet<LeaseId>,
}

impl<'a, Source: MirrorSide, Target: MirrorSide> Mirror<'a, Source, Target> {
    pub const fn new(source: &'a Source, target: &'a Target) -> Self {
        Self { source, target, copied_leases: BTreeSet::new() }
    }

    /// Returns the target's revision. Fails if the source has not made that revision, or has made
    /// it with other changes. Only [`compare_keys`](Self::compare_keys) finds every divergence.
    pub async fn verified_position(&self) -> Result<Revision> {
        // Read the target first. In the other order, a running mirror could make it seem ahead.
        let position = self.target.revision().await?;
        if position > self.source.revision().await? {
            return Err(Self::diverged(position));
        }
        if position == Revision::INITIAL {
            return Ok(position);
        }

        // The changes of the revision may be missing or incomplete because a store has compacted
        // it. So if they differ, a comparison of all keys decides.
        let (expected, found) =
            tokio::try_join!(changes_of(self.source, position), changes_of(self.target, position))?;
        let is_same_revision = !expected.is_empty() && expected == found;

        if !is_same_revision && self.first_difference(position).await?.is_some() {
            return Err(Self::diverged(position));
        }
        Ok(position)
    }

    /// Applies the source's revisions as they are made. Returns only after an error.
    pub async fn follow(&mut self) -> Result {
        let mut position = self.verified_position().await?;
        let mut revisions = self.source.revisions(position.next()).await?;

        let unknown_length = 0;
        let bar = terminal::bar(unknown_length, "{wide_bar} revision {pos} of {len}");
        let mut has_caught_up = false;
        let mut checks = interval(CHECK_INTERVAL);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let revision_at_start = self.source.revision().await?;

        loop {
            bar.set_position(position.0);
            if !has_caught_up && position >= revision_at_start {
                has_caught_up = true;
                let text = format!(
                    "{} is following {} from revision {position}",
                    Target::NAME,
                    Source::NAME
                );
                bar.suspend(|| terminal::say(text));
            }

            tokio::select! {
                first = revisions.try_next() => {
                    let changes = append_arrived(first?.unwrap_or_default(), &mut revisions)?;
                    let last = changes.last().map_or(position, SourceChange::revision);
                    self.target.apply(self.source, position, changes).await?;
                    position = last;
                }
                _ = checks.tick() => {
                    let source_revision = self.check_revisions(position).await?;
                    bar.set_length(source_revision.0);
                    self.sync_leases().await?;
                }
            }
        }
    }

    /// Checks that the target is at `position`, and the source no further back. Returns the
    /// source's revision.
    async fn check_revisions(&self, position: Revision) -> Result<Revision> {
        if self.target.revision().await? != position {
            return Err(Self::diverged(position.next()));
        }

        let revision = self.source.revision().await?;
        if revision < position {
            return Err(Self::diverged(position));
        }
        Ok(revision)
    }

    /// Gives the target the source's leases, and ends its others. Nothing else may apply revisions
    /// meanwhile: they could attach keys to a lease that is about to end.
    pub async fn sync_leases(&mut self) -> Result {
        let only_in_target = self.add_leases().await?;

        // If there was a switch meanwhile, the clients now take their leases in the target. The
        // source lacks those although they are in use, so they must not be ended.
        if only_in_target.is_empty() || !self.source.takes_writes().await? {
            return Ok(());
        }

        for leases in only_in_target.chunks(BATCH_LEASES) {
            self.target.end_leases(leases).await?;
        }
        Ok(())
    }

    /// Gives the target the source's leases. Returns those that only the target has.
    pub async fn add_leases(&mut self) -> Result<Vec<LeaseId>> {
        // List the target first: a lease that is then missing in the source has ended there. In the
        // other order, one that is granted and reaches the target between the two calls would look
        // ended.
        let present = self.target.leases().await?;
        let wanted = self.source.leases().await?;

        // What is missing is judged by `copied_leases`, not by `present`: a replayed key may have
        // created its lease in the target, with a placeholder for the TTL.
        self.copied_leases.retain(|lease| present.contains(lease));
        let missing: Vec<_> = wanted.difference(&self.copied_leases).copied().collect();

        for leases in missing.chunks(BATCH_LEASES) {
            let reads = stream::iter(leases).map(|lease| self.source_ttl(*lease));
            let ttls: Vec<_> = reads.buffer_unordered(LEASE_CALLS).try_collect().await?;

            self.target.grant_leases(ttls.into_iter().flatten().collect()).await?;
            self.copied_leases.extend(leases);
        }
        Ok(present.difference(&wanted).copied().collect())
    }

    /// Returns `lease` with its time to live in the source; `None` if it has ended there.
    async fn source_ttl(&self, lease: LeaseId) -> Result<Option<(LeaseId, Duration)>> {
        let ttl = self.source.ttl(lease).await?;
        Ok(ttl.map(|ttl| (lease, ttl)))
    }

    /// Corrects the target's times to live (`present`) where they differ from the source's
    /// (`wanted`). [`add_leases`](Self::add_leases) copies each only once, so it misses a lease
    /// that was revoked and granted again with another TTL.
    pub async fn correct_ttls(&self, mut wanted: Ttls, present: &Ttls) -> Result {
        wanted.retain(|lease, ttl| present.get(lease).is_some_and(|found| found != ttl));
        if wanted.is_empty() {
            return Ok(());
        }
        self.target.grant_leases(wanted.clone()).await?;

        // etcd cannot change the TTL of a lease, so check the result.
        for (lease, ttl) in wanted {
            let found = self.target.ttl(lease).await?.unwrap_or(ttl);
            if found < ttl || found > ttl + TTL_ROUNDING {
                let text = format!(
                    "lease {lease} has a TTL of {ttl:?} in {}, but {found:?} in {}",
                    Source::NAME,
                    Target::NAME
                );
                return Err(FailureCode::Condition
                    .because(text)
                    .hint("have the client that owns this lease create a new one"));
            }
        }
        Ok(())
    }

    /// Compares all keys at a revision, with their values, revisions, versions and leases.
    pub async fn compare_keys(&self, at: Revision) -> Result {
        let Some(key) = self.first_difference(at).await? else { return Ok(()) };

        let text = format!("etcd and Axon disagree on key {} at revision {at}", quoted(&key));
        Err(FailureCode::Condition.because(text).hint(Self::advice()))
    }

    /// Returns the first key in which the stores differ at a revision.
    async fn first_difference(&self, at: Revision) -> Result<Option<Bytes>> {
        let bar = terminal::progress(self.source.count(at).await?);
        let mut expected = self.source.keys(at).await?;
        let mut found = self.target.keys(at).await?;

        loop {
            match tokio::try_join!(expected.try_next(), found.try_next())? {
                (None, None) => return Ok(None),
                (Some(expected), Some(found)) if expected == found => bar.inc(1),
                (Some(expected), Some(found)) => return Ok(Some(expected.key.min(found.key))),
                (Some(only), None) | (None, Some(only)) => return Ok(Some(only.key)),
            }
        }
    }

    /// Fails unless both stores have made the same changes in the revisions after `after`, up to
    /// and including `upto`. Both must have reached `upto`.
    pub async fn compare_revisions(&self, after: Revision, upto: Revision) -> Result {
        if after == upto {
            return Ok(());
        }

        // If a compaction has removed some of them meanwhile, compare all keys instead.
        let is_equal = match self.have_same_revisions(after.next(), upto).await {
            Some(is_equal) => is_equal,
            None => self.first_difference(upto).await?.is_none(),
        };
        if is_equal { Ok(()) } else { Err(Self::diverged(upto)) }
    }

    /// Reports whether both stores have the same changes in the revisions `from..=upto`. Returns
    /// `None` if a store does not deliver all of them.
    async fn have_same_revisions(&self, from: Revision, upto: Revision) -> Option<bool> {
        let (mut expected, mut found) =
            tokio::try_join!(self.source.revisions(from), self.target.revisions(from)).ok()?;

        for revision in (from.0..=upto.0).map(Revision) {
            let next = async { tokio::try_join!(expected.try_next(), found.try_next()) };
            let Ok(Ok((Some(expected), Some(found)))) = timeout(CHANGES_TIMEOUT, next).await else {
                return None;
            };

            if expected[0].revision() != revision || found[0].revision() != revision {
                return None;
            }
            if expected != found {
                return Some(false);
            }
        }
        Some(true)
    }

    fn diverged(revision: Revision) -> Failure {
        diverged(revision).hint(Self::advice())
    }

    fn advice() -> String {
        format!(
            "either {} was restored, or a write or an expired lease has changed {}; after a \
             switch, you can still return to etcd with `axon migrate export`",
            Source::NAME,
            Target::NAME
        )
    }
}

/// Returns the error for two stores that have made different revisions.
pub fn diverged(revision: Revision) -> Failure {
    FailureCode::Condition
        .because(format!("etcd and Axon have diverged at revision {revision} or earlier"))
}

/// Returns the error for a source that no longer has a revision.
pub fn compacted(source: &str, revision: Revision) -> Failure {
    let text = format!("{source} has compacted revision {revision}, which is still needed");
    FailureCode::Condition.because(text)
}

/// Returns what `side` still has of the changes of a revision.
pub async fn changes_of(side: &impl MirrorSide, revision: Revision) -> Result<Vec<SourceChange>> {
    let mut revisions = side.revisions(revision).await?;
    let first = timeout(CHANGES_TIMEOUT, revisions.try_next()).await.unwrap_or(Ok(None))?;

    let mut changes = first.unwrap_or_default();
    changes.retain(|change| change.revision() == revision);
    Ok(changes)
}

/// Adds the revisions that have arrived already to `changes`.
fn append_arrived(
    mut changes: Vec<SourceChange>,
    revisions: &mut LocalBoxStream<'_, Result<Vec<SourceChange>>>,
) -> Result<Vec<SourceChange>> {
    let cost_of = |changes: &[SourceChange]| changes.iter().map(SourceChange::cost).sum::<u64>();
    let mut cost = cost_of(&changes);

    while cost < BATCH_COST
        && let Some(Some(next)) = revisions.next().now_or_never()
    {
        let next = next?;
        cost += cost_of(&next);
        changes.extend(next);
    }
    Ok(changes)
}

/// Repeats `attempt` while it fails for a cause that may pass, or that an operator can remove.
pub async fn retry_transient(mut attempt: impl AsyncFnMut() -> Result) -> Result {
    let mut reported = String::new();

    loop {
        let failure = match attempt().await {
            Err(failure) if failure.is_transient() => failure,
            result => return result,
        };

        if failure.message != reported {
            terminal::say(format_args!("error: {}; retrying", failure.message));
            if let Some(hint) = failure.hint {
                terminal::say(format_args!("hint: {hint}"));
            }
            reported = failure.message;
        }
        sleep(RETRY_PAUSE).await;
    }
}
