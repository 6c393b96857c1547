//! `import-etcd`: copies the keys of an etcd cluster, and then every change.
//!
//! * The copy compares both clusters in the order of their keys, and writes only differences. So it can be repeated.
//! * Changes come from a watch that starts after the revision of the copy. If its changes are compacted before they were
//!   read, another copy follows, which also removes keys.

mod client;

use super::bulk::Writer;
use crate::connection::{Axon, Consent};
use crate::failure::{Exit, Result};
use crate::values::{Raw, counted, quoted};
use crate::{interrupt, terminal};
use axon_core::{Bytes, KeyLease, KeyRange};
use axon_server::etcd::{
    AuthenticateRequest, EventType, KeyValue, RangeRequest, WatchCreateRequest, WatchResponse,
};
use clap::Args;
use client::{Client, Stop};
use futures_util::TryStreamExt;
use prost::Message;
use std::cmp::Ordering;
use std::collections::VecDeque;
use std::ops::Bound;
use std::path::PathBuf;
use tonic::Status;
use tonic::transport::{Certificate, ClientTlsConfig, Identity};

/// The first key. As the end of a range, it means all keys.
const FIRST: Bytes = Bytes::from_static(&[0]);
/// Keys read at once.
const PAGE_KEYS_MAX: i64 = 1_000;
/// Smaller pages are followed by one with more keys.
const PAGE_BYTES: usize = 4 << 20;

/// Copy the keys of a running etcd cluster, then follow its changes
///
/// To switch over, stop all writers to etcd and press Ctrl-C: the command copies the last changes and exits with 0. A
/// second Ctrl-C aborts. It may be repeated, and writes only what differs.
#[derive(Args)]
pub struct ImportEtcd {
    /// The addresses of etcd: HOST:PORT or https://HOST:PORT
    #[arg(long, value_name = "ADDRESS,...", value_delimiter = ',', required = true)]
    from: Vec<String>,
    /// Copy only the keys with this prefix, and leave Axon's other keys alone
    #[arg(long)]
    prefix: Option<Raw>,
    /// Exit after the first copy
    #[arg(long)]
    once: bool,
    /// Delete keys that only Axon has. By default they are an error
    #[arg(long)]
    delete: bool,
    /// Also copy keys with a lease, as keys that never expire
    #[arg(long)]
    leased: bool,
    /// etcd's CA, in PEM
    #[arg(long, value_name = "FILE")]
    etcd_ca: Option<PathBuf>,
    /// A client certificate for etcd, in PEM
    #[arg(long, value_name = "FILE", requires_all = ["etcd_key", "etcd_ca"])]
    etcd_cert: Option<PathBuf>,
    /// The private key of --etcd-cert
    #[arg(long, value_name = "FILE", requires = "etcd_cert")]
    etcd_key: Option<PathBuf>,
    /// Sign in to etcd as this user, with a password
    #[arg(long, value_name = "USER")]
    etcd_user: Option<String>,
    /// Read that password from a file instead of asking; - for standard input
    #[arg(long, value_name = "FILE", requires = "etcd_user")]
    etcd_password_file: Option<PathBuf>,
    #[command(flatten)]
    consent: Consent,
}

impl ImportEtcd {
    pub async fn run(self, axon: &Axon) -> Result {
        let (mut from, prefix) = (self.client()?, self.prefix.clone().unwrap_or_default());
        let key = if prefix.is_empty() { FIRST } else { prefix.0.clone() };
        let range_end =
            if let Bound::Excluded(end) = KeyRange::prefix(&prefix).end { end } else { FIRST };
        let all = RangeRequest { key, range_end, ..RangeRequest::default() };
        let count = from
            .range(&RangeRequest { count_only: true, ..all.clone() })
            .await
            .map_err(Stop::failure)?
            .count;
        let (count, existing) =
            (count.cast_unsigned(), axon.store.prefix(&prefix).count().await?.count);
        let fate = if self.delete { "overwrite or delete" } else { "overwrite" };
        let action =
            format!("copy {} from etcd, and {fate} up to {existing}", counted(count, "key"));
        if (existing > 0 || self.consent.dry_run) && !self.consent.allows(axon, action)? {
            return Ok(());
        }
        let (bar, leased, delete) = (terminal::progress(count), self.leased, self.delete);
        let to = Writer::new(axon, "copied", bar.clone()).await?;
        let mut import =
            Import { from, axon, to, prefix, all, leased, delete, revision: 0, with_lease: 0 };
        import.copy().await?;
        bar.finish_and_clear();
        if !self.once {
            let signals = &mut interrupt::take_over()?.0;
            let (stop, stopped) = tokio::sync::oneshot::channel();
            let twice = async {
                signals.next().await;
                let _ = stop.send(());
                signals.next().await
            };
            terminal::say(format_args!("{}; now copying changes until Ctrl-C", import.summary()));
            tokio::select! {
                followed = import.follow(stopped) => followed.map_err(Stop::failure)?,
                _ = twice => return Err(Exit::Interrupted.because("interrupted before the last changes were copied")),
            }
        }
        let document =
            serde_json::json!({ "keys": import.to.written, "etcd_revision": import.revision });
        axon.done(&document, format_args!("done: {}", import.summary()))
    }

    fn client(&self) -> Result<Client> {
        let read = |path: &Option<PathBuf>| path.as_deref().map(terminal::read).transpose();
        let identity = read(&self.etcd_cert)?
            .zip(read(&self.etcd_key)?)
            .map(|(cert, key)| Identity::from_pem(cert, key));
        let tls = read(&self.etcd_ca)?
            .map(|ca| ClientTlsConfig::new().ca_certificate(Certificate::from_pem(ca)));
        let tls = tls.map(|tls| identity.into_iter().fold(tls, ClientTlsConfig::identity));
        let login = self.etcd_user.clone().map(|name| {
            let password = terminal::password(
                self.etcd_password_file.as_deref(),
                &format!("Password of {name} in etcd"),
            );
            password.map(|password| AuthenticateRequest { name, password })
        });
        Client::new(&self.from, tls.as_ref(), login.transpose()?)
    }
}

struct Import<'a> {
    from: Client,
    axon: &'a Axon,
    to: Writer<'a>,
    prefix: Raw,
    /// The request for all keys with the prefix.
    all: RangeRequest,
    leased: bool,
    delete: bool,
    /// etcd's revision up to which everything is copied.
    revision: i64,
    /// Keys that were left out, or have lost their lease.
    with_lease: u64,
}

impl Import<'_> {
    fn summary(&self) -> String {
        let (changes, with_lease) =
            (counted(self.to.written, "change"), counted(self.with_lease, "key"));
        let lease = if self.leased { "copied without it" } else { "left out" };
        format!(
            "copied revision {} with {changes}; {with_lease} with a lease {lease}",
            self.revision
        )
    }

    /// Copies everything, and removes the rest.
    async fn copy(&mut self) -> Result {
        loop {
            match self.copy_revision().await {
                Err(Stop::Compacted) => {
                    terminal::say("etcd compacted the revision during the copy; starting again");
                }
                done => return done.map_err(Stop::failure),
            }
        }
    }

    async fn copy_revision(&mut self) -> Result<(), Stop> {
        self.to.flush().await?;
        self.with_lease = 0;
        let mut source = Scan {
            next: Some(self.all.clone()),
            revision: 0,
            limit: PAGE_KEYS_MAX,
            page: VecDeque::new(),
        };
        let mut destination = self.axon.store.prefix(&self.prefix).stream().await?;
        let mut existing = destination.try_next().await?;
        loop {
            self.with_lease += source.fill(&mut self.from, self.leased).await?;
            let order = match (source.page.front(), &existing) {
                (None, None) => break,
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some(new), Some(old)) => new.key.cmp(&old.key),
            };
            match (source.page.pop_front_if(|_| order.is_le()), existing.take_if(|_| order.is_ge()))
            {
                (Some(new), Some(old)) if new.value == old.value => {}
                (Some(new), _) => self.to.write(new.key, Some(new.value), KeyLease::None).await?,
                (None, Some(old)) if self.delete => {
                    self.to.write(old.key, None, KeyLease::None).await?;
                }
                (None, old) => {
                    let key = quoted(&old.map(|old| old.key).unwrap_or_default());
                    let failure = Exit::Condition
                        .because(format!("Axon has the key {key}, which etcd does not have"));
                    return Err(failure
                        .hint("--delete removes such keys; --prefix copies only a part")
                        .into());
                }
            }
            if order.is_ge() {
                existing = destination.try_next().await?;
            }
        }
        self.to.flush().await?;
        // What follows keeps both equal.
        (self.revision, self.delete) = (source.revision, true);
        Ok(())
    }

    /// Copies changes until it is `stopped` and has copied the last one.
    async fn follow(
        &mut self,
        mut stopped: tokio::sync::oneshot::Receiver<()>,
    ) -> Result<(), Stop> {
        let mut last = None;
        while last.is_none_or(|last| self.revision < last) {
            let RangeRequest { key, range_end, .. } = self.all.clone();
            let start_revision = self.revision + 1;
            let create = WatchCreateRequest {
                key,
                range_end,
                start_revision,
                fragment: true,
                ..WatchCreateRequest::default()
            };
            let mut responses = match self.from.watch(create).await {
                Ok(responses) => responses,
                Err(status) => {
                    self.from.failed(&status).await?;
                    continue;
                }
            };
            while last.is_none_or(|last| self.revision < last) {
                let response = tokio::select! {
                    response = responses.message() => response,
                    _ = &mut stopped, if last.is_none() => {
                        // The last revision may change nothing below the prefix, so the watch cannot tell the end.
                        if !self.prefix.is_empty() {
                            return Ok(self.copy().await?);
                        }
                        let now = self.from.range(&RangeRequest { key: FIRST, ..RangeRequest::default() }).await?;
                        last = Some(now.header.map_or(0, |header| header.revision));
                        continue;
                    }
                };
                match response {
                    Ok(Some(response)) if response.compact_revision > 0 => {
                        terminal::say(
                            "etcd compacted changes before they were copied; comparing all keys",
                        );
                        self.copy().await?;
                        break;
                    }
                    Ok(Some(response)) if response.canceled => {
                        return Err(Exit::Failed
                            .because(format!("etcd: watch canceled: {}", response.cancel_reason))
                            .into());
                    }
                    Ok(Some(response)) => self.apply(response).await?,
                    ended => {
                        let status = ended
                            .err()
                            .unwrap_or_else(|| Status::unavailable("watch stream closed"));
                        self.from.failed(&status).await?;
                        break;
                    }
                }
            }
        }
        Ok(())
    }

    async fn apply(&mut self, response: WatchResponse) -> Result {
        self.from.succeeded();
        let mut revision = self.revision;
        for event in response.events {
            let Some(key_value) = event.kv else { continue };
            revision = key_value.mod_revision;
            let has_lease = key_value.lease != 0;
            self.with_lease += u64::from(has_lease);
            let is_kept = event.kind == EventType::PUT && (self.leased || !has_lease);
            self.to
                .write(key_value.key, is_kept.then_some(key_value.value), KeyLease::None)
                .await?;
        }
        self.to.flush().await?;
        // The other fragments have more of the same revision.
        if !response.fragment {
            self.revision = revision;
        }
        Ok(())
    }
}

/// Reads a range of etcd in pages of one revision.
struct Scan {
    /// What is left of the range; `None` after the last page.
    next: Option<RangeRequest>,
    /// The revision of the first page.
    revision: i64,
    limit: i64,
    page: VecDeque<KeyValue>,
}

impl Scan {
    /// Reads the next page when the last one is used up. Returns the number of keys with a lease in it, which are left
    /// out unless they are wanted.
    async fn fill(&mut self, client: &mut Client, leased: bool) -> Result<u64, Stop> {
        let mut with_lease = 0;
        while self.page.is_empty()
            && let Some(rest) = self.next.clone()
        {
            let request = RangeRequest { limit: self.limit, revision: self.revision, ..rest };
            let page = match client.range(&request).await {
                Err(Stop::TooLarge) if self.limit > 1 => {
                    self.limit /= 2;
                    continue;
                }
                page => page?,
            };
            if page.encoded_len() < PAGE_BYTES {
                self.limit = PAGE_KEYS_MAX.min(self.limit * 2);
            }
            if self.revision == 0 {
                self.revision = page.header.map_or(0, |header| header.revision);
            }
            let last = page.kvs.last().filter(|_| page.more);
            self.next = last
                .map(|last| RangeRequest { key: [&last.key[..], &[0]].concat().into(), ..request });
            self.page = page.kvs.into();
            with_lease += self.page.iter().filter(|key_value| key_value.lease != 0).count() as u64;
            self.page.retain(|key_value| leased || key_value.lease == 0);
        }
        Ok(with_lease)
    }
}
