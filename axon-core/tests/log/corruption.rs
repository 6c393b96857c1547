//! Damages every byte of a small closed log in turn: opening it must fail, or return the original contents.

use axon_core::LogIndex;
use axon_core::internals::storage::wal::{Wal, WalConfig};
use axon_core::storage::disk::Disk;
use axon_core::storage::{
    Completion, LogRecord, LogState, LogStore, PurgePoint, Result, StorageError,
};
use axon_core::testing::FaultyDisk;
use axon_testkit::{DEADLINE, within};
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

const LOG_ID: u128 = 0x5EED;
const CONFIG: WalConfig =
    WalConfig { segment_bytes: 4_608, first_segment_bytes: 4_608, spare_segments: 1 };

fn directory() -> &'static Path {
    Path::new("/data/log")
}

fn open(disk: &FaultyDisk) -> Result<Wal> {
    Wal::open(Arc::new(disk.clone()), directory(), LOG_ID, CONFIG)
}

fn new_log() -> FaultyDisk {
    let disk = FaultyDisk::new();
    let as_disk: Arc<dyn Disk> = Arc::new(disk.clone());
    Wal::create(&as_disk, directory(), LOG_ID, CONFIG).unwrap();
    disk
}

fn wait(call: impl FnOnce(Completion)) {
    let (sender, answers) = mpsc::channel();
    call(Box::new(move |result| sender.send(result).unwrap()));
    answers.recv_timeout(Duration::from_secs(30)).unwrap().unwrap();
}

fn record(index: u64) -> LogRecord {
    let payload = format!("entry {index} ").repeat(1 + index as usize % 30);
    LogRecord { index: LogIndex(index), payload: payload.into() }
}

fn append(log: &Wal, range: std::ops::RangeInclusive<u64>) {
    for index in range {
        wait(|done| log.append(vec![record(index)], done));
    }
}

/// Returns a closed log with several segments, a purge, a truncation, votes and a spare segment.
fn closed_log() -> FaultyDisk {
    let disk = new_log();
    let log = open(&disk).unwrap();
    append(&log, 1..=30);
    wait(|done| log.save_vote("a vote".into(), done));
    wait(|done| {
        log.purge(PurgePoint { upto: LogIndex(25), log_id: "up to 25".into() }, done);
    });
    append(&log, 31..=40);
    wait(|done| log.truncate_after(Some(LogIndex(38)), done));
    append(&log, 39..=44);
    wait(|done| log.save_vote("the last vote".into(), done));
    log.save_committed("43".into());
    close(&log, &disk);
    disk
}

/// Closes a log whose last record is the last vote, after the next segment has been prepared.
fn close(log: &Wal, disk: &FaultyDisk) {
    let last_vote = b"the last vote".as_slice();
    let is_last = |path: &PathBuf| {
        let bytes = disk.contents(path).unwrap();
        bytes.windows(last_vote.len()).any(|window| window == last_vote)
    };
    let deadline = Instant::now() + Duration::from_secs(30);
    while live(disk).last().is_none_or(&is_last) {
        assert!(Instant::now() < deadline, "the next segment was not prepared in time");
        std::thread::yield_now();
    }
    log.close();
}

fn live(disk: &FaultyDisk) -> Vec<PathBuf> {
    let mut live = disk.paths();
    live.retain(|path| path.extension().is_some_and(|extension| extension == "wal"));
    live
}

/// Returns a closed log that was never idle: only the sync markers of its groups show what was
/// durable.
fn busy_log() -> FaultyDisk {
    let disk = new_log();
    let log = open(&disk).unwrap();
    let (sender, answers) = mpsc::channel();
    let done = || -> Completion {
        let sender = sender.clone();
        Box::new(move |result| sender.send(result).unwrap())
    };
    for index in 1..=40 {
        log.append(vec![record(index)], done());
        log.save_vote(format!("vote {index}").into(), done());
    }
    log.save_vote("the last vote".into(), done());
    for _ in 0..81 {
        answers.recv_timeout(Duration::from_secs(30)).unwrap().unwrap();
    }
    close(&log, &disk);
    disk
}

/// The state that a log reports, and the records that can be read.
type Contents = (LogState, std::result::Result<Vec<LogRecord>, StorageError>);

fn contents(disk: &FaultyDisk) -> Result<Contents> {
    let log = open(disk)?;
    let contents = (log.opened(), log.read(LogIndex(0)..LogIndex(u64::MAX), usize::MAX));
    log.close();
    Ok(contents)
}

/// Damages a copy and returns whether opening or reading it fails. If not, the contents must be unchanged.
fn is_detected(disk: &FaultyDisk, what: &str, damage: impl Fn(&FaultyDisk)) -> bool {
    let damaged = disk.fork();
    damage(&damaged);
    let before = all_files(&damaged);
    match contents(&damaged) {
        Ok((state, Err(error))) => {
            assert!(error.is_corrupt(), "{what}: unexpected error: {error}");
            let (intact, _) = contents(&disk.fork()).unwrap();
            assert_eq!((&state.vote, state.last), (&intact.vote, intact.last), "{what}");
            check_purge_removes_damage(&damaged, state.last.unwrap());
            true
        }
        Ok(found) => {
            assert_eq!(found, contents(&disk.fork()).unwrap(), "{what} is served");
            false
        }
        Err(error) => {
            let expected = matches!(error, StorageError::Corrupt { .. });
            assert!(expected, "{what}: unexpected error: {error}");
            assert_eq!(
                all_files(&damaged),
                before,
                "{what} is rejected, but the files were changed"
            );
            true
        }
    }
}

/// Checks that the log works again, also after a restart, once it is purged up to `last`.
fn check_purge_removes_damage(disk: &FaultyDisk, last: LogIndex) {
    let log = open(disk).unwrap();
    let vote = log.opened().vote;
    log.purge(PurgePoint { upto: last, log_id: "damaged".into() }, Box::new(Result::unwrap));
    log.append(vec![record(last.0 + 1)], Box::new(Result::unwrap));
    log.close();

    let (state, records) = contents(disk).unwrap();
    assert_eq!((state.vote, records), (vote, Ok(vec![record(last.0 + 1)])));
}

fn all_files(disk: &FaultyDisk) -> Vec<(PathBuf, Vec<u8>)> {
    let paths = disk.paths().into_iter();
    paths.map(|path| (path.clone(), disk.contents(&path).unwrap())).collect()
}

fn every(disk: &FaultyDisk) -> impl Iterator<Item = (&FaultyDisk, (PathBuf, Vec<u8>))> {
    all_files(disk).into_iter().map(move |file| (disk, file))
}

#[test]
fn a_flipped_bit_is_rejected_or_harmless() {
    let bits = axon_testkit::size(1, 3);
    let stride = axon_testkit::size(5, 1);
    let mut detected = 0;
    let mut harmless = 0;

    for (disk, step) in [(closed_log(), stride), (busy_log(), 7 * stride)] {
        for (path, bytes) in all_files(&disk) {
            for offset in (0..bytes.len() as u64).step_by(step) {
                for bit in [0, 3, 7].into_iter().cycle().skip(offset as usize % 3).take(bits) {
                    let what = format!("bit {bit} of byte {offset} of {}", path.display());
                    if is_detected(&disk, &what, |disk| disk.flip(&path, offset, bit)) {
                        detected += 1;
                    } else {
                        harmless += 1;
                    }
                }
            }
        }
    }
    println!("log: {detected} flips rejected, {harmless} harmless, 0 served");
    // Most of the bytes are records; the rest is padding, free space and the next segment.
    assert!(
        detected > 10_000 * bits / 3 / stride,
        "the log is too small to prove anything: {detected} flips detected"
    );
}

#[test]
fn a_truncated_file_is_rejected_or_harmless() {
    let mut detected = 0;
    let logs = [closed_log(), busy_log()];
    for (disk, (path, bytes)) in logs.iter().flat_map(every) {
        for len in (0..bytes.len() as u64).step_by(512) {
            let what = format!("{} cut to {len} bytes", path.display());
            detected += usize::from(is_detected(disk, &what, |disk| disk.truncate(&path, len)));
        }
    }
    println!("log: {detected} short files rejected, 0 served");
    assert!(detected >= 20, "{detected} short files detected");
}

#[test]
fn a_zeroed_sector_is_rejected_or_harmless() {
    let mut detected = 0;
    let logs = [closed_log(), busy_log()];
    for (disk, (path, bytes)) in logs.iter().flat_map(every) {
        for begin in (0..bytes.len() as u64).step_by(512) {
            let what = format!("{} with zeros from {begin}", path.display());
            let end = (begin + 512).min(bytes.len() as u64);
            detected += usize::from(is_detected(disk, &what, |disk| disk.zero(&path, begin..end)));
        }
    }
    println!("log: {detected} zeroed sectors rejected, 0 served");
    assert!(detected >= 10, "{detected} zeroed sectors detected");
}

/// The process is killed, so the log is not closed. Each count of entries ends the log at another
/// place in a block, and some of them in the last block of a segment.
#[test]
fn the_loss_of_the_last_block_of_an_idle_log_is_not_taken_for_a_torn_write() {
    const BLOCK_BYTES: u64 = 4 << 10;

    let disk = new_log();
    let several_blocks = WalConfig { segment_bytes: 3 * BLOCK_BYTES, ..CONFIG };
    let log = Wal::open(Arc::new(disk.clone()), directory(), LOG_ID, several_blocks).unwrap();
    wait(|done| log.save_vote("a vote".into(), done));

    for last in 1..=80 {
        append(&log, last..=last);

        // The writer marks the end of the log only after it has acknowledged the entry.
        within(DEADLINE, "the loss of the last block is detected", || {
            let killed = disk.fork();
            let payload = record(last).payload;
            let (path, start) = all_files(&killed).into_iter().find_map(|(path, bytes)| {
                let start = bytes.windows(payload.len()).position(|window| window == payload)?;
                Some((path, start))
            })?;

            let block = (start + payload.len() - 1) as u64 / BLOCK_BYTES * BLOCK_BYTES;
            let len = killed.contents(&path)?.len() as u64;
            killed.zero(&path, block..len.min(block + BLOCK_BYTES));

            let is_detected = match contents(&killed) {
                Ok((state, read)) => state.last == Some(LogIndex(last)) && read.is_err(),
                Err(error) => error.is_corrupt(),
            };
            is_detected.then_some(())
        });
    }
}

/// Returns the segments in use: the last one is only prepared and can be created again.
fn segments(disk: &FaultyDisk) -> Vec<PathBuf> {
    let mut segments = live(disk);
    segments.pop();
    assert!(segments.len() >= 2, "the log has several segments: {segments:?}");
    segments
}

#[test]
fn a_missing_segment_is_rejected() {
    let logs = [closed_log(), busy_log()];
    for (disk, path) in
        logs.iter().flat_map(|disk| segments(disk).into_iter().map(move |path| (disk, path)))
    {
        let what = format!("{} missing", path.display());
        assert!(is_detected(disk, &what, |disk| disk.remove(&path).unwrap()), "{what}");
    }
}

#[test]
fn damage_after_opening_is_never_read() {
    let disk = closed_log();
    let paths = segments(&disk);
    let intact = contents(&disk.fork()).unwrap().1.unwrap();
    let mut rejected = 0;
    for path in paths {
        let len = disk.contents(&path).unwrap().len() as u64;
        for offset in (0..len).step_by(13) {
            let damaged = disk.fork();
            let log = open(&damaged).unwrap();
            damaged.flip(&path, offset, 5);
            match log.read(LogIndex(0)..LogIndex(u64::MAX), usize::MAX) {
                Ok(read) => assert_eq!(read, intact, "byte {offset} of {}", path.display()),
                Err(error) => {
                    rejected += 1;
                    assert!(matches!(error, StorageError::Corrupt { .. }), "{error}");
                    assert_eq!(log.failure(), None, "only the read fails");
                }
            }
        }
    }
    assert!(rejected >= 100, "{rejected} reads rejected");
}

#[test]
fn rejects_an_absent_log_and_one_with_another_id() {
    let empty = FaultyDisk::new();
    let absent = open(&empty).err().unwrap();
    assert!(matches!(absent, StorageError::Mismatch { .. }), "{absent}");
    assert!(absent.to_string().contains("missing"), "{absent}");

    let disk = closed_log();
    let before = all_files(&disk);
    let other = Wal::open(Arc::new(disk.clone()), directory(), LOG_ID + 1, CONFIG).err().unwrap();
    assert!(matches!(other, StorageError::Mismatch { .. }), "{other}");
    assert!(other.to_string().contains("belongs to log"), "{other}");
    let as_disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let again = Wal::create(&as_disk, directory(), LOG_ID, CONFIG);
    assert!(matches!(again, Err(StorageError::Mismatch { .. })), "{again:?}");
    assert_eq!(all_files(&disk), before, "a rejected call changes nothing");
}
