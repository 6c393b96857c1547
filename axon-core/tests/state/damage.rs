//! Corruption of the engine's files, and power cuts: detected or harmless, never served.

use super::support::{Map, TestReplica, config, put, rows, sample_commands, simulate};
use axon_core::Config;
use axon_core::internals::machine::commands::LoggedCommand;
use axon_core::internals::mvcc::Position;
use axon_core::internals::mvcc::transfer::{SnapshotSink, SnapshotSource};
use axon_core::internals::storage::memory::MemState;
use axon_core::internals::storage::redb::{FILE_NAME, RedbState};
use axon_core::storage::StorageError;
use axon_core::storage::disk::Disk;
use axon_core::testing::{Fault, FaultyDisk};
use axon_testkit::fill;
use bytes::Bytes;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const CACHE_BYTES: usize = 1 << 20;

fn directory() -> &'static Path {
    Path::new("/data")
}

fn file() -> PathBuf {
    directory().join(FILE_NAME)
}

fn disk() -> FaultyDisk {
    let disk = FaultyDisk::new();
    disk.create_dir(directory()).unwrap();
    disk
}

fn create(disk: &FaultyDisk) -> Result<RedbState, StorageError> {
    RedbState::create(Arc::new(disk.clone()), directory(), CACHE_BYTES)
}

fn open(disk: &FaultyDisk) -> Result<RedbState, StorageError> {
    RedbState::open(Arc::new(disk.clone()), directory(), CACHE_BYTES)
}

/// The state after some entries: its position, and all its rows.
type Moment = (Position, Map);

fn moment(replica: &TestReplica) -> Result<Moment, StorageError> {
    Ok((replica.state.position(), rows(&replica.reader().view())?))
}

/// Returns the sample commands in three parts; a checkpoint follows each.
fn parts() -> Vec<Vec<LoggedCommand>> {
    sample_commands(45).chunks(16).map(<[LoggedCommand]>::to_vec).collect()
}

/// The expected state after none, one, two ... of the parts.
fn moments() -> Vec<Moment> {
    let mut replica = TestReplica::open(MemState::new()).unwrap();
    let mut moments = vec![moment(&replica).unwrap()];
    for part in parts() {
        replica.apply(&part);
        moments.push(moment(&replica).unwrap());
    }
    moments
}

/// Opens the state and reads all of it; then applies more entries, and reads all of it again.
async fn read_and_write(disk: &FaultyDisk, scrub: u64) -> Result<(Moment, Map), StorageError> {
    let config = fill!(Config { scrub_bytes_max: scrub, ..config() });
    let mut replica = TestReplica::open_with(Arc::new(open(disk)?), config.clone())?;
    let found = moment(&replica)?;
    replica.try_apply(&[put("key-3", "changed"), put("key-new", "new")])?;
    replica.state.checkpointer().checkpoint_now().await?;
    drop(replica);
    let again = TestReplica::open_with(Arc::new(open(disk)?), config)?;
    let rows = rows(&again.reader().view())?;
    Ok((found, rows))
}

/// The result of [`read_and_write`] after the checkpoints of `parts` without damage.
async fn undamaged(parts: &[Vec<LoggedCommand>]) -> (Moment, Map) {
    let disk = disk();
    let mut replica = TestReplica::open(create(&disk).unwrap()).unwrap();
    for part in parts {
        replica.apply(part);
        replica.checkpoint().await;
    }
    drop(replica);
    read_and_write(&disk, u64::MAX).await.unwrap()
}

#[test]
fn a_flipped_bit_is_detected_or_harmless() {
    let sweep = simulate(async {
        let parts = parts();
        let mut expected = Vec::new();
        for count in 0..=parts.len() {
            expected.push(undamaged(&parts[..count]).await);
        }
        let disk = disk();
        let mut replica = TestReplica::open(create(&disk).unwrap()).unwrap();
        for part in &parts {
            replica.apply(part);
            replica.checkpoint().await;
        }
        drop(replica);

        let mut flips = 0;
        let mut detected = 0;
        for path in disk.paths() {
            // Skip sectors that were never written.
            let bytes = disk.contents(&path).unwrap();
            let is_written = |at: &usize| bytes[at & !511..].iter().take(512).any(|byte| *byte > 0);

            for at in (0..bytes.len()).filter(is_written).step_by(step()) {
                let damaged = disk.fork();
                damaged.flip(&path, at as u64, (at / step() % 8) as u8);
                flips += 1;
                match read_and_write(&damaged, u64::MAX).await {
                    Ok(found) if expected.contains(&found) => {}
                    Ok((found, _)) => {
                        return Err(format!("{} at {at}: served {:?}", path.display(), found.0));
                    }
                    Err(_) => detected += 1,
                }
            }
        }

        println!("state: {flips} flips: {detected} detected, 0 served");
        if detected * 20 > flips { Ok(()) } else { Err("hardly any flip was detected".into()) }
    });
    sweep.unwrap();
}

/// The distance of the flipped bits in bytes: `AXON_FLIP_STEP`, if it is set.
fn step() -> usize {
    let step = std::env::var("AXON_FLIP_STEP").ok();
    step.map_or(axon_testkit::size(293, 97), |step| {
        step.parse().expect("AXON_FLIP_STEP is a number")
    })
}

#[test]
fn a_truncated_or_zeroed_file_is_detected_or_harmless() {
    let sweep = simulate(async {
        let expected = undamaged(&parts()).await;
        let disk = disk();
        let mut replica = TestReplica::open(create(&disk).unwrap()).unwrap();
        for part in parts() {
            replica.apply(&part);
            replica.checkpoint().await;
        }
        drop(replica);
        let len = disk.contents(&file()).unwrap().len() as u64;
        let mut damages = 0;
        for at in (0..len).step_by(512 * 5) {
            let cut = disk.fork();
            cut.truncate(&file(), at);
            let zeroed = disk.fork();
            zeroed.zero(&file(), at..(at + 512).min(len));
            for (damaged, how) in [(cut, "cut"), (zeroed, "zeroed")] {
                let found = read_and_write(&damaged, u64::MAX).await;
                damages += 1;
                if found.is_ok_and(|found| found != expected) {
                    return Err(format!("{how} at {at}: served what was not stored"));
                }
            }
        }
        println!("state: {damages} files cut, or with a zeroed sector: 0 served");
        Ok(())
    });
    sweep.unwrap();
}

/// Creates a state and writes checkpoints until the power cut; counts the completed ones.
async fn run_until_power_cut(disk: &FaultyDisk) -> Option<usize> {
    let mut replica = TestReplica::open(create(disk).ok()?).ok()?;
    let mut completed = 0;
    for part in parts() {
        if replica.try_apply(&part).is_err() {
            break;
        }
        if replica.state.checkpointer().checkpoint_now().await.is_err() {
            break;
        }
        completed += 1;
    }
    Some(completed)
}

#[test]
fn a_power_cut_leaves_the_last_checkpoint_or_the_current_one() {
    simulate(async {
        let moments = moments();
        let uncut = disk();
        assert_eq!(run_until_power_cut(&uncut).await, Some(moments.len() - 1));
        let operations = uncut.operations();
        for cut in 0..=operations {
            let disk = disk();
            disk.cut_power_after(cut);
            let completed = run_until_power_cut(&disk).await;
            let found = disk.crash(cut);
            let store = match (open(&found), completed) {
                (Ok(store), _) => store,
                // Its creation was incomplete: create it again, as the next start does.
                (Err(StorageError::Io { kind: std::io::ErrorKind::NotFound, .. }), None) => {
                    create(&found).unwrap()
                }
                (Err(error), _) => panic!("cut after {cut} of {operations}: {error}"),
            };
            let replica = TestReplica::open(store).unwrap();
            let found = moment(&replica).unwrap();
            let completed = completed.unwrap_or(0);
            let possible = &moments[completed..(completed + 2).min(moments.len())];
            assert!(possible.contains(&found), "cut after {cut}: it is at {:?}", found.0);
        }
        println!("state: {operations} power cuts, 0 checkpoints lost");
    });
}

fn sample_snapshot() -> (Vec<Bytes>, Moment) {
    simulate(async {
        let store = MemState::new();
        let mut replica = TestReplica::open(store.clone()).unwrap();
        replica.apply(&sample_commands(120));
        replica.checkpoint().await;
        let mut source = SnapshotSource::open(&store).unwrap();
        let chunks = std::iter::from_fn(|| source.next_chunk().unwrap()).collect();
        (chunks, moment(&replica).unwrap())
    })
}

async fn install(
    replica: &mut TestReplica,
    store: &RedbState,
    chunks: &[Bytes],
) -> Result<(), StorageError> {
    let mut sink = SnapshotSink::begin(store, None)?;
    for chunk in chunks {
        sink.take_chunk(chunk)?;
    }
    replica.state.install(sink.verify()?).await
}

#[test]
fn a_power_cut_during_an_install_leaves_the_old_state_or_the_new_one() {
    let (chunks, new) = sample_snapshot();
    simulate(async {
        let before = disk();
        let mut replica = TestReplica::open(create(&before).unwrap()).unwrap();
        replica.apply(&parts()[0]);
        replica.checkpoint().await;
        let old = moment(&replica).unwrap();
        drop(replica);

        let mut cut = 0;
        let mut outcomes = [0, 0];
        loop {
            let disk = before.fork();
            let store = Arc::new(open(&disk).unwrap());
            let mut replica = TestReplica::open_with(store.clone(), config()).unwrap();
            disk.cut_power_after(disk.operations() + cut);
            let installed = install(&mut replica, &store, &chunks).await;
            drop((replica, store));
            let found = disk.crash(cut);
            let reopened = TestReplica::open(open(&found).unwrap()).unwrap();
            let found = moment(&reopened).unwrap();
            assert!(found == new || (found == old && installed.is_err()), "cut after {cut}");
            outcomes[usize::from(found == new)] += 1;
            if installed.is_ok() {
                break;
            }
            cut += 1;
        }
        assert!(outcomes[0] > 3 && outcomes[1] > 0, "both cases occurred: {outcomes:?}");
        println!("{cut} power cuts");
    });
}

#[test]
fn a_failed_write_or_sync_of_a_checkpoint_is_never_retried() {
    for (nth, sync) in [(1, false), (2, false), (1, true), (2, true)] {
        simulate(async {
            let disk = disk();
            let mut replica = TestReplica::open(create(&disk).unwrap()).unwrap();
            replica.apply(&parts()[0]);
            replica.checkpoint().await;
            let old = moment(&replica).unwrap();
            replica.apply(&parts()[1]);
            let new = moment(&replica).unwrap();
            if sync {
                disk.fail_sync(nth, Fault::Io);
            } else {
                disk.fail_write(nth, Fault::NoSpace);
            }
            let error = replica.state.checkpointer().checkpoint_now().await.unwrap_err();
            assert!(matches!(error, StorageError::Io { .. }), "{error}");
            assert_eq!(replica.try_apply(&parts()[2]), Err(error.clone()));
            let again = replica.state.checkpointer().checkpoint_now().await;
            assert_eq!(again.unwrap_err(), error);
            drop(replica);
            let found = disk.crash(1);
            let reopened = TestReplica::open(open(&found).unwrap()).unwrap();
            let found = moment(&reopened).unwrap();
            assert!(found == old || found == new, "it is at {:?}", found.0);
        });
    }
}
