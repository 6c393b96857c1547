#![allow(clippy::unwrap_used, reason = "tests")]

use super::*;
use crate::runtime::simulation;
use crate::sizes::{SHRINK_MAX, Sizes};
use crate::storage::disk::IfMissing;
use crate::testing::internals::Rng;
use crate::testing::{Fault, FaultyDisk};
use std::collections::BTreeMap;
use std::time::Duration;

pub(super) const DIRECTORY: &str = "/data";
const CACHE_BYTES: usize = 1 << 20;

/// The values of a state by their ids.
type Model = BTreeMap<u64, Bytes>;

pub(super) fn created() -> (FaultyDisk, RedbState) {
    let disk = FaultyDisk::new();
    disk.create_dir(Path::new(DIRECTORY)).unwrap();
    let store = RedbState::create(Arc::new(disk.clone()), Path::new(DIRECTORY), CACHE_BYTES);
    (disk, store.unwrap())
}

fn open(disk: &FaultyDisk) -> Result<RedbState> {
    RedbState::open(Arc::new(disk.clone()), Path::new(DIRECTORY), CACHE_BYTES)
}

fn value_files(disk: &FaultyDisk) -> Vec<PathBuf> {
    let directory = Path::new(DIRECTORY).join(VALUES_NAME);
    disk.list(&directory).unwrap().iter().map(|name| directory.join(name)).collect()
}

fn values(view: &dyn StateView) -> Model {
    let rows = view.scan(Table::Values, Bound::Unbounded, Bound::Unbounded, Direction::Forward);
    let id = |key: &[u8]| u64::from_be_bytes(key.try_into().unwrap());
    rows.unwrap().map(Result::unwrap).map(|(key, value)| (id(&key), value)).collect()
}

/// Overwrites keys at random. Most of them are hot, and a few are never written again.
struct SkewedWorkload {
    rng: Rng,
    model: Model,
    /// The id of the value of each hot key.
    hot: [Option<u64>; 100],
    next_id: u64,
}

impl SkewedWorkload {
    /// Also makes value files small.
    fn new(seed: u64) -> Self {
        simulation::set_shrink(SHRINK_MAX);
        Self { rng: Rng::new(seed), model: Model::new(), hot: [None; 100], next_id: 0 }
    }

    /// Commits some overwrites, and collects the garbage.
    fn step(&mut self, store: &RedbState) -> Result<()> {
        let mut changes = BTreeMap::new();
        for _ in 0..=self.rng.below(40) {
            let id = self.next_id;
            self.next_id += 1;
            let value = Bytes::from(vec![id as u8; self.rng.below(3_000) as usize]);
            changes.insert(id, Some(value));

            let is_hot = self.rng.below(50) > 0;
            if is_hot && let Some(old) = self.hot[self.rng.below(100) as usize].replace(id) {
                changes.insert(old, None);
            }
        }

        for (id, value) in &changes {
            match value {
                Some(value) => self.model.insert(*id, value.clone()),
                None => self.model.remove(id),
            };
        }
        store.commit(&mut changes.into_iter().map(|(id, value)| RowChange {
            table: Table::Values,
            key: id.to_be_bytes().to_vec().into(),
            value,
        }))?;
        while store.reclaim(Reclaim::default())? {}
        Ok(())
    }
}

#[test]
fn overwritten_values_leave_little_garbage_in_few_files_and_stay_in_old_views() {
    let (disk, store) = created();
    let mut workload = SkewedWorkload::new(1);
    workload.step(&store).unwrap();
    let old_view = store.view().unwrap();
    let old_values = workload.model.clone();

    for _ in 0..150 {
        workload.step(&store).unwrap();

        let files = value_files(&disk);
        let bytes: usize = files.iter().map(|path| disk.contents(path).unwrap().len()).sum();
        let live_bytes: usize = workload.model.values().map(Bytes::len).sum();
        assert!(bytes <= live_bytes * 3 / 2, "{bytes} bytes for {live_bytes}");

        let full_files = bytes / Sizes::current().value_file_bytes as usize;
        assert!(files.len() <= 4 * full_files + 2, "{} files for {bytes} bytes", files.len());
    }

    assert_eq!(values(&*old_view), old_values);
    assert_eq!(values(&*store.view().unwrap()), workload.model);
}

/// Returns a store with 32 MB of values. Its last files are the largest, and have much garbage.
fn with_garbage() -> (FaultyDisk, RedbState) {
    const VALUES: u64 = 32_000;

    simulation::set_shrink(SHRINK_MAX);
    let (disk, store) = created();
    let change = |id: u64, value: Option<Bytes>| {
        let key = id.to_be_bytes().to_vec().into();
        RowChange { table: Table::Values, key, value }
    };

    let value = Bytes::from(vec![7; 1_000]);
    store.commit(&mut (0..VALUES).map(|id| change(id, Some(value.clone())))).unwrap();

    let is_in_emptiest = |id: u64| (VALUES * 8 / 10..VALUES * 9 / 10).contains(&id);
    let is_removed = |id: &u64| id.is_multiple_of(2) || (is_in_emptiest(*id) && id % 4 == 1);
    let removed = (VALUES / 3..VALUES).filter(is_removed);
    store.commit(&mut removed.map(|id| change(id, None))).unwrap();
    (disk, store)
}

#[test]
fn reclaiming_copies_a_large_file_in_bounded_batches() {
    let (_disk, store) = with_garbage();
    let expected = values(&*store.view().unwrap());

    let lengths = || -> BTreeMap<u64, u64> {
        store.shared.current().manifest.files.iter().map(|file| (file.number, file.bytes)).collect()
    };
    let largest = lengths().into_values().max().unwrap();

    let mut has_garbage = true;
    while has_garbage {
        let before = lengths();
        has_garbage = store.reclaim(Reclaim::default()).unwrap();

        let growth = |(number, bytes): (u64, u64)| bytes - before.get(&number).unwrap_or(&0);
        let copied: u64 = lengths().into_iter().map(growth).sum();
        assert!(copied < largest / 4, "{copied} bytes were copied; a file has up to {largest}");
    }

    let live_bytes: usize = expected.values().map(Bytes::len).sum();
    assert!(store.shared.current().manifest.bytes() <= live_bytes as u64 * 3 / 2);
    assert!(values(&*store.view().unwrap()) == expected);
}

#[test]
fn with_little_space_reclaiming_finishes_a_file_that_fits_and_asks_to_be_called_again() {
    let (disk, store) = with_garbage();
    let before = store.disk_bytes();

    // The emptiest file does not fit, and each of those that do takes more batches than a call
    // usually makes.
    disk.leave_free(COMMIT_BYTES + 195_000, 1 << 40);
    assert!(store.reclaim(Reclaim::default()).unwrap());
    assert!(store.disk_bytes() < before);
}

#[test]
fn reclaiming_is_repeated_after_it_has_deleted_a_file() {
    simulation::set_shrink(SHRINK_MAX);
    let (_disk, store) = created();
    let change = |value| RowChange { table: Table::Values, key: vec![0; 8].into(), value };
    store.commit(&mut [change(Some(vec![7; 9_000].into()))].into_iter()).unwrap();
    store.commit(&mut [change(None)].into_iter()).unwrap();

    // The space of the file is free only when the older views are dropped, and may then suffice for
    // another file.
    assert!(store.reclaim(Reclaim::default()).unwrap());
    assert!(!store.reclaim(Reclaim::default()).unwrap());
}

#[test]
fn an_unfinished_append_returns_its_space() {
    let (disk, store) = created();
    let change = |id: u8| {
        let key = vec![0, 0, 0, 0, 0, 0, 0, id].into();
        RowChange { table: Table::Values, key, value: Some(vec![id; 100_000].into()) }
    };
    store.commit(&mut [change(1)].into_iter()).unwrap();

    let error = store.commit(&mut [change(2), change(1)].into_iter()).unwrap_err();
    assert!(error.to_string().contains("does not ascend"), "{error}");
    assert_eq!(
        disk.contents(&value_files(&disk)[0]).unwrap().len(),
        100_000_usize.next_multiple_of(4_096)
    );
}

#[test]
fn opening_returns_the_space_of_an_append_that_a_crash_has_interrupted() {
    let (disk, store) = created();
    let change =
        RowChange { table: Table::Values, key: vec![0; 8].into(), value: Some("v".into()) };
    store.commit(&mut [change].into_iter()).unwrap();
    drop(store);

    let path = &value_files(&disk)[0];
    disk.open(path, IfMissing::Fail).unwrap().set_len(100_000).unwrap();
    open(&disk).unwrap();
    assert_eq!(disk.contents(path).unwrap().len(), 4_096);
}

#[test]
fn a_copy_whose_file_cannot_be_created_is_postponed() {
    let (disk, store) = created();
    let change = |id: u64, value: Option<Bytes>| {
        let key = id.to_be_bytes().to_vec().into();
        RowChange { table: Table::Kv, key, value }
    };

    // Removing nine rows in ten leaves most of the file free.
    let value = Bytes::from(vec![7; 3_000]);
    store.commit(&mut (0..1_000).map(|id| change(id, Some(value.clone())))).unwrap();
    let removed = (0..1_000_u64).filter(|id| !id.is_multiple_of(10));
    store.commit(&mut removed.map(|id| change(id, None))).unwrap();

    let live_bytes = 300_000;
    let file_min = 0;
    let expected = values(&*store.view().unwrap());
    let before = store.allocated_bytes();

    disk.exhaust_descriptors(true);
    store.shrink(live_bytes, file_min, u64::MAX).unwrap();
    assert_eq!(store.allocated_bytes(), before);

    disk.exhaust_descriptors(false);
    store.shrink(live_bytes, file_min, u64::MAX).unwrap();
    let after = store.allocated_bytes();
    assert!(after < before / 2, "the file went from {before} to {after} bytes");
    assert!(values(&*store.view().unwrap()) == expected);
}

#[test]
fn closing_ends_a_commit_that_waits_for_a_file_descriptor() {
    let (disk, store) = created();
    let change =
        RowChange { table: Table::Values, key: vec![0; 8].into(), value: Some("v".into()) };
    disk.exhaust_descriptors(true);

    let store = Arc::new(store);
    let committer = store.clone();
    let commit = std::thread::spawn(move || committer.commit(&mut [change].into_iter()));
    while store.shrinker.try_lock().is_ok() {
        std::thread::yield_now();
    }

    let (closed, has_closed) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        store.close();
        closed.send(())
    });
    has_closed.recv_timeout(Duration::from_secs(20)).expect("closing does not wait for ever");
    commit.join().unwrap().unwrap_err();
}

#[test]
fn a_power_cut_at_any_write_leaves_the_values_of_a_commit_and_no_other_file() {
    for cut in 0..120 {
        let (disk, store) = created();
        let mut workload = SkewedWorkload::new(cut % 3);
        for _ in 0..6 {
            workload.step(&store).unwrap();
        }

        disk.cut_power_after(cut);
        let mut before = workload.model.clone();
        while workload.step(&store).is_ok() {
            before = workload.model.clone();
        }

        let disk = disk.crash(cut);
        let store = open(&disk).unwrap();
        let found = values(&*store.view().unwrap());
        assert!(found == before || found == workload.model, "cut after {cut} operations");
        assert_eq!(value_files(&disk).len(), store.shared.current().manifest.files.len());
    }
}

#[test]
fn a_missing_or_truncated_value_file_is_detected_before_any_file_is_deleted() {
    let (disk, store) = created();
    let mut workload = SkewedWorkload::new(1);
    for _ in 0..4 {
        workload.step(&store).unwrap();
    }
    drop(store);
    let files = value_files(&disk);

    disk.open(&files[0], IfMissing::Fail).unwrap().set_len(10).unwrap();
    assert!(open(&disk).unwrap_err().to_string().contains("the file is truncated"));
    disk.remove(&files[0]).unwrap();
    assert!(open(&disk).unwrap_err().to_string().contains("the file is missing"));
    assert_eq!(value_files(&disk), files[1..]);
}

#[test]
fn a_replacement_deletes_its_own_files_or_those_of_the_old_state() {
    let (disk, store) = created();
    let mut workload = SkewedWorkload::new(1);
    let load = || {
        let mut replacement = store.replace().unwrap();
        replacement.put(Table::Values, &7_u64.to_be_bytes(), b"new").unwrap();
        replacement
    };

    let aborted = load();
    workload.step(&store).unwrap();
    drop(aborted);
    assert_eq!(value_files(&disk).len(), store.shared.current().manifest.files.len());
    assert_eq!(values(&*store.view().unwrap()), workload.model);

    load().finish().unwrap();
    assert_eq!(value_files(&disk).len(), 1);
    assert_eq!(values(&*store.view().unwrap()), Model::from([(7, "new".into())]));
}

#[test]
fn a_replacement_that_fails_at_its_end_leaves_no_files() {
    let (disk, store) = created();
    let files = disk.paths();
    let mut replacement = store.replace().unwrap();
    replacement.put(Table::Values, &7_u64.to_be_bytes(), b"new").unwrap();

    // The first write is that of the value, and the second one belongs to the tables.
    disk.fail_write(2, Fault::Io);
    replacement.finish().unwrap_err();
    assert_eq!(disk.paths(), files);
}

#[test]
fn finishing_a_replacement_does_not_write_it_again() {
    let (disk, store) = created();
    let mut replacement = store.replace().unwrap();
    for key in 0..20_000_u32 {
        replacement.put(Table::Kv, &key.to_be_bytes(), &[7; 900]).unwrap();
    }

    let loading = disk.operations();
    replacement.finish().unwrap();
    let finishing = disk.operations() - loading;
    assert!(finishing < loading / 4, "{loading} operations, and {finishing} to finish");
}

#[test]
fn a_replacement_waits_for_a_free_file_descriptor() {
    let (disk, store) = created();
    let mut replacement = store.replace().unwrap();
    replacement.put(Table::Kv, b"new", b"state").unwrap();

    disk.exhaust_descriptors(true);
    std::thread::scope(|scope| {
        let finished = scope.spawn(|| replacement.finish());
        std::thread::sleep(Duration::from_millis(300));
        assert!(!finished.is_finished(), "it waits");
        disk.exhaust_descriptors(false);
        finished.join().unwrap().unwrap();
    });
    assert_eq!(store.view().unwrap().get(Table::Kv, b"new").unwrap().unwrap(), "state");
}

#[test]
fn scattered_changes_need_little_space_and_survive_a_crash_after_any_batch() {
    let (mut disk, mut store) = created();
    let change = |number: u32, value: Option<Bytes>| RowChange {
        table: Table::Kv,
        key: number.to_be_bytes().to_vec().into(),
        value,
    };
    let old = Bytes::from(vec![1; 1_000]);
    store.commit(&mut (0..8_000).map(|number| change(number, Some(old.clone())))).unwrap();

    // Copies of all pages would take twice the free space.
    let new = |number: u32| match number % 8 {
        0 => None,
        4 => Some(Bytes::new()),
        _ => Some(old.clone()),
    };
    disk.leave_free(COMMIT_BYTES, 1 << 30);
    store.commit(&mut (0..8_000).step_by(4).map(|number| change(number, new(number)))).unwrap();

    let rows = (0..8_000).filter_map(|number| Some((change(number, None).key, new(number)?)));
    let expected: Vec<_> = rows.rev().collect();
    let mut batches = 0;
    loop {
        let view = store.view().unwrap();
        let found = view.scan(Table::Kv, Bound::Unbounded, Bound::Unbounded, Direction::Reverse);
        assert!(found.unwrap().map(Result::unwrap).eq(expected.iter().cloned()), "batch {batches}");
        for number in 7_990..8_000_u32 {
            assert_eq!(view.get(Table::Kv, &number.to_be_bytes()).unwrap(), new(number));
        }

        disk = disk.crash(batches);
        disk.leave_free(8 * COMMIT_BYTES, 1 << 30);
        store = open(&disk).unwrap();
        if !store.merge_deferred().unwrap() {
            break;
        }
        batches += 1;
    }
    assert!(batches > 1, "{batches} batches");
}
