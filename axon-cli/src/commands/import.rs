//! `import`: sends the items of a file to `POST /v1/import`, which decides what they mean.

use super::bulk::{BulkWriter, PREVIEW_KEYS, check_scope, preview, report_skipped};
use super::import_file::{ImportFile, Part};
use super::scope::{ScopeArgs, check_destination, check_folder};
use crate::connection::{Axon, Consent};
use crate::failure::{Failure, FailureCode, Result, malformed};
use crate::retry_key;
use crate::values::{Raw, counted, encoded, key_text};
use crate::{interrupt, terminal};
use axon_core::wire::NDJSON;
use axon_core::{Bytes, Compare, Error, Expiry, KeyValue, Relation, Revision};
use axon_server::wire::import::{ImportAction, Imported};
use clap::Args;
use futures_util::TryStreamExt;
use std::collections::HashSet;
use std::path::PathBuf;

/// Import keys from an export file
///
/// Reads JSON objects, however they are indented, an array of them, or the output of `etcdctl get
/// -w json` or `consul kv export`. In an error, each item of an array counts as a line.
///
/// The entire file is validated before anything is written. Each object only needs "key" and
/// "value". Existing keys are overwritten, and keep their TTL or lease unless the object has an
/// expiry time. Keys that would not change are not written. Keys that had a lease or have expired
/// are skipped. You need both read and write permission for the keys.
#[derive(Args)]
pub struct ImportArgs {
    /// The file to read, or - for standard input
    file: PathBuf,
    #[command(flatten)]
    scope: ScopeArgs,
    /// Store the keys under this prefix, which replaces the one in KEY
    #[arg(long, value_name = "PREFIX")]
    into: Option<Raw>,
    /// Allow prefixes for --into and --sync that do not end with /
    #[arg(short = 'T', long)]
    exact: bool,
    /// Make the prefix equal to the file: afterwards, delete its other keys, even those with a TTL.
    /// Keys with a lease stay
    #[arg(long)]
    sync: bool,
    /// Allow --sync without a prefix, for the whole store
    #[arg(long, requires = "sync")]
    all: bool,
    #[command(flatten)]
    consent: Consent,
}

impl ImportArgs {
    pub async fn run(self, axon: &Axon) -> Result {
        let destination = self.destination()?;
        interrupt::set_state("nothing was changed");
        let mut file = ImportFile::open(&self.file).map_err(Failure::of_file(&self.file))?;

        let mut plan = self.check(axon, &mut file).await?;
        report_skipped(plan.skipped);
        if plan.stored + plan.unchanged == 0 {
            let message = format!("{} has no keys to import", self.file.display());
            return Err(FailureCode::Absent.because(message));
        }
        if self.sync {
            plan.find_surplus(axon, &destination).await?;
        }

        if plan.stored == 0 && plan.surplus.is_empty() {
            let document = serde_json::json!({ "keys": 0, "revision": null });
            let keys = counted(plan.unchanged, "key");
            return axon.done(&document, format_args!("nothing to change in {keys}"));
        }

        plan.show(&self.consent);
        if !self.consent.confirm(axon, plan.action()).await? {
            return Ok(());
        }
        self.write(axon, &mut file, plan).await
    }

    /// Checks the options for prefixes, and returns the prefix that the keys are stored under.
    fn destination(&self) -> Result<Raw> {
        let is_single_key = self.scope.key.is_some() && !self.scope.prefix;
        if is_single_key && (self.sync || self.into.is_some()) {
            return Err(FailureCode::Usage.because("with --into or --sync, KEY needs --prefix"));
        }

        let source = self.scope.key.clone().unwrap_or_default();
        let destination = self.into.clone().unwrap_or_else(|| source.clone());
        if !self.exact && (self.sync || self.into.is_some()) {
            check_destination(&destination)?;
            check_folder(&source)?;
            check_folder(&destination)?;
        }
        if self.sync {
            check_scope(&destination, self.all)?;
        }
        Ok(destination)
    }

    /// Has the cluster check the whole file, and returns what importing it would do.
    async fn check(&self, axon: &Axon, file: &mut ImportFile) -> Result<ImportPlan> {
        let mut plan =
            ImportPlan { in_file: self.sync.then(HashSet::new), ..ImportPlan::default() };
        let query = self.query()? + "&dry_run=true";
        let mut parts = file.parts()?;

        while let Some(part) = parts.read_next().map_err(Failure::of_file(&self.file))? {
            let answer = send(axon, &query, part).await.map_err(|error| {
                let failure = Failure::from(error).not_applied();
                let message = format!("{}: {}", self.file.display(), failure.message);
                Failure { message, ..failure }
            })?;
            plan.add(serde_json::from_slice(&answer).map_err(malformed)?)?;
        }
        Ok(plan)
    }

    async fn write(&self, axon: &Axon, file: &mut ImportFile, plan: ImportPlan) -> Result {
        let verb = if plan.surplus.is_empty() { "imported" } else { "imported or deleted" };
        let bar = terminal::progress(plan.stored + plan.surplus.len() as u64);
        let mut writer = BulkWriter::new(axon, verb, bar).await?;
        for key in plan.bounds.iter().flatten() {
            writer.expect_key(key);
        }

        let query = self.query()?;
        let mut parts = file.parts()?;
        while let Some(part) = parts.read_next().map_err(Failure::of_file(&self.file))? {
            let keys = format!("the keys of lines {} to {}", part.first_line, part.last_line);
            let answer = writer.attempt(&keys, send(axon, &query, part)).await?;

            let done: Imported<'_> = serde_json::from_slice(&answer).map_err(malformed)?;
            if let written @ 1.. = done.created + done.overwritten {
                writer.record_batch(written as u64, Revision(done.revision));
            }
        }

        // The deletes come last, so that a renamed key is never missing under both names.
        for KeyValue { key, mod_revision, .. } in plan.surplus {
            writer.write(key.clone(), None, Expiry::Never).await?;
            writer.only_if(Compare::mod_revision(key, Relation::Equal, mod_revision));
        }
        writer.finish().await
    }

    /// Returns the parameters that all requests have.
    fn query(&self) -> Result<String> {
        let into = self.into.as_ref().map(|prefix| format!("&into={}", encoded(prefix)));
        Ok(self.scope.query()? + &into.unwrap_or_default())
    }
}

/// Sends `part` under a new idempotency key, with which the client retries it if a node fails.
async fn send(axon: &Axon, query: &str, part: Part) -> Result<Bytes, Error> {
    let key = retry_key::generate();
    let headers = [("content-type", NDJSON), ("idempotency-key", &key)];
    axon.client.request_with("POST", &part.target(query), &headers, part.body.into()).await
}

/// What the dry run has found.
#[derive(Default)]
struct ImportPlan {
    /// The number of keys to store.
    stored: u64,
    /// The number of those that exist.
    overwritten: u64,
    /// The number of those whose new value is not text.
    binary: u64,
    unchanged: u64,
    /// The number of keys that are left out because they had a lease, or have expired.
    skipped: u64,
    /// The preview of the keys to store.
    first_keys: Vec<String>,
    /// The lowest and the highest key. Their common prefix is that of all keys.
    bounds: Option<[Bytes; 2]>,
    /// All keys of the file. Only `--sync` needs them.
    in_file: Option<HashSet<Bytes>>,
    /// The skipped keys of the file, which `--sync` leaves as they are.
    spared: HashSet<Bytes>,
    /// The keys to delete, without their values.
    surplus: Vec<KeyValue>,
}

impl ImportPlan {
    fn add(&mut self, checked: Imported<'_>) -> Result {
        self.stored += (checked.created + checked.overwritten) as u64;
        self.overwritten += checked.overwritten as u64;
        self.unchanged += checked.unchanged as u64;
        self.skipped += checked.skipped as u64;

        if self.in_file.is_some() {
            for skipped in checked.skipped_keys {
                self.spared
                    .insert(skipped.key.decode("key", skipped.key_encoding).map_err(malformed)?);
            }
        }

        for imported in checked.keys {
            let key = imported.key.decode("key", imported.key_encoding).map_err(malformed)?;

            // Each part is written by itself, so the key would flip between its values.
            if self.in_file.as_mut().is_some_and(|in_file| !in_file.insert(key.clone())) {
                let message = format!("the file has {} more than once", key_text(&key));
                return Err(FailureCode::Failed.because(message));
            }
            self.bounds = Some(match self.bounds.take() {
                Some([lowest, highest]) => [lowest.min(key.clone()), highest.max(key.clone())],
                None => [key.clone(), key.clone()],
            });

            let note = match (imported.action, imported.binary) {
                (ImportAction::Unchanged, _) => continue,
                (ImportAction::Create, false) => "",
                (ImportAction::Create, true) => " (binary)",
                (ImportAction::Overwrite, false) => " (overwritten)",
                (ImportAction::Overwrite, true) => " (overwritten, binary)",
            };
            self.binary += u64::from(imported.binary);
            if self.first_keys.len() < PREVIEW_KEYS {
                self.first_keys.push(format!("{}{note}", key_text(&key)));
            }
        }
        Ok(())
    }

    /// Finds the keys under `prefix` that the file lacks. A key with a lease belongs to a process,
    /// and an import never stores one.
    async fn find_surplus(&mut self, axon: &Axon, prefix: &Raw) -> Result {
        let in_file = self.in_file.take().unwrap_or_default();
        let mut stored = axon.store.prefix(prefix).keys_only().stream().await?;
        while let Some(found) = stored.try_next().await? {
            let is_in_file = in_file.contains(&found.key) || self.spared.contains(&found.key);
            if found.lease.is_none() && !is_in_file {
                self.surplus.push(found);
            }
        }
        Ok(())
    }

    /// Shows the first keys. A dry run shows all that would be deleted.
    fn show(&self, consent: &Consent) {
        preview(self.first_keys.iter().cloned(), self.stored);
        let deleted =
            self.surplus.iter().map(|found| format!("{} (deleted)", key_text(&found.key)));
        if consent.dry_run {
            deleted.for_each(|line| terminal::say(format_args!("  {line}")));
        } else {
            preview(deleted, self.surplus.len() as u64);
        }

        if self.binary > 0 {
            terminal::say(format_args!("the file has {}", counted(self.binary, "binary value")));
        }
        if self.unchanged > 0 {
            terminal::say(format_args!("leaving {} unchanged", counted(self.unchanged, "key")));
        }
    }

    /// Returns what the user is asked to confirm.
    fn action(&self) -> String {
        let mut parts = vec![format!("store {}", counted(self.stored, "key"))];
        if self.overwritten > 0 {
            parts.push(format!("(overwriting {})", counted(self.overwritten, "value")));
        }
        if !self.surplus.is_empty() {
            parts.push(format!("and delete {}", counted(self.surplus.len() as u64, "key")));
        }
        parts.join(" ")
    }
}
