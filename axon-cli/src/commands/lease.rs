//! `lease`.

use crate::connection::{Axon, Consent};
use crate::failure::{FailureCode, Result};
use crate::interrupt;
use crate::terminal::{self, Table};
use crate::values::{self, counted, key_text};
use axon_core::limits::LEASE_LIMIT_MAX;
use axon_core::wire::{kv, lease};
use axon_core::{Bytes, Error, LeaseId, Rejection};
use clap::Subcommand;
use serde_json::json;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The keys that are shown of each lease.
const KEYS_SHOWN: usize = 3;

/// Manage leases, which delete their keys when they expire
#[derive(Subcommand)]
pub enum LeaseCommand {
    /// List the leases and the first few keys attached to each
    Ls,
    /// Create a lease and print its id
    Grant {
        /// How long the lease lasts unless it is renewed
        #[arg(value_parser = values::duration)]
        ttl: Duration,
        /// The lease id, in hexadecimal. Default: a generated id
        #[arg(long)]
        id: Option<LeaseId>,
    },
    /// Keep a lease alive until you press Ctrl-C
    Keep {
        /// The lease id
        id: LeaseId,
        /// Renew the lease once and exit
        #[arg(long)]
        once: bool,
    },
    /// Revoke a lease and delete its keys
    Revoke {
        /// The lease id
        id: LeaseId,
        #[command(flatten)]
        consent: Consent,
    },
}

impl LeaseCommand {
    pub async fn run(self, axon: &Axon) -> Result {
        match self {
            Self::Ls => list(axon).await,
            Self::Grant { ttl, id } => grant(axon, id, ttl).await,
            Self::Keep { id, once: true } => renew(axon, id).await.map(drop),
            Self::Keep { id, once: false } => keep_alive(axon, id).await,
            Self::Revoke { id, consent } => revoke(axon, id, &consent).await,
        }
    }
}

/// Formats a duration in whole seconds.
fn seconds(duration: Duration) -> String {
    humantime::format_duration(Duration::from_secs(duration.as_secs())).to_string()
}

/// Returns those of the `keys` of `lease` that are lock keys, each with the name of its queue.
async fn queues_of(axon: &Axon, lease: LeaseId, keys: &[Bytes]) -> Result<BTreeMap<Bytes, Bytes>> {
    let mut queues = BTreeMap::new();
    for key in keys {
        if let Some(name) = lease.queue_of(key)
            && axon.store.get(key).await?.is_some_and(|found| found.is_lock_key())
        {
            queues.insert(key.clone(), key.slice_ref(name));
        }
    }
    Ok(queues)
}

async fn list(axon: &Axon) -> Result {
    let leases = axon.store.leases();
    let mut rows = Vec::new();
    let mut after = None;

    loop {
        let page = leases.list(after, LEASE_LIMIT_MAX).await?;
        for status in &page {
            // One more key tells whether the list is complete.
            let keys = leases.keys(status.id, None, KEYS_SHOWN + 1).await?;
            if axon.json {
                let queues = queues_of(axon, status.id, &keys).await?;
                terminal::json(&lease::Lease::new(status, &keys, &queues, KEYS_SHOWN))?;
                continue;
            }

            let mut names: Vec<_> = keys.iter().take(KEYS_SHOWN).map(key_text).collect();
            if keys.len() > KEYS_SHOWN {
                names.push("...".into());
            }
            let id = status.id.to_string();
            rows.push([id, seconds(status.ttl), seconds(status.remaining), names.join(" ")]);
        }

        if page.len() < LEASE_LIMIT_MAX {
            break;
        }
        after = page.last().map(|last| last.id);
    }

    if axon.json { Ok(()) } else { Table::new(["ID", "TTL", "REMAINING", "KEYS"], rows).print() }
}

async fn grant(axon: &Axon, id: Option<LeaseId>, ttl: Duration) -> Result {
    let id = axon.write_once(async |store| store.leases().grant(id, ttl).await).await?;
    if axon.json {
        return terminal::json(&json!({ "id": id.to_string(), "ttl": ttl.as_secs() }));
    }
    terminal::line(id)
}

/// Renews a lease once, and reports and returns its TTL.
async fn renew(axon: &Axon, id: LeaseId) -> Result<Duration> {
    let ttl = axon.store.leases().keep_alive(id).await?.ttl;
    axon.done(&json!({ "ttl": ttl.as_secs() }), format_args!("renewed for {}", seconds(ttl)))?;
    terminal::flush()?;
    Ok(ttl)
}

/// Renews a lease four times in each TTL, until the cluster says that it has ended. Time without a
/// quorum does not count against a lease, so it may outlast an outage of any length.
async fn keep_alive(axon: &Axon, id: LeaseId) -> Result {
    // A TTL counts from before its request was sent.
    let renewed = Instant::now();
    let ttl = renew(axon, id).await?;
    interrupt::set_state(format!(
        "the lease will expire within {} unless it is renewed",
        seconds(ttl)
    ));

    let leases = axon.store.leases();
    let period = ttl / 4;
    let mut ticks = tokio::time::interval_at((renewed + period).into(), period);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

    let mut is_failing = false;
    loop {
        ticks.tick().await;
        match leases.keep_alive(id).await {
            Ok(_) => is_failing = false,
            Err(error) if error.is_retryable() => {
                if !is_failing {
                    terminal::say(format_args!("cannot renew the lease, still trying: {error}"));
                }
                is_failing = true;
            }
            Err(Error::Rejected(Rejection::LeaseNotFound { .. })) => {
                return Err(FailureCode::Absent.because("the lease has expired or was revoked"));
            }
            Err(error) => return Err(error.into()),
        }
    }
}

async fn revoke(axon: &Axon, id: LeaseId, consent: &Consent) -> Result {
    if !consent.confirm(axon, format!("revoke lease {id} and delete its keys")).await? {
        return Ok(());
    }

    let advice = "the lease may have been revoked; it is safe to run the command again";
    let done = interrupt::writing(advice, axon.store.leases().revoke(id)).await?;

    let document = kv::Delete { deleted: done.deleted, revision: done.revision };
    axon.done(
        &document,
        format_args!("revoked the lease and deleted {}", counted(done.deleted, "key")),
    )
}
