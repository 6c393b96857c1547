//! Reads many keys of this replica: lists of keys, pages, folders, counts and streams.

use super::scan::{
    Capacity, Collected, Collector, FolderCollector, KeyCount, KeyValues, ScanOptions,
};
use super::{Local, LocalSnapshot, PageOptions, ReadKeys, ScanPage, run_until};
use crate::error::Error;
use crate::runtime::{self, ScanPool};
use crate::store::cursor::{CursorPosition, fingerprint};
use crate::store::{
    Counted, Cursor, Deadline, Fetched, KeyValueStream, Listing, RangeRead, ReadOptions,
};
use crate::types::{ClusterId, KeyRange};
use bytes::Bytes;
use futures_util::stream;
use tokio::task::JoinHandle;

/// The delimiter of a query that does not group keys into folders.
const NO_DELIMITER: &[u8] = &[];
/// The keys of a list that are read between two checks of the deadline.
const CHUNK_KEYS: usize = 512;

impl Local {
    /// Reads `keys` from one snapshot.
    pub(super) async fn read_keys(
        &self,
        options: ReadOptions,
        keys: &[Bytes],
    ) -> Result<Fetched, Error> {
        let deadline = Deadline::after(options.timeout);
        let snapshot = self.snapshot(options, ReadKeys::All).await?.pinned()?;
        let mut items = Vec::with_capacity(keys.len());

        for chunk in keys.chunks(CHUNK_KEYS) {
            if !items.is_empty() {
                deadline.check()?;
                runtime::yield_now().await;
            }

            // From the first key that is not in memory, a thread that may block reads the chunk.
            let begun = items.len();
            for found in chunk.iter().map_while(|key| snapshot.cached(key)) {
                items.push(found?);
            }
            let rest = chunk[items.len() - begun..].to_vec();
            if !rest.is_empty() {
                let snapshot = snapshot.clone();
                let read = move || rest.iter().map(|key| snapshot.get(key)).collect();
                let found: Vec<_> = run_until(deadline, &self.handle.short_scans, read).await?;
                items.extend(found);
            }
        }
        Ok(Fetched { items, revision: snapshot.revision() })
    }

    /// Reads one page, which is grouped by `delimiter` unless that is empty.
    pub(super) async fn read_listing(
        &self,
        options: ReadOptions,
        read: &RangeRead,
        delimiter: Bytes,
    ) -> Result<Listing, Error> {
        let query = self.start_query(options, read, &delimiter).await?;
        if delimiter.is_empty() {
            query.read_page(read).await
        } else {
            query.read_folder(read, delimiter).await
        }
    }

    /// Counts the keys of a range, in chunks between which the deadline is checked.
    pub(super) async fn read_count(
        &self,
        options: ReadOptions,
        read: &RangeRead,
    ) -> Result<Counted, Error> {
        let mut query = self.start_query(options, read, NO_DELIMITER).await?;
        query.scan_options.keys_only = true;

        let revision = query.snapshot.revision();
        let Some(rest) = &query.rest else { return Ok(Counted { count: 0, revision }) };

        // The counter is faster than a scan, but it includes lock keys. So subtract those, and scan
        // only if they cannot be counted cheaply.
        let Some(skipped) = query.count_skipped_keys(rest).await? else {
            let KeyCount(count) = query.collect(KeyCount(0)).await?.collector;
            return Ok(Counted { count, revision });
        };

        let mut counter = query.snapshot.counter(rest)?;
        loop {
            query.deadline.check()?;

            // The counter moves to the pool's thread for one chunk, and back.
            let count;
            (count, counter) = query.threads.run(move || (counter.advance(), counter)).await;
            if let Some(count) = count? {
                return Ok(Counted { count: count - skipped, revision });
            }
        }
    }

    /// Streams a range, page by page.
    ///
    /// While the caller consumes one page, a thread that may block reads the next. So at most two
    /// pages are in memory.
    pub(super) async fn read_stream(
        &self,
        options: ReadOptions,
        read: &RangeRead,
    ) -> Result<KeyValueStream, Error> {
        let query = self.start_query(options, read, NO_DELIMITER).await?;
        let RangeRead { reverse, keys_only, skip_locks, .. } = *read;
        let pages = PageSource {
            snapshot: query.snapshot.pinned()?,
            options: PageOptions { reverse, keys_only, skip_locks, ..PageOptions::default() },
        };
        let first = query.rest.map(|range| pages.prefetch(range, query.threads));

        // Before a page is yielded, the read of the next one is started.
        let threads = self.handle.bulk_scans.clone();
        let items = stream::try_unfold(first, move |prefetch| {
            let pages = pages.clone();
            let threads = threads.clone();
            async move {
                let Some(prefetch) = prefetch else { return Ok(None) };
                let ScanPage { items, rest } = await_page(prefetch).await?;
                Ok(Some((items, rest.map(|rest| pages.prefetch(rest, threads)))))
            }
        });
        Ok(KeyValueStream::new(query.snapshot.revision(), items, self.handle.runtime.clone()))
    }

    /// Takes the snapshot, and determines the part of the range that is left to read.
    async fn start_query(
        &self,
        options: ReadOptions,
        read: &RangeRead,
        delimiter: &[u8],
    ) -> Result<StartedQuery, Error> {
        let RangeRead { range, reverse, keys_only, cursor, .. } = read;
        let deadline = Deadline::after(options.timeout);
        let (replica, timeout) = self.wait_for_replica(options.timeout).await?;

        // A cursor must belong to this query. It decides both the revision and where to continue.
        let cluster = replica.context.identity.cluster_id;
        let fingerprint = fingerprint(range, *reverse, *keys_only, delimiter);
        let mut options = ReadOptions { timeout, ..options };
        let rest = match cursor {
            None => Some(range.clone()),
            Some(cursor) => {
                cursor.check(cluster, fingerprint, range)?;
                if options.at.is_some_and(|at| at != cursor.revision) {
                    return Err(Error::bad_cursor("issued for another revision"));
                }
                options.at = Some(cursor.revision);
                options.expired_upto = options.expired_upto.max(cursor.expired_upto);
                cursor.position.rest(range, *reverse)
            }
        };

        let snapshot = self.snapshot(options, ReadKeys::In(range)).await?;
        Ok(StartedQuery {
            snapshot,
            rest,
            scan_options: ScanOptions {
                reverse: *reverse,
                skip_locks: read.skip_locks,
                keys_only: read.keys_only,
            },
            cluster,
            fingerprint,
            threads: self.handle.short_scans.clone(),
            deadline,
        })
    }
}

/// A query with its snapshot.
struct StartedQuery {
    snapshot: LocalSnapshot,
    /// The part of the range that is left to read; `None` when it is empty.
    rest: Option<KeyRange>,
    scan_options: ScanOptions,
    cluster: ClusterId,
    fingerprint: u64,
    threads: ScanPool,
    deadline: Deadline,
}

impl StartedQuery {
    /// Reads a page of key-values, without children.
    async fn read_page(&self, read: &RangeRead) -> Result<Listing, Error> {
        let capacity = Capacity { items: read.limit, bytes: read.bytes_max };
        let page = KeyValues { items: Vec::new(), capacity };
        let Collected { collector: KeyValues { items, .. }, has_more } = self.collect(page).await?;

        let next = match items.last() {
            Some(last) if has_more => Some(self.cursor(CursorPosition::Key(last.key.clone()))),
            _ => None,
        };
        Ok(Listing { items, children: Vec::new(), next, revision: self.snapshot.revision() })
    }

    /// Reads a page in which the keys that contain `delimiter` are grouped into children.
    async fn read_folder(&self, read: &RangeRead, delimiter: Bytes) -> Result<Listing, Error> {
        let folder = FolderCollector {
            prefix: read.range.as_prefix().unwrap_or_default(),
            delimiter,
            items: Vec::new(),
            children: Vec::new(),
            last: None,
            capacity: Capacity { items: read.limit, bytes: read.bytes_max },
        };
        let Collected { collector, has_more } = self.collect(folder).await?;
        let FolderCollector { items, children, last, .. } = collector;

        let next = match last {
            Some(last) if has_more => Some(self.cursor(last)),
            _ => None,
        };
        Ok(Listing { items, children, next, revision: self.snapshot.revision() })
    }

    /// Counts the keys in `range` that the query skips. Returns `None` if that needs a scan.
    async fn count_skipped_keys(&self, range: &KeyRange) -> Result<Option<u64>, Error> {
        if !self.scan_options.skip_locks {
            return Ok(Some(0));
        }

        let snapshot = self.snapshot.clone();
        let range = range.clone();
        self.threads.run(move || snapshot.count_lock_keys(&range)).await
    }

    /// Reads until `collector` is full or the range ends.
    async fn collect<C: Collector + Send + 'static>(
        &self,
        collector: C,
    ) -> Result<Collected<C>, Error> {
        let Some(rest) = &self.rest else { return Ok(Collected { collector, has_more: false }) };
        let scan = self.snapshot.scan(rest.clone(), self.scan_options)?;
        scan.collect(collector, &self.threads, self.deadline).await
    }

    /// Returns the cursor for the page that follows `position`.
    fn cursor(&self, position: CursorPosition) -> Cursor {
        let revision = self.snapshot.revision();
        let expired_upto = self.snapshot.expired_upto().unwrap_or(0);
        Cursor { cluster: self.cluster, query: self.fingerprint, revision, expired_upto, position }
    }
}

/// What the pages of a stream are read from.
#[derive(Clone)]
struct PageSource {
    snapshot: LocalSnapshot,
    options: PageOptions,
}

/// A page that is being read.
type PageTask = JoinHandle<Result<ScanPage, Error>>;

impl PageSource {
    /// Reads a page in a task of its own, so that it starts before the stream is polled.
    fn prefetch(&self, range: KeyRange, threads: ScanPool) -> PageTask {
        let Self { snapshot, options } = self.clone();
        runtime::spawn(async move { threads.run(move || snapshot.page(&range, options)).await })
    }
}

/// Waits for a page, and passes on the panic of its task.
async fn await_page(prefetch: PageTask) -> Result<ScanPage, Error> {
    match prefetch.await {
        Ok(page) => page,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime, or the node of a simulation, shuts down.
        Err(_) => Err(Error::ShutDown),
    }
}
