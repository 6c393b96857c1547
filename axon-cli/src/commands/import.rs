//! `import`: sends the lines of an export to `POST /v1/import`, which decides what they mean.

use super::bulk::{BulkWriter, PREVIEW_KEYS, preview, report_skipped};
use super::import_file::ImportFile;
use super::scope::ScopeArgs;
use crate::connection::{Axon, Consent};
use crate::failure::{Failure, FailureCode, Result, malformed};
use crate::retry_key;
use crate::values::{counted, key_text};
use crate::{interrupt, terminal};
use axon_core::limits::OPERATIONS_MAX;
use axon_core::wire::NDJSON;
use axon_core::{Bytes, Error, Revision};
use axon_server::wire::import::{ImportAction, Imported};
use clap::Args;
use std::io::{self, BufRead, BufReader, Read};
use std::path::PathBuf;

/// The most bytes in a request, unless it is a single line.
const PART_BYTES_MAX: usize = 1 << 20;
/// Where a line is cut off. That of the largest key-value is shorter.
const LINE_BYTES_MAX: u64 = 128 << 20;

/// Import keys from an export file
///
/// Reads lines of JSON, a JSON array, or the output of `etcdctl get -w json` or `consul kv export`.
/// In an error, each item of an array counts as a line.
///
/// The entire file is validated before anything is written. Each line only needs "key" and "value".
/// Existing keys are overwritten, and keep their TTL or lease unless the line has an expiry time.
/// Keys that had a lease or have expired are skipped. You need both read and write permission for
/// the keys.
#[derive(Args)]
pub struct ImportArgs {
    /// The file to read, or - for standard input
    file: PathBuf,
    #[command(flatten)]
    scope: ScopeArgs,
    #[command(flatten)]
    consent: Consent,
}

impl ImportArgs {
    pub async fn run(self, axon: &Axon) -> Result {
        interrupt::set_state("nothing was changed");
        let mut file = ImportFile::open(&self.file).map_err(Failure::of_file(&self.file))?;

        let plan = self.check(axon, &mut file).await?;
        report_skipped(plan.skipped);
        if plan.keys == 0 {
            let message = format!("{} has no keys to import", self.file.display());
            return Err(FailureCode::Absent.because(message));
        }

        preview(plan.first_keys.iter().cloned(), plan.keys);
        if !self.consent.confirm(axon, plan.action()).await? {
            return Ok(());
        }
        self.write(axon, &mut file, &plan).await
    }

    /// Has the cluster check the whole file, and returns what importing it would do.
    async fn check(&self, axon: &Axon, file: &mut ImportFile) -> Result<ImportPlan> {
        let mut plan = ImportPlan::default();
        let query = self.query(file)?;
        let mut parts = ImportChunks::new(file.text()?);

        while let Some(part) = parts.read_next().map_err(Failure::of_file(&self.file))? {
            let target = format!("{}&dry_run=true", part.target(&query));
            let answer = send(axon, &target, part).await.map_err(|error| {
                let failure = Failure::from(error).not_applied();
                let message = format!("{}: {}", self.file.display(), failure.message);
                Failure { message, ..failure }
            })?;
            plan.add(serde_json::from_slice(&answer).map_err(malformed)?)?;
        }
        Ok(plan)
    }

    async fn write(&self, axon: &Axon, file: &mut ImportFile, plan: &ImportPlan) -> Result {
        let mut writer = BulkWriter::new(axon, "imported", terminal::progress(plan.keys)).await?;
        for key in plan.bounds.iter().flatten() {
            writer.expect_key(key);
        }

        let query = self.query(file)?;
        let mut parts = ImportChunks::new(file.text()?);
        while let Some(part) = parts.read_next().map_err(Failure::of_file(&self.file))? {
            let last_line = part.first_line + part.lines as u64 - 1;
            let keys = format!("the keys of lines {} to {last_line}", part.first_line);

            let target = part.target(&query);
            let answer = writer.attempt(&keys, send(axon, &target, part)).await?;
            let done: Imported<'_> = serde_json::from_slice(&answer).map_err(malformed)?;
            if !done.keys.is_empty() {
                writer.record_batch(done.keys.len() as u64, Revision(done.revision));
            }
        }
        writer.finish().await
    }

    /// Returns the parameters that all requests for `file` have.
    fn query(&self, file: &ImportFile) -> Result<String> {
        let format = if file.is_from_etcd { "&from_etcd=true" } else { "" };
        Ok(format!("{}{format}", self.scope.query()?))
    }
}

/// Sends `part` under a new idempotency key, with which the client retries it if a node fails.
async fn send(axon: &Axon, target: &str, part: ImportChunk) -> Result<Bytes, Error> {
    let key = retry_key::generate();
    let headers = [("content-type", NDJSON), ("idempotency-key", &key)];
    axon.client.request_with("POST", target, &headers, part.body.into()).await
}

/// What the dry run has found.
#[derive(Default)]
struct ImportPlan {
    /// The number of keys to import.
    keys: u64,
    /// The number of those that have another value now.
    overwritten: u64,
    /// The number of keys that are left out because they had a lease, or have expired.
    skipped: u64,
    /// The lines of the preview.
    first_keys: Vec<String>,
    /// The lowest and the highest key. Their common prefix is that of all keys.
    bounds: Option<[Bytes; 2]>,
}

impl ImportPlan {
    fn add(&mut self, checked: Imported<'_>) -> Result {
        self.keys += checked.keys.len() as u64;
        self.overwritten += checked.overwritten as u64;
        self.skipped += checked.skipped as u64;

        for imported in checked.keys {
            let key = imported.key.decode("key", imported.key_encoding).map_err(malformed)?;
            if self.first_keys.len() < PREVIEW_KEYS {
                let note =
                    if imported.action == ImportAction::Overwrite { " (overwritten)" } else { "" };
                self.first_keys.push(format!("{}{note}", key_text(&key)));
            }

            self.bounds = Some(match self.bounds.take() {
                Some([lowest, highest]) => [lowest.min(key.clone()), highest.max(key)],
                None => [key.clone(), key],
            });
        }
        Ok(())
    }

    /// Returns what the user is asked to confirm.
    fn action(&self) -> String {
        let keys = counted(self.keys, "key");
        match self.overwritten {
            0 => format!("store {keys}"),
            values => format!("store {keys} (overwriting {})", counted(values, "value")),
        }
    }
}

/// The lines of one request.
struct ImportChunk {
    body: Vec<u8>,
    /// The number of its first line in the file, from 1.
    first_line: u64,
    lines: usize,
}

impl ImportChunk {
    fn target(&self, query: &str) -> String {
        format!("/v1/import?{query}&first_line={}", self.first_line)
    }
}

/// Splits a file into parts.
struct ImportChunks<R> {
    reader: BufReader<R>,
    /// A line that was read, and did not fit into the last part; or empty.
    pending: Vec<u8>,
    /// The number of the first line of the next part.
    next_line: u64,
}

impl<R: Read> ImportChunks<R> {
    fn new(text: R) -> Self {
        Self { reader: BufReader::new(text), pending: Vec::new(), next_line: 1 }
    }

    /// Returns the next part; `None` at the end of the file.
    fn read_next(&mut self) -> io::Result<Option<ImportChunk>> {
        let mut part = ImportChunk { body: Vec::new(), first_line: self.next_line, lines: 0 };

        while part.lines < OPERATIONS_MAX {
            if self.pending.is_empty() {
                self.reader.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut self.pending)?;
            }

            let is_at_end = self.pending.is_empty();
            let is_full = part.lines > 0 && part.body.len() + self.pending.len() > PART_BYTES_MAX;
            if is_at_end || is_full {
                break;
            }

            part.body.append(&mut self.pending);
            part.lines += 1;
        }

        self.next_line += part.lines as u64;
        Ok(if part.lines == 0 { None } else { Some(part) })
    }
}
