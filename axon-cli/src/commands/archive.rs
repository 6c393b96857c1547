//! `backup status` and `backup restore`.

use super::bulk::{BulkWriter, check_scope, may_have_expired, report_skipped};
use super::cluster::ClusterReport;
use super::history::Difference;
use crate::connection::{Axon, Consent};
use crate::failure::{Failure, FailureCode, Result};
use crate::values::{Raw, counted, duration, escaped, key_text, timestamp};
use crate::{interrupt, terminal};
use axon_core::archive::{ArchiveError, ArchivedStore, RestorePoint, Selection};
use axon_core::serve::run_flag;
use axon_core::status::{self, ArchiveWindow};
use axon_core::{
    Bytes, ClusterId, Compare, Expiry, KeyRange, KeyValue, Relation, Revision, Snapshot,
};
use axon_server::cli::archive::open;
use axon_server::cli::restore::{explain, progress_bar};
use clap::Args;
use console::style;
use futures_util::TryStreamExt;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::fs::{File, Permissions};
use std::io::{self, BufRead, BufReader, BufWriter, Seek, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How many differences are shown, unless it is a dry run.
const SHOWN_KEYS: u64 = 20;

/// Returns the status of the archive from the member that has seen most of it.
pub fn most_recent(cluster: &ClusterReport) -> Option<&status::ArchiveStatus> {
    let archives = cluster.statuses().filter_map(|status| status.archive.as_ref());
    archives.max_by_key(|archive| {
        let newest = archive.windows.last().map(|window| window.to.time);
        (newest, archive.archived_index, archive.verified)
    })
}

/// Returns what is wrong with the archive.
fn problems(cluster: &ClusterReport) -> Vec<String> {
    let findings = cluster.health.findings.iter();
    let of_archive = findings.filter(|finding| finding.kind.starts_with("archive_"));
    of_archive.map(|finding| finding.text.clone()).collect()
}

/// Returns the window, the lag and the last verification, as lines.
pub fn summary(archive: &status::ArchiveStatus) -> Vec<String> {
    let window = |ArchiveWindow { from, to, .. }: &ArchiveWindow| {
        let times = format!("{} to {}", timestamp(from.time), timestamp(to.time));
        format!("restorable  {times}, revisions {} to {}", from.revision, to.revision)
    };

    let mut lines: Vec<_> = archive.windows.iter().map(window).collect();
    if lines.is_empty() {
        lines.push("restorable  nothing".into());
    }
    lines.push(format!("lag         {:.1} s", archive.lag.as_secs_f64()));
    lines.push(format!("verified    {}", archive.verified.map_or("never".into(), timestamp)));
    lines
}

fn no_archive() -> Failure {
    let hint = format!("start the nodes with {}", run_flag("archive"));
    FailureCode::Absent.because("no member has an archive").hint(hint)
}

/// Show the archive's restore window, lag and last successful test restore
///
/// Exits with code 1 if the archive has a problem, or 3 if no archive is configured.
#[derive(Args)]
pub struct ArchiveStatusArgs {
    /// Wait up to this long for all earlier writes to be archived
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    wait: Option<Duration>,
}

impl ArchiveStatusArgs {
    pub async fn run(self, axon: &Axon) -> Result {
        let mut cluster = ClusterReport::fetch(axon).await?;
        let begun = Instant::now();

        // Wait for the writes before this command, not for those that arrive meanwhile. A change of
        // users or settings has an entry in the log, but no revision.
        let revision = cluster.statuses().map(|status| status.revision).max();
        let index = cluster.statuses().map(|status| status.applied_index).max();
        let is_behind = |cluster: &ClusterReport| {
            let Some(archive) = most_recent(cluster) else { return false };
            let archived = archive.windows.last().map(|window| window.to.revision);
            archived < revision || archive.archived_index < index
        };
        while self.wait.is_some_and(|wait| begun.elapsed() < wait) && is_behind(&cluster) {
            tokio::time::sleep(Duration::from_millis(250)).await;
            cluster = ClusterReport::fetch(axon).await?;
        }

        let archive = most_recent(&cluster).ok_or_else(no_archive)?;
        if axon.json {
            terminal::json(archive)?;
        } else {
            let encrypted = if archive.encrypted { "encrypted" } else { "not encrypted" };
            terminal::line(format_args!("archive     {}, {encrypted}", escaped(&archive.url)))?;
            summary(archive).into_iter().try_for_each(terminal::line)?;
        }

        let mut problems = problems(&cluster);
        if self.wait.is_some() && is_behind(&cluster) {
            problems.push("the earlier writes were not archived in time".into());
        }
        if problems.is_empty() {
            Ok(())
        } else {
            Err(FailureCode::Failed.because(problems.join("\n")))
        }
    }
}

/// Restore a prefix to an earlier point in time from the archive
///
/// Shows the differences before changing anything. Keys created after the restore point are
/// deleted. Keys that have or had a lease, and keys that have expired, are skipped.
///
/// Keys are written in batches. If someone changes a key during the restore, the command exits with
/// code 4 instead of overwriting the change. It is safe to run the command again.
///
/// The archive is read on this machine, which needs enough space in TMPDIR for the entire store.
#[derive(Args)]
#[allow(clippy::struct_excessive_bools, reason = "each is a flag")]
pub struct RestorePrefix {
    /// The prefix to restore
    prefix: Raw,
    /// Required, because this command only restores prefixes
    #[arg(long = "prefix", required = true)]
    _is_prefix: bool,
    /// Restore the keys under this prefix instead, without deleting any keys there
    #[arg(long, value_name = "PREFIX")]
    to: Option<Raw>,
    /// The restore point: a revision, a time, or latest
    #[arg(long, value_name = "REV|TIME")]
    at: RestorePoint,
    /// Allow an empty prefix
    #[arg(long)]
    all: bool,
    /// The archive to read. Default: the cluster's archive
    #[arg(long, value_name = "URL")]
    archive: Option<String>,
    /// The file containing the archive's encryption key
    #[arg(long, value_name = "FILE", required_unless_present = "archive_plaintext")]
    archive_key_file: Option<PathBuf>,
    /// Read an unencrypted archive
    #[arg(long)]
    archive_plaintext: bool,
    /// Restore from another cluster in the archive, such as the one that existed before a restore
    /// or recovery
    #[arg(long, value_name = "ID")]
    from_cluster: Option<ClusterId>,
    /// Restore even if two copies of the cluster have written to the archive before that point
    #[arg(long)]
    ignore_fork: bool,
    #[command(flatten)]
    consent: Consent,
}

/// A key that differs from the archive.
#[derive(Serialize, Deserialize)]
struct PlannedEdit {
    key: Bytes,
    /// The key's mod revision when the plan was made; 0 if it was absent.
    mod_revision: Revision,
}

/// What a restore changes.
struct RestorePlan {
    /// A [`PlannedEdit`] on each line. They cannot be computed again after the user has answered,
    /// because the snapshot that they come from may be compacted by then.
    edits: BufWriter<File>,
    created: u64,
    changed: u64,
    deleted: u64,
    /// The keys that differ, but are left alone because of a lease or a past deadline.
    skipped: u64,
}

impl RestorePlan {
    fn new() -> io::Result<Self> {
        let edits = BufWriter::new(tempfile::tempfile()?);
        Ok(Self { edits, created: 0, changed: 0, deleted: 0, skipped: 0 })
    }

    /// Returns the number of keys to write.
    fn keys(&self) -> u64 {
        self.created + self.changed + self.deleted
    }

    /// Adds the edit that turns `difference.from` into `difference.to`, and returns its verb.
    fn add(&mut self, key: &Bytes, difference: Difference<'_>) -> io::Result<&'static str> {
        let mod_revision = difference.from.map(|live| live.mod_revision).unwrap_or_default();
        let edit = PlannedEdit { key: key.clone(), mod_revision };
        self.edits.write_all(terminal::json_line(&edit).as_bytes())?;

        if difference.from.is_none() {
            self.created += 1;
            Ok("create")
        } else if difference.to.is_none() {
            self.deleted += 1;
            Ok("delete")
        } else {
            self.changed += 1;
            Ok("change")
        }
    }
}

impl RestorePrefix {
    fn destination(&self) -> &Raw {
        self.to.as_ref().unwrap_or(&self.prefix)
    }

    pub async fn run(self, axon: &Axon) -> Result {
        check_scope(&self.prefix, self.all)?;
        check_scope(self.destination(), self.all)?;
        interrupt::set_state("nothing was changed");

        // Read one key first, so that a missing permission fails before the download.
        axon.store.prefix(self.destination()).keys_only().limit(1).page().await?;

        let scratch =
            tempfile::Builder::new().permissions(Permissions::from_mode(0o700)).tempdir()?;
        let archived = self.read_archive(axon, scratch.path()).await?;
        let revision = archived.contents().revision;
        let time = timestamp(archived.contents().time);
        terminal::say(format_args!("read revision {revision} ({time}) from the archive"));

        let plan = self.plan(axon, &axon.store.snapshot().await?, &archived).await?;
        let shows_all = self.consent.dry_run || axon.json;
        if plan.keys() > SHOWN_KEYS && !shows_all {
            let more = plan.keys() - SHOWN_KEYS;
            terminal::say(format_args!("and {more} more; pass --dry-run to list them all"));
        }
        report_skipped(plan.skipped);
        if plan.keys() == 0 {
            return axon.done(&json!({ "keys": 0, "revision": null }), "nothing to restore");
        }

        let RestorePlan { created, changed, deleted, .. } = plan;
        let action =
            format!("create {created}, change {changed} and delete {}", counted(deleted, "key"));
        if !self.consent.confirm(axon, action).await? {
            return Ok(());
        }
        self.apply(axon, &plan, &archived).await
    }

    /// Loads the archived store into the directory `scratch`.
    ///
    /// This is not a route of the server, so that no node needs space for a second store, and the
    /// writes pass the user's permissions.
    async fn read_archive(&self, axon: &Axon, scratch: &Path) -> Result<ArchivedStore> {
        let url = match &self.archive {
            Some(url) => url.clone(),
            None => archive_url(axon)
                .await
                .map_err(|failure| failure.hint("specify the archive with --archive URL"))?,
        };
        let archive = open(&url, self.archive_key_file.as_deref(), self.archive_plaintext)
            .map_err(|line| FailureCode::Usage.because(line))?;

        let cluster_id = self.from_cluster.unwrap_or(axon.client.cluster_id());
        let mut selection = Selection::from(self.at);
        selection.cluster_id = Some(cluster_id);
        selection.ignore_fork = self.ignore_fork;

        let read = archive.read(selection, scratch, progress_bar()).await;

        read.map_err(|error| {
            let failure = FailureCode::Failed.because(explain(&error));
            if matches!(error, ArchiveError::OutsideWindow(_)) && self.from_cluster.is_none() {
                return failure
                    .hint("to go back to before a restore or recovery, add --from-cluster OLD_ID");
            }
            failure
        })
    }

    /// Compares the keys of `now` with the archived ones, and shows how they differ.
    async fn plan(
        &self,
        axon: &Axon,
        now: &Snapshot,
        archive: &ArchivedStore,
    ) -> Result<RestorePlan> {
        let rename = |mut stored: KeyValue| {
            stored.key = [self.destination(), &stored.key[self.prefix.len()..]].concat().into();
            stored
        };
        let mut archived =
            archive.range(&KeyRange::prefix(&self.prefix))?.map(|stored| stored.map(rename));
        let mut live = now.prefix(self.destination()).stream().await?;
        let mut plan = RestorePlan::new()?;

        // Both sides are in key order, so each round takes the smallest key from either or both.
        let mut next_live = live.try_next().await?;
        let mut next_archived = archived.next().transpose()?;
        while let Some(key) =
            next_live.iter().chain(&next_archived).map(|next| next.key.clone()).min()
        {
            let from = next_live.take_if(|next| next.key == key);
            let to = next_archived.take_if(|next| next.key == key);
            if from.is_some() {
                next_live = live.try_next().await?;
            }
            if to.is_some() {
                next_archived = archived.next().transpose()?;
            }

            let difference = Difference { from: from.as_ref(), to: to.as_ref() };
            self.plan_key(axon, &mut plan, &key, difference)?;
        }

        plan.edits.flush()?;
        Ok(plan)
    }

    /// Adds `key` to the plan and shows it, unless it is to stay as it is.
    fn plan_key(
        &self,
        axon: &Axon,
        plan: &mut RestorePlan,
        key: &Bytes,
        difference: Difference<'_>,
    ) -> Result {
        // With --to, no key is deleted.
        let is_spared = difference.to.is_none() && self.to.is_some();
        if difference.is_empty() || is_spared {
            return Ok(());
        }
        if difference.from.into_iter().chain(difference.to).any(may_have_expired) {
            plan.skipped += 1;
            return Ok(());
        }

        let verb = plan.add(key, difference)?;
        if axon.json {
            difference.print_json()?;
        } else if self.consent.dry_run || plan.keys() <= SHOWN_KEYS {
            terminal::line(style(format!("{verb} {}", key_text(key))).bold())?;
            difference.print_values()?;
        }
        Ok(())
    }

    /// Writes the archived value of each key of `plan`, provided that the key has not changed
    /// since.
    async fn apply(&self, axon: &Axon, plan: &RestorePlan, archive: &ArchivedStore) -> Result {
        let mut writer = BulkWriter::new(axon, "restored", terminal::progress(plan.keys())).await?;
        let mut edits = plan.edits.get_ref();
        edits.rewind()?;

        for line in BufReader::new(edits).lines() {
            let PlannedEdit { key, mod_revision } =
                serde_json::from_str(&line?).map_err(io::Error::from)?;

            // The plan has the keys of the destination. One that the archive lacks is deleted.
            let source = [&self.prefix, &key[self.destination().len()..]].concat();
            let stored = archive.range(&KeyRange::key(source))?.next().transpose()?;

            let expiry = stored.as_ref().map_or(Expiry::Never, Expiry::of);
            writer.write(key.clone(), stored.map(|stored| stored.value), expiry).await?;
            writer.only_if(Compare::mod_revision(&key, Relation::Equal, mod_revision));
        }
        writer.finish().await
    }
}

/// Returns the URL of the cluster's archive, and warns of its problems.
async fn archive_url(axon: &Axon) -> Result<String> {
    let cluster = ClusterReport::fetch(axon).await?;
    for problem in problems(&cluster) {
        terminal::say(format_args!("warning: {}", escaped(problem)));
    }

    let archive = most_recent(&cluster).ok_or_else(no_archive)?;
    Ok(archive.url.clone())
}
