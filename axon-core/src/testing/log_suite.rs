//! Conformance suite for [`LogStore`]: [`check_log`].
//!
//! Call it in a test of the plug-in. It panics at the first violation of the contract. It uses
//! threads and waits for them with a deadline, so it does not run in simulations. It cannot check
//! what a power cut leaves: for that, run the plug-in on a
//! [`FaultyDisk`](super::faulty_disk::FaultyDisk).

use crate::error::StorageError;
use crate::storage::{Completion, LogRecord, LogState, LogStore, PurgePoint, Result};
use crate::types::LogIndex;
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;

/// The log to check.
#[non_exhaustive]
pub struct LogUnderTest {
    /// Opens the log. The first call opens it empty. Each later call, made after the log was
    /// closed, opens the same log again, or an empty one if it is not durable.
    pub open: Box<dyn Fn() -> Arc<dyn LogStore>>,
    /// Whether the log keeps its contents when it is closed and opened again.
    pub durable: bool,
    /// Makes the next sync fail; `None` if that is not possible.
    pub fail_next_sync: Option<Box<dyn Fn()>>,
}

opaque_debug!(LogUnderTest);

impl LogUnderTest {
    /// Describes a durable log that `open` opens, and whose syncs cannot be made to fail.
    pub fn new(open: impl Fn() -> Arc<dyn LogStore> + 'static) -> Self {
        Self { open: Box::new(open), durable: true, fail_next_sync: None }
    }
}

/// Checks a log; `make` creates a new, empty one for each check.
///
/// **This cannot detect a missing sync**, because the page cache outlives a closed file. See
/// [testing durability](super#testing-durability).
///
/// # Panics
/// If the log violates the contract.
pub fn check_log(make: impl Fn() -> LogUnderTest) {
    let empty_log = || (make().open)();

    starts_empty(&*empty_log());
    reads_what_was_appended(&*empty_log());
    starts_at_any_index(&*empty_log());
    reads_within_a_limit(&*empty_log());
    completes_in_order(&*empty_log());
    truncates(&*empty_log());
    purges(&*empty_log());
    purges_beyond_the_end(&*empty_log());
    counts(&*empty_log());
    rejects_gaps(&*empty_log());
    rejects_calls_after_close(&*empty_log());
    reads_beside_writes(&empty_log());

    reopens_with_its_contents(&make());
    purges_in_small_steps(&make());
    keeps_failing_after_a_failure(&make());
}

const WAIT_MAX: Duration = Duration::from_secs(30);

/// Calls a log and waits for the result.
struct BlockingLog<'a>(&'a dyn LogStore);

impl BlockingLog<'_> {
    fn wait(call: impl FnOnce(Completion)) -> Result<()> {
        let (sender, answers) = mpsc::channel();
        call(completion(&sender, ()));
        let ((), result) = answer(&answers);
        result
    }

    fn append(&self, records: Vec<LogRecord>) {
        Self::wait(|done| self.0.append(records, done)).expect("an append in sequence succeeds");
    }

    fn truncate_after(&self, last: Option<u64>) {
        Self::wait(|done| self.0.truncate_after(last.map(LogIndex), done))
            .expect("a truncation succeeds");
    }

    fn purge(&self, upto: u64) {
        Self::wait(|done| self.0.purge(purge_point(upto), done)).expect("a purge succeeds");
    }

    fn vote(&self, vote: &'static str) {
        Self::wait(|done| self.0.save_vote(vote.into(), done)).expect("a vote is stored");
    }

    /// Reads every record.
    fn all(&self) -> Vec<LogRecord> {
        self.read(0, u64::MAX, usize::MAX)
    }

    /// Reads records, and checks their sizes. Nothing may be written meanwhile.
    fn read(&self, from: u64, to: u64, bytes_max: usize) -> Vec<LogRecord> {
        let range = LogIndex(from)..LogIndex(to);
        let records = self.0.read(range.clone(), bytes_max).expect("a read succeeds");

        let sizes = records.iter().map(|record| (record.index, record.payload.len())).collect();
        assert_eq!(self.0.sizes(range, bytes_max), Ok(sizes), "the sizes are those of the records");
        records
    }
}

/// Returns a completion that sends its result to `answers`, together with `name`.
fn completion<T: Send + 'static>(answers: &Sender<(T, Result<()>)>, name: T) -> Completion {
    let answers = answers.clone();
    Box::new(move |result| {
        // The receiver is gone once a check has failed.
        let _ = answers.send((name, result));
    })
}

/// Waits for the next completion, and returns its name and its result.
fn answer<T>(answers: &Receiver<(T, Result<()>)>) -> (T, Result<()>) {
    answers.recv_timeout(WAIT_MAX).expect("every call completes in time")
}

/// Returns a record of `bytes` whose payload depends on its index.
fn record(index: u64, bytes: usize) -> LogRecord {
    let text = format!("entry {index} ").into_bytes();
    let payload = text.iter().copied().cycle().take(bytes).collect::<Vec<u8>>();
    LogRecord { index: LogIndex(index), payload: payload.into() }
}

fn records(range: std::ops::RangeInclusive<u64>) -> Vec<LogRecord> {
    range.map(|index| record(index, 40 + index as usize % 90)).collect()
}

fn purge_point(upto: u64) -> PurgePoint {
    PurgePoint { upto: LogIndex(upto), log_id: format!("up to {upto}").into() }
}

fn starts_empty(log: &dyn LogStore) {
    assert_eq!(log.opened(), LogState::default(), "a new log is empty");
    assert_eq!(BlockingLog(log).all(), [], "a new log has no records");
}

fn reads_what_was_appended(log: &dyn LogStore) {
    let caller = BlockingLog(log);
    caller.append(records(1..=1));
    caller.append(records(2..=40));
    caller.append(vec![]);
    caller.append(vec![record(41, 0), record(42, 70_000)]);

    let mut all = records(1..=40);
    all.extend([record(41, 0), record(42, 70_000)]);
    assert_eq!(caller.all(), all, "records are read as they were appended");

    assert_eq!(caller.read(7, 12, usize::MAX), all[6..11], "a range is read, its end excluded");
    assert_eq!(caller.read(42, 43, usize::MAX), all[41..], "the last record is read");
    assert_eq!(caller.read(43, 50, usize::MAX), [], "missing records are left out");
    assert_eq!(caller.read(40, 50, usize::MAX), all[39..], "a range may end beyond the log");
    assert_eq!(caller.read(9, 9, usize::MAX), [], "an empty range is empty");

    let reversed = log.read(LogIndex(9)..LogIndex(5), usize::MAX);
    assert_eq!(reversed, Ok(vec![]), "a range that ends before its start is empty");
}

fn starts_at_any_index(log: &dyn LogStore) {
    let caller = BlockingLog(log);
    caller.append(records(0..=2));
    assert_eq!(caller.all(), records(0..=2), "the first record may have the index 0");
    caller.truncate_after(None);
    caller.append(records(7..=8));
    assert_eq!(caller.all(), records(7..=8), "an emptied log may start at any index");
}

fn reads_within_a_limit(log: &dyn LogStore) {
    let caller = BlockingLog(log);
    let all: Vec<_> = (1..=10).map(|index| record(index, 100)).collect();
    caller.append(all.clone());
    assert_eq!(caller.read(3, 11, 0), all[2..3], "the first record is read whatever its size");
    assert_eq!(caller.read(3, 11, 99), all[2..3], "the first record is read whatever its size");
    assert_eq!(caller.read(3, 11, 399), all[2..5], "a read stops before it exceeds its limit");
    assert_eq!(caller.read(3, 11, 400), all[2..6], "a read may reach its limit");
}

fn completes_in_order(log: &dyn LogStore) {
    let (sender, answers) = mpsc::channel();
    let mut expected = VecDeque::new();

    // Each four rounds are a vote, two appends and a truncation. No call is waited for.
    for round in 0..200_u64 {
        let last_before = round / 4 * 2;
        let done = completion(&sender, round);
        match round % 4 {
            0 => log.save_vote(Bytes::from(format!("vote {round}")), done),
            3 => log.truncate_after(Some(LogIndex(last_before)), done),
            step => {
                log.append(vec![record(last_before + step, 50)], done);
                log.save_committed(Bytes::from_static(b"committed"));
            }
        }
        expected.push_back(round);

        // The truncation has removed both records: append them again, with another size.
        if round % 4 == 3 {
            let again = vec![record(last_before + 1, 60), record(last_before + 2, 60)];
            log.append(again, completion(&sender, 1000 + round));
            expected.push_back(1000 + round);
        }
    }

    for expected in expected {
        let (name, result) = answer(&answers);
        assert_eq!(result, Ok(()), "a call in sequence succeeds");
        assert_eq!(name, expected, "calls complete in the order in which they were made");
    }

    let all: Vec<_> = (1..=100).map(|index| record(index, 60)).collect();
    assert_eq!(
        BlockingLog(log).all(),
        all,
        "calls take effect in the order in which they are made"
    );
}

fn truncates(log: &dyn LogStore) {
    let caller = BlockingLog(log);
    caller.append(records(1..=20));
    caller.truncate_after(Some(30));
    assert_eq!(caller.all(), records(1..=20), "a truncation beyond the end removes nothing");

    caller.truncate_after(Some(12));
    assert_eq!(caller.all(), records(1..=12), "a truncation removes the records after it");

    caller.append(vec![record(13, 5), record(14, 6)]);
    assert_eq!(
        caller.read(13, 99, 99),
        [record(13, 5), record(14, 6)],
        "other records replace them"
    );

    caller.purge(3);
    caller.truncate_after(None);
    assert_eq!(caller.all(), [], "a truncation may remove everything");
    caller.append(records(4..=5));
    assert_eq!(caller.all(), records(4..=5), "the log continues after the purge point");
}

fn purges(log: &dyn LogStore) {
    let caller = BlockingLog(log);
    caller.append(records(1..=30));
    caller.purge(10);
    assert_eq!(caller.all(), records(11..=30), "a purge removes the records before it");
    assert_eq!(caller.read(5, 13, 9999), records(11..=12), "purged records are left out");
    assert_eq!(caller.read(5, 10, 9999), [], "purged records are left out");

    caller.purge(4);
    assert_eq!(caller.all(), records(11..=30), "a purge below the purge point does nothing");

    caller.purge(30);
    assert_eq!(caller.all(), [], "a purge may remove everything");
    caller.append(records(31..=33));
    assert_eq!(caller.all(), records(31..=33), "the log continues after the purge point");
}

fn purges_beyond_the_end(log: &dyn LogStore) {
    let caller = BlockingLog(log);
    caller.append(records(1..=5));
    caller.purge(100);
    assert_eq!(caller.all(), [], "a purge beyond the end removes every record");
    caller.append(records(101..=103));
    assert_eq!(caller.all(), records(101..=103), "the log continues after the purge point");
}

fn counts(log: &dyn LogStore) {
    let before = log.metrics();
    BlockingLog(log).append(records(1..=10));
    let after = log.metrics();
    assert_eq!(after.appended_entries - before.appended_entries, 10, "records are counted");
    assert!(after.appended_bytes >= before.appended_bytes + 400, "their bytes are counted");
}

fn rejects_gaps(log: &dyn LogStore) {
    let caller = BlockingLog(log);
    caller.append(records(1..=3));

    let gap = BlockingLog::wait(|done| log.append(records(5..=5), done));
    assert!(gap.is_err(), "a record out of sequence is rejected");

    let next = BlockingLog::wait(|done| log.append(records(4..=4), done));
    assert_eq!(next, gap, "after the first failure every call returns it");
}

fn rejects_calls_after_close(log: &dyn LogStore) {
    BlockingLog(log).append(records(1..=3));
    log.close();
    log.close();

    assert!(
        BlockingLog::wait(|done| log.append(records(4..=4), done)).is_err(),
        "a closed log rejects calls"
    );
    assert!(
        BlockingLog::wait(|done| log.save_vote("v".into(), done)).is_err(),
        "a closed log rejects calls"
    );
    assert!(log.read(LogIndex(1)..LogIndex(2), 9).is_err(), "a closed log rejects calls");
}

fn reads_beside_writes(log: &Arc<dyn LogStore>) {
    const LAST: u64 = 3_000;
    let expected = |index| record(index, 40 + index as usize % 90);
    let (sender, answers) = mpsc::channel();
    let (finish, finished) = mpsc::channel::<()>();

    std::thread::scope(|scope| {
        // The reader runs until `finish` is dropped, which a panic of the writer also does.
        scope.spawn(move || {
            while let Err(mpsc::TryRecvError::Empty) = finished.try_recv() {
                let range = LogIndex(0)..LogIndex(u64::MAX);
                let all = log.read(range, usize::MAX).expect("a read succeeds");
                let first = all.first().map_or(0, |first| first.index.0);
                for (index, found) in (first..).zip(&all) {
                    assert_eq!(*found, expected(index), "a read returns only what was appended");
                }
            }
        });

        for index in (1..=LAST).step_by(10) {
            log.append(records(index..=index + 9), completion(&sender, index));
            if index > 1_000 && index % 100 == 1 {
                log.purge(purge_point(index - 1_000), completion(&sender, index));
                log.truncate_after(Some(LogIndex(index + 4)), completion(&sender, index));
                log.append(records(index + 5..=index + 9), completion(&sender, index));
            }
        }

        drop(sender);
        while let Ok((_, result)) = answers.recv_timeout(WAIT_MAX) {
            assert_eq!(result, Ok(()), "a call in sequence succeeds");
        }
        drop(finish);
    });

    let all = BlockingLog(&**log).all();
    assert_eq!(all.last(), Some(&expected(LAST)), "every record is there at the end");
}

fn reopens_with_its_contents(test: &LogUnderTest) {
    let log = (test.open)();
    let caller = BlockingLog(&*log);
    caller.append(records(1..=50));
    caller.vote("an early vote");
    caller.purge(20);
    caller.truncate_after(Some(40));
    caller.append(vec![record(41, 7)]);
    caller.vote("the vote");
    log.save_committed("an early index".into());
    log.save_committed("the committed index".into());
    log.close();
    drop(log);

    let log = (test.open)();
    if !test.durable {
        starts_empty(&*log);
        return;
    }

    let expected = LogState {
        purged: Some(purge_point(20)),
        last: Some(LogIndex(41)),
        vote: Some("the vote".into()),
        committed: Some("the committed index".into()),
    };
    assert_eq!(log.opened(), expected, "the state of the log is kept when it is reopened");
    let mut all = records(21..=40);
    all.push(record(41, 7));
    assert_eq!(BlockingLog(&*log).all(), all, "the records are kept when the log is reopened");

    BlockingLog(&*log).append(records(42..=45));
    assert_eq!(log.opened(), expected, "`opened` does not change after opening");
    log.close();
    drop(log);

    all.extend(records(42..=45));
    assert_eq!(BlockingLog(&*(test.open)()).all(), all, "a reopened log can be appended to");
}

fn purges_in_small_steps(test: &LogUnderTest) {
    let mut log = (test.open)();
    for round in 0..8 {
        for index in (round * 100 + 1..=round * 100 + 100).step_by(20) {
            BlockingLog(&*log).append(records(index..=index + 19));
            BlockingLog(&*log).purge(index + 4);
        }

        let last = round * 100 + 100;
        let kept = records(last - 14..=last);
        assert_eq!(BlockingLog(&*log).all(), kept, "records after the purge point are kept");

        if test.durable {
            log.close();
            log = (test.open)();
            assert_eq!(
                log.opened().purged,
                Some(purge_point(last - 15)),
                "the purge point is kept"
            );
            assert_eq!(
                BlockingLog(&*log).all(),
                kept,
                "records after the purge point are kept when reopened"
            );
        }
    }
}

fn keeps_failing_after_a_failure(test: &LogUnderTest) {
    let Some(fail_next_sync) = &test.fail_next_sync else { return };
    let log = (test.open)();
    BlockingLog(&*log).append(records(1..=3));
    assert_eq!(log.failure(), None, "a healthy log reports no failure");

    fail_next_sync();
    let (sender, answers) = mpsc::channel();
    for index in 4..=20 {
        log.append(records(index..=index), completion(&sender, index));
    }

    let mut failure: Option<StorageError> = None;
    for index in 4..=20 {
        let (name, result) = answer(&answers);
        assert_eq!(name, index, "failures are reported in order too");
        let error = result.expect_err("a call whose sync failed fails, and so do later ones");
        assert_eq!(*failure.get_or_insert_with(|| error.clone()), error, "with the first failure");
    }

    let failure = failure.expect("there were calls");
    assert_eq!(log.failure().as_ref(), Some(&failure), "the log reports the first failure");

    let vote = BlockingLog::wait(|done| log.save_vote("v".into(), done));
    assert_eq!(vote, Err(failure.clone()), "every later call fails with the first failure");
    let read = log.read(LogIndex(1)..LogIndex(2), usize::MAX);
    assert_eq!(read, Err(failure), "every later call fails with the first failure");
    log.close();
}
