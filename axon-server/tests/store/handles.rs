//! Every lasting handle, on both backends, through every event: it carries on, or it reports the
//! event in time. None pins the state or leaves a watcher behind.

use super::request_through;
use crate::permissions::PASSWORD;
use axon_core::access::{Edit, Permission};
use axon_core::backup::RestoreOptions;
use axon_core::config::Secret;
use axon_core::testing::TestCluster;
use axon_core::{
    Cluster, Error, ErrorKind, KeyRange, Leadership, Lease, Live, LockGuard, NodeId, Store,
    WatchEvent,
};
use axon_server::Options;
use axon_testkit::harness::relay::Relay;
use axon_testkit::server::Server;
use axon_testkit::{DEADLINE, until};
use futures_util::{Stream, StreamExt};
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinSet;

/// The replica that serves the handles.
const SERVING: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq)]
enum BackendKind {
    Embedded,
    Remote,
    /// A client that follows restores.
    Following,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum LifecycleEvent {
    /// The replica stops, and is started again.
    Stop,
    Removal,
    /// The replica is cut off, and connected again.
    Partition,
    /// The user's permission is withdrawn, and given back.
    Withdrawal,
    Compaction,
    /// The cluster is replaced by one from a backup that is older than the handles.
    Restore,
    /// It is replaced by one that has nothing to do with it, and a later history.
    Replacement,
}

const ALL: &str = "leadership lease live lock observer watch";

/// The handles that report each event, and those that work after it.
///
/// A replica has no permissions, and is restored by stopping it.
macro_rules! table {
    ($($name:ident: $backend:ident, $event:ident, $reporting:expr, $working:expr;)*) => {$(
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $name() {
            check(BackendKind::$backend, LifecycleEvent::$event, $reporting, $working).await;
        }
    )*};
}

table! {
    embedded_stop: Embedded, Stop, ALL, "";
    embedded_removal: Embedded, Removal, ALL, "";
    embedded_partition: Embedded, Partition, ALL, "live";
    embedded_compaction: Embedded, Compaction, "", ALL;
    remote_stop: Remote, Stop, ALL, "live";
    remote_removal: Remote, Removal, ALL, "";
    remote_partition: Remote, Partition, ALL, "live";
    remote_withdrawal: Remote, Withdrawal, "live observer watch", "leadership lease live lock";
    remote_compaction: Remote, Compaction, "", ALL;
    remote_restore: Remote, Restore, ALL, "";
    following_restore: Following, Restore, "leadership lease lock", "live observer watch";
    following_replacement: Following, Replacement, ALL, "";
}

async fn check(backend: BackendKind, event: LifecycleEvent, reporting: &str, working: &str) {
    let mut setup = HandleFixture::start().await;
    let store = setup.store(backend).await;
    let checkpoint = setup.server.cluster.weak_checkpoint().unwrap();

    // What must survive must not depend on the speed of the machine. A stream ends if it cannot
    // reconnect and sign in within the timeout.
    let store = if working.contains("watch") { store.with_timeout(DEADLINE) } else { store };
    let ttl = Duration::from_secs(if working.contains("lease") { 60 } else { 4 });
    let handles = Handles::open(&store, ttl).await;

    setup.begin(event).await;
    let expected: BTreeSet<_> = reporting.split_whitespace().collect();
    until(reporting, async || handles.reporting().is_superset(&expected).then_some(())).await;
    setup.end(event).await;

    for name in working.split_whitespace() {
        handles.check_working(name, &setup.admin().store()).await;
    }
    assert!(
        handles.reporting().iter().all(|name| expected.contains(name)),
        "{:?}",
        handles.reporting()
    );

    let serving = setup.server.cluster.clone();
    let _ = serving.checkpoint().await;
    until("the old state is released", async || (checkpoint.strong_count() == 0).then_some(()))
        .await;

    drop(handles);
    until("all watchers have ended", async || (serving.metrics().watchers == 0).then_some(()))
        .await;
}

/// Its lease is kept alive for other purposes, so it does not end with that.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_does_not_outlast_its_guard_when_a_permission_is_missing_for_a_while() {
    let mut setup = HandleFixture::start().await;
    let store = setup.store(BackendKind::Remote).await;
    let session = store.lease(Duration::from_mins(1)).await.unwrap();
    let guard = store.lock("lock").lease(&session).await.unwrap();

    setup.begin(LifecycleEvent::Withdrawal).await;
    assert_eq!(guard.release().await.unwrap_err().kind(), ErrorKind::Denied);
    assert_eq!(store.put("k", "v").await.unwrap_err().kind(), ErrorKind::Denied);
    assert_eq!(store.put("k", "v").await.unwrap_err().kind(), ErrorKind::Denied);
    setup.end(LifecycleEvent::Withdrawal).await;

    store.lock_within("lock", Duration::from_secs(10)).await.unwrap().release().await.unwrap();
    assert!(!session.is_lost());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_does_not_revive_a_released_lock_for_long() {
    let mut setup = HandleFixture::start().await;
    let store = setup.store(BackendKind::Following).await.with_timeout(DEADLINE);
    let session = store.lease(Duration::from_secs(3)).await.unwrap();
    let guard = store.lock("lock").lease(&session).await.unwrap();
    let rarely_renewed = store.lease(Duration::from_hours(1)).await.unwrap();

    setup.backup = back_up(&setup.cluster).await;
    guard.release().await.unwrap();
    setup.begin(LifecycleEvent::Restore).await;

    store.lock_within("lock", Duration::from_secs(15)).await.unwrap().release().await.unwrap();
    assert!(session.is_lost() && rarely_renewed.is_lost());
}

/// A cluster with a user, and a server of one replica behind a fixed address.
struct HandleFixture {
    cluster: TestCluster,
    server: Server,
    relay: Relay,
    backup: Vec<u8>,
    /// The directory of the cluster that has replaced the first one.
    directory: Option<tempfile::TempDir>,
}

impl HandleFixture {
    async fn start() -> Self {
        // Users need one.
        let secret = Secret::new("86a3f7d0c1e95b24").unwrap();
        let cluster = TestCluster::start_with(|config| config.secret = Some(secret)).await.unwrap();
        let server = Server::of(cluster.replica(SERVING), Options::default()).await;
        add_user(&server).await;

        let backup = back_up(&cluster).await;
        let relay = Relay::to(server.address);
        Self { cluster, server, relay, backup, directory: None }
    }

    async fn store(&self, backend: BackendKind) -> Store {
        let request = request_through(&self.relay).password("ada", PASSWORD);
        let store = match backend {
            BackendKind::Embedded => return self.server.cluster.store(),
            BackendKind::Remote => request.await,
            BackendKind::Following => request.follow_restores().await,
        };
        store.unwrap().with_timeout(Duration::from_secs(5))
    }

    /// Returns a replica that no event affects.
    fn admin(&self) -> Cluster {
        if self.directory.is_some() { self.server.cluster.clone() } else { self.cluster.replica(0) }
    }

    async fn begin(&mut self, event: LifecycleEvent) {
        match event {
            LifecycleEvent::Stop => self.cluster.stop(SERVING).await.unwrap(),
            LifecycleEvent::Removal => {
                self.admin().remove(NodeId(SERVING as u64 + 1)).await.unwrap();
            }
            LifecycleEvent::Partition => self.cluster.isolate(SERVING),
            LifecycleEvent::Withdrawal => self.set_permissions(Vec::new()).await,
            LifecycleEvent::Compaction => {
                let store = self.admin().store();
                store.compact(store.put("other", "").await.unwrap().revision).await.unwrap();
            }
            LifecycleEvent::Restore | LifecycleEvent::Replacement => {
                self.replace_cluster(event).await;
            }
        }
    }

    async fn end(&mut self, event: LifecycleEvent) {
        match event {
            LifecycleEvent::Stop => {
                self.cluster.restart(SERVING).await.unwrap();
                self.serve(Server::of(self.cluster.replica(SERVING), Options::default()).await);
            }
            LifecycleEvent::Partition => self.cluster.heal().await.unwrap(),
            LifecycleEvent::Withdrawal => {
                let all = KeyRange::all;
                self.set_permissions(vec![Permission::Read(all()), Permission::Write(all())]).await;
            }
            LifecycleEvent::Removal
            | LifecycleEvent::Compaction
            | LifecycleEvent::Restore
            | LifecycleEvent::Replacement => {}
        }
    }

    async fn replace_cluster(&mut self, event: LifecycleEvent) {
        let path = self.directory.insert(tempfile::tempdir().unwrap()).path().join("data");
        if event == LifecycleEvent::Restore {
            let target = Cluster::builder().data_dir(&path);
            let options = axon_testkit::fill!(RestoreOptions { accept_old_users: true });
            target.restore(&self.backup[..], options).unwrap();
        }

        let server = Server::of(Cluster::open(path).await.unwrap(), Options::default()).await;
        if event == LifecycleEvent::Replacement {
            add_user(&server).await;

            let store = server.cluster.store();
            let last = self.server.cluster.status().unwrap().revision;
            while store.put("other", "").await.unwrap().revision <= last {}
            store.compact(store.put("other", "").await.unwrap().revision).await.unwrap();
        }
        self.serve(server);
        self.cluster.stop(SERVING).await.unwrap();
    }

    fn serve(&mut self, server: Server) {
        self.relay.set_targets(&[server.address]);
        drop(std::mem::replace(&mut self.server, server).stop());
    }

    async fn set_permissions(&self, permissions: Vec<Permission>) {
        self.admin().edit_access(Edit::SetRole { name: "data".into(), permissions }).await.unwrap();
    }
}

async fn back_up(cluster: &TestCluster) -> Vec<u8> {
    let mut parts = cluster.replica(0).backup().await.unwrap();
    let mut backup = Vec::new();
    while let Some(part) = parts.next().await.unwrap() {
        backup.extend(part);
    }
    backup
}

async fn add_user(server: &Server) {
    let data = json!([{"allow": "read", "prefix": ""}, {"allow": "write", "prefix": ""}]);
    for (path, body) in [
        ("/v1/roles/admin", json!({"permissions": [{"allow": "admin"}]})),
        ("/v1/roles/data", json!({"permissions": data})),
        ("/v1/users/ada", json!({"password": PASSWORD, "roles": ["admin", "data"]})),
    ] {
        let answer = server.call("PUT", path, &body.to_string()).await;
        assert_eq!(answer.status, 200, "{answer:?}");
    }
}

type Notes = Arc<Mutex<BTreeSet<&'static str>>>;

/// One of each lasting handle, and tasks that wait on them as a service would.
struct Handles {
    lease: Lease,
    lock: Arc<LockGuard>,
    leadership: Arc<Leadership>,
    live: Live<u32>,
    /// The handles that have reported a loss or an error, and what the streams have yielded.
    notes: Notes,
    _tasks: JoinSet<()>,
}

impl Handles {
    async fn open(store: &Store, ttl: Duration) -> Self {
        let lease = store.lease(ttl).await.unwrap();
        let lock = Arc::new(store.lock("lock").ttl(ttl).await.unwrap());
        let leadership = Arc::new(store.election("led").ttl(ttl).campaign("a").await.unwrap());
        let live = store.typed("live/").live().await.unwrap();

        let mut leaders = store.election("observed").observe();
        assert_eq!(leaders.next().await, Some(Ok(None)));
        let leaders = leaders.map(|leader| Ok(leader?.is_some()));

        let events = store.watch("watched").start().await.unwrap();
        let events = events.map(|event| Ok(matches!(event?, WatchEvent::Batch { .. })));

        let notes = Arc::new(Mutex::new(BTreeSet::new()));
        let mut tasks = JoinSet::new();
        tasks.spawn(follow(leaders, notes.clone(), ["observer", "a leader"]));
        tasks.spawn(follow(events, notes.clone(), ["watch", "a change"]));

        let held = lock.clone();
        tasks.spawn(note(async move { held.lost().await }, notes.clone(), "lock"));
        let held = leadership.clone();
        tasks.spawn(note(async move { held.lost().await }, notes.clone(), "leadership"));

        Self { lease, lock, leadership, live, notes, _tasks: tasks }
    }

    fn reporting(&self) -> BTreeSet<&'static str> {
        let mut names = self.notes.lock().unwrap().clone();
        names.retain(|name| ALL.contains(name));
        names.extend(self.lease.is_lost().then_some("lease"));
        names.extend(self.live.readiness().is_err().then_some("live"));
        names
    }

    /// Checks that the handle `name` works, with the help of another `store`.
    async fn check_working(&self, name: &str, store: &Store) {
        let until_noted = async |note| {
            until(note, async || self.notes.lock().unwrap().contains(note).then_some(())).await;
        };

        match name {
            "lease" => drop(store.put("leased", "").lease(&self.lease).await.unwrap()),
            "lock" => assert!(self.lock.txn().commit().await.unwrap().succeeded),
            "leadership" => drop(self.leadership.proclaim("b").await.unwrap()),
            "live" => {
                store.put("live/k", "1").await.unwrap();
                until("the view has the key", async || self.live.get("k").unwrap()).await;
                assert_eq!(self.live.readiness(), Ok(()));
            }
            "observer" => {
                let _leadership = store.election("observed").campaign("a").await.unwrap();
                until_noted("a leader").await;
            }
            _ => {
                store.put("watched", "").await.unwrap();
                until_noted("a change").await;
            }
        }
    }
}

async fn note(lost: impl Future<Output = ()>, notes: Notes, name: &'static str) {
    lost.await;
    notes.lock().unwrap().insert(name);
}

/// Notes `name` at an error of `items`, and `found` at each item that is `true`.
async fn follow(
    mut items: impl Stream<Item = Result<bool, Error>> + Unpin,
    notes: Notes,
    [name, found]: [&'static str; 2],
) {
    let error = loop {
        match items.next().await.expect("a stream ends only after an error") {
            Ok(is_found) => notes.lock().unwrap().extend(is_found.then_some(found)),
            Err(error) => break error,
        }
    };
    eprintln!("the {name} has ended: {error}");
    notes.lock().unwrap().insert(name);
}
