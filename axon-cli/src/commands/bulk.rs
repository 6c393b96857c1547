//! What the commands on many keys share: a preview, and a [`BulkWriter`] that changes any number of
//! keys in transactions and keeps track of what was written.

use super::undo_offer::UndoOffer;
use crate::connection::Axon;
use crate::failure::{Failure, FailureCode, Result};
use crate::values::{Raw, counted, quoted};
use crate::{interrupt, terminal};
use axon_core::limits::{COMPARES_MAX, OPERATIONS_MAX};
use axon_core::{
    Bytes, Compare, Counted, Error, Expiry, KeyValue, Op, Query, Relation, Revision, WholeRange,
};
use axon_server::wire::access::Me;
use indicatif::ProgressBar;
use std::collections::BTreeMap;
use std::time::SystemTime;

/// The most bytes in a transaction, unless a single key-value is larger.
const BYTES_MAX: usize = 1 << 20;
/// How many keys a preview shows.
pub const PREVIEW_KEYS: usize = 10;

/// A change of many keys, in batches of one transaction each. It is not atomic, and may be
/// repeated.
pub struct BulkWriter<'a> {
    axon: &'a Axon,
    /// The past participle, such as "copied".
    verb: &'static str,
    bar: ProgressBar,
    /// The user who writes, if the cluster has users.
    user: Option<String>,
    undo: UndoOffer<'a>,
    next: PendingBatch,
    /// The number of keys that the committed batches have written.
    pub written: u64,
    committed: Option<BulkProgress>,
    /// The common prefix of the keys that are written.
    written_prefix: Option<Bytes>,
    /// The common prefix of the keys that were passed to [`take_from`](Self::take_from).
    taken_prefix: Option<Bytes>,
}

/// A transaction that is being collected.
#[derive(Default)]
struct PendingBatch {
    /// By key, so that the last change of a key counts.
    ops: BTreeMap<Bytes, Op>,
    compares: Vec<Compare>,
    bytes: usize,
    /// The number of calls of [`BulkWriter::write`].
    keys: u64,
}

/// The batches that have succeeded.
#[derive(Clone, Copy)]
struct BulkProgress {
    first: Revision,
    last: Revision,
    batches: u64,
}

/// Whether the outcome of all batches so far is known.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BulkOutcome {
    Known,
    /// The last batch is in flight, or has failed without an answer.
    Unknown,
}

impl<'a> BulkWriter<'a> {
    pub async fn new(axon: &'a Axon, verb: &'static str, bar: ProgressBar) -> Result<Self> {
        interrupt::set_state("nothing was changed");
        let user = axon.get::<Me>("/v1/me").await?.user.map(Into::into);

        Ok(Self {
            axon,
            verb,
            bar,
            user,
            undo: UndoOffer::ask(axon).await?,
            next: PendingBatch::default(),
            written: 0,
            committed: None,
            written_prefix: None,
            taken_prefix: None,
        })
    }

    /// Stores a value, or deletes the key if there is none.
    pub async fn write(&mut self, key: Bytes, value: Option<Bytes>, expiry: Expiry) -> Result {
        let bytes = key.len() + value.as_ref().map_or(0, Bytes::len);

        // Leave room for the delete and the compare that `take_from` or `only_if` may add: they
        // must be in the same transaction as this write.
        let is_full =
            self.next.ops.len() + 2 > OPERATIONS_MAX || self.next.compares.len() == COMPARES_MAX;
        if is_full || self.next.bytes + bytes > BYTES_MAX {
            self.flush().await?;
        }

        self.expect_key(&key);
        let op = match value {
            Some(value) => Op::put_expiring(&key, value, expiry),
            None => Op::delete(&key),
        };
        self.next.ops.insert(key, op);
        self.next.bytes += bytes;
        self.next.keys += 1;
        Ok(())
    }

    /// Lets the last write fail unless `condition` holds.
    pub fn only_if(&mut self, condition: Compare) {
        self.next.compares.push(condition);
    }

    /// Deletes `source` together with the last write, which fails if `source` has changed.
    pub fn take_from(&mut self, source: &KeyValue) {
        narrow(&mut self.taken_prefix, &source.key);
        self.only_if(Compare::mod_revision(&source.key, Relation::Equal, source.mod_revision));
        self.next.ops.insert(source.key.clone(), Op::delete(&source.key));
    }

    /// Commits what was written since the last flush. If that fails, those writes are discarded.
    pub async fn flush(&mut self) -> Result {
        let Some(first_key) = self.next.ops.keys().next() else { return Ok(()) };
        let keys = format!("{} starting at {}", counted(self.next.keys, "key"), quoted(first_key));

        let batch = std::mem::take(&mut self.next);
        let txn = self.axon.store.txn().when(batch.compares).then(batch.ops.into_values());
        let done = self.attempt(&keys, txn.commit()).await?;
        if !done.succeeded {
            return Err(
                FailureCode::Condition.because(format!("one of {keys} was modified concurrently"))
            );
        }

        self.record_batch(batch.keys, done.revision);
        Ok(())
    }

    /// Awaits the `write` of a batch, which changes what `keys` describes. If that has changed
    /// anything, the caller must [record](Self::record_batch) it.
    pub async fn attempt<T>(
        &self,
        keys: &str,
        write: impl Future<Output = Result<T, Error>>,
    ) -> Result<T> {
        // A signal may end the command during the write, so the state is set before it.
        self.set_state(BulkOutcome::Unknown);
        let advice = format!("{keys} may have been {}", self.verb);
        let result = interrupt::writing(advice, write).await;

        let is_unknown = result.as_ref().is_err_and(|failure| failure.exit == FailureCode::Unknown);
        if !is_unknown {
            self.set_state(BulkOutcome::Known);
        }

        result.map_err(|failure| {
            let message = format!("cannot write {keys}: {}", failure.message);
            Failure { message, ..failure }
        })
    }

    /// Makes the advice on how to undo the change include `key`, which a batch will write.
    pub fn expect_key(&mut self, key: &Bytes) {
        narrow(&mut self.written_prefix, key);
    }

    /// Counts a batch that has written a number of `keys` under `revision`.
    pub fn record_batch(&mut self, keys: u64, revision: Revision) {
        self.bar.inc(keys);
        self.written += keys;

        let committed = self.committed.get_or_insert(BulkProgress {
            first: revision,
            last: revision,
            batches: 0,
        });
        committed.last = revision;
        committed.batches += 1;
        self.set_state(BulkOutcome::Known);
    }

    /// Sets what the user is told if the command ends now.
    fn set_state(&self, outcome: BulkOutcome) {
        let keys = counted(self.written, "key");
        let when = match outcome {
            BulkOutcome::Known => "so far",
            BulkOutcome::Unknown => "before that",
        };
        let undo = self.undo_advice(outcome);

        interrupt::set_state(format!(
            "{} {keys} {when}; run the command again to finish{undo}",
            self.verb
        ));
    }

    /// Returns the lines that say how to take back what was written, or may have been.
    fn undo_advice(&self, outcome: BulkOutcome) -> String {
        let Some(BulkProgress { first, last, batches }) = self.committed else {
            return String::new();
        };
        let is_known = outcome == BulkOutcome::Known;
        let offer = self.undo.line(first);
        if !self.undo.is_possible || (is_known && first == last) {
            return format!("\n{offer}");
        }

        // Others may have written between the batches, so select by user and prefix as well.
        let until = if is_known { last.to_string() } else { "now".into() };
        let user = match &self.user {
            Some(user) => format!(" --user {}", quoted(user.as_bytes())),
            None => String::new(),
        };
        let line =
            |prefix: &Bytes| format!("\n{offer} --until {until}{user} --prefix {}", quoted(prefix));
        let lines: String =
            self.taken_prefix.iter().chain(&self.written_prefix).map(line).collect();

        // If the batches have consecutive revisions, the selection has nothing but them.
        let has_consecutive_revisions = last.0 - first.0 < batches;
        if is_known && has_consecutive_revisions {
            return lines;
        }
        let whose =
            if self.user.is_some() { "your other changes" } else { "other clients' changes" };
        format!(
            "{lines}\nthis also selects {whose} to the prefix during that time, so preview it \
             with --dry-run"
        )
    }

    /// Writes the rest, and reports the whole change.
    pub async fn finish(mut self) -> Result {
        self.flush().await?;
        self.bar.finish_and_clear();

        let keys = self.written;
        let revision = self.committed.map(|committed| committed.last);
        let undo = self.undo_advice(BulkOutcome::Known);
        let words = format!("{} {}{undo}", self.verb, counted(keys, "key"));
        self.axon.done(&serde_json::json!({ "keys": keys, "revision": revision }), words)
    }
}

/// Shortens `prefix` to what it has in common with `key`.
fn narrow(prefix: &mut Option<Bytes>, key: &Bytes) {
    let prefix = prefix.get_or_insert_with(|| key.clone());
    let common = prefix.iter().zip(key).take_while(|(one, other)| one == other).count();
    prefix.truncate(common);
}

/// Rejects an empty prefix, unless the user has passed `--all`.
pub fn check_scope(prefix: &Raw, all: bool) -> Result {
    if prefix.is_empty() && !all {
        return Err(FailureCode::Usage
            .because("an empty prefix matches all keys")
            .hint("pass --all if that is what you intend"));
    }
    Ok(())
}

/// Reports whether an old version of a key may have expired by now.
pub fn may_have_expired(old: &KeyValue) -> bool {
    old.lease.is_some() || is_past_deadline(old)
}

pub fn is_past_deadline(key_value: &KeyValue) -> bool {
    key_value.expires_at.is_some_and(|deadline| deadline <= SystemTime::now())
}

/// Tells the user how many keys were skipped because they had a lease, or have expired.
pub fn report_skipped(keys: u64) {
    if keys > 0 {
        terminal::say(format_args!(
            "skipped {} that had a lease or had expired",
            counted(keys, "key")
        ));
    }
}

/// Shows the first keys of `query` with `describe`, and returns the number of all, either now or
/// `at` a revision. Fails with `absent` if there are none. Lock keys are skipped, with a note to
/// the user.
pub async fn preview_query(
    query: Query<WholeRange>,
    at: Option<Revision>,
    absent: Failure,
    describe: impl Fn(&[u8]) -> String,
) -> Result<u64> {
    let data = match at {
        Some(revision) => query.clone().at(revision).skip_locks(),
        None => query.clone().skip_locks(),
    };
    let Counted { count, revision, .. } = data.clone().count().await?;

    // The note is not worth failing for: on a full disk, the revision may be compacted already.
    let lock_keys = query.at(revision).count().await.map_or(0, |all| all.count - count);
    if count == 0 && lock_keys > 0 {
        return Err(FailureCode::Absent
            .because("the only matching keys belong to locks or elections")
            .hint("to break a lock, run `axon unlock NAME`"));
    }
    report_skipped_locks(lock_keys);

    if count == 0 {
        return Err(absent);
    }

    let first = data.keys_only().limit(PREVIEW_KEYS).page().await?.items;
    preview(first.iter().map(|found| describe(&found.key)), count);
    Ok(count)
}

/// Tells the user how many lock keys a command skips.
pub fn report_skipped_locks(keys: u64) {
    if keys > 0 {
        let keys = counted(keys, "lock key");
        terminal::say(format_args!("skipping {keys}: locks and elections are not affected"));
    }
}

/// Shows the first `lines` of `total`.
pub fn preview(lines: impl IntoIterator<Item = String>, total: u64) {
    for line in lines.into_iter().take(PREVIEW_KEYS) {
        terminal::say(format_args!("  {line}"));
    }
    if let Some(more @ 1..) = total.checked_sub(PREVIEW_KEYS as u64) {
        terminal::say(format_args!("  and {more} more"));
    }
}
