//! Runs the conformance suite on every log of this crate.

use axon_core::LogIndex;
use axon_core::internals::storage::memory::MemLog;
use axon_core::internals::storage::wal::{Wal, WalConfig};
use axon_core::storage::disk::{Disk, RealDisk};
use axon_core::storage::{Completion, LogRecord, LogStore, PurgePoint};
use axon_core::testing::{Fault, FaultyDisk, LogUnderTest, check_log};
use axon_testkit::{DEADLINE, within};
use std::path::Path;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

const TINY: WalConfig =
    WalConfig { segment_bytes: 9 << 10, first_segment_bytes: 5 << 10, spare_segments: 2 };

fn wal(disk: Arc<dyn Disk>, directory: &Path, config: WalConfig) -> LogUnderTest {
    let directory = directory.to_owned();
    Wal::create(&disk, &directory, 7, config).unwrap();
    let open = move || -> Arc<dyn LogStore> {
        Arc::new(Wal::open(Arc::clone(&disk), &directory, 7, config).unwrap())
    };
    LogUnderTest::new(open)
}

#[test]
fn the_write_ahead_log_on_a_real_disk_conforms() {
    let directories = Mutex::new(Vec::new());
    for config in [TINY, WalConfig::default()] {
        check_log(|| {
            let directory = tempfile::tempdir().unwrap();
            let test = wal(Arc::new(RealDisk), &directory.path().join("log"), config);
            directories.lock().unwrap().push(directory);
            test
        });
    }
}

#[test]
fn the_write_ahead_log_on_a_faulty_disk_conforms() {
    for fault in [Fault::Io, Fault::NoSpace] {
        check_log(|| {
            let disk = FaultyDisk::new();
            let mut test = wal(Arc::new(disk.clone()), Path::new("/data/log"), TINY);
            // Once the next segment is prepared, the next sync is one of the log itself.
            test.fail_next_sync = Some(Box::new(move || {
                within(DEADLINE, "the next segment exists", || {
                    disk.paths()
                        .iter()
                        .any(|path| path.ends_with("0000000000000002.wal"))
                        .then_some(())
                });
                disk.fail_sync(1, fault);
            }));
            test
        });
    }
}

#[test]
fn the_log_in_memory_conforms() {
    check_log(|| {
        let mut test = LogUnderTest::new(|| Arc::new(MemLog::new()));
        test.durable = false;
        test
    });
}

fn records(first: u64, count: u64) -> Vec<LogRecord> {
    (first..first + count)
        .map(|index| LogRecord { index: LogIndex(index), payload: vec![7; 100].into() })
        .collect()
}

#[test]
fn a_log_that_is_purged_stays_small() {
    let disk = FaultyDisk::new();
    let log = (wal(Arc::new(disk.clone()), Path::new("/data/log"), TINY).open)();
    let (sender, answers) = mpsc::channel();
    let done = || -> Completion {
        let sender = sender.clone();
        Box::new(move |result| sender.send(result).unwrap())
    };
    for first in (1..4_000).step_by(20) {
        log.append(records(first, 20), done());
        let point = PurgePoint { upto: LogIndex(first + 9), log_id: "last".into() };
        log.purge(point, done());
        for _ in 0..2 {
            answers.recv_timeout(Duration::from_secs(30)).unwrap().unwrap();
        }
    }
    // One segment is being written, one may contain the last entries, one is prepared, two are spare.
    within(DEADLINE, "the segments are deleted", || {
        // The log renames and deletes files in the background, so measure a copy of the disk.
        let files = disk.fork();
        let sizes = files.paths().into_iter().map(|path| files.contents(&path).unwrap().len());
        let bytes = sizes.sum::<usize>() as u64;
        (bytes <= 5 * TINY.segment_bytes && log.metrics().disk_bytes == bytes).then_some(())
    });
}

#[test]
fn a_completion_may_drop_the_last_handle_on_the_log() {
    let disk = FaultyDisk::new();
    let test = wal(Arc::new(disk), Path::new("/data/log"), TINY);
    let log = (test.open)();
    let (release, released) = mpsc::channel();
    let (sender, answers) = mpsc::channel();
    let last = Arc::clone(&log);
    let dropping: Completion = Box::new(move |result| {
        released.recv_timeout(Duration::from_secs(30)).unwrap();
        drop(last);
        sender.send(result).unwrap();
    });
    log.append(records(1, 3), dropping);
    drop(log);
    release.send(()).unwrap();
    answers.recv_timeout(Duration::from_secs(30)).unwrap().unwrap();
    assert_eq!((test.open)().opened().last, Some(LogIndex(3)));
}
