//! `backup status` and `backup restore`.

use super::bulk::Writer;
use super::cluster::Survey;
use super::copy::{check_scope, report_leased};
use super::history::print_values;
use crate::connection::{Axon, Consent};
use crate::failure::{Exit, Failure, Result};
use crate::values::{Raw, counted, duration, escaped, timestamp};
use crate::{interrupt, terminal};
use axon_core::archive::{ArchivedStore, RestorePoint, Selection};
use axon_core::status::{self, ArchiveWindow};
use axon_core::wire::kv::Envelope;
use axon_core::{
    Bytes, ClusterId, Compare, KeyLease, KeyRange, KeyValue, Relation, Revision, Snapshot,
};
use axon_server::cli::archive::{explain, open, progress_bar};
use clap::Args;
use console::style;
use futures_util::TryStreamExt;
use std::fs::{File, Permissions};
use std::io::{self, BufRead, BufReader, BufWriter, Seek, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How many differences are shown, unless it is a dry run.
const SHOWN_KEYS: u64 = 20;

/// Returns the archive as the member that has seen most of it knows it.
pub fn best_view(survey: &Survey) -> Option<&status::ArchiveStatus> {
    let views = survey.statuses().filter_map(|status| status.archive.as_ref());
    views.max_by_key(|view| (view.windows.last().map(|window| window.to.time), view.verified))
}

/// Returns what is wrong with the archive.
fn problems(survey: &Survey) -> Vec<String> {
    let findings = survey.health.findings.iter();
    let of_archive = findings.filter(|finding| finding.kind.starts_with("archive_"));
    of_archive.map(|finding| finding.text.clone()).collect()
}

/// Returns the window, the lag and the last verification, as lines.
pub fn summary(archive: &status::ArchiveStatus) -> Vec<String> {
    let window = |ArchiveWindow { from, to }: &ArchiveWindow| {
        let times = format!("{} to {}", timestamp(from.time), timestamp(to.time));
        format!("restorable  {times}, revisions {} to {}", from.revision, to.revision)
    };

    let mut lines: Vec<_> = archive.windows.iter().map(window).collect();
    lines.extend(lines.is_empty().then(|| "restorable  nothing".into()));
    lines.push(format!("lag         {:.1} s", archive.lag.as_secs_f64()));
    lines.push(format!("verified    {}", archive.verified.map_or("never".into(), timestamp)));
    lines
}

fn no_archive() -> Failure {
    Exit::Absent.because("no member has an archive").hint("start the nodes with --archive")
}

/// Show what the archive can restore, its lag, and when a test restore last succeeded
///
/// Exits with 1 if the archive has a problem, and with 3 if there is no archive.
#[derive(Args)]
pub struct ArchiveStatus {
    /// First wait, at most so long, until all earlier writes are archived
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    wait: Option<Duration>,
}

impl ArchiveStatus {
    pub async fn run(self, axon: &Axon) -> Result {
        let (mut survey, begun) = (Survey::take(axon).await?, Instant::now());
        let revision = survey.statuses().map(|it| it.revision).max();
        let is_behind = |survey: &Survey| {
            best_view(survey)
                .is_some_and(|view| view.windows.last().map(|last| last.to.revision) < revision)
        };
        while self.wait > Some(begun.elapsed()) && is_behind(&survey) {
            tokio::time::sleep(Duration::from_millis(250)).await;
            survey = Survey::take(axon).await?;
        }

        let archive = best_view(&survey).ok_or_else(no_archive)?;
        let mut problems = problems(&survey);
        if self.wait.is_some() && is_behind(&survey) {
            problems.push("the earlier writes were not archived in time".into());
        }
        if axon.json {
            terminal::json(archive)?;
        } else {
            let encrypted = if archive.encrypted { "encrypted" } else { "not encrypted" };
            terminal::line(format_args!("archive     {}, {encrypted}", escaped(&archive.url)))?;
            summary(archive).into_iter().try_for_each(terminal::line)?;
        }
        if problems.is_empty() { Ok(()) } else { Err(Exit::Failed.because(problems.join("\n"))) }
    }
}

/// Bring a prefix back as it was at an archived moment
///
/// Shows the difference first. Keys that were created since are deleted. Keys that have or had a lease stay as they are. It
/// writes in steps, and exits with 4 instead of overwriting a change that is made meanwhile; it may be repeated.
///
/// This machine reads the archive itself, and needs space for the whole store below TMPDIR.
#[derive(Args)]
pub struct RestorePrefix {
    /// Restore the keys that began with this
    #[arg(long)]
    prefix: Raw,
    /// Store them under this prefix instead, where no key is deleted
    #[arg(long, value_name = "PREFIX")]
    to: Option<Raw>,
    /// The moment: a revision, a time, or latest
    #[arg(long, value_name = "REV|TIME")]
    at: RestorePoint,
    /// Allow an empty prefix
    #[arg(long)]
    all: bool,
    /// The archive. Default: that of the cluster
    #[arg(long, value_name = "URL")]
    archive: Option<String>,
    /// The key of the archive
    #[arg(long, value_name = "FILE", required_unless_present = "archive_plaintext")]
    archive_key_file: Option<PathBuf>,
    /// The archive is not encrypted
    #[arg(long)]
    archive_plaintext: bool,
    /// Take the keys from another cluster in the archive, such as the one before a full restore
    #[arg(long, value_name = "ID")]
    from_cluster: Option<ClusterId>,
    #[command(flatten)]
    consent: Consent,
}

/// A key that differs, and its mod revision now; 0 if it is absent.
type Step = (Bytes, Revision);

/// What a restore changes.
struct Plan {
    /// A [`Step`] on each line. The live keys may be compacted by the time that the user has answered.
    steps: File,
    created: u64,
    changed: u64,
    deleted: u64,
    leased: u64,
}

impl RestorePrefix {
    fn destination(&self) -> &Raw {
        self.to.as_ref().unwrap_or(&self.prefix)
    }

    pub async fn run(self, axon: &Axon) -> Result {
        check_scope(&self.prefix, self.all).and(check_scope(self.destination(), self.all))?;
        interrupt::set_state("nothing was changed");
        // A missing permission should not show only after the download.
        axon.store.prefix(self.destination()).keys_only().limit(1).page().await?;
        let scratch =
            tempfile::Builder::new().permissions(Permissions::from_mode(0o700)).tempdir()?;
        let then = self.read(axon, scratch.path()).await?;
        let (revision, time) = (then.contents().revision, timestamp(then.contents().time));
        terminal::say(format_args!("read revision {revision} of {time} from the archive"));
        let Plan { mut steps, created, changed, deleted, leased } =
            self.plan(axon, &axon.store.snapshot().await?, &then).await?;
        let count = created + changed + deleted;
        if count > SHOWN_KEYS && !self.consent.dry_run && !axon.json {
            terminal::say(format_args!("and {} more; --dry-run lists all", count - SHOWN_KEYS));
        }
        report_leased(leased);
        if count == 0 {
            return axon
                .done(&serde_json::json!({ "keys": 0, "revision": null }), "nothing to restore");
        }
        let action =
            format!("create {created}, change {changed} and delete {}", counted(deleted, "key"));
        if !self.consent.allows(axon, action)? {
            return Ok(());
        }
        let mut writer = Writer::new(axon, "restored", terminal::progress(count)).await?;
        steps.rewind()?;
        for line in BufReader::new(steps).lines() {
            let (key, revision): Step = serde_json::from_str(&line?).map_err(io::Error::from)?;
            let source = [&self.prefix, &key[self.destination().len()..]].concat();
            let value = then.range(&KeyRange::key(source))?.next().transpose()?.map(|it| it.value);
            writer.write(key.clone(), value, KeyLease::None).await?;
            writer.only_if(Compare::mod_revision(&key, Relation::Equal, revision));
        }
        writer.finish().await
    }

    async fn read(&self, axon: &Axon, scratch: &Path) -> Result<ArchivedStore> {
        let url = if let Some(url) = &self.archive {
            url.clone()
        } else {
            let survey = Survey::take(axon).await;
            for problem in survey.iter().flat_map(problems) {
                terminal::say(format_args!("warning: {}", escaped(problem)));
            }

            let url = survey.and_then(|survey| {
                let archive = best_view(&survey).ok_or_else(no_archive)?;
                Ok(archive.url.clone())
            });
            url.map_err(|failure| failure.hint("name the archive with --archive URL"))?
        };
        let archive = open(&url, self.archive_key_file.as_deref(), self.archive_plaintext);
        let archive = archive.map_err(|line| Exit::Usage.because(line))?;
        let cluster_id = self.from_cluster.or(Some(axon.client.cluster_id()));
        let read =
            archive.read(Selection { cluster_id, at: self.at }, scratch, progress_bar()).await;
        read.map_err(|error| Exit::Failed.because(explain(&error)))
    }

    /// Compares the keys, and shows how they differ.
    async fn plan(&self, axon: &Axon, now: &Snapshot, then: &ArchivedStore) -> Result<Plan> {
        let renamed = |it: KeyValue| KeyValue {
            key: [self.destination(), &it.key[self.prefix.len()..]].concat().into(),
            ..it
        };
        let mut archived = then.range(&KeyRange::prefix(&self.prefix))?.map(|it| it.map(renamed));
        let mut live = now.prefix(self.destination()).stream().await?;
        let mut plan =
            Plan { steps: tempfile::tempfile()?, created: 0, changed: 0, deleted: 0, leased: 0 };
        let (mut steps, mut shown) = (BufWriter::new(plan.steps.try_clone()?), 0..SHOWN_KEYS);
        let mut next = [live.try_next().await?, archived.next().transpose()?];
        while let Some(key) = next.iter().flatten().map(|it| it.key.clone()).min() {
            let [from, to] = next.each_mut().map(|side| side.take_if(|it| it.key == key));
            if from.is_some() {
                next[0] = live.try_next().await?;
            }
            if to.is_some() {
                next[1] = archived.next().transpose()?;
            }
            let pair = [from.as_ref(), to.as_ref()];
            let (verb, count) = match pair {
                [Some(from), Some(to)] if from.value == to.value => continue,
                [_, None] if self.to.is_some() => continue,
                _ if pair.iter().flatten().any(|it| it.lease.is_some()) => {
                    plan.leased += 1;
                    continue;
                }
                [None, _] => ("create", &mut plan.created),
                [_, None] => ("delete", &mut plan.deleted),
                _ => ("change", &mut plan.changed),
            };
            *count += 1;
            if axon.json {
                let [from, to] = pair.map(|side| side.map(Envelope::new));
                terminal::json(&serde_json::json!({ "from": from, "to": to }))?;
            } else if self.consent.dry_run || shown.next().is_some() {
                terminal::line(style(format!("{verb} {}", escaped(&key))).bold())?;
                print_values(pair)?;
            }
            let step: Step = (key, from.map(|it| it.mod_revision).unwrap_or_default());
            steps.write_all(terminal::json_line(&step).as_bytes())?;
        }
        steps.flush()?;
        Ok(plan)
    }
}
