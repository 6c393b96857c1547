//! `migrate switch`: hands the writes from one store to the other.
//!
//! All that takes long is done while the clients still run. After they have stopped, only the last
//! revisions are compared. So the pause does not depend on the size of the store.
//!
//! This command replays no revision itself: it waits for a running `copy` or `back` command.

use super::check::{check_accounts, warn_of_alarms};
use super::copy::verify_source;
use super::etcd::Etcd;
use super::mirror::{Mirror, MirrorSide, Ttls, diverged};
use super::snapshot::download_temporary;
use crate::connection::Axon;
use crate::failure::{FailureCode, Result};
use crate::values::{counted, escaped};
use crate::{interrupt, terminal};
use axon_core::Revision;
use axon_core::access::Accounts;
use axon_core::migration::{Migration, Step};
use axon_server::wire::access::{Me, PermissionDocument};
use axon_server::wire::migration::MigrationPhase;
use clap::Args;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;
use tokio::process::Command;
use tokio::time::{Instant, sleep};

/// How long the last writes of stopped clients may take.
const SETTLE_TIME: Duration = Duration::from_millis(250);
/// For how long the source must not change after that.
pub const QUIET_TIME: Duration = Duration::from_millis(750);
/// A mirror that gets no further in this time is not running.
const MIRROR_TIMEOUT: Duration = Duration::from_secs(10);
/// The lag at which the clients may be stopped: the mirror makes up for it while they are quiet.
const SMALL_LAG: Duration = Duration::from_millis(500);
/// How long the lag may take to become that small.
const LAG_TIMEOUT: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Switch writes from etcd to Axon, or back to etcd
///
/// Compares all keys while your clients are still running, and then asks you to stop the clients.
/// The command renews every lease and switches once the old store has stopped changing. The old
/// store then refuses puts, and you can point your clients to the new store. If the switch fails,
/// run `axon migrate status` to see which store is accepting writes.
#[derive(Args)]
pub struct Switch {
    /// Switch from Axon back to etcd. `axon migrate back` must have kept etcd up to date
    #[arg(long)]
    back: bool,
    /// Run this shell command to stop the clients, instead of prompting
    #[arg(long, value_name = "COMMAND", conflicts_with = "yes")]
    stop_clients: Option<String>,
    /// Don't prompt, because the clients are already stopped
    #[arg(short, long)]
    yes: bool,
}

impl Switch {
    pub async fn run(&self, etcd: &Etcd, axon: &Axon, directory: &Path) -> Result {
        let status = axon.migration().await?;
        if let MigrationPhase::None | MigrationPhase::Copying = status.phase {
            let has_begun = status.phase == MigrationPhase::Copying;
            let text = if has_begun {
                "etcd's snapshot has not been copied yet"
            } else {
                "no migration has been started"
            };
            return Err(FailureCode::Condition.because(text).hint("run `axon migrate copy` first"));
        }

        let is_on_axon = status.phase == MigrationPhase::Switched;
        let primary = if is_on_axon { "Axon" } else { "etcd" };
        interrupt::set_state(format!("nothing was switched: {primary} is still accepting writes"));
        verify_source(etcd, &status).await?;

        if self.back && is_on_axon {
            return self.to_etcd(etcd, axon, directory).await;
        }
        if !self.back && !is_on_axon {
            return self.to_axon(etcd, axon, directory).await;
        }

        // The switch was made already. Repeating it succeeds only if the stores have not diverged:
        // otherwise clients that move now would lose writes.
        if is_on_axon {
            etcd.fence.raise().await?;
            Mirror::new(axon, etcd).verified_position().await?;
        } else {
            etcd.fence.remove().await?;
            Mirror::new(etcd, axon).verified_position().await?;
        }

        let document = json!({ "primary": primary.to_lowercase() });
        axon.done(&document, format_args!("{primary} is already accepting writes"))
    }

    async fn to_axon(&self, etcd: &Etcd, axon: &Axon, directory: &Path) -> Result {
        // An interrupted switch may have left the fence.
        etcd.fence.remove().await?;
        warn_of_alarms(etcd).await?;

        // Only a snapshot has the hashes of the passwords.
        let snapshot = download_temporary(etcd, directory).await?;
        let accounts = snapshot.accounts()?;
        let auth_revision = snapshot.auth_revision()?;
        drop(snapshot);

        check_accounts(&accounts, axon).await?;
        if !accounts.users.is_empty() {
            report_kept_users(&accounts, axon).await?;
            if etcd.auth_revision().await?.is_none() {
                terminal::say(
                    "warning: this version of etcd does not report changes to users, so don't \
                     change any users until the switch is complete",
                );
            }
        }

        let revision = self.hand_over(Mirror::new(etcd, axon)).await?;
        // `accounts` was read before the hand-over. Axon would miss any change since then.
        if etcd.auth_revision().await?.is_some_and(|current| current != auth_revision) {
            let text = "etcd's users or roles changed during the switch";
            return Err(FailureCode::Condition.because(text).hint("run the command again"));
        }

        let users = counted(accounts.users.len() as u64, "user");
        finish(etcd, axon, revision, accounts).await?;

        let words =
            format!("switched at revision {revision}, with {users}: point the clients to Axon");
        axon.done(&json!({ "primary": "axon", "revision": revision }), words)
    }

    async fn to_etcd(&self, etcd: &Etcd, axon: &Axon, directory: &Path) -> Result {
        warn_of_alarms(etcd).await?;

        let source = etcd.header().await?.cluster_id;
        if axon.get::<Me>("/v1/me").await?.enforced {
            let accounts = download_temporary(etcd, directory).await?.accounts()?;
            warn_of_differences(&accounts, axon).await?;
        }

        // The first check spares the clients a pause. The second one covers their last writes.
        check_no_deadlines(axon).await?;
        let revision = self.hand_over(Mirror::new(axon, etcd)).await?;
        check_no_deadlines(axon).await?;

        // Axon begins to follow etcd again. That step fails if Axon has taken a write after
        // `revision`, and makes it refuse all further ones.
        interrupt::set_state("run `axon migrate status` to see whether the switch completed");
        let migration = Migration { source, start_revision: revision };
        axon.migrate(Step::Begin { migration, revision }).await?;

        interrupt::set_state("run the command again, so that etcd accepts writes");
        etcd.fence.remove().await?;

        // A client that was not stopped may have renewed its lease in Axon until now. That lease
        // must not end in etcd while the client still relies on it.
        interrupt::set_state("the switch is complete: point the clients to etcd");
        etcd.renew_leases().await?;

        let words = format!("switched at revision {revision}: point the clients to etcd");
        axon.done(&json!({ "primary": "etcd", "revision": revision }), words)
    }

    /// Has the clients stopped, and returns the revision at which both stores are equal then.
    async fn hand_over<Source: MirrorSide, Target: MirrorSide>(
        &self,
        mut mirror: Mirror<'_, Source, Target>,
    ) -> Result<Revision> {
        let Mirror { source, target, .. } = mirror;

        // While the clients run: check for divergence, and compare all keys.
        mirror.verified_position().await?;
        let compared = source.revision().await?;
        wait_for_revision(target, compared).await?;
        mirror.compare_keys(compared).await?;
        terminal::say(format_args!("all keys match at revision {compared}"));

        // Catch up with what was written meanwhile, so that little is left for the pause. Leases
        // are only added here: the mirror still applies revisions, which could attach a key to a
        // lease that is about to be ended.
        mirror.add_leases().await?;
        let caught_up = wait_for_small_lag(source, target).await?;
        mirror.compare_revisions(compared, caught_up).await?;

        self.stop_clients(Source::NAME).await?;

        // The stopped clients send no keepalives, so each lease gets its full time in both stores
        // (in the source by `drain`). Otherwise it could expire and delete its keys before the
        // clients are back, or before `migrate back` has begun to renew etcd's leases.
        let ((source_ttls, revision), target_ttls) =
            tokio::try_join!(drain(&mirror, caught_up), target.renew_leases())?;

        // No revision is applied any more, so leases that only the target has can be ended.
        mirror.sync_leases().await?;
        mirror.correct_ttls(source_ttls, &target_ttls).await?;

        // Neither store may have been written to since.
        verify_unchanged(source, revision).await?;
        if target.revision().await? != revision {
            return Err(diverged(revision.next()));
        }
        Ok(revision)
    }

    async fn stop_clients(&self, store: &str) -> Result {
        let Some(command) = &self.stop_clients else {
            if self.yes {
                return Ok(());
            }
            return terminal::confirm(&format!("Stop all {store} clients now. Have they stopped?"));
        };

        interrupt::set_state(format!("nothing was switched: point the clients back to {store}"));
        let status = Command::new("sh").args(["-c", command]).status().await?;
        if !status.success() {
            return Err(
                FailureCode::Failed.because(format!("the --stop-clients command failed: {status}"))
            );
        }
        Ok(())
    }
}

/// Makes etcd refuse writes, and Axon accept them. Both must be at `revision`.
async fn finish(etcd: &Etcd, axon: &Axon, revision: Revision, accounts: Accounts) -> Result {
    interrupt::set_state(
        "neither store may be accepting writes: run the command again. To stay with etcd, check \
         `axon migrate status`, and run `etcdctl alarm disarm`",
    );
    let finishing = async {
        etcd.fence.raise().await?;
        verify_unchanged(etcd, revision).await?;
        axon.migrate(Step::Finish { revision, accounts }).await
    };

    let result = finishing.await;
    let is_refused = result.as_ref().is_err_and(|failure| failure.exit != FailureCode::Unknown);
    if is_refused && etcd.fence.remove().await.is_ok() {
        interrupt::set_state("nothing was switched: etcd is still accepting writes");
    }
    result
}

/// Waits until the source has become quiet, and the target has the same revisions after `compared`.
/// Renews the source's leases, and returns their times to live and the last revision.
async fn drain<Source: MirrorSide, Target: MirrorSide>(
    mirror: &Mirror<'_, Source, Target>,
    compared: Revision,
) -> Result<(Ttls, Revision)> {
    let Mirror { source, target, .. } = *mirror;

    let (ttls, ()) = tokio::join!(source.renew_leases(), sleep(SETTLE_TIME));
    let ttls = ttls?;
    let revision = source.revision().await?;

    // The clients wait, so the quiet time is used to compare.
    let stays_quiet = async {
        sleep(QUIET_TIME).await;
        verify_unchanged(source, revision).await
    };
    let is_copied = async {
        wait_for_revision(target, revision).await?;
        mirror.compare_revisions(compared, revision).await
    };
    tokio::try_join!(stays_quiet, is_copied)?;

    Ok((ttls, revision))
}

/// Fails if Axon has keys with a time to live.
async fn check_no_deadlines(axon: &Axon) -> Result {
    let keys = axon.migration().await?.expiring_keys;
    if keys == 0 {
        return Ok(());
    }

    let text = format!(
        "Axon cannot follow etcd while it has {} with a time to live",
        counted(keys, "key")
    );
    let hint = "let them expire, attach them to a lease, or use `axon migrate export`";
    Err(FailureCode::Condition.because(text).hint(hint))
}

/// Fails if `source` has left `revision`.
async fn verify_unchanged<Source: MirrorSide>(source: &Source, revision: Revision) -> Result {
    if source.revision().await? != revision {
        let text = format!("{} is still receiving writes", Source::NAME);
        return Err(FailureCode::Condition.because(text).hint("stop all clients and try again"));
    }
    Ok(())
}

/// Waits until the mirror is hardly behind, since any lag adds to the pause. Returns a revision
/// that it has reached.
async fn wait_for_small_lag<Source: MirrorSide, Target: MirrorSide>(
    source: &Source,
    target: &Target,
) -> Result<Revision> {
    let deadline = Instant::now() + LAG_TIMEOUT;

    while Instant::now() < deadline {
        let start = Instant::now();
        let revision = source.revision().await?;

        wait_for_revision(target, revision).await?;
        if start.elapsed() < SMALL_LAG {
            return Ok(revision);
        }
    }

    let text = format!("`{}` cannot keep up with {}", Target::FOLLOW_COMMAND, Source::NAME);
    Err(FailureCode::Condition
        .because(text)
        .hint("switch when there are fewer writes, or stop the clients first"))
}

/// Waits until the mirror has brought `target` to a revision.
async fn wait_for_revision<Target: MirrorSide>(target: &Target, revision: Revision) -> Result {
    let mut position = target.revision().await?;
    let mut deadline = Instant::now() + MIRROR_TIMEOUT;

    while position < revision {
        if Instant::now() >= deadline {
            let text = format!("{} is stuck at revision {position} of {revision}", Target::NAME);
            let hint = format!("`{}` must be running", Target::FOLLOW_COMMAND);
            return Err(FailureCode::Condition.because(text).hint(hint));
        }
        sleep(POLL_INTERVAL).await;

        let reached = target.revision().await?;
        if reached > position {
            position = reached;
            deadline = Instant::now() + MIRROR_TIMEOUT;
        }
    }
    Ok(())
}

/// Names the users that only Axon has. After an earlier migration, they include those that were
/// deleted in etcd since.
async fn report_kept_users(accounts: &Accounts, axon: &Axon) -> Result {
    let in_axon = axon.users().await?;
    let kept = in_axon.keys().filter(|name| !accounts.users.contains_key(*name));

    let kept: Vec<_> = kept.map(String::as_str).collect();
    if !kept.is_empty() {
        terminal::say(format_args!(
            "Axon keeps these users, which etcd does not have: {}",
            kept.join(", ")
        ));
    }
    Ok(())
}

/// Names the users and roles that differ between etcd's `accounts` and Axon. They are not copied
/// back, since etcd cannot check the hashes of Axon's passwords.
async fn warn_of_differences(accounts: &Accounts, axon: &Axon) -> Result {
    let users = accounts.users.iter().map(|(name, user)| (name.clone(), json!(user.roles)));
    warn_of_entries("user", &users.collect(), &axon.users().await?);

    let roles = accounts.roles.iter().map(|(name, permissions)| {
        let documents = permissions.iter().map(|one| json!(PermissionDocument::new(one)));
        (name.clone(), documents.collect())
    });
    warn_of_entries("role", &roles.collect(), &axon.roles().await?);
    Ok(())
}

/// Warns of each user or role (`what`) that differs between the two stores.
fn warn_of_entries(
    what: &str,
    in_etcd: &BTreeMap<String, Value>,
    in_axon: &BTreeMap<String, Value>,
) {
    for name in in_etcd.keys().chain(in_axon.keys()).collect::<BTreeSet<_>>() {
        let difference = match (in_etcd.get(name), in_axon.get(name)) {
            (Some(_), None) => "exists only in etcd",
            (None, Some(_)) => "exists only in Axon",
            (one, other) if one != other => "differs between etcd and Axon",
            _ => continue,
        };
        terminal::say(format_args!("warning: the {what} {} {difference}", escaped(name)));
    }
}
