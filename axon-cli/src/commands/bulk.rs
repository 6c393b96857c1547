//! Writes any number of keys in transactions, and keeps track of what was written.

use crate::connection::Axon;
use crate::failure::{Exit, Result};
use crate::values::{counted, quoted};
use crate::{interrupt, terminal};
use axon_core::limits::{COMPARES_MAX, OPERATIONS_MAX};
use axon_core::{Bytes, Compare, KeyLease, KeyValue, Op, Relation, Revision};
use axon_server::wire::access::Me;
use indicatif::ProgressBar;
use std::collections::BTreeMap;

/// Bytes in a transaction, unless a single key-value is larger.
const BYTES_MAX: usize = 1 << 20;

/// A change of many keys. It is not atomic, and may be repeated.
pub struct Writer<'a> {
    axon: &'a Axon,
    /// The past participle, such as "copied".
    verb: &'static str,
    bar: ProgressBar,
    /// The next transaction. The last change of a key counts.
    ops: BTreeMap<Bytes, Op>,
    compares: Vec<Compare>,
    bytes: usize,
    /// The keys of the next transaction, and of those before it.
    pending: u64,
    pub written: u64,
    /// The first and the last revision that it has made.
    revisions: Option<(Revision, Revision)>,
    steps: u64,
    user: Option<String>,
    /// What the keys that it stores have in common, and those that it moves away.
    prefixes: [Option<Bytes>; 2],
}

impl<'a> Writer<'a> {
    pub async fn new(axon: &'a Axon, verb: &'static str, bar: ProgressBar) -> Result<Self> {
        interrupt::set_state("nothing was changed");
        let user = axon.get::<Me>("/v1/me").await?.user.map(Into::into);
        let (ops, compares, bytes, pending, written, revisions, steps, prefixes) =
            Default::default();
        Ok(Self {
            axon,
            verb,
            bar,
            ops,
            compares,
            bytes,
            pending,
            written,
            revisions,
            steps,
            user,
            prefixes,
        })
    }

    /// Stores a value, or deletes the key.
    pub async fn write(&mut self, key: Bytes, value: Option<Bytes>, lease: KeyLease) -> Result {
        let bytes = key.len() + value.as_ref().map_or(0, Bytes::len);
        let is_full = self.ops.len() + 2 > OPERATIONS_MAX || self.compares.len() == COMPARES_MAX;
        if is_full || self.bytes + bytes > BYTES_MAX {
            self.flush().await?;
        }
        narrow(&mut self.prefixes[0], &key);
        let op = value.map_or_else(|| Op::delete(&key), |value| Op::put_leased(&key, value, lease));
        self.ops.insert(key, op);
        self.bytes += bytes;
        self.pending += 1;
        Ok(())
    }

    /// Lets the last write fail unless `condition` holds.
    pub fn only_if(&mut self, condition: Compare) {
        self.compares.push(condition);
    }

    /// Deletes `source` together with the last write, which fails if `source` has changed.
    pub fn take_from(&mut self, source: &KeyValue) {
        narrow(&mut self.prefixes[1], &source.key);
        self.only_if(Compare::mod_revision(&source.key, Relation::Equal, source.mod_revision));
        self.ops.insert(source.key.clone(), Op::delete(&source.key));
    }

    pub async fn flush(&mut self) -> Result {
        let Some(first) = self.ops.keys().next().map(|key| quoted(key)) else { return Ok(()) };
        let (ops, compares) = (std::mem::take(&mut self.ops), std::mem::take(&mut self.compares));
        let txn = self.axon.store.txn().when(compares).then(ops.into_values());
        let keys = format!("{} from {first} on", counted(self.pending, "key"));
        self.set_state(true);
        let done =
            interrupt::writing(format!("{keys} may have been {}", self.verb), txn.commit()).await;
        let done = done.map_err(|mut failure| {
            self.set_state(failure.exit == Exit::Unknown);
            failure.message = format!("cannot write {keys}: {}", failure.message);
            failure
        })?;
        if !done.succeeded {
            self.set_state(false);
            return Err(Exit::Condition.because(format!("one of {keys} was changed meanwhile")));
        }
        self.bar.inc(self.pending);
        self.written += std::mem::take(&mut self.pending);
        self.bytes = 0;
        self.revisions =
            Some((self.revisions.map_or(done.revision, |(first, _)| first), done.revision));
        self.steps += 1;
        self.set_state(false);
        Ok(())
    }

    fn set_state(&self, is_writing: bool) {
        let (keys, when) =
            (counted(self.written, "key"), if is_writing { "before that" } else { "so far" });
        let undo = self.undo(is_writing);
        interrupt::set_state(format!(
            "{} {keys} {when}; the command may be repeated for the rest{undo}",
            self.verb
        ));
    }

    /// Returns the lines that say how to take back what was written, and what is being written.
    fn undo(&self, is_writing: bool) -> String {
        let Some((first, last)) = self.revisions else { return String::new() };
        let command = format!("{} undo {first}", self.axon.command);
        if first == last && !is_writing {
            return format!("\nto undo: {command}");
        }
        let until = if is_writing { "now".into() } else { last.to_string() };
        let user = self
            .user
            .as_ref()
            .map(|user| format!(" --user {}", quoted(user.as_bytes())))
            .unwrap_or_default();
        let line = |prefix: &Bytes| {
            format!("\nto undo: {command} --until {until}{user} --prefix {}", quoted(prefix))
        };
        let lines: String = self.prefixes.iter().rev().flatten().map(line).collect();
        if !is_writing && last.0 - first.0 < self.steps {
            return lines;
        }
        let whose =
            if self.user.is_some() { "your other changes" } else { "the changes of others" };
        format!(
            "{lines}\nthat also selects {whose} there in that time: check its plan with --dry-run"
        )
    }

    /// Writes the rest, and reports all.
    pub async fn finish(mut self) -> Result {
        self.flush().await?;
        self.bar.finish_and_clear();
        let (keys, revision) = (self.written, self.revisions.map(|(_, last)| last));
        let words = format!("{} {}{}", self.verb, counted(keys, "key"), self.undo(false));
        self.axon.done(&serde_json::json!({ "keys": keys, "revision": revision }), words)
    }
}

/// Shortens `prefix` to what it has in common with `key`.
fn narrow(prefix: &mut Option<Bytes>, key: &Bytes) {
    let prefix = prefix.get_or_insert_with(|| key.clone());
    prefix.truncate(prefix.iter().zip(key).take_while(|(one, other)| one == other).count());
}

/// How many keys a preview shows.
pub const PREVIEW_KEYS: usize = 10;

/// Shows the first `lines` of `total`.
pub fn preview(lines: impl IntoIterator<Item = String>, total: u64) {
    lines.into_iter().take(PREVIEW_KEYS).for_each(|line| terminal::say(format_args!("  {line}")));
    if let Some(more @ 1..) = total.checked_sub(PREVIEW_KEYS as u64) {
        terminal::say(format_args!("  and {more} more"));
    }
}
