//! Conformance suite for [`StorageEngine`]: [`check_engine`].
//!
//! It checks how logs and states are created, opened and rejected.
//! [`check_log`](super::log_suite::check_log) and [`check_state`](super::state_suite::check_state)
//! check what they do once they are open.

use crate::storage::{
    Completion, Direction, LogRecord, LogState, Result, RowChange, Storage, StorageEngine, Table,
};
use crate::types::LogIndex;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::fs;
use std::ops::Bound::Unbounded;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

const WAIT_MAX: Duration = Duration::from_secs(30);
const ID: u128 = 7;

/// Checks an engine against the contract, in temporary directories on the real disk.
///
/// `durable` says whether a closed log and state can be opened again. An engine that does not keep
/// them must reject the call instead.
///
/// **This cannot detect a missing sync**, because the page cache outlives a closed file. See
/// [testing durability](super#testing-durability).
///
/// # Panics
/// If the engine violates the contract; the message names the rule.
pub fn check_engine(engine: &dyn StorageEngine, durable: bool) {
    let directory = || tempfile::tempdir().expect("a temporary directory can be created");
    open_rejects_a_directory_without_storage(engine, directory().path());
    new_storage_is_empty(engine, directory().path());
    open_rejects_another_id(engine, directory().path());
    create_replaces_an_interrupted_attempt(engine, directory().path());
    closed_storage_opens_again_or_is_rejected(engine, directory().path(), durable);
    directories_are_independent(engine, directory().path(), directory().path());
}

fn open_rejects_a_directory_without_storage(engine: &dyn StorageEngine, directory: &Path) {
    let missing = directory.join("missing");
    assert_eq!(engine.exists(&missing), Ok(false), "nothing exists in a missing directory");
    assert_eq!(engine.exists(directory), Ok(false), "nothing exists in an empty directory");

    assert!(engine.open(directory, ID).is_err(), "opening an empty directory is rejected");
    assert_eq!(engine.exists(directory), Ok(false), "opening creates nothing");
    assert!(contents(directory).is_empty(), "opening creates nothing");

    for core in ["lock", "joining", "identity.new"] {
        fs::write(directory.join(core), "core's").expect("a file is written");
    }
    assert_eq!(
        engine.exists(directory),
        Ok(false),
        "the core's own files are neither a log nor a state"
    );
}

fn new_storage_is_empty(engine: &dyn StorageEngine, directory: &Path) {
    engine.create(directory, ID).expect("log and state are created in an empty directory");
    assert_eq!(engine.exists(directory), Ok(true), "what was created exists");

    let storage = engine.open(directory, ID).expect("what was created can be opened");
    assert_eq!(storage.log.opened(), LogState::default(), "a new log is empty");
    assert!(rows(&storage).is_empty(), "a new state is empty");
    storage.log.close();
}

fn open_rejects_another_id(engine: &dyn StorageEngine, directory: &Path) {
    engine.create(directory, ID).expect("log and state are created");

    let before = contents(directory);
    assert!(engine.open(directory, ID + 1).is_err(), "a log does not open with another id");
    assert!(contents(directory) == before, "a rejected open changes nothing");

    engine.open(directory, ID).expect("its own id still opens it").log.close();
}

fn create_replaces_an_interrupted_attempt(engine: &dyn StorageEngine, directory: &Path) {
    fs::write(directory.join("making"), "").expect("a file is written");
    engine.create(directory, ID).expect("log and state are created");
    engine.create(directory, ID + 1).expect("creating again replaces the first ones");
    assert!(directory.join("making").exists(), "the core's own files are left alone");

    assert!(engine.open(directory, ID).is_err(), "the first log is gone");
    let storage = engine.open(directory, ID + 1).expect("the second log opens");
    assert_eq!(storage.log.opened(), LogState::default(), "and empty");
    storage.log.close();
}

fn closed_storage_opens_again_or_is_rejected(
    engine: &dyn StorageEngine,
    directory: &Path,
    durable: bool,
) {
    engine.create(directory, ID).expect("log and state are created");
    write(engine, directory, "v");

    match engine.open(directory, ID) {
        Ok(storage) => {
            assert!(durable, "lost storage is rejected, never created again");
            assert_eq!(storage.log.opened().last, Some(LogIndex(1)), "the log is kept");
            assert_eq!(storage.log.opened().vote, Some("v".into()), "the vote is kept");
            assert_eq!(rows(&storage), [("k".into(), "v".into())], "the state is kept");
            storage.log.close();
        }
        Err(error) => assert!(!durable, "closed storage opens again: {error}"),
    }
}

fn directories_are_independent(engine: &dyn StorageEngine, one: &Path, other: &Path) {
    engine.create(one, ID).expect("log and state are created");
    assert_eq!(
        engine.exists(other),
        Ok(false),
        "creating storage in one directory affects no other"
    );

    engine.create(other, ID + 1).expect("another log and state are created");
    write(engine, one, "one");

    let other = engine.open(other, ID + 1).expect("the other one opens");
    assert_eq!(other.log.opened(), LogState::default(), "a write to one does not reach the other");
    assert!(rows(&other).is_empty(), "a write to one does not reach the other");
    other.log.close();
}

/// Opens the storage, writes one entry, one vote and one row, and closes it.
fn write(engine: &dyn StorageEngine, directory: &Path, value: &'static str) {
    let storage = engine.open(directory, ID).expect("log and state open");

    let record = LogRecord { index: LogIndex(1), payload: value.into() };
    wait(|done| storage.log.append(vec![record], done));
    wait(|done| storage.log.save_vote(value.into(), done));

    let row = RowChange { table: Table::Kv, key: "k".into(), value: Some(value.into()) };
    storage.state.commit(&mut [row].into_iter()).expect("a commit succeeds");
    storage.log.close();
}

/// Makes a call to a log, and waits until it has succeeded.
fn wait(call: impl FnOnce(Completion)) {
    let (sender, answers) = mpsc::channel();
    call(Box::new(move |result: Result<()>| {
        // The receiver is gone once a check has failed.
        let _ = sender.send(result);
    }));

    let answer = answers.recv_timeout(WAIT_MAX).expect("every call completes in time");
    assert_eq!(answer, Ok(()), "a call in sequence succeeds");
}

fn rows(storage: &Storage) -> Vec<(Bytes, Bytes)> {
    let view = storage.state.view().expect("a view opens");
    let rows =
        view.scan(Table::Kv, Unbounded, Unbounded, Direction::Forward).expect("a scan begins");
    rows.map(|row| row.expect("a row of a healthy state is read")).collect()
}

/// Returns every file under `directory` with its bytes.
fn contents(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    let mut pending = vec![directory.to_owned()];
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(&directory).expect("a directory is read") {
            let path = entry.expect("an entry is read").path();
            if path.is_dir() {
                pending.push(path);
            } else {
                let bytes = fs::read(&path).expect("a file is read");
                found.insert(path, bytes);
            }
        }
    }
    found
}
