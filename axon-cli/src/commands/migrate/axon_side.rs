//! Axon as the source and as the target of a migration.

use super::deadline_leases;
use super::mirror::{MirrorSide, Ttls, compacted};
use crate::connection::Axon;
use crate::failure::{Failure, Result};
use crate::interrupt;
use axon_core::limits::LEASE_LIMIT_MAX;
use axon_core::migration::{Batcher, SourceChange, Step};
use axon_core::{
    Error, ErrorOutcome, KeyRange, KeyValue, LeaseId, Rejection, Revision, WatchChange, WatchEvent,
};
use axon_server::wire::migration::{self, MigrationPhase, MigrationStatus};
use futures_util::stream::LocalBoxStream;
use futures_util::{StreamExt, TryStreamExt};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::time::Duration;

/// How often a step is sent while its outcome is unknown.
const ATTEMPTS: usize = 3;
/// How often a mirror checks whether the migration has been switched.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl Axon {
    pub async fn migration(&self) -> Result<MigrationStatus> {
        self.get("/v1/migration").await
    }

    /// Returns the roles of each user.
    pub async fn users(&self) -> Result<BTreeMap<String, Value>> {
        let document: Value = self.get("/v1/users").await?;
        Ok(by_name(&document["users"], "roles"))
    }

    /// Returns the permissions of each role.
    pub async fn roles(&self) -> Result<BTreeMap<String, Value>> {
        let document: Value = self.get("/v1/roles").await?;
        Ok(by_name(&document["roles"], "permissions"))
    }

    /// Lists the leases, each with its time to live.
    async fn ttls(&self) -> Result<Ttls> {
        let mut ttls = Ttls::new();
        loop {
            let after = ttls.keys().next_back().copied();
            let page = self.store.leases().list(after, LEASE_LIMIT_MAX).await?;
            ttls.extend(page.iter().map(|status| (status.id, status.ttl)));
            if page.len() < LEASE_LIMIT_MAX {
                return Ok(ttls);
            }
        }
    }

    /// Applies a step of the migration. Steps are safe to repeat, so one whose outcome is unknown
    /// is sent again.
    pub async fn migrate(&self, step: Step) -> Result {
        let (path, body) = migration::request(step);
        let mut unknown: Option<Error> = None;

        for _ in 0..ATTEMPTS {
            match self.client.request("POST", path, Some(&body)).await {
                Ok(_) => return Ok(()),
                Err(error) if error.outcome() == ErrorOutcome::Unknown => unknown = Some(error),
                // Whatever this attempt says, an earlier one may have been applied.
                Err(_) if unknown.is_some() => break,
                Err(error @ (Error::Rejected(_) | Error::InvalidRequest { .. })) => {
                    let message = format!("Axon: {error}");
                    return Err(Failure { message, ..error.into() });
                }
                Err(error) => return Err(error.into()),
            }
        }
        Err(unknown.expect("an attempt has had no outcome").into())
    }

    /// Runs `mirroring`, which replays the revisions of one store in the other, until the migration
    /// has left `phase`. Returns the new phase.
    pub async fn follow_during(
        &self,
        phase: MigrationPhase,
        mirroring: impl Future<Output = Result>,
    ) -> Result<MigrationPhase> {
        tokio::select! {
            next = self.wait_for_phase_after(phase) => Ok(next),
            Err(failure) = mirroring => {
                // After a switch, the mirror may be the first to notice, and fail because clients
                // write to its target. That is no failure if the phase has changed.
                interrupt::clear_state();
                self.phase_after(phase).await.ok_or(failure)
            }
        }
    }

    /// Waits until the migration has left `phase`, and returns the new one.
    async fn wait_for_phase_after(&self, phase: MigrationPhase) -> MigrationPhase {
        loop {
            if let Some(next) = self.phase_after(phase).await {
                return next;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the current phase, unless it is still `phase` or Axon does not answer.
    async fn phase_after(&self, phase: MigrationPhase) -> Option<MigrationPhase> {
        let current = self.migration().await.ok()?.phase;
        (current != phase).then_some(current)
    }
}

/// Returns one `field` of each entry of a `list`, by the entry's name.
fn by_name(list: &Value, field: &str) -> BTreeMap<String, Value> {
    let entries = list.as_array().into_iter().flatten();
    entries
        .filter_map(|entry| Some((entry["name"].as_str()?.into(), entry[field].clone())))
        .collect()
}

fn change_for_etcd(change: WatchChange) -> SourceChange {
    match SourceChange::from(change) {
        SourceChange::Put(key_value) => SourceChange::Put(deadline_leases::attach(key_value)),
        delete @ SourceChange::Delete { .. } => delete,
    }
}

impl MirrorSide for Axon {
    const NAME: &str = "Axon";
    const FOLLOW_COMMAND: &str = "axon migrate copy";

    async fn revision(&self) -> Result<Revision> {
        Ok(self.migration().await?.revision)
    }

    async fn takes_writes(&self) -> Result<bool> {
        Ok(matches!(self.migration().await?.phase, MigrationPhase::None | MigrationPhase::Switched))
    }

    async fn count(&self, at: Revision) -> Result<u64> {
        Ok(self.store.range(KeyRange::all()).at(at).count().await?.count)
    }

    async fn keys(&self, at: Revision) -> Result<LocalBoxStream<'_, Result<KeyValue>>> {
        let keys = self.store.range(KeyRange::all()).at(at).stream().await?;
        Ok(keys.map_ok(deadline_leases::attach).map_err(Failure::from).boxed_local())
    }

    async fn revisions(
        &self,
        from: Revision,
    ) -> Result<LocalBoxStream<'_, Result<Vec<SourceChange>>>> {
        let lost = |revision| {
            compacted(Self::NAME, revision).hint(
                "the rollback window has closed; use `axon migrate export` to move to a new \
                     etcd cluster",
            )
        };
        let watcher = match self.store.range(KeyRange::all()).watch().from(from).start().await {
            Err(Error::Compacted { .. }) => return Err(lost(from)),
            watcher => watcher?,
        };

        let revisions = watcher.map_err(Failure::from).try_filter_map(move |event| {
            ready(match event {
                WatchEvent::Batch { changes, .. } => {
                    Ok(Some(changes.into_iter().map(change_for_etcd).collect()))
                }
                WatchEvent::Progress { .. } => Ok(None),
                WatchEvent::Resync { from, .. } => Err(lost(from)),
            })
        });
        Ok(revisions.boxed_local())
    }

    async fn leases(&self) -> Result<BTreeSet<LeaseId>> {
        Ok(self.ttls().await?.into_keys().collect())
    }

    async fn ttl(&self, lease: LeaseId) -> Result<Option<Duration>> {
        match self.store.leases().get(lease).await {
            Err(Error::Rejected(Rejection::LeaseNotFound { .. })) => Ok(None),
            status => Ok(Some(status?.ttl)),
        }
    }

    async fn renew_leases(&self) -> Result<Ttls> {
        // While Axon follows etcd, it rejects keepalives, and each lease has its full time.
        if !self.takes_writes().await? {
            return self.ttls().await;
        }

        let mut ttls = Ttls::new();
        for leases in Vec::from_iter(self.leases().await?).chunks(LEASE_LIMIT_MAX) {
            let renewed = self.store.leases().keep_all_alive(leases).await?;
            ttls.extend(renewed.into_iter().flatten().map(|status| (status.id, status.ttl)));
        }
        Ok(ttls)
    }

    async fn apply(
        &self,
        _: &impl MirrorSide,
        after: Revision,
        changes: Vec<SourceChange>,
    ) -> Result {
        let upto = changes.last().map_or(after, SourceChange::revision);
        let mut batcher = Batcher::new(after);

        for change in changes {
            if let Some(step) = batcher.push(change) {
                self.migrate(step).await?;
            }
        }
        self.migrate(batcher.finish(upto)).await
    }

    async fn grant_leases(&self, leases: Ttls) -> Result {
        let granted = leases.into_iter().map(|(lease, ttl)| (lease, ttl.as_millis() as u64));
        self.migrate(Step::Leases { granted: granted.collect(), ended: BTreeSet::new() }).await
    }

    async fn end_leases(&self, leases: &[LeaseId]) -> Result {
        let ended = leases.iter().copied().collect();
        self.migrate(Step::Leases { granted: BTreeMap::new(), ended }).await
    }
}
