//! Finds all that etcd has and Axon could not take. It writes nothing.

use super::authentication;
use super::client::message_contains;
use super::etcd::Etcd;
use super::mirror::MirrorSide;
use crate::connection::Axon;
use crate::failure::{Failure, FailureCode, Result, malformed};
use crate::terminal;
use crate::values::{counted, escaped, quoted, size};
use axon_core::access::Accounts;
use axon_core::migration::{RevisionSize, SourceChange};
use axon_core::{Bytes, Revision};
use axon_server::etcd::{RangeRequest, RequestOp, TxnRequest};
use axon_server::etcd_snapshot::EtcdSnapshot;
use axon_server::wire::NodeStatus;
use axon_server::wire::access::Me;
use axon_server::wire::migration::{MigrationPhase, check_password_hash};
use axon_server::wire::settings::{ClusterSettings, Quotas};
use serde_json::json;
use std::collections::HashSet;

/// The longest list in a transaction of Axon's etcd API, and etcd's default.
const TXN_OPS_MAX: usize = 128;
/// The bytes of a key that a message shows.
const SHOWN_KEY_BYTES: usize = 200;

/// Prints each problem, and fails if there is one.
pub async fn check(snapshot: &EtcdSnapshot, etcd: &Etcd, axon: &Axon) -> Result {
    let mut check = Preflight { axon, problems: 0 };

    let settings: ClusterSettings = axon.get("/v1/settings").await?;
    if settings.history_age_seconds == 0 {
        check.report(
            "setting history-age: the value is 0, so watches would not be able to resume",
        )?;
    }

    let bytes = check.changes(snapshot, &settings)?;
    check.disk(bytes).await?;
    check.quotas(etcd).await?;

    let accounts = snapshot.accounts()?;
    check.accounts(&accounts).await?;
    for problem in authentication::compare(etcd, &accounts, axon).await? {
        check.report(&problem)?;
    }

    // Only a new migration looks for names that both stores have. One that went to Axon and back
    // has copied etcd's users and roles already, and will replace them.
    if axon.migration().await?.phase == MigrationPhase::None {
        check.names(&accounts).await?;
    }

    warn_of_alarms(etcd).await?;
    if takes_longer_transactions(etcd).await? {
        terminal::say(format_args!(
            "warning: etcd allows transactions with more than {TXN_OPS_MAX} operations, but Axon \
             does not"
        ));
    }
    check.finish()
}

/// Like [`check`], for the users and roles only.
pub async fn check_accounts(accounts: &Accounts, axon: &Axon) -> Result {
    let mut check = Preflight { axon, problems: 0 };
    check.accounts(accounts).await?;
    check.finish()
}

pub async fn warn_of_alarms(etcd: &Etcd) -> Result {
    for alarm in etcd.alarms().await? {
        terminal::say(format_args!(
            "warning: etcd has an active {alarm} alarm, so it cannot follow Axon after a switch"
        ));
    }
    Ok(())
}

/// Returns the error for a cluster that has been written to.
pub fn not_empty(revision: Revision) -> Failure {
    let text = format!("Axon is not empty: it is already at revision {revision}");
    FailureCode::Condition
        .because(text)
        .hint("use a new cluster, or `axon migrate prefix` to copy keys without their revisions")
}

struct Preflight<'a> {
    axon: &'a Axon,
    problems: u64,
}

impl Preflight<'_> {
    fn report(&mut self, problem: &str) -> Result {
        self.problems += 1;
        if self.axon.json {
            return terminal::json(&json!({ "problem": problem }));
        }
        terminal::line(escaped(problem))
    }

    fn finish(self) -> Result {
        if self.problems == 0 {
            return Ok(());
        }

        let text = format!("{} found; nothing was changed", counted(self.problems, "problem"));
        Err(FailureCode::Condition.because(text))
    }

    /// Checks every version of every key, and every revision. Returns the bytes of all of them.
    fn changes(&mut self, snapshot: &EtcdSnapshot, settings: &ClusterSettings) -> Result<u64> {
        let bar =
            terminal::bar(snapshot.revision().0, "checking {wide_bar} revision {pos} of {len}");
        let mut bytes = 0;
        let mut current = RevisionCheck::default();

        for change in snapshot.changes()? {
            let change = change?;
            let revision = change.revision();
            if revision != current.revision {
                current = RevisionCheck { revision, ..RevisionCheck::default() };
                bar.set_position(revision.0);
            }

            let key_bytes = change.key().len();
            let value_bytes = change.value_bytes();
            bytes += (key_bytes + value_bytes) as u64;

            let mut reasons = Vec::new();
            if key_bytes > settings.key_bytes_max {
                let limit = settings.key_bytes_max;
                reasons.push(format!("the key is {key_bytes} bytes, but key-bytes-max is {limit}"));
            }
            if value_bytes > settings.value_bytes_max {
                let limit = settings.value_bytes_max;
                reasons.push(format!(
                    "the value is {value_bytes} bytes, but value-bytes-max is {limit}"
                ));
            }
            reasons.extend(current.add(&change, snapshot.compacted_revision()).map(Into::into));

            for reason in reasons {
                let key = quoted(&change.key()[..key_bytes.min(SHOWN_KEY_BYTES)]);
                bar.suspend(|| {
                    self.report(&format!("key {key} at revision {revision}: {reason}"))
                })?;
            }
        }
        Ok(bytes)
    }

    /// Checks that the node that answers has `bytes` of free disk space.
    async fn disk(&mut self, bytes: u64) -> Result {
        let NodeStatus { status, .. } = self.axon.get("/v1/status").await?;

        match status.disk {
            Some(disk) if disk.free < bytes => self.report(&format!(
                "disk: the keys and their history need {}, but {} only has {} free",
                size(bytes),
                status.name,
                size(disk.free)
            )),
            _ => Ok(()),
        }
    }

    /// Checks that etcd's current keys are within Axon's quotas.
    async fn quotas(&mut self, etcd: &Etcd) -> Result {
        let Quotas { quotas } = self.axon.get("/v1/quotas").await?;

        for quota in quotas {
            let prefix = quota.prefix.decode("prefix", quota.key_encoding).map_err(malformed)?;
            let mut scan = etcd.scan(&prefix, etcd.revision().await?);

            let mut keys = 0;
            let mut bytes = 0;
            while let Some(found) = scan.next().await? {
                keys += 1;
                bytes += found.size() as u64;
            }

            let usage = [("keys", keys, quota.keys_max), ("bytes", bytes, quota.bytes_max)];
            for (what, used, limit) in usage {
                if let Some(limit) = limit.filter(|limit| used > *limit) {
                    let prefix = quoted(&prefix);
                    self.report(&format!(
                        "quota {prefix}: etcd has {used} {what}, but the limit is {limit}"
                    ))?;
                }
            }
        }
        Ok(())
    }

    async fn accounts(&mut self, accounts: &Accounts) -> Result {
        for problem in accounts.problems() {
            self.report(&problem)?;
        }
        if let Err(error) = accounts.check_new_names() {
            self.report(&error.to_string())?;
        }

        for (name, user) in &accounts.users {
            if let Some(Err(reason)) = user.password.as_deref().map(check_password_hash) {
                self.report(&format!("user {name:?}: {reason}"))?;
            }
        }

        let Me { enforced, .. } = self.axon.get("/v1/me").await?;
        let etcd_has_users = !accounts.users.is_empty();
        match (etcd_has_users, enforced) {
            // The keys would be open to everybody until the switch.
            (true, false) => self.report(
                "users: etcd requires authentication, but Axon has no users; add an \
                     administrator",
            ),
            (false, true) => {
                terminal::say(
                    "warning: Axon requires authentication but etcd does not, so your clients \
                     will need credentials",
                );
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Checks that no user or role of etcd would replace one of Axon.
    async fn names(&mut self, accounts: &Accounts) -> Result {
        let users = self.axon.users().await?;
        for name in users.keys().filter(|name| accounts.users.contains_key(*name)) {
            self.report(&format!("user {name:?}: Axon already has a user with this name"))?;
        }

        let roles = self.axon.roles().await?;
        for name in roles.keys().filter(|name| accounts.roles.contains_key(*name)) {
            self.report(&format!("role {name:?}: Axon already has a role with this name"))?;
        }
        Ok(())
    }
}

/// What is known of the revision that is being checked.
#[derive(Default)]
struct RevisionCheck {
    revision: Revision,
    size: RevisionSize,
    keys: HashSet<Bytes>,
}

impl RevisionCheck {
    /// Adds one of its changes. Returns why Axon cannot take the revision with it.
    fn add(&mut self, change: &SourceChange, compacted: Revision) -> Option<&'static str> {
        // A revision that is too large was reported at an earlier change.
        if !self.size.fits() {
            return None;
        }

        self.size.add(change);
        if !self.size.fits() {
            return Some(
                "the revision is too large for a single write in Axon; compact etcd past it",
            );
        }

        // Up to the compacted revision only the resulting keys are copied, so a key that is changed
        // twice is no problem there.
        let is_repeated = !self.keys.insert(change.key().clone());
        (is_repeated && self.revision > compacted)
            .then_some("the revision changes the key twice; compact etcd past it")
    }
}

/// Reports whether etcd runs with a higher `--max-txn-ops`, by sending a read-only transaction with
/// one operation more than the default allows.
async fn takes_longer_transactions(etcd: &Etcd) -> Result<bool> {
    let count = RangeRequest { key: "\0".into(), count_only: true, ..RangeRequest::default() };
    let op = RequestOp { request_range: Some(count), ..RequestOp::default() };

    match etcd.txn(TxnRequest { success: vec![op; TXN_OPS_MAX + 1], ..Default::default() }).await {
        Ok(_) => Ok(true),
        Err(status) if message_contains(&status, "too many operations") => Ok(false),
        Err(status) => Err(status.into()),
    }
}
