//! Copies the keys of an etcd cluster to an Axon cluster, and then every change (`axon-server import-etcd`).
//!
//! * The copy compares both clusters in the order of their keys, and writes only differences. So it can be repeated.
//! * Changes come from a watch that starts after the revision of the copy. If its changes are compacted before they were
//!   read, another copy follows, which also removes keys.
//! * Several changes may be written in one transaction, of which the last to each key counts.

mod client;

use crate::api::etcd::messages::{
    DeleteRangeRequest, EventType, KeyValue, PutRequest, RangeRequest, RangeResponse, RequestOp,
    TxnRequest, TxnResponse, WatchCreateRequest, WatchResponse,
};
use crate::cli::args::Import as Options;
use crate::net::tls::grpc_config;
use bytes::Bytes;
use client::{Client, Failure};
use prost::Message;
use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_rustls::TlsConnector;
use tonic::Status;

const RANGE: &str = "/etcdserverpb.KV/Range";
const TXN: &str = "/etcdserverpb.KV/Txn";
/// The first key. As the end of a range, it means all keys.
const FIRST: Bytes = Bytes::from_static(&[0]);
/// Keys read at once.
const PAGE_KEYS_MAX: i64 = 1_000;
/// Smaller pages are followed by one with more keys.
const PAGE_BYTES: usize = 4 << 20;
/// The limits of a transaction: etcd's number of operations, and half of Axon's message.
const BATCH_KEYS_MAX: usize = 128;
const BATCH_BYTES_MAX: usize = 1 << 20;
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Copies until it is interrupted, or only once.
///
/// # Errors
/// One line, if not everything was copied.
pub async fn run(options: &Options) -> Result<(), String> {
    let mut import = Import::new(options)?;
    import.copy().await?;
    if !options.once {
        let interrupts = || {
            signal(SignalKind::interrupt())
                .map_err(|error| format!("cannot install the signal handler: {error}"))
        };
        let (interrupt, mut second) = (interrupts()?, interrupts()?);
        let again = async {
            // The first one is for `follow`.
            second.recv().await;
            second.recv().await
        };
        eprintln!("copied {}; now copying changes until Ctrl-C", import.summary());
        tokio::select! {
            followed = import.follow(interrupt) => followed?,
            _ = again => return Err("interrupted before the last changes were copied".into()),
        }
    }
    eprintln!("done: copied {}", import.summary());
    Ok(())
}

struct Import {
    from: Client,
    to: Client,
    leased: bool,
    delete: bool,
    /// The source's revision up to which everything is copied.
    revision: i64,
    /// Changes that were not written yet. `None` removes a key.
    batch: BTreeMap<Bytes, Option<Bytes>>,
    batch_bytes: usize,
    written: u64,
    removed: u64,
    /// Keys that were left out, or have lost their lease.
    with_lease: u64,
    reported: Instant,
}

impl Import {
    fn new(options: &Options) -> Result<Self, String> {
        let certificate = options.cert.as_deref().zip(options.key.as_deref());
        let tls = options.cacert.as_deref().map(|ca| grpc_config(ca, certificate));
        let tls = tls.transpose()?.map(|config| TlsConnector::from(Arc::new(config)));
        Ok(Self {
            from: Client::new("etcd", &options.from, tls.as_ref(), None)?,
            to: Client::new("Axon", &options.to, tls.as_ref(), options.authorization.clone())?,
            leased: options.leased,
            delete: options.delete,
            revision: 0,
            batch: BTreeMap::new(),
            batch_bytes: 0,
            written: 0,
            removed: 0,
            with_lease: 0,
            reported: Instant::now(),
        })
    }

    fn summary(&self) -> String {
        let Self { revision, written, removed, with_lease, .. } = self;
        let lease = if self.leased { "copied without their lease" } else { "skipped" };
        format!(
            "revision {revision}: {written} keys written, {removed} removed, {with_lease} with a lease {lease}"
        )
    }

    fn report(&mut self) {
        if self.reported.elapsed() >= REPORT_INTERVAL {
            self.reported = Instant::now();
            eprintln!("{} keys written, {} removed", self.written, self.removed);
        }
    }

    /// Copies everything, and removes the rest.
    async fn copy(&mut self) -> Result<(), String> {
        loop {
            match self.copy_revision().await {
                Err(Failure::Compacted) => {
                    eprintln!("etcd compacted the revision during the copy; restarting the copy");
                }
                done => return Ok(done?),
            }
        }
    }

    async fn copy_revision(&mut self) -> Result<(), Failure> {
        self.batch.clear();
        self.batch_bytes = 0;
        let mut source = Scan::new(true);
        // Reads the present: the copy changes only keys that this scan has passed.
        let mut destination = Scan::new(false);
        loop {
            let left_out = source.fill(&mut self.from, self.leased).await?;
            self.with_lease += left_out;
            destination.fill(&mut self.to, true).await?;
            let order = match (source.page.front(), destination.page.front()) {
                (None, None) => break,
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some(new), Some(old)) => new.key.cmp(&old.key),
            };
            let new = source.page.pop_front_if(|_| order.is_le());
            let old = destination.page.pop_front_if(|_| order.is_ge());
            match (new, old) {
                (Some(new), Some(old)) if new.value == old.value => {}
                (Some(new), _) => self.write(new.key, Some(new.value)).await?,
                (None, Some(old)) if self.delete => self.write(old.key, None).await?,
                (None, old) => {
                    let key = old.map(|old| old.key).unwrap_or_default();
                    return Err(Failure::Other(format!(
                        "Axon has the key \"{}\", which etcd does not have: --delete removes such keys",
                        key.escape_ascii()
                    )));
                }
            }
            self.report();
        }
        self.flush().await?;
        self.revision = source.revision;
        // What follows keeps both equal.
        self.delete = true;
        Ok(())
    }

    /// Copies changes until it is interrupted and has copied the last one.
    async fn follow(&mut self, mut interrupt: Signal) -> Result<(), String> {
        let mut last = None;
        loop {
            let create = WatchCreateRequest {
                key: FIRST,
                range_end: FIRST,
                start_revision: self.revision + 1,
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
                    _ = interrupt.recv(), if last.is_none() => {
                        let request = RangeRequest { key: FIRST, ..RangeRequest::default() };
                        let now: RangeResponse = self.from.call(RANGE, request).await?;
                        last = Some(now.header.map_or(0, |header| header.revision));
                        continue;
                    }
                };
                match response {
                    Ok(Some(response)) if response.compact_revision > 0 => {
                        eprintln!(
                            "etcd compacted changes before they were copied; resyncing all keys"
                        );
                        self.copy().await?;
                        break;
                    }
                    Ok(Some(response)) if response.canceled => {
                        return Err(format!("etcd: watch canceled: {}", response.cancel_reason));
                    }
                    Ok(Some(response)) => {
                        self.from.succeeded();
                        self.apply(response).await?;
                    }
                    ended => {
                        let status = ended.err();
                        let status =
                            status.unwrap_or_else(|| Status::unavailable("watch stream closed"));
                        self.from.failed(&status).await?;
                        break;
                    }
                }
            }
            if last.is_some_and(|last| self.revision >= last) {
                return Ok(());
            }
        }
    }

    async fn apply(&mut self, response: WatchResponse) -> Result<(), Failure> {
        let mut revision = self.revision;
        for event in response.events {
            let Some(key_value) = event.kv else { continue };
            revision = key_value.mod_revision;
            let has_lease = key_value.lease != 0;
            self.with_lease += u64::from(has_lease);
            let is_kept = event.kind == EventType::PUT && (self.leased || !has_lease);
            self.write(key_value.key, is_kept.then_some(key_value.value)).await?;
        }
        self.flush().await?;
        // The other fragments have more of the same revision.
        if !response.fragment {
            self.revision = revision;
        }
        self.report();
        Ok(())
    }

    async fn write(&mut self, key: Bytes, value: Option<Bytes>) -> Result<(), Failure> {
        let bytes = key.len() + value.as_ref().map_or(0, Bytes::len);
        if self.batch.len() == BATCH_KEYS_MAX || self.batch_bytes + bytes > BATCH_BYTES_MAX {
            self.flush().await?;
        }
        self.batch_bytes += bytes;
        self.batch.insert(key, value);
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), Failure> {
        self.batch_bytes = 0;
        let batch = mem::take(&mut self.batch);
        let Some((first, _)) = batch.first_key_value() else { return Ok(()) };
        let (first, keys) = (first.clone(), batch.len());
        let (mut written, mut removed) = (0, 0);
        let operation = |(key, value)| {
            if let Some(value) = value {
                written += 1;
                let put = PutRequest { key, value, ..PutRequest::default() };
                RequestOp { request_put: Some(put), ..RequestOp::default() }
            } else {
                removed += 1;
                let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
                RequestOp { request_delete_range: Some(delete), ..RequestOp::default() }
            }
        };
        let success = batch.into_iter().map(operation).collect();
        let request = TxnRequest { success, ..TxnRequest::default() };
        let done: Result<TxnResponse, Failure> = self.to.call(TXN, request).await;
        done.map_err(|failure| {
            let text = String::from(failure);
            Failure::Other(format!("cannot write {keys} keys starting at {first:?}: {text}"))
        })?;
        self.written += written;
        self.removed += removed;
        Ok(())
    }
}

/// Reads all keys of a cluster in pages.
struct Scan {
    /// Whether all pages are of one revision.
    is_pinned: bool,
    /// The revision of the first page, if it is pinned.
    revision: i64,
    /// The first key of the next page; `None` after the last page.
    next: Option<Bytes>,
    limit: i64,
    page: VecDeque<KeyValue>,
}

impl Scan {
    fn new(is_pinned: bool) -> Self {
        let page = VecDeque::new();
        Self { is_pinned, revision: 0, next: Some(FIRST), limit: PAGE_KEYS_MAX, page }
    }

    /// Reads the next page when the last one is used up. Returns the number of keys with a lease in it, which are left
    /// out unless they are wanted.
    async fn fill(&mut self, client: &mut Client, leased: bool) -> Result<u64, Failure> {
        let mut with_lease = 0;
        while self.page.is_empty()
            && let Some(key) = self.next.clone()
        {
            let (limit, revision) = (self.limit, self.revision);
            let request =
                RangeRequest { key, range_end: FIRST, limit, revision, ..RangeRequest::default() };
            let page: RangeResponse = match client.call(RANGE, request).await {
                Err(Failure::TooLarge(_)) if limit > 1 => {
                    self.limit /= 2;
                    continue;
                }
                page => page?,
            };
            if page.encoded_len() < PAGE_BYTES {
                self.limit = PAGE_KEYS_MAX.min(limit * 2);
            }
            if self.is_pinned && revision == 0 {
                self.revision = page.header.map_or(0, |header| header.revision);
            }
            let last = page.kvs.last().filter(|_| page.more);
            self.next = last.map(|last| [&last.key[..], &[0]].concat().into());
            self.page = page.kvs.into();
            with_lease += self.page.iter().filter(|key_value| key_value.lease != 0).count() as u64;
            self.page.retain(|key_value| leased || key_value.lease == 0);
        }
        Ok(with_lease)
    }
}
