//! Checkpoints on a full disk: postponed, cancelled, and retried.

use super::support::{TestReplica, config, put, rows, settle, simulate};
use axon_core::internals::storage::redb::RedbState;
use axon_core::storage::StateStore;
use axon_core::storage::disk::Disk;
use axon_core::testing::{Fault, FaultyDisk};
use axon_testkit::until;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const TOTAL: u64 = 1 << 30;
const DEADLINE: Duration = Duration::from_secs(20);
const A_WHILE: Duration = Duration::from_millis(600);

fn store(disk: &FaultyDisk) -> Arc<dyn StateStore> {
    let directory = Path::new("/data");
    disk.create_dir(directory).unwrap();
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    Arc::new(RedbState::create(shared, directory, 1 << 20).unwrap())
}

fn open(disk: &FaultyDisk) -> TestReplica {
    TestReplica::open_with(store(disk), config()).unwrap()
}

/// Puts until the memtable is full and apply would wait; returns the number of the last key.
async fn fill(replica: &mut TestReplica) -> u64 {
    for number in 0.. {
        let capacity = tokio::time::timeout(A_WHILE, replica.state.wait_for_capacity());
        if capacity.await.is_err() {
            return number - 1;
        }
        replica.apply(&[put(&format!("key {number}"), &"x".repeat(4_000))]);
    }
    unreachable!("the memtable is bounded");
}

#[test]
fn a_checkpoint_without_disk_space_is_postponed_until_there_is_some() {
    simulate(async {
        let disk = FaultyDisk::new();
        let mut replica = open(&disk);
        disk.leave_free(1 << 20, TOTAL);
        let last = fill(&mut replica).await;
        let checkpointer = replica.state.checkpointer();
        assert!(checkpointer.is_postponed() && !checkpointer.has_disk_space());
        assert!(replica.reader().checkpoint_position().is_start(), "nothing was written");
        let view = replica.reader().view();
        assert!(view.get(format!("key {last}").as_bytes()).unwrap().is_some(), "reads continue");

        disk.leave_free(256 << 20, TOTAL);
        tokio::time::timeout(DEADLINE, replica.state.wait_for_capacity())
            .await
            .expect("apply continues");
        replica.apply(&[put("after", "1")]);
        let position = replica.checkpoint().await;
        assert_eq!(position, replica.state.position());
        assert!(!checkpointer.is_postponed());
        rows(&replica.reader().view()).unwrap();
    });
}

#[test]
fn a_postponed_checkpoint_can_be_cancelled() {
    simulate(async {
        let disk = FaultyDisk::new();
        let mut replica = open(&disk);
        disk.leave_free(1 << 20, TOTAL);
        fill(&mut replica).await;
        replica.state.checkpointer().close().await;
        tokio::time::timeout(DEADLINE, replica.state.wait_for_capacity())
            .await
            .expect("apply does not wait any more");
        disk.leave_free(256 << 20, TOTAL);
        settle().await;
        assert!(replica.reader().checkpoint_position().is_start(), "it is not written later");
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_that_finds_the_disk_full_is_retried() {
    let disk = FaultyDisk::new();
    let mut replica = open(&disk);
    replica.apply(&[put("k", "v")]);
    for nth in 1..=3 {
        disk.fail_write(nth, Fault::NoSpace);
        replica.apply(&[put("k", &format!("{nth}"))]);
        let position = replica.checkpoint().await;
        assert_eq!(position, replica.state.position());
    }
    rows(&replica.reader().view()).unwrap();
}

/// Starts a checkpoint of large values, and lets another program fill the disk once it is writing.
async fn fill_disk_during_checkpoint(disk: &FaultyDisk) -> TestReplica {
    let mut replica = open(disk);
    replica.apply(&[put("large", &"x".repeat(100_000))]);

    let before = disk.operations();
    disk.slow_syncs(Duration::from_millis(300));
    let checkpointer = replica.state.checkpointer();
    tokio::spawn(async move { checkpointer.checkpoint_now().await });
    until("the checkpoint writes", async || (disk.operations() > before).then_some(())).await;
    disk.leave_free(0, TOTAL);
    disk.slow_syncs(Duration::ZERO);

    let checkpointer = replica.state.checkpointer();
    until("the checkpoint waits", async || {
        replica.try_apply(&[put("small", "1")]).expect("the replica has not halted");
        checkpointer.is_postponed().then_some(())
    })
    .await;
    replica
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_waits_for_as_long_as_another_program_fills_the_disk() {
    let disk = FaultyDisk::new();
    let replica = fill_disk_during_checkpoint(&disk).await;
    assert!(replica.reader().view().get(b"large").unwrap().is_some(), "reads continue");

    disk.leave_free(256 << 20, TOTAL);
    assert_eq!(replica.checkpoint().await, replica.state.position());
    assert!(!replica.state.checkpointer().is_postponed());
    rows(&replica.reader().view()).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_that_waits_for_space_does_not_hold_up_a_stop() {
    let replica = fill_disk_during_checkpoint(&FaultyDisk::new()).await;
    tokio::time::timeout(DEADLINE, replica.state.checkpointer().close()).await.unwrap();
}
