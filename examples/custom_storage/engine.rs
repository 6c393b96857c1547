//! A custom storage engine: two append-only journals, with all data in memory.
//!
//! An engine stores two things for a replica: the tail of the log, and an ordered map of bytes.
//! Here each has a journal of its calls, which is replayed when it is opened.
//!
//! To stay short, this engine has limits that Axon's own does not have:
//!
//! * The journals only grow.
//! * All rows must fit into memory, and a commit copies all of them while a view is open.
//! * A corrupt frame in the middle of a journal looks like a torn write after a crash, so
//!   everything after it is silently lost.

use axon_core::LogIndex;
use axon_core::storage::{
    Completion, Direction, LogMetrics, LogRecord, LogState, LogStore, PurgePoint, Replacement,
    Result, RowChange, Rows, StateStore, StateView, Storage, StorageEngine, StorageError, Table,
    is_inverted,
};
use axon_core::testing::{LogUnderTest, check_engine, check_log, check_state};
use bytes::{Buf, Bytes};
use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::mem;
use std::ops::{Bound, Range};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};

/// The engine. It creates two files in a data directory.
pub struct JournalEngine;

const LOG: &str = "log.journal";
const STATE: &str = "state.journal";
const NEW_STATE: &str = "state.journal.new";

impl StorageEngine for JournalEngine {
    fn owns(&self, name: &str) -> bool {
        [LOG, STATE, NEW_STATE].contains(&name)
    }

    fn exists(&self, directory: &Path) -> Result<bool> {
        Ok([LOG, STATE, NEW_STATE].iter().any(|name| directory.join(name).exists()))
    }

    fn create(&self, directory: &Path, log_id: u128) -> Result<()> {
        Journal::create(&directory.join(LOG), log_id)?;
        Journal::create(&directory.join(STATE), log_id)?;
        sync_directory(directory)
    }

    fn open(&self, directory: &Path, log_id: u128) -> Result<Storage> {
        let log = JournalLog::open(&directory.join(LOG), log_id)?;
        let state = JournalState::open(directory, log_id)?;
        Ok(Storage { log: Arc::new(log), state: Arc::new(state) })
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn failed(what: &'static str, path: &Path) -> impl Fn(io::Error) -> StorageError {
    move |error| StorageError::io(what, path, &error)
}

fn sync_directory(path: &Path) -> Result<()> {
    File::open(path).and_then(|directory| directory.sync_all()).map_err(failed("cannot sync", path))
}

// --- The journal: frames in a file.

/// An append-only file of frames, each after its length and checksum. The first frame is the id.
struct Journal {
    file: File,
    path: PathBuf,
}

fn frame(body: &[u8]) -> Vec<u8> {
    let length = (body.len() as u32).to_le_bytes();
    let checksum = crc32c::crc32c(body).to_le_bytes();
    [&length, &checksum, body].concat()
}

/// Removes the first frame from `bytes`; at the end or at a torn frame, returns `None` instead.
fn take_frame<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, rest) = bytes.split_first_chunk::<4>()?;
    let (checksum, rest) = rest.split_first_chunk::<4>()?;
    let (body, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    if crc32c::crc32c(body) != u32::from_le_bytes(*checksum) {
        return None;
    }

    *bytes = rest;
    Some(body)
}

impl Journal {
    /// Creates an empty journal, replacing an existing one.
    fn create(path: &Path, id: u128) -> Result<Self> {
        let file = File::create(path).map_err(failed("cannot create", path))?;
        let mut journal = Self { file, path: path.to_owned() };
        journal.append(&frame(&id.to_le_bytes()))?;
        Ok(journal)
    }

    /// Reads the journal with this id, and truncates a torn end.
    fn open(path: &Path, id: u128) -> Result<(Self, Vec<Bytes>)> {
        let all = fs::read(path).map_err(failed("cannot read", path))?;
        let mut rest = all.as_slice();
        if take_frame(&mut rest) != Some(&id.to_le_bytes()) {
            let reason = "it is not the journal that belongs to this replica".into();
            return Err(StorageError::Mismatch { path: path.display().to_string(), reason });
        }

        let mut frames = Vec::new();
        while let Some(body) = take_frame(&mut rest) {
            frames.push(Bytes::copy_from_slice(body));
        }

        // What is left is a torn frame. New frames would be unreadable behind it.
        let valid_bytes = all.len() - rest.len();
        let file = OpenOptions::new().append(true).open(path);
        let file = file.map_err(failed("cannot open", path))?;
        file.set_len(valid_bytes as u64).map_err(failed("cannot truncate", path))?;
        Ok((Self { file, path: path.to_owned() }, frames))
    }

    /// Makes `frames` durable.
    fn append(&mut self, frames: &[u8]) -> Result<()> {
        let written = self.file.write_all(frames).and_then(|()| self.file.sync_data());
        written.map_err(failed("cannot write", &self.path))
    }
}

// --- The log.

/// A call to the log.
enum Call {
    Append(LogRecord),
    Vote(Bytes),
    Committed(Bytes),
    TruncateAfter(Option<LogIndex>),
    Purge(PurgePoint),
    Close,
}

impl Call {
    /// Encodes the call as a tag, a log index and a payload.
    fn encode(&self) -> Vec<u8> {
        let (tag, index, payload) = match self {
            Self::Append(record) => (b'a', record.index.0, &record.payload),
            Self::Vote(vote) => (b'v', 0, vote),
            Self::Committed(committed) => (b'c', 0, committed),
            Self::TruncateAfter(Some(last)) => (b't', last.0, &Bytes::new()),
            Self::TruncateAfter(None) => (b'e', 0, &Bytes::new()),
            Self::Purge(point) => (b'p', point.upto.0, &point.log_id),
            Self::Close => (b'.', 0, &Bytes::new()),
        };
        [&[tag], index.to_le_bytes().as_slice(), payload].concat()
    }

    fn decode(mut frame: Bytes) -> Self {
        let tag = frame.get_u8();
        let index = LogIndex(frame.get_u64_le());

        match tag {
            b'a' => Self::Append(LogRecord { index, payload: frame }),
            b'v' => Self::Vote(frame),
            b'c' => Self::Committed(frame),
            b't' => Self::TruncateAfter(Some(index)),
            b'e' => Self::TruncateAfter(None),
            b'p' => Self::Purge(PurgePoint { upto: index, log_id: frame }),
            _ => Self::Close,
        }
    }
}

/// The result of all calls so far.
#[derive(Default)]
struct Records {
    payloads: BTreeMap<LogIndex, Bytes>,
    state: LogState,
    metrics: LogMetrics,
    /// The first failure. Nothing succeeds after it.
    failure: Option<StorageError>,
}

impl Records {
    fn last_index(&self) -> Option<LogIndex> {
        self.payloads.last_key_value().map(|(index, _)| *index)
    }

    /// Returns the index that the next entry must have; `None` if a new log may begin anywhere.
    fn next_index(&self) -> Option<LogIndex> {
        let purged = self.state.purged.as_ref().map(|point| point.upto);
        self.last_index().or(purged).map(LogIndex::next)
    }

    /// Returns the first failure, if there was one.
    fn check(&self) -> Result<()> {
        match &self.failure {
            Some(failure) => Err(failure.clone()),
            None => Ok(()),
        }
    }

    fn apply(&mut self, call: Call) -> Result<()> {
        self.check()?;

        match call {
            Call::Append(LogRecord { index, payload }) => {
                if self.next_index().is_some_and(|next| next != index) {
                    return Err(self.fail(format!("entry {index} is out of sequence")));
                }
                self.metrics.appended_entries += 1;
                self.metrics.appended_bytes += payload.len() as u64;
                self.payloads.insert(index, payload);
            }
            Call::Vote(vote) => self.state.vote = Some(vote),
            Call::Committed(committed) => self.state.committed = Some(committed),
            Call::TruncateAfter(last) => {
                self.payloads.retain(|index, _| last.is_some_and(|last| *index <= last));
            }
            Call::Purge(point) => {
                if self.state.purged.as_ref().is_none_or(|purged| purged.upto < point.upto) {
                    self.payloads = self.payloads.split_off(&point.upto.next());
                    self.state.purged = Some(point);
                }
            }
            Call::Close => drop(self.fail("the log is closed".into())),
        }
        Ok(())
    }

    /// Fails the log for `reason`, unless it has already failed. Returns the first failure.
    fn fail(&mut self, reason: String) -> StorageError {
        let failure = StorageError::Mismatch { path: LOG.into(), reason };
        self.failure.get_or_insert(failure).clone()
    }
}

/// Calls that complete together.
struct Request {
    calls: Vec<Call>,
    done: Completion,
}

/// The log. Calls go through the queue of a worker, so callers do not wait for the disk, and calls
/// that arrive during a sync share the next one.
struct JournalLog {
    opened: LogState,
    shared: Arc<Mutex<Records>>,
    queue: mpsc::Sender<Request>,
}

impl JournalLog {
    fn open(path: &Path, log_id: u128) -> Result<Self> {
        let (mut journal, frames) = Journal::open(path, log_id)?;
        let mut records = Records::default();
        for frame in frames {
            records.apply(Call::decode(frame))?;
        }

        // The replayed calls do not count as work of this run.
        records.metrics = LogMetrics::default();
        let opened = LogState { last: records.last_index(), ..records.state.clone() };
        let shared = Arc::new(Mutex::new(records));

        let (queue, waiting) = mpsc::channel();
        let worker_records = shared.clone();
        std::thread::spawn(move || {
            while let Ok(first) = waiting.recv() {
                let requests = std::iter::once(first).chain(waiting.try_iter()).collect();
                write_group(&mut journal, &worker_records, requests);
            }
        });
        Ok(Self { opened, shared, queue })
    }

    fn call(&self, calls: Vec<Call>, done: Completion) {
        if let Err(mpsc::SendError(Request { done, .. })) = self.queue.send(Request { calls, done })
        {
            done(Err(lock(&self.shared).fail("the worker has ended".into())));
        }
    }
}

/// Handles all waiting requests with one write and one sync.
fn write_group(journal: &mut Journal, shared: &Mutex<Records>, requests: Vec<Request>) {
    let mut frames = Vec::new();
    let mut results = Vec::new();
    for Request { calls, done } in requests {
        let result = apply_calls(&mut lock(shared), calls, &mut frames);
        results.push((done, result));
    }

    let synced = if frames.is_empty() { Ok(()) } else { journal.append(&frames) };

    let mut records = lock(shared);
    records.metrics.syncs += 1;
    records.metrics.disk_bytes = journal.file.metadata().map_or(0, |file| file.len());
    if let Err(error) = &synced {
        records.failure.get_or_insert_with(|| error.clone());
    }
    drop(records);

    // A request completes only once its calls are durable.
    for (done, result) in results {
        done(synced.clone().and(result));
    }
}

/// Applies `calls` in memory up to the first failure, and adds their frames to `frames`.
fn apply_calls(records: &mut Records, calls: Vec<Call>, frames: &mut Vec<u8>) -> Result<()> {
    records.check()?;

    for call in calls {
        // A replayed `Close` would close the log again when it is opened.
        let encoded = if matches!(call, Call::Close) { vec![] } else { frame(&call.encode()) };
        records.apply(call)?;
        frames.extend(encoded);
    }
    Ok(())
}

impl LogStore for JournalLog {
    fn opened(&self) -> LogState {
        self.opened.clone()
    }

    fn append(&self, records: Vec<LogRecord>, done: Completion) {
        self.call(records.into_iter().map(Call::Append).collect(), done);
    }

    fn save_vote(&self, vote: Bytes, done: Completion) {
        self.call(vec![Call::Vote(vote)], done);
    }

    fn save_committed(&self, committed: Bytes) {
        // Nobody waits for this call, so its result is dropped.
        self.call(vec![Call::Committed(committed)], Box::new(drop));
    }

    fn truncate_after(&self, last: Option<LogIndex>, done: Completion) {
        self.call(vec![Call::TruncateAfter(last)], done);
    }

    fn purge(&self, point: PurgePoint, done: Completion) {
        self.call(vec![Call::Purge(point)], done);
    }

    fn read(&self, range: Range<LogIndex>, bytes_max: usize) -> Result<Vec<LogRecord>> {
        let records = lock(&self.shared);
        records.check()?;
        if range.is_empty() {
            return Ok(Vec::new());
        }

        // The first record is returned even if it alone exceeds the limit.
        let mut found = Vec::new();
        let mut bytes = 0;
        for (index, payload) in records.payloads.range(range) {
            bytes += payload.len();
            if bytes > bytes_max && !found.is_empty() {
                break;
            }
            found.push(LogRecord { index: *index, payload: payload.clone() });
        }
        Ok(found)
    }

    fn failure(&self) -> Option<StorageError> {
        lock(&self.shared).failure.clone()
    }

    fn metrics(&self) -> LogMetrics {
        lock(&self.shared).metrics
    }

    fn close(&self) {
        let (sender, closed) = mpsc::channel::<()>();
        self.call(vec![Call::Close], Box::new(move |_| drop(sender)));

        // This returns when the completion drops the sender. All earlier calls complete first.
        let _ = closed.recv();
    }
}

impl Drop for JournalLog {
    fn drop(&mut self) {
        self.close();
    }
}

// --- The state.

/// One ordered map for each table. Tables are numbered from 1.
#[derive(Clone, Default)]
struct Tables([BTreeMap<Bytes, Bytes>; Table::ALL.len()]);

impl Tables {
    fn table(&self, table: Table) -> &BTreeMap<Bytes, Bytes> {
        &self.0[table as usize - 1]
    }

    fn set(&mut self, table: Table, key: Bytes, value: Option<Bytes>) {
        let map = &mut self.0[table as usize - 1];
        match value {
            Some(value) => drop(map.insert(key, value)),
            None => drop(map.remove(&key)),
        }
    }

    /// Applies the rows in a frame, which [`encode_row`] has written.
    fn apply(&mut self, mut frame: Bytes) {
        while frame.has_remaining() {
            let table = Table::ALL[frame.get_u8() as usize - 1];
            let has_value = frame.get_u8() == 1;
            let key_length = frame.get_u32_le() as usize;
            let value_length = frame.get_u32_le() as usize;

            let key = frame.split_to(key_length);
            let value = frame.split_to(value_length);
            self.set(table, key, has_value.then_some(value));
        }
    }
}

/// Appends a row to `body`: its table, whether it has a value, the lengths of its key and its
/// value, and their bytes.
fn encode_row(body: &mut Vec<u8>, table: Table, key: &[u8], value: Option<&[u8]>) {
    body.extend([table as u8, u8::from(value.is_some())]);
    body.extend((key.len() as u32).to_le_bytes());
    body.extend((value.map_or(0, <[u8]>::len) as u32).to_le_bytes());
    body.extend(key);
    body.extend(value.unwrap_or_default());
}

/// The state. Each commit is one frame, which makes it atomic. A view shares the tables as they
/// were.
#[derive(Clone)]
struct JournalState {
    directory: PathBuf,
    id: u128,
    journal: Arc<Mutex<Journal>>,
    current: Arc<Mutex<Arc<Tables>>>,
}

impl JournalState {
    fn open(directory: &Path, id: u128) -> Result<Self> {
        let (journal, frames) = Journal::open(&directory.join(STATE), id)?;
        let mut tables = Tables::default();
        for frame in frames {
            tables.apply(frame);
        }

        Ok(Self {
            directory: directory.to_owned(),
            id,
            journal: Arc::new(Mutex::new(journal)),
            current: Arc::new(Mutex::new(Arc::new(tables))),
        })
    }
}

impl StateStore for JournalState {
    fn view(&self) -> Result<Arc<dyn StateView>> {
        Ok(Arc::new(JournalView(lock(&self.current).clone())))
    }

    fn commit(&self, changes: &mut dyn Iterator<Item = RowChange>) -> Result<()> {
        let mut journal = lock(&self.journal);
        let changes: Vec<_> = changes.collect();

        let mut body = Vec::new();
        for RowChange { table, key, value } in &changes {
            encode_row(&mut body, *table, key, value.as_deref());
        }
        journal.append(&frame(&body))?;

        // If a view shares the tables, `make_mut` copies them, so the view never changes.
        let mut current = lock(&self.current);
        let tables = Arc::make_mut(&mut current);
        for RowChange { table, key, value } in changes {
            tables.set(table, key, value);
        }
        Ok(())
    }

    fn replace(&self) -> Result<Box<dyn Replacement>> {
        let journal = Journal::create(&self.directory.join(NEW_STATE), self.id)?;
        Ok(Box::new(JournalReplacement {
            store: self.clone(),
            journal,
            tables: Tables::default(),
            body: Vec::new(),
        }))
    }

    fn disk_bytes(&self) -> u64 {
        lock(&self.journal).file.metadata().map_or(0, |file| file.len())
    }
}

struct JournalView(Arc<Tables>);

impl StateView for JournalView {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        Ok(self.0.table(table).get(key).cloned())
    }

    fn scan(
        &self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
    ) -> Result<Rows<'_>> {
        if is_inverted(start, end) {
            return Ok(Box::new(std::iter::empty()));
        }
        let rows = self.0.table(table).range::<[u8], _>((start, end));
        let rows = rows.map(|(key, value)| Ok((key.clone(), value.clone())));
        Ok(if direction == Direction::Reverse { Box::new(rows.rev()) } else { Box::new(rows) })
    }
}

/// A new state, in a separate file until it is complete.
struct JournalReplacement {
    store: JournalState,
    journal: Journal,
    tables: Tables,
    /// The rows that are not written yet.
    body: Vec<u8>,
}

/// The size of rows that are written together.
const LOAD_BYTES: usize = 1 << 20;

impl JournalReplacement {
    fn flush(&mut self) -> Result<()> {
        let body = mem::take(&mut self.body);
        self.journal.append(&frame(&body))?;
        self.tables.apply(body.into());
        Ok(())
    }
}

impl Replacement for JournalReplacement {
    fn put(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<()> {
        encode_row(&mut self.body, table, key, Some(value));
        if self.body.len() > LOAD_BYTES { self.flush() } else { Ok(()) }
    }

    fn finish(mut self: Box<Self>) -> Result<()> {
        self.flush()?;
        let Self { store, mut journal, tables, .. } = *self;

        // The rename is atomic: after a crash, the state is either the old or the new one.
        let mut current = lock(&store.journal);
        let path = store.directory.join(STATE);
        fs::rename(&journal.path, &path).map_err(failed("cannot rename", &path))?;
        sync_directory(&store.directory)?;

        journal.path = path;
        *current = journal;
        *lock(&store.current) = Arc::new(tables);
        Ok(())
    }
}

// --- The conformance suites.

pub fn check(scratch: &Path) {
    /// Any id works, if the journals are created and opened with the same one.
    const LOG_ID: u128 = 7;

    let created = Mutex::new(0);
    let new_directory = || {
        let mut created = lock(&created);
        *created += 1;
        let path = scratch.join(created.to_string());
        fs::create_dir(&path).expect("the directory is new");
        JournalEngine.create(&path, LOG_ID).expect("the engine creates log and state");
        path
    };

    let durable = true;
    check_engine(&JournalEngine, durable);
    check_log(|| {
        let path = new_directory().join(LOG);
        let open = move || -> Arc<dyn LogStore> {
            Arc::new(JournalLog::open(&path, LOG_ID).expect("the log opens"))
        };
        LogUnderTest::new(open)
    });

    let open = |path: &Path| JournalState::open(path, LOG_ID).expect("the state opens");
    let create_empty = || open(&new_directory());
    let reopen = |store: JournalState| open(&store.directory);
    check_state(create_empty, reopen);
}
