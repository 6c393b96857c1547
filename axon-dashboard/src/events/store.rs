//! Events on disk: JSON lines in a few files of bounded size. The oldest file is dropped.
//!
//! `events.jsonl` is the current file, and `events.jsonl.1` to `.3` are older. An incomplete or
//! malformed line is skipped and stays in the file; the next event begins on a new line.

use crate::files::{create_private_directory, if_exists, rotated_path, shift_rotated};
use crate::wire::Event;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

/// A file that has grown beyond this is rotated.
pub(super) const FILE_BYTES_MAX: u64 = 1 << 20;

/// The number of files, including the current one.
pub(super) const FILES_MAX: u32 = 4;

/// The number of jobs that may wait for the disk.
const WAITING_MAX: usize = 2_048;

/// The number of jobs that share one write and one sync.
const BATCH_MAX: usize = 1_024;

/// How long a flush waits for the disk.
const FLUSH_WITHIN: Duration = Duration::from_secs(2);

/// The position of an event in a node's own list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct EventOrigin {
    pub node: String,
    /// The node's boot id.
    pub boot: u64,
    /// The event's sequence number within that boot.
    pub seq: u64,
}

/// An event in a file.
#[derive(Serialize, Deserialize)]
pub(super) struct EventRecord {
    #[serde(flatten)]
    pub event: Event,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<EventOrigin>,
}

/// A request to the writer thread.
#[derive(Debug)]
enum WriterJob {
    /// Append this line.
    Write(Vec<u8>),
    /// Respond once the writes of all earlier lines have ended.
    Flush(SyncSender<()>),
}

/// The files, and the thread that writes them. When the store is dropped, the thread writes the
/// remaining events and ends.
#[derive(Debug)]
pub(super) struct EventStore {
    path: PathBuf,
    jobs: SyncSender<WriterJob>,
}

impl EventStore {
    pub(super) fn open(directory: &Path) -> io::Result<Self> {
        create_private_directory(directory)?;
        let path = directory.join("events.jsonl");
        let (jobs, inbox) = sync_channel(WAITING_MAX);

        let writer_path = path.clone();
        let writer = std::thread::Builder::new().name("events".to_owned());
        writer.spawn(move || run_writer(&writer_path, &inbox))?;

        Ok(Self { path, jobs })
    }

    /// Returns the events of a file, oldest first; the newest file has the number 0.
    pub(super) fn read(&self, number: u32) -> io::Result<Vec<EventRecord>> {
        let bytes = if_exists(fs::read(rotated_path(&self.path, number)))?.unwrap_or_default();
        let lines = bytes.split(|byte| *byte == b'\n');
        Ok(lines.filter_map(|line| serde_json::from_slice(line).ok()).collect())
    }

    /// Queues an event for the disk; logs a warning when the queue is full.
    pub(super) fn write(&self, record: &EventRecord) {
        let mut line = serde_json::to_vec(record).expect("an event has only string keys");
        line.push(b'\n');
        if self.jobs.try_send(WriterJob::Write(line)).is_err() {
            tracing::warn!(id = record.event.id, "event not persisted: the write queue is full");
        }
    }

    /// Waits for the queued events, for [`FLUSH_WITHIN`] at most.
    pub(super) fn flush(&self) {
        let (done, wait) = sync_channel(1);
        if self.jobs.try_send(WriterJob::Flush(done)).is_ok() {
            wait.recv_timeout(FLUSH_WITHIN).ok();
        }
    }
}

/// Writes batches of queued events, until the store is dropped.
fn run_writer(path: &Path, inbox: &Receiver<WriterJob>) {
    while let Ok(first) = inbox.recv() {
        let mut lines = Vec::new();
        let mut flushes = Vec::new();
        for job in std::iter::once(first).chain(inbox.try_iter()).take(BATCH_MAX) {
            match job {
                WriterJob::Write(line) => lines.extend(line),
                WriterJob::Flush(done) => flushes.push(done),
            }
        }

        if let Err(error) = append(path, &lines) {
            tracing::warn!(%error, "cannot persist events");
        }

        for done in flushes {
            // The caller may have timed out.
            done.send(()).ok();
        }
    }
}

/// Appends `lines` durably, after rotating the files if the current one is full.
fn append(path: &Path, lines: &[u8]) -> io::Result<()> {
    if path.metadata().is_ok_and(|metadata| metadata.len() > FILE_BYTES_MAX) {
        shift_rotated(path, 0..FILES_MAX - 1)?;
    }
    let mut file = File::options().read(true).append(true).create(true).mode(0o600).open(path)?;

    // A crash or a failed write may have left an incomplete line.
    if ends_within_line(&file)? {
        file.write_all(b"\n")?;
    }

    file.write_all(lines)?;
    file.sync_data()
}

fn ends_within_line(file: &File) -> io::Result<bool> {
    let length = file.metadata()?.len();
    if length == 0 {
        return Ok(false);
    }

    let mut last = [0];
    file.read_exact_at(&mut last, length - 1)?;
    Ok(last != *b"\n")
}
