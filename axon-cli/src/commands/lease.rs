//! `lease`.

use crate::connection::Axon;
use crate::failure::{Exit, Result};
use crate::interrupt;
use crate::terminal::{self, Table};
use crate::values::{self, counted, escaped};
use axon_core::wire::{kv, lease};
use axon_core::{Error, LeaseId};
use clap::Subcommand;
use std::time::{Duration, Instant};

/// The keys that are shown of each lease.
const KEYS_SHOWN: usize = 3;

/// Manage leases, which delete their keys when they end
#[derive(Subcommand)]
pub enum Lease {
    /// List the leases with their first keys
    Ls,
    /// Create a lease, and print its id
    Grant {
        /// How long it lasts without being kept alive
        #[arg(value_parser = values::duration)]
        ttl: Duration,
        /// Its id, in hexadecimal digits. Default: a new one
        #[arg(long)]
        id: Option<LeaseId>,
    },
    /// Keep a lease alive until Ctrl-C
    Keep {
        /// The lease
        id: LeaseId,
        /// Renew it once, and exit
        #[arg(long)]
        once: bool,
    },
    /// End a lease, and delete its keys
    Revoke {
        /// The lease
        id: LeaseId,
    },
}

impl Lease {
    pub async fn run(self, axon: &Axon) -> Result {
        match self {
            Self::Ls => list(axon).await,
            Self::Grant { ttl, id } => {
                let id = axon.write_once(async |store| store.leases().grant(id, ttl).await).await?;
                let document = serde_json::json!({ "id": id.to_string(), "ttl": ttl.as_secs() });
                if axon.json { terminal::json(&document) } else { terminal::line(id) }
            }
            Self::Keep { id, once } => keep(axon, id, once).await,
            Self::Revoke { id } => {
                let advice = "the lease may have been revoked; the command is safe to repeat";
                let done = interrupt::writing(advice, axon.store.leases().revoke(id)).await?;
                let document = kv::Delete { deleted: done.deleted, revision: done.revision };
                axon.done(
                    &document,
                    format_args!("revoked, and deleted {}", counted(done.deleted, "key")),
                )
            }
        }
    }
}

fn seconds(duration: Duration) -> String {
    humantime::format_duration(Duration::from_secs(duration.as_secs())).to_string()
}

async fn list(axon: &Axon) -> Result {
    let (leases, mut rows, mut after) = (axon.store.leases(), Vec::new(), None);
    loop {
        let page = leases.list(after, axon_core::limits::LEASE_LIMIT_MAX).await?;
        let Some(last) = page.last() else { break };
        after = Some(last.id);
        for status in page {
            let keys = leases.keys(status.id, None, KEYS_SHOWN + 1).await?;
            if axon.json {
                terminal::json(&lease::Lease::new(&status, &keys, KEYS_SHOWN))?;
                continue;
            }
            let names = keys
                .iter()
                .take(KEYS_SHOWN)
                .map(escaped)
                .chain(keys.get(KEYS_SHOWN).map(|_| "...".into()));
            let names = names.collect::<Vec<_>>().join(" ");
            rows.push([
                status.id.to_string(),
                seconds(status.ttl),
                seconds(status.remaining),
                names,
            ]);
        }
    }
    if axon.json { Ok(()) } else { Table::new(["ID", "TTL", "REMAINING", "KEYS"], rows).print() }
}

async fn keep(axon: &Axon, id: LeaseId, once: bool) -> Result {
    let (leases, mut renewed) = (axon.store.leases(), Instant::now());
    let ttl = leases.keep_alive(id).await?.ttl;
    axon.done(
        &serde_json::json!({ "ttl": ttl.as_secs() }),
        format_args!("renewed for {}", seconds(ttl)),
    )?;
    terminal::flush()?;
    if once {
        return Ok(());
    }
    interrupt::set_state(format!("the lease ends within {}, unless it is renewed", seconds(ttl)));
    let mut ticks = tokio::time::interval(ttl / 4);
    loop {
        let begun = ticks.tick().await.into_std();
        match leases.keep_alive(id).await {
            Ok(_) => renewed = begun,
            Err(error) if error.is_retryable() && renewed.elapsed() < ttl => {}
            Err(Error::LeaseNotFound { .. }) => {
                return Err(Exit::Absent.because("the lease has ended"));
            }
            Err(error) => return Err(error.into()),
        }
    }
}
