//! `migrate prefix`: copies the keys with a prefix into a store that is in use, and then every
//! change.
//!
//! * The copy compares both stores in the order of their keys, and writes only differences. So it
//!   can be repeated.
//! * Changes come from a watch that starts after the revision of the copy. If they are compacted
//!   before they were read, another copy follows, which also removes keys.

use super::etcd::{Etcd, Scan, is_compacted, prefix_request};
use super::mirror::{Side, retry_transient};
use crate::commands::bulk::Writer;
use crate::commands::scope::ImpliedPrefix;
use crate::connection::{Axon, Consent};
use crate::failure::{Exit, Failure, Result};
use crate::values::{Raw, counted, quoted};
use crate::{interrupt, terminal};
use axon_core::migration::Change;
use axon_core::{KeyLease, KeyValue, Revision};
use clap::Args;
use futures_util::{FutureExt, TryStreamExt};
use std::cmp::Ordering;
use tokio::sync::Notify;
use tonic::Status;

/// Copy the keys with a prefix into a cluster that is in use, then follow their changes
///
/// It keeps keys and values, but no revisions, versions, leases or users. Programs that remember a
/// revision, as Kubernetes does, must be restarted.
///
/// To switch over, stop all writers to etcd and press Ctrl-C: the command copies the last changes and exits with 0. A
/// second Ctrl-C aborts. It may be repeated, and writes only what differs.
#[derive(Args)]
pub struct Prefix {
    /// The prefix; '' for all keys. Axon's other keys are left alone
    #[arg(value_name = "PREFIX")]
    keys: Raw,
    #[command(flatten)]
    _implied: ImpliedPrefix,
    /// Exit after the first copy
    #[arg(long)]
    once: bool,
    /// Delete keys that only Axon has. By default they are an error
    #[arg(long)]
    delete: bool,
    /// Also copy keys with a lease, as keys that never expire
    #[arg(long)]
    leased: bool,
    #[command(flatten)]
    consent: Consent,
}

impl Prefix {
    pub async fn run(&self, etcd: &Etcd, axon: &Axon) -> Result {
        let count = etcd.count_range(prefix_request(&self.keys, None)).await?;
        let existing = axon.store.prefix(&self.keys).count().await?.count;

        let fate = if self.delete { "overwrite or delete" } else { "overwrite" };
        let action =
            format!("copy {} from etcd, and {fate} up to {existing}", counted(count, "key"));
        if (existing > 0 || self.consent.dry_run) && !self.consent.confirm(axon, action)? {
            return Ok(());
        }

        let bar = terminal::progress(count);
        let mut import = Import {
            etcd,
            axon,
            options: self,
            writer: Writer::new(axon, "copied", bar.clone()).await?,
            revision: None,
            with_lease: 0,
        };
        import.copy().await?;
        bar.finish_and_clear();

        if !self.once {
            import.follow_until_interrupted().await?;
        }

        terminal::say("revisions, versions, leases and users were not copied");
        let document =
            serde_json::json!({ "keys": import.writer.written, "etcd_revision": import.revision });
        axon.done(&document, format_args!("done: {}", import.summary()))
    }
}

struct Import<'a> {
    etcd: &'a Etcd,
    axon: &'a Axon,
    options: &'a Prefix,
    writer: Writer<'a>,
    /// etcd's revision up to which everything is copied; `None` before the first copy.
    revision: Option<Revision>,
    /// Keys that were left out, or have lost their lease.
    with_lease: u64,
}

/// Why a copy or a watch has ended early.
enum Stop {
    Compacted,
    Failed(Failure),
}

impl From<Status> for Stop {
    fn from(status: Status) -> Self {
        if is_compacted(&status) { Self::Compacted } else { Self::Failed(status.into()) }
    }
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl Import<'_> {
    fn summary(&self) -> String {
        let revision = self.revision.unwrap_or_default();
        let changes = counted(self.writer.written, "change");
        let with_lease = counted(self.with_lease, "key");
        let fate = if self.options.leased { "copied without it" } else { "left out" };
        format!("copied revision {revision} with {changes}; {with_lease} with a lease {fate}")
    }

    /// Makes the keys with the prefix equal to those of etcd's current revision.
    async fn copy(&mut self) -> Result {
        loop {
            match self.copy_revision().await {
                Ok(()) => return Ok(()),
                Err(Stop::Failed(failure)) => return Err(failure),
                Err(Stop::Compacted) => {
                    terminal::say("etcd compacted the revision during the copy; starting again");
                }
            }
        }
    }

    async fn copy_revision(&mut self) -> Result<(), Stop> {
        // An earlier attempt may have left writes in the buffer, which the comparison must see.
        self.writer.flush().await?;
        self.with_lease = 0;

        let prefix = &self.options.keys;
        let revision = self.etcd.revision().await?;
        let mut source = self.etcd.scan(prefix, revision);
        let mut target = self.axon.store.prefix(prefix).stream().await.map_err(Failure::from)?;

        // Both sides are in key order, so each round takes the smallest key from either or both.
        let mut next_in_etcd = self.next_wanted(&mut source).await?;
        let mut next_in_axon = target.try_next().await.map_err(Failure::from)?;
        loop {
            let order = match (&next_in_etcd, &next_in_axon) {
                (None, None) => break,
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some(in_etcd), Some(in_axon)) => in_etcd.key.cmp(&in_axon.key),
            };

            let mut wanted = None;
            if order.is_le() {
                wanted = next_in_etcd;
                next_in_etcd = self.next_wanted(&mut source).await?;
            }
            let mut present = None;
            if order.is_ge() {
                present = next_in_axon;
                next_in_axon = target.try_next().await.map_err(Failure::from)?;
            }
            self.reconcile(wanted, present).await?;
        }

        self.writer.flush().await?;
        self.revision = Some(revision);
        Ok(())
    }

    /// Returns the next key of `source` that is not left out because of its lease.
    async fn next_wanted(&mut self, source: &mut Scan<'_>) -> Result<Option<KeyValue>, Status> {
        while let Some(found) = source.next().await? {
            self.with_lease += u64::from(found.lease.is_some());
            if found.lease.is_none() || self.options.leased {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// Gives one key the value that is `wanted`, or removes it.
    async fn reconcile(&mut self, wanted: Option<KeyValue>, present: Option<KeyValue>) -> Result {
        // After the first copy, a key that only Axon has was deleted in etcd.
        let may_delete = self.options.delete || self.revision.is_some();

        match (wanted, present) {
            (Some(wanted), Some(present)) if wanted.value == present.value => Ok(()),
            (Some(wanted), _) => {
                self.writer.write(wanted.key, Some(wanted.value), KeyLease::None).await
            }
            (None, Some(present)) if may_delete => {
                self.writer.write(present.key, None, KeyLease::None).await
            }
            (None, Some(present)) => {
                let text =
                    format!("Axon has the key {}, which etcd does not have", quoted(&present.key));
                Err(Exit::Condition.because(text).hint("--delete removes such keys"))
            }
            (None, None) => Ok(()),
        }
    }

    /// Copies changes until a signal, and then the last ones. A second signal aborts.
    async fn follow_until_interrupted(&mut self) -> Result {
        let signals = &mut interrupt::take_over()?.signals;
        terminal::say(format_args!("{}; now copying changes until Ctrl-C", self.summary()));

        let stop = Notify::new();
        let second_signal = async {
            signals.next().await;
            stop.notify_one();
            signals.next().await
        };
        let follower = async {
            retry_transient(async || self.follow(&stop).await).await?;

            // etcd's last revision may change nothing below the prefix, so the watch cannot tell
            // whether it has seen everything. A last comparison makes sure.
            self.copy().await
        };

        tokio::select! {
            result = follower => result,
            _ = second_signal => {
                Err(Exit::Interrupted.because("interrupted before the last changes were copied"))
            }
        }
    }

    /// Copies changes until `stop` is notified, and recovers from compactions.
    async fn follow(&mut self, stop: &Notify) -> Result {
        loop {
            match self.watch(stop).await {
                Ok(()) => return Ok(()),
                Err(Stop::Failed(failure)) => return Err(failure),
                Err(Stop::Compacted) => {
                    terminal::say(
                        "etcd compacted changes before they were copied; comparing all keys",
                    );
                    self.copy().await?;
                }
            }
        }
    }

    async fn watch(&mut self, stop: &Notify) -> Result<(), Stop> {
        let from = self.revision.unwrap_or_default().next();
        let mut watch = self.etcd.watch(&self.options.keys, from).await?;

        loop {
            let mut next = tokio::select! {
                changes = watch.next() => Some(changes?),
                () = stop.notified() => return Ok(()),
            };

            // The revisions that have arrived are written together.
            let mut reached = self.revision;
            while let Some(changes) = next {
                reached = changes.first().map(Change::revision);
                self.write(changes).await?;
                next = watch.next().now_or_never().transpose()?;
            }

            self.writer.flush().await?;
            self.revision = reached;
        }
    }

    async fn write(&mut self, changes: Vec<Change>) -> Result {
        for change in changes {
            let stored = change.stored();
            self.with_lease += u64::from(stored.is_some_and(|stored| stored.lease.is_some()));

            // A key that is left out because of its lease is deleted: Axon may have an old value.
            let kept = stored.filter(|stored| stored.lease.is_none() || self.options.leased);
            let value = kept.map(|kept| kept.value.clone());
            self.writer.write(change.key().clone(), value, KeyLease::None).await?;
        }
        Ok(())
    }
}
