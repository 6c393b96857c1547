//! `migrate prefix`: copies the keys with a prefix into a store that is in use.
//!
//! The copy compares both stores in the order of their keys, and writes only differences. So it can
//! be repeated. It does not follow later changes: Axon's clients may write to the same keys, and a
//! mirror would overwrite their writes.

use super::etcd::{Etcd, is_compacted, prefix_request};
use super::mirror::MirrorSide;
use super::scan::EtcdScan;
use crate::commands::bulk::BulkWriter;
use crate::commands::scope::ImpliedPrefix;
use crate::connection::{Axon, Consent};
use crate::failure::{Failure, FailureCode, Result};
use crate::terminal;
use crate::values::{Raw, counted, quoted};
use axon_core::{Expiry, KeyValue, Revision};
use clap::Args;
use futures_util::TryStreamExt;
use std::cmp::Ordering;
use tonic::Status;

/// Copy a prefix from etcd into a cluster that is already in use
///
/// Copies keys and values, but not revisions, versions, leases or users. You must restart
/// applications that keep track of revisions, such as Kubernetes.
///
/// First stop the applications that write these keys, because later changes are not copied. You can
/// run the command again until the applications start using Axon. After that, it would overwrite
/// their writes.
#[derive(Args)]
pub struct Prefix {
    /// The prefix to copy, or '' for all keys. Other keys in Axon are not affected
    #[arg(value_name = "PREFIX")]
    keys: Raw,
    #[command(flatten)]
    _implied: ImpliedPrefix,
    /// Delete keys that exist only in Axon, instead of reporting an error
    #[arg(long)]
    delete: bool,
    /// Also copy keys that have a lease, except for lock keys. The copies never expire
    #[arg(long)]
    leased: bool,
    #[command(flatten)]
    consent: Consent,
}

impl Prefix {
    pub async fn run(&self, etcd: &Etcd, axon: &Axon) -> Result {
        let count = etcd.count_range(prefix_request(&self.keys, None)).await?;
        let existing = axon.store.prefix(&self.keys).skip_locks().count().await?.count;

        let fate = if self.delete { "overwrite or delete" } else { "overwrite" };
        let action =
            format!("copy {} from etcd, and {fate} up to {existing}", counted(count, "key"));
        if (existing > 0 || self.consent.dry_run) && !self.consent.confirm(axon, action).await? {
            return Ok(());
        }

        let bar = terminal::progress(count);
        let mut import = PrefixImport {
            etcd,
            axon,
            options: self,
            writer: BulkWriter::new(axon, "copied", bar.clone()).await?,
            with_lease: 0,
        };
        let revision = import.copy().await?;
        bar.finish_and_clear();

        terminal::say("revisions, versions, leases and users were not copied");
        let document =
            serde_json::json!({ "keys": import.writer.written, "etcd_revision": revision });
        axon.done(&document, format_args!("done: {}", import.summary(revision)))
    }
}

struct PrefixImport<'a> {
    etcd: &'a Etcd,
    axon: &'a Axon,
    options: &'a Prefix,
    writer: BulkWriter<'a>,
    /// Keys that were left out, or have lost their lease.
    with_lease: u64,
}

/// Why a copy has ended early.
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

impl PrefixImport<'_> {
    fn summary(&self, revision: Revision) -> String {
        let changes = counted(self.writer.written, "change");
        let with_lease = counted(self.with_lease, "key");
        let fate = if self.options.leased { "made permanent" } else { "skipped" };
        format!("copied revision {revision} with {changes}; {with_lease} with a lease {fate}")
    }

    /// Makes the keys with the prefix equal to those of etcd's current revision, and returns it.
    async fn copy(&mut self) -> Result<Revision> {
        loop {
            match self.copy_revision().await {
                Ok(revision) => return Ok(revision),
                Err(Stop::Failed(failure)) => return Err(failure),
                Err(Stop::Compacted) => {
                    terminal::say("etcd compacted the revision during the copy; starting again");
                }
            }
        }
    }

    async fn copy_revision(&mut self) -> Result<Revision, Stop> {
        // An earlier attempt may have left writes in the buffer, which the comparison must see.
        self.writer.flush().await?;
        self.with_lease = 0;

        let prefix = &self.options.keys;
        let revision = self.etcd.revision().await?;
        let mut source = self.etcd.scan(prefix, revision);
        let mut target =
            self.axon.store.prefix(prefix).skip_locks().stream().await.map_err(Failure::from)?;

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
        Ok(revision)
    }

    /// Returns the next key of `source` that is not left out because of its lease.
    async fn next_wanted(&mut self, source: &mut EtcdScan<'_>) -> Result<Option<KeyValue>, Status> {
        while let Some(found) = source.next().await? {
            if found.is_lock_key() {
                continue;
            }

            self.with_lease += u64::from(found.lease.is_some());
            if found.lease.is_none() || self.options.leased {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// Gives one key the value that is `wanted`, or removes it.
    async fn reconcile(&mut self, wanted: Option<KeyValue>, present: Option<KeyValue>) -> Result {
        match (wanted, present) {
            (Some(wanted), Some(present)) if wanted.value == present.value => Ok(()),
            (Some(wanted), _) => {
                self.writer.write(wanted.key, Some(wanted.value), Expiry::Never).await
            }
            (None, Some(present)) if self.options.delete => {
                self.writer.write(present.key, None, Expiry::Never).await
            }
            (None, Some(present)) => {
                let text = format!("key {} exists in Axon but not in etcd", quoted(&present.key));
                Err(FailureCode::Condition.because(text).hint("pass --delete to remove such keys"))
            }
            (None, None) => Ok(()),
        }
    }
}
