//! Events on disk: JSON lines in a few files of bounded size. The oldest file is dropped.
//!
//! `events.jsonl` is written; `events.jsonl.1` to `.3` are older. A line that is incomplete or malformed is skipped and
//! stays in the file; the next event begins on a new line.

use crate::files::{if_exists, old, private_directory, shift};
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

/// Files, with the one that is written.
pub(super) const FILES_MAX: u32 = 4;

/// Lines that may wait for the disk, and lines that are written at once.
const WAITING_MAX: usize = 2_048;
const BATCH_MAX: usize = 1_024;

/// How long a flush waits for the disk.
const FLUSH_WITHIN: Duration = Duration::from_secs(2);

/// The position of an event in a node's own list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Source {
    pub node: String,
    /// The node's boot id.
    pub boot: u64,
    /// The event's sequence number within that boot.
    pub seq: u64,
}

/// An event in a file.
#[derive(Serialize, Deserialize)]
pub(super) struct Record {
    #[serde(flatten)]
    pub event: Event,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<Source>,
}

/// A line to write, and a channel that is notified when it is on disk.
type Job = (Vec<u8>, Option<SyncSender<()>>);

/// The files, and the thread that writes them. It ends when this is dropped and everything is written.
#[derive(Debug)]
pub(super) struct EventStore {
    path: PathBuf,
    jobs: SyncSender<Job>,
}

impl EventStore {
    pub(super) fn open(directory: &Path) -> io::Result<Self> {
        private_directory(directory)?;
        let path = directory.join("events.jsonl");
        let (jobs, inbox) = sync_channel(WAITING_MAX);
        let written = path.clone();
        let writer = std::thread::Builder::new().name("events".to_owned());
        writer.spawn(move || write(&written, &inbox))?;
        Ok(Self { path, jobs })
    }

    /// Returns the events of a file, oldest first; the newest file has the number 0.
    pub(super) fn read(&self, number: u32) -> io::Result<Vec<Record>> {
        let bytes = if_exists(fs::read(old(&self.path, number)))?.unwrap_or_default();
        let lines = bytes.split(|byte| *byte == b'\n');
        Ok(lines.filter_map(|line| serde_json::from_slice(line).ok()).collect())
    }

    /// Queues an event for the disk; logs a warning when the queue is full.
    pub(super) fn write(&self, record: &Record) {
        let mut line = serde_json::to_vec(record).expect("an event has only string keys");
        line.push(b'\n');
        if self.jobs.try_send((line, None)).is_err() {
            tracing::warn!(id = record.event.id, "event not persisted: the write queue is full");
        }
    }

    pub(super) fn flush(&self) {
        let (done, wait) = sync_channel(1);
        if self.jobs.try_send((Vec::new(), Some(done))).is_ok() {
            wait.recv_timeout(FLUSH_WITHIN).ok();
        }
    }
}

fn write(path: &Path, inbox: &Receiver<Job>) {
    while let Ok(first) = inbox.recv() {
        let (mut lines, mut waiting) = (Vec::new(), Vec::new());
        // All queued events go in one write and one sync.
        for (line, done) in std::iter::once(first).chain(inbox.try_iter()).take(BATCH_MAX) {
            lines.extend(line);
            waiting.extend(done);
        }
        if let Err(error) = append(path, &lines) {
            tracing::warn!(%error, "cannot persist events");
        }
        for done in waiting {
            // The caller may have given up.
            done.send(()).ok();
        }
    }
}

fn append(path: &Path, lines: &[u8]) -> io::Result<()> {
    if path.metadata().is_ok_and(|found| found.len() > FILE_BYTES_MAX) {
        shift(path, 0..FILES_MAX - 1)?;
    }
    let mut file = File::options().read(true).append(true).create(true).mode(0o600).open(path)?;
    let length = file.metadata()?.len();
    let mut last = *b"\n";
    if length > 0 {
        file.read_exact_at(&mut last, length - 1)?;
    }
    if last != *b"\n" {
        // A crash or a failed write has left an incomplete line.
        file.write_all(b"\n")?;
    }
    file.write_all(lines)?;
    file.sync_data()
}
