//! `export` and `import`: keys and values as lines of JSON.

use super::bulk::{PREVIEW_KEYS, Writer, preview, preview_query, report_leased};
use super::list::none_below;
use crate::connection::{Axon, Consent};
use crate::failure::{Exit, Failure, Result};
use crate::interrupt;
use crate::terminal::{self, NewFile};
use crate::values::{self, Moment, Raw, counted, escaped};
use axon_core::wire::kv;
use axon_core::wire::text::{Encoding, decode};
use axon_core::{Bytes, Error, KeyLease, Op};
use clap::Args;
use futures_util::TryStreamExt;
use indicatif::ProgressBar;
use serde::Deserialize;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek};
use std::path::{Path, PathBuf};

/// The limit for a line of the input. That of the largest key-value is shorter.
const LINE_BYTES_MAX: u64 = 128 << 20;

/// Write keys and values to a file
///
/// The file has a JSON object for each key on a line, all of one revision. Unlike a backup, it has
/// no leases or users.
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
        let prefix = self.prefix.unwrap_or_default();
        let snapshot = values::snapshot(&axon.store, self.at).await?;
        let query = snapshot.prefix(&prefix);

        if self.dry_run {
            let count = preview_query(query, &prefix, |key| escaped(key)).await?;
            terminal::say(format_args!("would export {} of {}", counted(count, "key"), axon.label));
            return Ok(());
        }

        let count = query.clone().count().await?.count;
        if count == 0 {
            return Err(none_below(&prefix));
        }
        let mut file = NewFile::create(&self.output)?;
        interrupt::set_state(file.state_if_interrupted());

        // A progress bar would get mixed up with keys that go to the same terminal.
        let goes_to_terminal = self.output == Path::new("-") && terminal::is_terminal();
        let bar = if goes_to_terminal { ProgressBar::hidden() } else { terminal::progress(count) };

        let mut keys = query.stream().await?;
        while let Some(found) = keys.try_next().await? {
            file.write(terminal::json_line(&kv::Envelope::new(&found)).as_bytes())?;
            bar.inc(1);
        }
        file.finish()?;
        drop(bar);

        let keys = counted(count, "key");
        terminal::say(format_args!("exported {keys} at revision {}", snapshot.revision()));
        Ok(())
    }
}

/// Store the keys of an export
///
/// The whole file is checked before anything is written. A line needs only "key" and "value".
/// Existing keys are overwritten, and keys that had a lease are left out.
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

/// A line as `export` writes it. The unused fields are declared, because unknown ones are an error.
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

/// A decoded line.
#[derive(Clone, Default)]
struct Record {
    line_number: u64,
    key: Bytes,
    value: Bytes,
    has_lease: bool,
}

impl Record {
    fn parse(line_number: u64, text: &[u8]) -> Result<Self, String> {
        // Each line is parsed alone, so serde's own line number is always 1.
        let line: Line = serde_json::from_slice(text)
            .map_err(|error| error.to_string().replace("line 1 ", ""))?;
        if line.key.is_empty() {
            return Err("the key is empty".into());
        }

        Ok(Self {
            line_number,
            key: decode("key", line.key.into(), line.key_encoding)?,
            value: decode("value", line.value.into(), line.encoding)?,
            has_lease: line.lease.is_some(),
        })
    }
}

/// Reads the records of an import, one line at a time.
struct Records<'a> {
    import: &'a Import,
    reader: BufReader<&'a File>,
    line_number: u64,
}

impl<'a> Records<'a> {
    /// Starts at the beginning of `file`.
    fn new(import: &'a Import, mut file: &'a File) -> Result<Self> {
        file.rewind()?;
        Ok(Self { import, reader: BufReader::new(file), line_number: 0 })
    }

    /// Returns the next record with the prefix of the import.
    fn read_next(&mut self) -> Result<Option<Record>> {
        let prefix = self.import.prefix.as_deref().unwrap_or_default();
        loop {
            self.line_number += 1;
            let mut line = Vec::new();
            let read = self.reader.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line);
            if read.map_err(|error| self.import.invalid(self.line_number, error))? == 0 {
                return Ok(None);
            }

            let text = line.trim_ascii();
            if text.is_empty() {
                continue;
            }

            let record = Record::parse(self.line_number, text)
                .map_err(|reason| self.import.invalid(self.line_number, reason))?;
            if record.key.starts_with(prefix) {
                return Ok(Some(record));
            }
        }
    }
}

/// What a first pass over the file has found.
#[derive(Default)]
struct Summary {
    /// The number of keys to import.
    keys: u64,
    /// The number of keys that are left out because they had a lease.
    leased: u64,
    first_keys: Vec<String>,
    longest_key: Record,
    largest_value: Record,
}

impl Summary {
    fn add(&mut self, record: Record) {
        if record.has_lease {
            self.leased += 1;
            return;
        }

        self.keys += 1;
        if self.first_keys.len() < PREVIEW_KEYS {
            self.first_keys.push(escaped(&record.key));
        }
        if record.key.len() > self.longest_key.key.len() {
            self.longest_key = record.clone();
        }
        if record.value.len() >= self.largest_value.value.len() {
            self.largest_value = record;
        }
    }
}

impl Import {
    pub async fn run(self, axon: &Axon) -> Result {
        interrupt::set_state("nothing was changed");
        let file = self.open().map_err(Failure::of_file(&self.file))?;

        // The first pass checks the whole file before anything is written.
        let mut summary = Summary::default();
        let mut records = Records::new(&self, &file)?;
        while let Some(record) = records.read_next()? {
            summary.add(record);
        }

        let Summary { keys, leased, first_keys, longest_key, largest_value } = summary;
        report_leased(leased);
        if keys == 0 {
            let message = format!("{} has no keys to import", self.file.display());
            return Err(Exit::Absent.because(message));
        }
        self.check_size(axon, longest_key).await?;
        self.check_size(axon, largest_value).await?;

        preview(first_keys, keys);
        if !self.consent.confirm(axon, format_args!("store {}", counted(keys, "key")))? {
            return Ok(());
        }

        let mut writer = Writer::new(axon, "imported", terminal::progress(keys)).await?;
        let mut records = Records::new(&self, &file)?;
        while let Some(record) = records.read_next()? {
            if !record.has_lease {
                writer.write(record.key, Some(record.value), KeyLease::None).await?;
            }
        }
        writer.finish().await
    }

    /// Asks the cluster whether `record` is within its limits, without storing it.
    async fn check_size(&self, axon: &Axon, record: Record) -> Result {
        // The cluster checks both branches, and without compares it never takes this one.
        let probe = axon.store.txn().or_else([Op::put(record.key, record.value)]);
        match probe.commit().await {
            Ok(_) => Ok(()),
            Err(error @ Error::TooLarge { .. }) => Err(self.invalid(record.line_number, error)),
            Err(error) => Err(Failure::from(error).not_applied()),
        }
    }

    fn invalid(&self, line_number: u64, reason: impl std::fmt::Display) -> Failure {
        Exit::Failed.because(format!("{}, line {line_number}: {reason}", self.file.display()))
    }

    /// Returns the input as a file that can be read twice. A pipe is copied to a temporary one.
    fn open(&self) -> io::Result<File> {
        let mut source: Box<dyn Read> = match &*self.file {
            path if path == "-" => Box::new(io::stdin()),
            path if path.is_file() => return File::open(path),
            pipe => Box::new(File::open(pipe)?),
        };

        let mut copy = tempfile::tempfile()?;
        io::copy(&mut source, &mut copy)?;
        Ok(copy)
    }
}
