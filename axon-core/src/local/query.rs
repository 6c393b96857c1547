//! Reads ranges of this replica: pages, folders, counts and streams.

use super::scan::{Capacity, Collector, Folder, KeyValues, Scan, StepEnd};
use super::{Local, LocalSnapshot};
use crate::error::Error;
use crate::runtime::{self, ScanPool};
use crate::store::cursor::{CursorPosition, bad_cursor, fingerprint};
use crate::store::{Counted, Cursor, Deadline, KeyValueStream, Listing, RangeRead, Reading};
use crate::types::{ClusterId, KeyRange, KeyValue};
use bytes::Bytes;
use futures_util::stream;
use tokio::task::JoinHandle;

impl Local {
    pub(super) async fn read_listing(
        &self,
        reading: Reading,
        read: &RangeRead,
        delimiter: Bytes,
    ) -> Result<Listing, Error> {
        let started = self.start_query(reading, read, &delimiter).await?;
        let (revision, keys_only) = (started.snapshot.revision(), read.keys_only);
        let capacity = Capacity { items: read.limit, bytes: read.bytes_max };
        let (items, children) = (Vec::new(), Vec::new());
        if delimiter.is_empty() {
            let collector = KeyValues { items, capacity, keys_only };
            let (KeyValues { items, .. }, more) = started.collect(collector).await?;
            let last = items.last().filter(|_| more);
            let next = last.map(|last| started.cursor(CursorPosition::Key(last.key.clone())));
            return Ok(Listing { items, children, next, revision });
        }
        let prefix = read.range.as_prefix().unwrap_or_default();
        let folder = Folder { prefix, delimiter, items, children, last: None, capacity, keys_only };
        let (Folder { items, children, last, .. }, more) = started.collect(folder).await?;
        let next = last.filter(|_| more).map(|last| started.cursor(last));
        Ok(Listing { items, children, next, revision })
    }

    pub(super) async fn read_count(
        &self,
        reading: Reading,
        read: &RangeRead,
    ) -> Result<Counted, Error> {
        let started = self.start_query(reading, read, &[]).await?;
        let revision = started.snapshot.revision();
        let Some(rest) = &started.rest else { return Ok(Counted { count: 0, revision }) };

        let mut counter = started.snapshot.counter(rest)?;
        loop {
            started.deadline.check()?;

            let count;
            (count, counter) = started.threads.run(move || (counter.step(), counter)).await;
            if let Some(count) = count? {
                return Ok(Counted { count, revision });
            }
        }
    }

    /// While the reader takes the key-values of one chunk, a thread that may block reads the next one. So at most two
    /// chunks are in memory, each of about 1,000 key-values or 1 MiB.
    pub(super) async fn read_stream(
        &self,
        reading: Reading,
        read: &RangeRead,
    ) -> Result<KeyValueStream, Error> {
        let (started, keys_only) = (self.start_query(reading, read, &[]).await?, read.keys_only);
        let threads = started.threads.clone();
        let first = started.scan()?.map(|scan| read_chunk(threads.clone(), scan, keys_only));

        let chunks = stream::try_unfold((first, threads), move |(reading, threads)| async move {
            let Some(reading) = reading else { return Ok(None) };
            let (key_values, rest) = match reading.await {
                Ok(chunk) => chunk?,
                Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                // The runtime, or the node of a simulation, shuts down.
                Err(_) => return Err(Error::ShutDown),
            };
            let next = rest.map(|rest| read_chunk(threads.clone(), rest, keys_only));
            Ok(Some((key_values, (next, threads))))
        });
        Ok(KeyValueStream::new(started.snapshot.revision(), chunks, self.handle.runtime().clone()))
    }

    /// Takes the snapshot, and determines the part of the range that is left to read.
    async fn start_query(
        &self,
        reading: Reading,
        read: &RangeRead,
        delimiter: &[u8],
    ) -> Result<StartedQuery, Error> {
        let RangeRead { range, reverse, keys_only, cursor, .. } = read;
        let deadline = Deadline::after(reading.timeout);
        let (replica, timeout) = self.replica_for(reading).await?;
        let cluster = replica.peers().myself().cluster_id;
        let query = fingerprint(range, *reverse, *keys_only, delimiter);
        let (at, rest) = match cursor {
            None => (reading.at, Some(range.clone())),
            Some(cursor) => {
                cursor.check(cluster, query, range)?;
                if reading.at.is_some_and(|at| at != cursor.revision) {
                    return Err(bad_cursor("issued for another revision"));
                }
                (Some(cursor.revision), cursor.place.rest(range, *reverse))
            }
        };
        let snapshot = self.snapshot(Reading { at, timeout, ..reading }).await?;
        let threads = self.handle.steps.clone();
        Ok(StartedQuery { snapshot, rest, reverse: *reverse, cluster, query, threads, deadline })
    }
}

/// A query with its snapshot.
struct StartedQuery {
    snapshot: LocalSnapshot,
    /// The part of the range that is left to read; `None` when it is empty.
    rest: Option<KeyRange>,
    reverse: bool,
    cluster: ClusterId,
    query: u64,
    threads: ScanPool,
    deadline: Deadline,
}

impl StartedQuery {
    fn scan(&self) -> Result<Option<Scan>, Error> {
        self.rest.clone().map(|rest| self.snapshot.scan(rest, self.reverse)).transpose()
    }

    /// Reads until `collector` is full or the range ends; returns it, and whether there are more key-values.
    async fn collect<C: Collector>(&self, collector: C) -> Result<(C, bool), Error> {
        match self.scan()? {
            Some(scan) => scan.collect(collector, &self.threads, self.deadline).await,
            None => Ok((collector, false)),
        }
    }

    /// Returns the cursor of the next page when this one ended at `place`.
    fn cursor(&self, place: CursorPosition) -> Cursor {
        let Self { cluster, query, .. } = *self;
        Cursor { cluster, query, revision: self.snapshot.revision(), place }
    }
}

/// Key-values, and the scan that continues after them.
type Chunk = (Vec<KeyValue>, Option<Scan>);

/// Starts to read a chunk, before the stream is polled for it.
fn read_chunk(
    threads: ScanPool,
    mut scan: Scan,
    keys_only: bool,
) -> JoinHandle<Result<Chunk, Error>> {
    let read = move || {
        let capacity = Capacity { items: usize::MAX, bytes: usize::MAX };
        let mut collector = KeyValues { items: Vec::new(), capacity, keys_only };
        let step = scan.step(&mut collector)?;
        let rest = (step == StepEnd::More).then_some(scan);
        Ok((collector.items, rest))
    };
    runtime::spawn(async move { threads.run(read).await })
}
