//! Storage engines and transports that an application plugs in follow the same rules as the built-in ones.

use axon_core::internals::storage::builtin::{DiskEngine, MemoryEngine};
use axon_core::internals::storage::redb::RedbState;
use axon_core::internals::transport::memory::MemNetwork;
use axon_core::storage::disk::{Disk, RealDisk};
use axon_core::storage::{self, BuiltinLog, Storage, StorageEngine, StorageError};
use axon_core::testing::{FaultyDisk, check_engine};
use axon_core::transport::Transport;
use axon_core::{Cluster, Config, Error};
use axon_testkit::fill;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(30);
const CACHE_BYTES: usize = 4 << 20;

/// An engine of a third party: it stores everything in `own/`, and creating storage fails `failures` times.
struct OwnEngine {
    inner: DiskEngine,
    failures: AtomicUsize,
}

impl OwnEngine {
    fn new(failures: usize) -> Arc<Self> {
        Arc::new(Self { inner: DiskEngine::new(CACHE_BYTES), failures: AtomicUsize::new(failures) })
    }
}

impl StorageEngine for OwnEngine {
    fn owns(&self, name: &str) -> bool {
        name == "own"
    }

    fn exists(&self, directory: &Path) -> storage::Result<bool> {
        Ok(directory.join("own").exists())
    }

    fn create(&self, directory: &Path, log_id: u128) -> storage::Result<()> {
        let own = directory.join("own");
        fs::create_dir_all(&own).unwrap();
        self.inner.create(&own, log_id)?;
        let failing =
            self.failures.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |failures| {
                failures.checked_sub(1)
            });
        match failing {
            Ok(_) => Err(StorageError::Mismatch { path: "own".into(), reason: "cut off".into() }),
            Err(_) => Ok(()),
        }
    }

    fn open(&self, directory: &Path, log_id: u128) -> storage::Result<Storage> {
        self.inner.open(&directory.join("own"), log_id)
    }
}

async fn start(path: &Path, engine: Arc<dyn StorageEngine>) -> Result<Cluster, Error> {
    let replica = Cluster::builder().data_dir(path).init().storage(engine).start().await?;
    replica.wait_ready(DEADLINE).await?;
    Ok(replica)
}

fn expect_storage_error(started: Result<Cluster, Error>) -> StorageError {
    match started {
        Ok(_) => panic!("it was not rejected"),
        Err(Error::Storage(error)) => error,
        Err(error) => panic!("rejected for another reason: {error}"),
    }
}

fn contents(root: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(root).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(contents(&path));
        } else {
            found.insert(path.clone(), fs::read(path).unwrap());
        }
    }
    found
}

#[test]
fn the_disk_engine_conforms() {
    check_engine(&DiskEngine::new(CACHE_BYTES), true);
}

#[test]
fn the_memory_engine_conforms() {
    check_engine(&MemoryEngine::new(), false);
}

#[test]
fn storage_can_be_created_after_a_power_cut_during_creation() {
    let directory = Path::new("/data");
    let on = |disk: &FaultyDisk| DiskEngine::on(Arc::new(disk.clone()), CACHE_BYTES);
    let mut cut = 0;
    loop {
        let disk = FaultyDisk::new();
        disk.create_dir(directory).unwrap();
        disk.cut_power_after(disk.operations() + cut);
        let created = on(&disk).create(directory, 7).is_ok();
        let mut found = disk.crash(cut);
        if !created {
            on(&found).create(directory, 8).unwrap();
            found = found.crash(cut);
        }
        // Created means durable, on the first and on the second attempt.
        let id = if created { 7 } else { 8 };
        on(&found).open(directory, id).unwrap().log.close();
        if created {
            break;
        }
        cut += 1;
    }
    assert!(cut > 10, "the power was cut at every step: {cut}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_uses_the_plugged_in_engine() {
    let dir = tempfile::tempdir().unwrap();
    let replica = start(dir.path(), OwnEngine::new(0)).await.unwrap();
    replica.store().put("k", "v").await.unwrap();
    replica.shutdown().await.unwrap();
    drop(replica);
    assert!(dir.path().join("own/log").exists() && !dir.path().join("log").exists());

    // Another engine finds none of its own files next to the identity: it must not create new storage.
    let before = contents(dir.path());
    let rejected = expect_storage_error(Cluster::open(dir.path()).await);
    assert!(matches!(rejected, StorageError::Mismatch { .. }), "{rejected}");
    assert_eq!(contents(dir.path()), before);

    let replica = start(dir.path(), OwnEngine::new(0)).await.unwrap();
    assert_eq!(replica.store().get("k").await.unwrap().unwrap().value.as_ref(), b"v");
    replica.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_creation_is_repeated() {
    let dir = tempfile::tempdir().unwrap();
    let own = OwnEngine::new(1);
    let rejected = expect_storage_error(start(dir.path(), own.clone()).await);
    assert!(rejected.to_string().contains("cut off"), "{rejected}");
    assert!(!dir.path().join("identity").exists(), "the identity is written last");
    let replica = start(dir.path(), own).await.unwrap();
    replica.store().put("k", "v").await.unwrap();
    replica.shutdown().await.unwrap();
    drop(replica);

    // Without an identity and without a marker of an unfinished creation, the files may contain acknowledged
    // data: they are left alone.
    fs::remove_file(dir.path().join("identity")).unwrap();
    let before = contents(dir.path());
    let rejected = expect_storage_error(start(dir.path(), OwnEngine::new(0)).await);
    assert!(rejected.to_string().contains("but no identity"), "{rejected}");
    let rejected = expect_storage_error(Cluster::open(dir.path()).await);
    assert!(rejected.to_string().contains("own"), "{rejected}");
    assert_eq!(contents(dir.path()), before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_whose_storage_was_in_memory_cannot_restart() {
    let dir = tempfile::tempdir().unwrap();
    let engine = Arc::new(MemoryEngine::new());
    let replica = start(dir.path(), engine.clone()).await.unwrap();
    replica.store().put("k", "v").await.unwrap();
    replica.shutdown().await.unwrap();
    drop(replica);
    let rejected = expect_storage_error(start(dir.path(), engine).await);
    assert!(rejected.to_string().contains("is lost"), "{rejected}");
}

#[tokio::test]
async fn an_engine_without_a_directory_is_rejected() {
    let started = Cluster::builder().init().storage(OwnEngine::new(0)).start().await;
    let Some(Error::Config(error)) = started.err() else { panic!("it was not rejected") };
    assert_eq!(error.setting, "data_dir");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_listens_on_the_plugged_in_transport() {
    let network = MemNetwork::new();
    let transport = |name| -> Arc<dyn Transport> { Arc::new(network.transport(name)) };
    let first =
        Cluster::builder().in_memory().init().transport(transport("a")).start().await.unwrap();
    let second = Cluster::builder().in_memory().name("node2").join(["a"]).transport(transport("b"));
    let second = second.start().await.unwrap();
    second.wait_ready(DEADLINE).await.unwrap();
    first.store().put("k", "v").await.unwrap();
    assert_eq!(second.store().get("k").await.unwrap().unwrap().value.as_ref(), b"v");
    let members = first.members().unwrap();
    let addresses: Vec<_> = members.iter().map(|m| m.member.peer_address.as_str()).collect();
    assert_eq!(addresses, ["a", "b"]);
}

#[tokio::test]
async fn the_builder_and_a_config_have_the_same_effect() {
    let (one, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let config = fill!(Config {
        name: "node7".into(),
        data_dir: Some(one.path().into()),
        listen: Some("127.0.0.1:0".into()),
        advertise: Some("node7.example:7001".into())
    });
    let built = Cluster::builder()
        .name("node7")
        .data_dir(other.path())
        .listen("127.0.0.1:0")
        .advertise("node7.example:7001");
    Cluster::builder().config(config.clone()).create_cluster().await.unwrap();
    built.clone().create_cluster().await.unwrap();
    for replica in
        [Cluster::builder().config(config).start().await.unwrap(), built.start().await.unwrap()]
    {
        replica.wait_ready(DEADLINE).await.unwrap();
        let member = replica.members().unwrap().swap_remove(0).member;
        assert_eq!(member.name, "node7");
        assert_eq!(member.peer_address, "node7.example:7001");
    }
    // Settings are validated together, however they were set.
    let rejected = Cluster::builder().configure(|config| config.heartbeat_interval = DEADLINE);
    let Some(Error::Config(error)) = rejected.start().await.err() else { panic!("not rejected") };
    assert_eq!(error.setting, "heartbeat_interval");
}

/// Axon's log beside a state in a directory of the engine's own.
struct OwnState;

impl StorageEngine for OwnState {
    fn owns(&self, name: &str) -> bool {
        ["own", BuiltinLog::DIRECTORY].contains(&name)
    }

    fn exists(&self, directory: &Path) -> storage::Result<bool> {
        Ok(directory.join(BuiltinLog::DIRECTORY).exists())
    }

    fn create(&self, directory: &Path, log_id: u128) -> storage::Result<()> {
        let state = directory.join("own");
        let _ = fs::remove_dir_all(&state);
        fs::create_dir(&state).unwrap();
        RedbState::create(Arc::new(RealDisk), &state, CACHE_BYTES)?;
        BuiltinLog::create(directory, log_id)
    }

    fn open(&self, directory: &Path, log_id: u128) -> storage::Result<Storage> {
        let log = BuiltinLog::open(directory, log_id)?;
        let state = RedbState::open(Arc::new(RealDisk), &directory.join("own"), CACHE_BYTES)?;
        Ok(Storage { log, state: Arc::new(state) })
    }
}

#[tokio::test]
async fn an_engine_that_replaces_only_the_state_is_restored_and_recovered() {
    check_engine(&OwnState, true);
    let dir = tempfile::tempdir().unwrap();
    let builder = Cluster::builder().data_dir(dir.path()).storage(Arc::new(OwnState));
    let options = axon_core::backup::RestoreOptions::default();

    let file = include_bytes!("fixtures/backup-2-ttl.axon");
    builder.restore(&file[..file.len() - 1], options).unwrap_err();
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0, "a failed restore leaves files");

    let lost = builder.restore(&file[..], options).unwrap().cluster_id;
    fs::write(dir.path().join("app.toml"), "").unwrap();
    let survey = builder.survey(&[dir.path().into()]).unwrap();
    assert!(survey.recover(lost, true).await.unwrap().kept.join("own").exists());
    assert!(dir.path().join("app.toml").exists());
    assert!(builder.start().await.unwrap().store().get("session").await.unwrap().is_some());
}

#[tokio::test]
async fn the_built_in_transport_can_be_wrapped() {
    let wrap = |tcp: Arc<dyn Transport>| -> Arc<dyn Transport> {
        Arc::new(MemNetwork::new().transport(&format!("around-{}", tcp.local_address())))
    };
    let builder = Cluster::builder().in_memory().listen("127.0.0.1:0").wrap_transport(wrap);
    let cluster = builder.init().start().await.unwrap();
    cluster.wait_ready(DEADLINE).await.unwrap();
    assert!(cluster.members().unwrap()[0].member.peer_address.starts_with("around-127.0.0.1:"));
}
