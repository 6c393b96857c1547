//! Power cuts at every single disk operation of the write-ahead log.
//!
//! A seeded workload runs in a simulation, so that the same seed gives the same operations. It runs again for
//! each of them, with a power cut at that operation. Then the log is opened, compared with every state that
//! the calls can have left, and the workload continues on it, with further power cuts. `AXON_POWER_CUT_SEEDS`
//! sets the number of workloads (default 6).

use axon_core::LogIndex;
use axon_core::internals::Rng;
use axon_core::internals::storage::wal::{Wal, WalConfig};
use axon_core::storage::disk::Disk;
use axon_core::storage::{
    Completion, LogRecord, LogState, LogStore, PurgePoint, Result, StorageError,
};
use axon_core::testing::{Fault, FaultyDisk};
use axon_testkit::simulate;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::oneshot;

const LOG_ID: u128 = 0xA7;
const CONFIG: WalConfig =
    WalConfig { segment_bytes: 9 << 10, first_segment_bytes: 5 << 10, spare_segments: 1 };

fn directory() -> &'static Path {
    Path::new("/data/log")
}

fn open(disk: &FaultyDisk) -> Result<Wal> {
    Wal::open(Arc::new(disk.clone()), directory(), LOG_ID, CONFIG)
}

fn create(disk: &FaultyDisk) -> Result<()> {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    Wal::create(&disk, directory(), LOG_ID, CONFIG)
}

/// The expected contents of a log.
#[derive(Debug, Clone, Default, PartialEq)]
struct LogModel {
    entries: BTreeMap<u64, Bytes>,
    purged: Option<PurgePoint>,
    next: Option<u64>,
    vote: Option<Bytes>,
    /// The number of committed values saved so far.
    committed: u64,
}

impl LogModel {
    fn lowest(&self) -> u64 {
        self.purged.as_ref().map_or(0, |point| point.upto.0 + 1)
    }

    fn truncate_after(&mut self, last: Option<u64>) {
        self.entries.retain(|index, _| last.is_some_and(|last| *index <= last));
        let lowest = self.purged.as_ref().map(|point| point.upto.0 + 1);
        self.next = match (last, self.next) {
            (Some(last), Some(next)) => Some(next.min(last + 1)).max(lowest),
            (Some(_), None) => None,
            (None, _) => lowest,
        };
    }

    fn purge(&mut self, point: PurgePoint) {
        if self.purged.as_ref().is_none_or(|purged| purged.upto < point.upto) {
            self.entries.retain(|index, _| *index > point.upto.0);
            self.next = self.next.max(Some(point.upto.0 + 1));
            self.purged = Some(point);
        }
    }

    /// Reports whether a log has these contents; its committed value may be older.
    fn matches(
        &self,
        LogContents { state, records }: &LogContents,
        committed_at_least: u64,
    ) -> bool {
        let last = self.entries.last_key_value().map(|(index, _)| LogIndex(*index));
        state.purged == self.purged
            && state.vote == self.vote
            && state.last == last
            && (committed_at_least..=self.committed).contains(&committed_of(state))
            && records
                .iter()
                .map(|record| (record.index.0, &record.payload))
                .eq(self.entries.iter().map(|(index, payload)| (*index, payload)))
    }
}

/// The contents of an opened log.
struct LogContents {
    state: LogState,
    records: Vec<LogRecord>,
}

impl LogContents {
    fn inspect(log: &Wal) -> Result<Self> {
        let records = log.read(LogIndex(0)..LogIndex(u64::MAX), usize::MAX)?;
        Ok(Self { state: log.opened(), records })
    }
}

fn committed_of(state: &LogState) -> u64 {
    state.committed.as_ref().map_or(0, |bytes| {
        u64::from_le_bytes(bytes.as_ref().try_into().expect("eight bytes, as saved"))
    })
}

/// The calls to a log, as the sequence of resulting states.
struct LogHistory {
    name: String,
    /// A call with several records adds several states.
    states: Vec<LogModel>,
    /// The last state in which everything was acknowledged.
    acknowledged: usize,
}

impl LogHistory {
    fn begin(name: String, state: LogModel) -> Self {
        Self { name, states: vec![state], acknowledged: 0 }
    }

    fn state(&self) -> LogModel {
        self.states.last().unwrap().clone()
    }

    fn latest(&self) -> usize {
        self.states.len() - 1
    }

    /// Continues from the state in which a log was found. It must be one that the calls can have left, and
    /// contain everything acknowledged.
    fn resume(&mut self, found: &LogContents) {
        let committed = self.states[self.acknowledged].committed;
        let mut possible = self.states[self.acknowledged..].iter();
        let Some(state) = possible.find(|state| state.matches(found, committed)) else {
            let summary = |state: &LogModel| {
                let last = state.entries.last_key_value().map(|(last, _)| *last);
                let upto = state.purged.as_ref().map(|point| point.upto);
                format!(
                    "{upto:?} to {last:?}, vote {:?}, {} committed",
                    state.vote, state.committed
                )
            };
            let states: Vec<_> = self.states[self.acknowledged..].iter().map(summary).collect();
            let (name, found) = (&self.name, &found.state);
            panic!(
                "{name}: unexpected contents: {found:?}; possible since the last acknowledgment: {states:#?}"
            );
        };
        // A later committed value did not reach the disk and must not appear again.
        let committed = committed_of(&found.state);
        *self = Self::begin(self.name.clone(), LogModel { committed, ..state.clone() });
    }
}

/// One session of a log: from opening it to the power cut.
struct Session<'a> {
    disk: &'a FaultyDisk,
    log: Wal,
    rng: Rng,
    history: &'a mut LogHistory,
    waiting: Vec<(usize, oneshot::Receiver<Result<()>>)>,
}

impl Session<'_> {
    fn completion(&mut self) -> Completion {
        let (sender, receiver) = oneshot::channel();
        self.waiting.push((self.history.latest(), receiver));
        Box::new(move |result| drop(sender.send(result)))
    }

    /// Waits for every call; returns `false` after a power cut.
    async fn wait(&mut self) -> bool {
        let mut powered = true;
        for (state, answer) in self.waiting.drain(..) {
            match answer.await.expect("every call completes") {
                Ok(()) => {
                    assert!(powered, "{}: nothing succeeds after a failure", self.history.name);
                    self.history.acknowledged = state;
                }
                Err(_) => powered = false,
            }
        }
        powered
    }

    fn append(&mut self) {
        let count = 1 + self.rng.below(6);
        let mut state = self.history.state();
        let mut records = Vec::new();
        for _ in 0..count {
            let index = state.next.unwrap_or_else(|| self.rng.below(3));
            let bytes = match self.rng.below(16) {
                0 => 2_000 + self.rng.below(9_000),
                1..4 => self.rng.below(1_500),
                _ => self.rng.below(100),
            };
            let name = format!("{} state {} ", self.history.name, self.rng.next_u64());
            let len = name.len() + bytes as usize;
            let payload = Bytes::from(name.repeat(len.div_ceil(name.len()))).slice(..len);
            records.push(LogRecord { index: LogIndex(index), payload: payload.clone() });
            state.entries.insert(index, payload);
            state.next = Some(index + 1);
            self.history.states.push(state.clone());
        }
        let done = self.completion();
        self.log.append(records, done);
    }

    fn vote(&mut self) {
        let vote = Bytes::from(format!("{} vote {}", self.history.name, self.rng.next_u64()));
        self.history.states.push(LogModel { vote: Some(vote.clone()), ..self.history.state() });
        let done = self.completion();
        self.log.save_vote(vote, done);
    }

    fn commit(&mut self) {
        let mut state = self.history.state();
        state.committed += 1;
        self.log.save_committed(Bytes::copy_from_slice(&state.committed.to_le_bytes()));
        self.history.states.push(state);
    }

    fn truncate(&mut self) {
        let mut state = self.history.state();
        let span = state.entries.len() as u64 + 2;
        let last = (!self.rng.once_in(12)).then(|| state.lowest() + self.rng.below(span));
        state.truncate_after(last);
        self.history.states.push(state);
        let done = self.completion();
        self.log.truncate_after(last.map(LogIndex), done);
    }

    fn purge(&mut self) {
        let mut state = self.history.state();
        let beyond = if self.rng.once_in(10) { 9 } else { 0 };
        let span = state.entries.len() as u64 + 1 + beyond;
        let upto = LogIndex(state.lowest() + self.rng.below(span));
        let point =
            PurgePoint { upto, log_id: format!("{} upto {upto}", self.history.name).into() };
        state.purge(point.clone());
        self.history.states.push(state);
        let done = self.completion();
        self.log.purge(point, done);
    }

    /// Restarts the log, cleanly or as after a kill; returns `false` after a power cut.
    async fn restart(&mut self, clean: bool) -> bool {
        if clean {
            self.log.close();
        } else {
            self.log = match open_after(self.disk, &mut self.log) {
                Ok(log) => log,
                Err(error) => return unpowered(&self.history.name, &error),
            };
        }
        let closed = self.wait().await;
        if clean {
            match open(self.disk) {
                Ok(log) => self.log = log,
                Err(error) => return unpowered(&self.history.name, &error),
            }
            if closed {
                // There was no power cut: the committed value was written with the last sync
                // marker.
                self.history.acknowledged = self.history.latest();
            }
        }
        match LogContents::inspect(&self.log) {
            Ok(found) => self.history.resume(&found),
            Err(error) => return unpowered(&self.history.name, &error),
        }
        true
    }

    /// Runs the workload; returns `false` after a power cut.
    async fn work(&mut self, steps: u64) -> bool {
        for _ in 0..steps {
            let powered = match self.rng.below(40) {
                0..16 => {
                    self.append();
                    true
                }
                16..20 => {
                    self.vote();
                    true
                }
                20..25 => {
                    self.commit();
                    true
                }
                25..28 => {
                    self.truncate();
                    true
                }
                28..32 => {
                    self.purge();
                    true
                }
                choice @ 32..34 => self.restart(choice == 32).await,
                _ => self.wait().await,
            };
            if !powered {
                return false;
            }
        }
        self.wait().await
    }
}

/// Drops the log without closing it and opens it again, as a new process would.
fn open_after(disk: &FaultyDisk, killed: &mut Wal) -> Result<Wal> {
    // A log on another disk replaces it, so that it is dropped before the log is opened again.
    let elsewhere = FaultyDisk::new();
    create(&elsewhere)?;
    drop(std::mem::replace(killed, open(&elsewhere)?));
    open(disk)
}

fn unpowered(name: &str, error: &StorageError) -> bool {
    assert!(
        matches!(error, StorageError::Io { .. }),
        "{name}: only a power cut may cause an error: {error}"
    );
    false
}

/// Opens the log and runs a workload; returns `false` after a power cut.
async fn run_session(disk: &FaultyDisk, history: &mut LogHistory, seed: u64) -> bool {
    let log = match open(disk) {
        Ok(log) => log,
        Err(error) => return unpowered(&history.name, &error),
    };
    let mut rng = Rng::new(seed);
    let steps = 30 + rng.below(30);
    Session { disk, log, rng, history, waiting: vec![] }.work(steps).await
}

/// Runs a workload until the power is cut after `cut` operations, then three more on what is left. Returns
/// the number of operations of the first session.
async fn run_sessions(seed: u64, cut: Option<u64>, crash_seed: u64) -> u64 {
    let mut rng = Rng::new(seed ^ crash_seed << 32 ^ cut.unwrap_or(0) << 16);
    let name = format!("seed {seed}, cut {cut:?}, crash {crash_seed}");
    let mut disk = FaultyDisk::new();
    if let Some(cut) = cut {
        disk.cut_power_after(cut);
    }
    let mut history = LogHistory::begin(name.clone(), LogModel::default());
    let created = create(&disk);
    let lasted = created.is_ok() && run_session(&disk, &mut history, seed).await;
    assert!(lasted || cut.is_some(), "{name}: nothing fails without a power cut");
    let operations = disk.operations();
    disk = disk.crash(rng.next_u64());
    if created.is_err() && matches!(open(&disk), Err(StorageError::Mismatch { .. })) {
        create(&disk).expect("a log can be created after an interrupted attempt");
    }
    for session in 1..=3 {
        open_and_check(&disk, &mut history, rng.once_in(2));
        history.name = format!("{name}, session {session}");
        disk.cut_power_after(disk.operations() + rng.below(120));
        run_session(&disk, &mut history, rng.next_u64()).await;
        disk = disk.crash(rng.next_u64());
    }
    open_and_check(&disk, &mut history, true);
    operations
}

/// Opens the log after a power cut and checks its contents.
fn open_and_check(disk: &FaultyDisk, history: &mut LogHistory, close: bool) {
    let found = open(disk).and_then(|log| {
        let found = LogContents::inspect(&log)?;
        if close {
            log.close();
        }
        Ok(found)
    });
    history.resume(&found.unwrap_or_else(|error| panic!("{}: {error}", history.name)));
}

#[test]
fn a_power_cut_at_any_operation_loses_no_acknowledged_record() {
    let requested = std::env::var("AXON_POWER_CUT_SEEDS");
    let seeds = requested.map_or(axon_testkit::size(2, 6), |seeds| seeds.parse().unwrap());

    let mut cuts = 0;
    for seed in axon_testkit::seeds(seeds) {
        let operations = simulate(seed, run_sessions(seed, None, 0));
        for cut in 0..operations {
            for crash_seed in 0..2 {
                simulate(seed, run_sessions(seed, Some(cut), crash_seed));
                cuts += 1;
            }
        }
    }
    println!(
        "log: {cuts} power cuts in the first session, three more after each; 0 acknowledged entries lost"
    );
    assert!(cuts >= 500 || seeds < 6, "the workloads are too small: {cuts} cuts");
}

#[test]
fn a_full_or_failing_disk_loses_no_acknowledged_record() {
    for seed in axon_testkit::seeds(120) {
        simulate(seed, async {
            let mut rng = Rng::new(seed);
            let fault = if rng.once_in(2) { Fault::NoSpace } else { Fault::Io };
            let disk = FaultyDisk::new();
            create(&disk).unwrap();
            if rng.once_in(2) {
                disk.fail_write(1 + rng.below(60), fault);
            } else {
                disk.fail_sync(1 + rng.below(40), fault);
            }
            let mut history = LogHistory::begin(format!("seed {seed}"), LogModel::default());
            run_session(&disk, &mut history, seed).await;
            let image = disk.crash(seed);
            open_and_check(&image, &mut history, false);
        });
    }
}

#[test]
fn segments_for_large_groups_are_not_filled_and_survive_power_cuts() {
    const LARGE: WalConfig =
        WalConfig { segment_bytes: 1 << 20, first_segment_bytes: 1 << 20, spare_segments: 0 };
    const RECORD_BYTES: usize = 300 << 10;
    let record = |index| LogRecord {
        index: LogIndex(index),
        payload: vec![index as u8; RECORD_BYTES].into(),
    };
    let open =
        |disk: &FaultyDisk| Wal::open(Arc::new(disk.clone()), directory(), LOG_ID, LARGE).unwrap();
    let records: Vec<_> = (1..=7).map(record).collect();
    for cut in 0.. {
        let acknowledged = simulate(1, async {
            let disk = FaultyDisk::new();
            Wal::create(&(Arc::new(disk.clone()) as Arc<dyn Disk>), directory(), LOG_ID, LARGE)
                .unwrap();
            let log = open(&disk);
            // The second segment is prepared before any group is written.
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            disk.cut_power_after(disk.operations() + cut);
            let mut acknowledged = 0;
            for record in &records {
                let (done, result) = oneshot::channel();
                log.append(vec![record.clone()], Box::new(|result| drop(done.send(result))));
                acknowledged += usize::from(result.await.unwrap().is_ok());
            }
            let found = LogContents::inspect(&open(&disk.crash(cut))).unwrap().records;
            assert!(found.len() >= acknowledged && records.starts_with(&found), "cut at {cut}");
            acknowledged
        });
        if acknowledged == records.len() {
            // The zeros of the last two segments would take 18 more.
            assert!((25..45).contains(&cut), "{cut} operations");
            return;
        }
    }
}
