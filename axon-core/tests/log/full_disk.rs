//! The write-ahead log on a full disk: it uses smaller segments, then waits for space, and fails only if a
//! write may be incomplete. It also waits for file descriptors.

use axon_core::LogIndex;
use axon_core::internals::storage::wal::{Wal, WalConfig};
use axon_core::storage::disk::Disk;
use axon_core::storage::{LogRecord, LogStore, Result, StorageError};
use axon_core::testing::{Fault, FaultyDisk};
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

const LOG_ID: u128 = 0xA7;
const CONFIG: WalConfig =
    WalConfig { segment_bytes: 256 << 10, first_segment_bytes: 16 << 10, spare_segments: 1 };
const TOTAL: u64 = 64 << 20;
const DEADLINE: Duration = Duration::from_secs(20);
/// Several times the interval at which the log checks for space.
const A_WHILE: Duration = Duration::from_millis(500);

fn directory() -> &'static Path {
    Path::new("/data/log")
}

fn open(disk: &FaultyDisk) -> Wal {
    Wal::open(Arc::new(disk.clone()), directory(), LOG_ID, CONFIG).unwrap()
}

fn create(disk: &FaultyDisk) -> Wal {
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    Wal::create(&shared, directory(), LOG_ID, CONFIG).unwrap();
    open(disk)
}

/// Appends one record of 8 KiB; the receiver gets the result when it is durable.
fn append(log: &Wal, index: u64) -> Receiver<Result<()>> {
    let (done, receiver) = mpsc::channel();
    let record = LogRecord { index: LogIndex(index), payload: vec![index as u8; 8 << 10].into() };
    log.append(vec![record], Box::new(move |result| drop(done.send(result))));
    receiver
}

/// Appends until a record has to wait; returns its receiver and its index.
fn append_until_it_waits(log: &Wal) -> (Receiver<Result<()>>, u64) {
    for index in 1.. {
        let receiver = append(log, index);
        match receiver.recv_timeout(A_WHILE) {
            Ok(result) => result.unwrap(),
            Err(_) => return (receiver, index),
        }
    }
    unreachable!("the disk is finite");
}

#[test]
fn a_log_waits_for_disk_space_and_continues() {
    let disk = FaultyDisk::new();
    let log = create(&disk);
    disk.leave_free(300 << 10, TOTAL);
    let (waits, last) = append_until_it_waits(&log);
    assert!(last > 8, "the smallest segments are filled first, but only {last} records fit");
    let vote = {
        let (done, receiver) = mpsc::channel();
        log.save_vote("vote".into(), Box::new(move |result| drop(done.send(result))));
        receiver
    };
    let waited = vote.recv_timeout(A_WHILE).err();
    assert_eq!(waited, Some(mpsc::RecvTimeoutError::Timeout), "later calls wait as well");
    assert_eq!(log.read(LogIndex(1)..LogIndex(last), usize::MAX).unwrap().len() as u64, last - 1);

    disk.leave_free(4 << 20, TOTAL);
    waits.recv_timeout(DEADLINE).unwrap().unwrap();
    vote.recv_timeout(DEADLINE).unwrap().unwrap();
    append(&log, last + 1).recv_timeout(DEADLINE).unwrap().unwrap();
    log.close();
    let opened = open(&disk).opened();
    assert_eq!((opened.last, opened.vote), (Some(LogIndex(last + 1)), Some("vote".into())));
}

#[test]
fn a_log_waits_for_file_descriptors_and_continues() {
    let disk = FaultyDisk::new();
    let log = create(&disk);
    disk.exhaust_descriptors(true);
    let (waits, last) = append_until_it_waits(&log);
    disk.exhaust_descriptors(false);
    waits.recv_timeout(DEADLINE).unwrap().unwrap();
    append(&log, last + 1).recv_timeout(DEADLINE).unwrap().unwrap();
    log.close();
    assert_eq!(open(&disk).opened().last, Some(LogIndex(last + 1)));
}

#[test]
fn a_log_that_waits_for_space_can_be_closed_without_losing_acknowledged_records() {
    let disk = FaultyDisk::new();
    let log = create(&disk);
    disk.leave_free(100 << 10, TOTAL);
    let (waits, last) = append_until_it_waits(&log);
    log.close();
    let failed = waits.recv_timeout(DEADLINE).unwrap().unwrap_err();
    assert!(matches!(failed, StorageError::Io { kind: ErrorKind::StorageFull, .. }), "{failed}");
    // It opens without free space as well.
    assert_eq!(open(&disk).opened().last, Some(LogIndex(last - 1)));
}

#[test]
fn segments_are_smaller_when_space_is_short() {
    let bytes = |free: u64| {
        let disk = FaultyDisk::new();
        let log = create(&disk);
        disk.leave_free(free, TOTAL);
        for index in 1..=60 {
            append(&log, index).recv_timeout(DEADLINE).unwrap().unwrap();
        }
        // A file may be renamed concurrently, before its contents are read.
        let lens = disk.paths().into_iter().filter_map(|path| Some(disk.contents(&path)?.len()));
        lens.max().unwrap() as u64
    };
    assert_eq!(bytes(32 << 20), CONFIG.segment_bytes);
    assert!(bytes(800 << 10) < CONFIG.segment_bytes);
}

#[test]
fn a_failed_sync_on_a_full_disk_halts_the_log() {
    let disk = FaultyDisk::new();
    let log = create(&disk);
    append(&log, 1).recv_timeout(DEADLINE).unwrap().unwrap();
    // A full disk cannot be distinguished from a sync that lost data, so the sync is not retried. The next
    // segment is prepared concurrently with syncs of its own, which may get the first failures.
    let failed = (2..10).find(|index| {
        disk.fail_sync(1, Fault::NoSpace);
        append(&log, *index).recv_timeout(DEADLINE).unwrap().is_err()
    });
    let next = failed.expect("a sync of the writer fails") + 1;
    append(&log, next).recv_timeout(DEADLINE).unwrap().unwrap_err();
}
