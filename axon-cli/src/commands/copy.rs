//! Commands on whole prefixes: `rm`, `cp`, `mv`, `export` and `import`.

use super::bulk::{PREVIEW_KEYS, Writer, preview};
use super::keys::absent;
use super::list::none_below;
use crate::connection::{Axon, Consent};
use crate::failure::{Exit, Failure, Result};
use crate::interrupt;
use crate::terminal::{self, NewFile};
use crate::values::{self, Moment, Raw, counted, escaped};
use axon_core::limits::{LIMIT_MAX, OPERATIONS_MAX};
use axon_core::wire::kv;
use axon_core::wire::text::{Encoding, decode};
use axon_core::{Bytes, Error, KeyLease, KeyRange, Op, OpResult, Query};
use clap::Args;
use futures_util::TryStreamExt;
use serde::Deserialize;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek};
use std::ops::Bound;
use std::path::{Path, PathBuf};

/// More than a line of the largest key-value has.
const LINE_BYTES_MAX: u64 = 128 << 20;

/// Shows the first keys of `query` with `describe`, and returns the number of all.
async fn survey(query: Query, prefix: &Raw, describe: impl Fn(&[u8]) -> String) -> Result<u64> {
    let count = query.clone().count().await?.count;
    if count == 0 {
        return Err(none_below(prefix));
    }
    let first = query.keys_only().limit(PREVIEW_KEYS).page().await?.items;
    preview(first.iter().map(|it| describe(&it.key)), count);
    Ok(count)
}

pub fn check_scope(prefix: &Raw, all: bool) -> Result {
    if prefix.is_empty() && !all {
        return Err(Exit::Usage
            .because("an empty prefix means all keys")
            .hint("pass --all if you mean that"));
    }
    Ok(())
}

/// Delete keys
///
/// A prefix is deleted atomically up to about 40,000 keys, and in steps beyond that.
#[derive(Args)]
pub struct Remove {
    /// The keys
    #[arg(value_name = "KEY", required_unless_present_any = ["prefix", "all"], conflicts_with_all = ["prefix", "all", "dry_run"])]
    keys: Vec<Raw>,
    /// Delete all keys with this prefix
    #[arg(long)]
    prefix: Option<Raw>,
    /// Delete all keys, if there is no prefix
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    consent: Consent,
}

impl Remove {
    pub async fn run(mut self, axon: &Axon) -> Result {
        if self.keys.is_empty() {
            return self.remove_prefix(axon).await;
        }
        self.keys.sort_by(|one, other| one.0.cmp(&other.0));
        self.keys.dedup();
        let deletes = self.keys.iter().map(Op::delete);
        let done = axon.write_once(async |store| store.txn().then(deletes).commit().await).await?;
        let is_absent = |result: &OpResult| *result == OpResult::Delete { existed: false };
        let missing: Vec<_> =
            self.keys.iter().zip(&done.results).filter(|(_, it)| is_absent(it)).collect();
        if missing.len() < self.keys.len() {
            deleted(axon, (self.keys.len() - missing.len()) as u64, done.revision)?;
        }
        missing.first().map_or(Ok(()), |(key, _)| Err(absent(key)))
    }

    async fn remove_prefix(self, axon: &Axon) -> Result {
        let prefix = self.prefix.unwrap_or_default();
        check_scope(&prefix, self.all)?;
        let query = axon.store.prefix(&prefix);
        let count = survey(query.clone().read_only(), &prefix, |key| escaped(key)).await?;
        if !self.consent.allows(axon, format_args!("delete {}", counted(count, "key")))? {
            return Ok(());
        }
        let advice = "the keys may have been deleted: check with `axon ls`";
        let atomic = interrupt::writing(advice, async {
            match query.clone().delete().await {
                // On a small disk that is full, only the steps may fit.
                Err(Error::TooCostly { .. } | Error::DiskFull) => Ok(None),
                done => done.map(Some),
            }
        });
        if let Some(done) = atomic.await? {
            return deleted(axon, done.deleted, done.revision);
        }
        remove_in_steps(axon, KeyRange::prefix(&prefix), count).await
    }
}

/// Deletes the `count` keys that are in `range` now.
async fn remove_in_steps(axon: &Axon, mut range: KeyRange, count: u64) -> Result {
    let mut writer = Writer::new(axon, "deleted", terminal::progress(count)).await?;
    let mut first_revision = None;

    loop {
        // Not with a cursor: on a full disk, its revision is soon compacted.
        let page = axon.store.range(range.clone()).keys_only().limit(LIMIT_MAX).page().await?;
        let began = *first_revision.get_or_insert(page.revision);

        for found in page.items {
            range.start = Bound::Excluded(found.key.clone());
            if found.create_revision <= began {
                writer.write(found.key, None, KeyLease::None).await?;
            }
        }

        if page.next.is_none() {
            return writer.finish().await;
        }
    }
}

fn deleted(axon: &Axon, deleted: u64, revision: axon_core::Revision) -> Result {
    let undo = if deleted > 0 {
        let partial = if deleted > OPERATIONS_MAX as u64 { " --partial" } else { "" };
        format!("\nto undo: {} undo {revision}{partial}", axon.command)
    } else {
        String::new()
    };
    axon.done(
        &kv::Delete { deleted, revision },
        format_args!("deleted {}{undo}", counted(deleted, "key")),
    )
}

/// Copy a key or a prefix
///
/// Existing keys are overwritten. A copy gets the lease of its source. With --at, keys that had a lease are left out of
/// a prefix, and keys that were created since stay. A prefix is read at one revision, and written in steps.
#[derive(Args)]
pub struct Copy {
    #[command(flatten)]
    transfer: Transfer,
    /// Copy what the source was at a revision or a time
    #[arg(long, value_name = "REV|TIME")]
    at: Option<Moment>,
}

impl Copy {
    pub async fn run(self, axon: &Axon) -> Result {
        self.transfer.run(axon, self.at, false).await
    }
}

/// Rename a key or a prefix
///
/// Existing keys are overwritten. Each key moves atomically and keeps its lease; a prefix moves in steps.
#[derive(Args)]
pub struct Move {
    #[command(flatten)]
    transfer: Transfer,
}

impl Move {
    pub async fn run(self, axon: &Axon) -> Result {
        self.transfer.run(axon, None, true).await
    }
}

#[derive(Args)]
#[command(about = None, long_about = None)]
struct Transfer {
    /// The key or the prefix
    source: Raw,
    /// Its new name
    destination: Raw,
    /// Take all keys that begin with the source
    #[arg(long)]
    prefix: bool,
    /// Allow an empty prefix
    #[arg(long, requires = "prefix")]
    all: bool,
    #[command(flatten)]
    consent: Consent,
}

impl Transfer {
    async fn run(self, axon: &Axon, at: Option<Moment>, moves: bool) -> Result {
        let Self { source, destination, .. } = &self;
        if source == destination && at.is_none() {
            return Err(Exit::Usage.because("the source and the destination are the same"));
        }
        if !self.prefix {
            return self.one(axon, at, moves).await;
        }
        check_scope(source, self.all).and(check_scope(destination, self.all))?;
        // A second run would take the results of the first.
        if at.is_none() && (source.starts_with(destination) || destination.starts_with(source)) {
            let message = format!("{source} and {destination} overlap");
            return Err(Exit::Usage.because(message).hint("go through a third prefix"));
        }
        let query = values::snapshot(&axon.store, at).await?.prefix(source);
        let renamed = |key: &[u8]| Bytes::from([destination, &key[source.len()..]].concat());
        let describe = |key: &[u8]| format!("{} -> {}", escaped(key), escaped(renamed(key)));
        let count = survey(query.clone(), source, describe).await?;
        if let Ok(existing @ 1..) = axon.store.prefix(destination).count().await.map(|it| it.count)
        {
            terminal::say(format_args!(
                "{destination} has {} that may be overwritten",
                counted(existing, "key")
            ));
        }
        let (verb, done) = if moves { ("move", "moved") } else { ("copy", "copied") };
        if !self.consent.allows(axon, format_args!("{verb} {}", counted(count, "key")))? {
            return Ok(());
        }
        let (mut writer, mut leased) =
            (Writer::new(axon, done, terminal::progress(count)).await?, 0);
        let mut keys = query.stream().await?;
        while let Some(found) = keys.try_next().await? {
            if at.is_some() && found.lease.is_some() {
                leased += 1;
                continue;
            }
            let lease = found.lease.map_or(KeyLease::None, KeyLease::Attached);
            writer.write(renamed(&found.key), Some(found.value.clone()), lease).await?;
            if moves {
                writer.take_from(&found);
            }
        }
        writer.finish().await.inspect(|()| report_leased(leased))
    }

    async fn one(&self, axon: &Axon, at: Option<Moment>, moves: bool) -> Result {
        let Self { source, destination, .. } = self;
        let found = values::snapshot(&axon.store, at).await?.get(source).await?;
        let found = found
            .ok_or_else(|| absent(source).hint("--prefix takes all keys that begin with it"))?;
        if self.consent.dry_run {
            return self
                .consent
                .allows(axon, format_args!("store {source} as {destination}"))
                .map(drop);
        }
        let mut writer = Writer::new(
            axon,
            if moves { "moved" } else { "copied" },
            indicatif::ProgressBar::hidden(),
        )
        .await?;
        let lease = found.lease.map_or(KeyLease::None, KeyLease::Attached);
        writer.write(destination.0.clone(), Some(found.value.clone()), lease).await?;
        if moves {
            writer.take_from(&found);
        }
        writer.finish().await
    }
}

pub fn report_leased(keys: u64) {
    if keys > 0 {
        terminal::say(format_args!("left out {} with a lease", counted(keys, "key")));
    }
}

/// Write keys and values to a file
///
/// The file has a JSON object for each key on a line, all of one revision. Unlike a backup, it has no leases or users.
#[derive(Args)]
pub struct Export {
    /// Export only the keys that begin with this
    prefix: Option<Raw>,
    /// The file; - for standard output
    #[arg(short, long, value_name = "FILE", default_value = "-")]
    output: PathBuf,
    /// Export the keys as they were at a revision or a time
    #[arg(long, value_name = "REV|TIME")]
    at: Option<Moment>,
    /// Only show what would be exported
    #[arg(long)]
    dry_run: bool,
}

impl Export {
    pub async fn run(self, axon: &Axon) -> Result {
        let (prefix, snapshot) =
            (self.prefix.unwrap_or_default(), values::snapshot(&axon.store, self.at).await?);
        let query = snapshot.prefix(&prefix);
        if self.dry_run {
            let count = survey(query, &prefix, |key| escaped(key)).await?;
            terminal::say(format_args!("would export {} of {}", counted(count, "key"), axon.label));
            return Ok(());
        }
        let count = query.clone().count().await?.count;
        if count == 0 {
            return Err(none_below(&prefix));
        }
        let (mut file, is_piped) = (NewFile::create(&self.output)?, self.output == Path::new("-"));
        interrupt::set_state(if is_piped {
            "the output is incomplete"
        } else {
            "no file was written"
        });
        let bar = if is_piped && terminal::is_terminal() {
            indicatif::ProgressBar::hidden()
        } else {
            terminal::progress(count)
        };
        let mut keys = query.stream().await?;
        while let Some(found) = keys.try_next().await? {
            file.write(terminal::json_line(&kv::Envelope::new(&found)).as_bytes())?;
            bar.inc(1);
        }
        file.finish()?;
        drop(bar);
        terminal::say(format_args!(
            "exported {} at revision {}",
            counted(count, "key"),
            snapshot.revision()
        ));
        Ok(())
    }
}

/// Store the keys of an export
///
/// The whole file is checked before anything is written. A line needs only "key" and "value". Existing keys are
/// overwritten, and keys that had a lease are left out.
#[derive(Args)]
pub struct Import {
    /// The file; - for standard input
    file: PathBuf,
    /// Import only the keys that begin with this
    #[arg(long)]
    prefix: Option<Raw>,
    #[command(flatten)]
    consent: Consent,
}

/// What `export` writes.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line {
    key: String,
    key_encoding: Option<Encoding>,
    value: String,
    encoding: Option<Encoding>,
    lease: Option<String>,
    #[serde(rename = "create_revision")]
    _create_revision: Option<u64>,
    #[serde(rename = "mod_revision")]
    _mod_revision: Option<u64>,
    #[serde(rename = "version")]
    _version: Option<u64>,
}

#[derive(Clone, Default)]
struct Record {
    line: u64,
    key: Bytes,
    value: Bytes,
    has_lease: bool,
}

fn parse(line: u64, text: &[u8]) -> Result<Record, String> {
    let it: Line =
        serde_json::from_slice(text).map_err(|error| error.to_string().replace("line 1 ", ""))?;
    if it.key.is_empty() {
        return Err("the key is empty".into());
    }
    let key = decode("key", it.key.into(), it.key_encoding)?;
    Ok(Record {
        line,
        key,
        value: decode("value", it.value.into(), it.encoding)?,
        has_lease: it.lease.is_some(),
    })
}

impl Import {
    pub async fn run(self, axon: &Axon) -> Result {
        interrupt::set_state("nothing was changed");
        let file = self.open().map_err(Failure::of_file(&self.file))?;
        let (mut first, mut count, mut leased) = (Vec::new(), 0, 0);
        let (mut longest_key, mut largest_value) = (Record::default(), Record::default());
        for record in self.records(&file)? {
            let record = record?;
            if record.has_lease {
                leased += 1;
                continue;
            }
            count += 1;
            first.extend((first.len() < PREVIEW_KEYS).then(|| escaped(&record.key)));
            if record.key.len() > longest_key.key.len() {
                longest_key = record.clone();
            }
            if record.value.len() >= largest_value.value.len() {
                largest_value = record;
            }
        }
        report_leased(leased);
        if count == 0 {
            return Err(
                Exit::Absent.because(format!("{} has no keys to import", self.file.display()))
            );
        }
        for Record { line, key, value, .. } in [longest_key, largest_value] {
            // The cluster checks its limits in both branches, and never takes this one.
            let checked = axon.store.txn().or_else([Op::put(key, value)]).commit().await;
            checked.map_err(|error| match error {
                Error::TooLarge { .. } => self.invalid(line, error),
                error => Failure::from(error).not_applied(),
            })?;
        }
        preview(first, count);
        if !self.consent.allows(axon, format_args!("store {}", counted(count, "key")))? {
            return Ok(());
        }
        let mut writer = Writer::new(axon, "imported", terminal::progress(count)).await?;
        for record in self.records(&file)? {
            if let Record { key, value, has_lease: false, .. } = record? {
                writer.write(key, Some(value), KeyLease::None).await?;
            }
        }
        writer.finish().await
    }

    fn invalid(&self, line: u64, reason: impl std::fmt::Display) -> Failure {
        Exit::Failed.because(format!("{}, line {line}: {reason}", self.file.display()))
    }

    /// Returns the input as a file that can be read twice.
    fn open(&self) -> io::Result<File> {
        let mut source: Box<dyn Read> = match &*self.file {
            path if path == "-" => Box::new(io::stdin()),
            path if path.is_file() => return File::open(path),
            pipe => Box::new(File::open(pipe)?),
        };
        let mut copy = tempfile::tempfile()?;
        io::copy(&mut source, &mut copy).map(|_| copy)
    }

    fn records(&self, mut file: &File) -> Result<impl Iterator<Item = Result<Record>>> {
        file.rewind()?;
        let (mut reader, prefix) = (BufReader::new(file), self.prefix.clone().unwrap_or_default());
        let lines = std::iter::from_fn(move || {
            let mut line = Vec::new();
            let read = reader.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line);
            read.map(|bytes| (bytes > 0).then_some(line)).transpose()
        });
        let lines = (1..)
            .zip(lines)
            .filter(|(_, line)| !line.as_ref().is_ok_and(|it| it.trim_ascii().is_empty()));
        let records = lines.map(|(number, line)| {
            let line = line.map_err(|error| self.invalid(number, error))?;
            parse(number, line.trim_ascii()).map_err(|reason| self.invalid(number, reason))
        });
        Ok(records
            .filter(move |record| !record.as_ref().is_ok_and(|it| !it.key.starts_with(&prefix))))
    }
}
