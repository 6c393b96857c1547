//! Moves a real etcd to Axon and back with `axon migrate`. `faults migrate` does that under load.

use crate::help::{PASSWORD, examples, needs_etcd, pages};
use crate::migrate_prefix::with_root;
use crate::shell::{Shell, ShellJob};
use axon_core::access::Authorization;
use axon_core::migration::{Migration, Step};
use axon_core::{KeyRange, LeaseId, Op, Revision, Store};
use axon_testkit::gateway::{call, encoded};
use axon_testkit::harness::etcd::EtcdProcess;
use axon_testkit::harness::http::Client;
use axon_testkit::server::Server;
use axon_testkit::until;
use rustix::process::Signal;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::interval;

const LEASE_TTL: Duration = Duration::from_hours(1);

/// An etcd, a new Axon, and a shell for both.
pub struct TestStores {
    pub etcd: EtcdProcess,
    axon: Server,
    pub shell: Shell,
}

impl TestStores {
    pub async fn start(etcd_flags: &[&str]) -> Self {
        let axon = Server::start().await;
        Self {
            etcd: EtcdProcess::start_with(etcd_flags).await,
            shell: Shell::new(axon.address),
            axon,
        }
    }

    pub fn store(&self) -> Store {
        self.axon.cluster.store()
    }

    pub fn line(&self, command: &str) -> String {
        format!("ETCDCTL_ENDPOINTS={} axon migrate {command}", self.etcd.address)
    }

    pub async fn expect(&self, command: &str, code: i32, part: &str) -> String {
        self.shell.expect(&self.line(command), code, part).await
    }

    /// Starts `copy` or `back`, and waits until it has caught up.
    pub async fn follow(&self, command: &str) -> ShellJob {
        let job = self.shell.start(&self.line(command));
        job.until_printed(" is following ").await;
        job
    }

    /// Copies etcd, and lets Axon take the writes.
    pub async fn switch(&self) {
        let copy = self.follow("copy").await;
        self.expect("switch --yes", 0, "point the clients to Axon").await;
        expect_end(copy, 0, "Axon now accepts writes").await;
    }

    /// Calls etcd, which must succeed.
    pub async fn call(&self, method: &str, request: Value) -> Value {
        let answer = call(&mut Client::to(self.etcd.address), method, &request).await;
        assert!(answer["header"].is_object(), "{method}: {answer}");
        answer
    }

    /// Puts a key into etcd, and returns the revision.
    pub async fn put(&self, key: &str, value: &str) -> Value {
        let request = json!({"key": encoded(key), "value": encoded(value)});
        self.call("kv/put", request).await["header"]["revision"].take()
    }

    /// Puts a key into etcd after the switch, as a client can while `back` has lifted the alarm.
    async fn put_stray(&self, key: &str, value: &str) {
        let disarm = format!("etcdctl --endpoints {} alarm disarm", self.etcd.address);
        let request = json!({"key": encoded(key), "value": encoded(value)});
        until("etcd takes the put", async || {
            self.shell.expect(&disarm, 0, "").await;
            let answer = call(&mut Client::to(self.etcd.address), "kv/put", &request).await;
            answer["header"].is_object().then_some(())
        })
        .await;
    }

    async fn compact(&self, revision: &Value) {
        self.call("kv/compaction", json!({ "revision": revision, "physical": true })).await;
    }

    /// Waits until both have the same revision, keys and leases.
    pub async fn until_equal(&self) {
        let is_equal = async || {
            let expected = contents(self.etcd.address).await;
            (expected == contents(self.axon.address).await).then_some(())
        };
        until("etcd and Axon are equal", is_equal).await;
    }
}

/// Returns the revision, the keys, and the time to live of each lease below 1,000.
pub async fn contents(address: SocketAddr) -> Value {
    let mut client = Client::to(address);
    let range = json!({"key": "AA==", "range_end": "AA==", "serializable": true});
    let mut all = call(&mut client, "kv/range", &range).await;

    let leases = call(&mut client, "lease/leases", &json!({})).await;
    for lease in leases["leases"].as_array().into_iter().flatten() {
        let id = lease["ID"].as_str().unwrap();
        if id.len() < 4 {
            all[id] = call(&mut client, "lease/timetolive", lease).await["grantedTTL"].take();
        }
    }
    all
}

pub async fn expect_end(job: ShellJob, code: i32, part: &str) {
    let (found, printed) = job.end().await;
    assert!(
        found == code && printed.contains(part),
        "expected {code} and {part:?}: {found}\n{printed}"
    );
}

/// Returns puts of `count` keys that begin with `prefix`.
fn puts(prefix: &str, count: usize) -> Vec<Op> {
    (0..count).map(|number| Op::put(format!("{prefix}{number:03}"), "value")).collect()
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn the_examples_move_etcd_to_axon_and_back() {
    let stores = TestStores::start(&[]).await;
    let store = stores.store();
    let help = pages("axon migrate");
    let lines = help.iter().flat_map(|(_, help)| examples(help)).filter(|line| needs_etcd(line));
    let lines: Vec<_> = lines
        .map(|line| line.replace("127.0.0.1:2379", &stores.etcd.address.to_string()))
        .collect();
    let [check, _with_user, copy_and_back, status, switch, switch_back, back] = &lines[..] else {
        panic!("{lines:?}");
    };

    stores.call("lease/grant", json!({"ID": 7, "TTL": 600})).await;
    stores.call("lease/grant", json!({"ID": 8, "TTL": 700})).await;
    stores.call("kv/put", json!({"key": encoded("lock"), "lease": 7})).await;
    for number in 0..40 {
        stores.put(&format!("key{}", number % 15), &"v".repeat(number * 5_000)).await;
    }
    stores.compact(&json!(30)).await;

    stores.shell.expect(check, 0, "revision 42, 2 leases").await;
    stores.shell.expect(status, 0, "none   -").await;
    let mirror = stores.shell.start(copy_and_back);
    mirror.until_printed("Axon is following etcd").await;

    // The history is kept, and changes follow.
    assert_eq!(
        store.snapshot_at(Revision(30)).await.unwrap().get("key0").await.unwrap().unwrap().version,
        2
    );
    stores.call("lease/revoke", json!({"ID": 8})).await;
    stores
        .call("kv/deleterange", json!({"key": encoded("key1"), "range_end": encoded("key2")}))
        .await;
    stores.until_equal().await;
    stores
        .shell
        .expect(status, 0, "following  etcd          43             43             0 rev")
        .await;
    stores.shell.expect("axon put key value", 6, "is following etcd").await;

    stores.shell.expect(switch, 0, "switched at revision 43").await;
    stores.shell.expect(switch, 0, "Axon is already accepting writes").await;
    mirror.until_printed("etcd is following Axon").await;

    // These have more operations than one list of a transaction takes.
    let lease = store.leases().grant(Some(LeaseId(9)), LEASE_TTL).await.unwrap();
    for part in 0..3 {
        let leased = (0..60).map(|key| Op::put_expiring(format!("many/{key}/{part}"), "v", lease));
        store.txn().then(leased).commit().await.unwrap();
        store.txn().then(puts(&format!("many/{part}"), 60)).commit().await.unwrap();
    }
    stores.until_equal().await;
    store.leases().revoke(lease).await.unwrap();
    store.range(KeyRange::prefix("many/")).delete().await.unwrap();
    stores.until_equal().await;

    // Its successor continues.
    mirror.signal(Signal::KILL);
    store.delete("lock").await.unwrap();
    let mirror = stores.shell.start(back);
    stores.shell.expect("echo 'axon put last 1' > drain.sh; chmod +x drain.sh", 0, "").await;
    stores.shell.expect(switch_back, 0, "switched at revision 53: point the clients to etcd").await;
    expect_end(mirror, 0, "etcd now accepts writes").await;
    stores.until_equal().await;
    expect_only_local_reads(&stores).await;

    // And once more.
    stores.put("again", "1").await;
    stores.switch().await;
    stores.until_equal().await;
    stores.shell.expect("ls -A | grep -c snapshot", 1, "0").await;
}

/// Checks that a client that has stayed with Axon gets no answer that etcd could contradict.
async fn expect_only_local_reads(stores: &TestStores) {
    for line in ["axon get last", "axon lease keep 7 --once"] {
        stores.shell.expect(line, 6, "is following etcd").await;
    }
    let get = json!({"key": encoded("last")});
    for (method, request) in [
        ("kv/txn", json!({"success": [{"request_range": get}]})),
        ("kv/range", get),
        ("lease/keepalive", json!({"ID": 7})),
    ] {
        let path = format!("/v3/{method}");
        let answer = stores.axon.call("POST", &path, &request.to_string()).await;
        assert!(answer.text().contains("is following etcd"), "{method}: {answer:?}");
    }
    stores.shell.expect("axon get --local last", 0, "1").await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn the_check_names_all_that_does_not_fit() {
    let stores = TestStores::start(&["--max-request-bytes=5000000", "--max-txn-ops=200"]).await;
    stores.put(&"k".repeat(5_000), "value").await;
    stores.put("large", &"v".repeat(2_000_000)).await;
    stores.put("large", "small").await;

    let put = json!({"request_put": {"key": encoded("twice")}});
    let delete = json!({"request_delete_range": {"key": encoded("t"), "range_end": "AA=="}});
    stores.call("kv/txn", json!({"success": [put, delete]})).await;

    stores.call("auth/user/add", json!({"name": "system:node", "password": "x"})).await;
    with_root(stores.etcd.address).await;
    stores.shell.expect("axon quota set --all --keys 1", 0, "").await;

    stores.expect("check", 5, "--etcd-user").await;
    for command in ["check", "copy"] {
        let command = format!("{command} --etcd-user 'root:{PASSWORD}'");
        let printed = stores.expect(&command, 4, "6 problems found; nothing was changed").await;

        for part in [
            "kkk at revision 2: the key is 5000 bytes, but key-bytes-max is 4096",
            "key large at revision 3: the value is 2000000 bytes",
            "key twice at revision 5: the revision changes the key twice",
            "quota '': etcd has 2 keys, but the limit is 1",
            "user \"system:node\": the user name must be",
            "etcd requires authentication, but Axon has no users",
            "transactions with more than 128 operations",
        ] {
            assert!(printed.contains(part), "{part}: {printed}");
        }
    }

    stores.store().put("one", "1").await.unwrap();
    let command = format!("copy --etcd-user 'root:{PASSWORD}'");
    stores.expect(&command, 4, "Axon is not empty").await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_copy_resumes_unless_etcd_has_lost_what_it_needs() {
    let mut stores = TestStores::start(&[]).await;
    stores.put("first", "1").await;
    stores.put("second", "1").await;
    stores.compact(&stores.put("third", "1").await).await;

    // It was interrupted before the start revision, and its snapshot is gone.
    let status = Client::to(stores.etcd.address).call("POST", "/v3/maintenance/status", "{}").await;
    let source = status.json()["header"]["cluster_id"].as_str().unwrap().parse().unwrap();
    let migration = Migration { source, start_revision: Revision(4) };
    let begin = Step::Begin { migration, revision: Revision::INITIAL };
    stores.axon.cluster.migrate(Authorization::TRUSTED, begin).await.unwrap();
    stores.expect("switch --yes", 4, "not been copied yet").await;

    let copy = stores.follow("copy").await;
    stores.etcd.restart(&[]).await;
    stores.put("after a restart", "1").await;
    stores.until_equal().await;

    copy.signal(Signal::KILL);
    stores.put("meanwhile", "1").await;
    let copy = stores.follow("copy").await;
    stores.until_equal().await;

    stores.etcd.wipe().await;
    expect_end(copy, 4, "either etcd was restored").await;

    // A restored etcd may pass the revision of the copy.
    for _ in 0..8 {
        stores.put("other", "1").await;
    }
    stores.expect("copy", 4, "diverged at revision 6").await;
    stores.compact(&json!(8)).await;
    stores.expect("copy", 4, "etcd has compacted revision 6").await;

    let other = EtcdProcess::start().await;
    stores
        .expect(&format!("copy --etcd {}", other.address), 4, "was copied from the etcd cluster")
        .await;

    stores.expect("abort --yes", 0, "Axon is accepting writes as of revision 6").await;
    assert_eq!(stores.store().put("own", "1").await.unwrap().revision, Revision(7));
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_switch_refuses_while_etcd_changes_or_differs() {
    let stores = TestStores::start(&[]).await;
    stores.expect("switch --yes", 4, "no migration has been started").await;
    stores.put("first", "1").await;
    let copy = stores.follow("copy").await;

    let writer = async {
        loop {
            stores.put("busy", "1").await;
        }
    };
    tokio::select! {
        _ = stores.expect("switch --yes", 4, "etcd is still receiving writes") => {}
        () = writer => {}
    }
    stores.expect("switch", 2, "cannot prompt without a terminal").await;
    stores.expect("switch --stop-clients false", 1, "nothing was switched").await;
    stores.expect("back", 4, "Axon has not taken over").await;
    stores.until_equal().await;
    drop(copy);

    // Axon gets a wrong value, and later revisions look right.
    let revision: u64 = stores.put("wrong", "1").await.as_str().unwrap().parse().unwrap();
    let put = json!({"value": encoded("2"), "create_revision": revision, "version": 1});
    let change = json!({"key": encoded("wrong"), "revision": revision, "put": put});
    let step = json!({"after": revision - 1, "upto": revision, "changes": [change]});
    stores.axon.call("POST", "/v1/migration/changes", &step.to_string()).await;
    stores.expect("status", 4, "diverged").await;

    stores.put("right", "1").await;
    let put = json!({"value": encoded("1"), "create_revision": revision + 1, "version": 1});
    let change = json!({"key": encoded("right"), "revision": revision + 1, "put": put});
    let step = json!({"after": revision, "upto": revision + 1, "changes": [change]});
    stores.axon.call("POST", "/v1/migration/changes", &step.to_string()).await;
    stores.expect("status", 4, "disagree on key wrong").await;
    stores.expect("switch --yes", 4, "disagree on key wrong").await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn back_keeps_leases_alive_and_waits_at_what_etcd_cannot_take() {
    let mut stores = TestStores::start(&[]).await;
    let store = stores.store();
    stores.put("first", "1").await;
    stores.switch().await;

    // The second one waits for longer than the lease lasts.
    let back = stores.follow("back").await;
    let lease = store.lease(Duration::from_secs(8)).await.unwrap();
    store.txn().then([Op::put_expiring("held", "1", lease.id())]).commit().await.unwrap();
    stores.expect("back", 4, "another `axon migrate back`").await;
    stores.until_equal().await;

    // The keys of this range are too many bytes for one request.
    for part in 0..2 {
        store
            .txn()
            .then(puts(&format!("{part}{}", "k".repeat(4_000)), 250))
            .commit()
            .await
            .unwrap();
    }
    store.txn().then([Op::delete_range(KeyRange::from("0".."2"))]).commit().await.unwrap();
    stores.until_equal().await;

    let large = ["one", "two"].map(|key| Op::put(key, vec![0; 1 << 20]));
    store.txn().then(large).commit().await.unwrap();
    back.until_printed("error: etcd cannot accept revision 7, which changes 2 keys").await;

    stores.etcd.restart(&["--max-request-bytes=3000000"]).await;
    stores.until_equal().await;

    // Both take writes. That of etcd is not overwritten.
    stores.put_stray("first", "of etcd").await;
    store.put("first", "of Axon").await.unwrap();
    expect_end(back, 4, "diverged at revision 8").await;
    stores.expect("status", 4, "diverged at revision 8").await;
    stores.expect("switch --back --yes", 4, "diverged at revision 8").await;

    let found = stores.call("kv/range", json!({"key": encoded("first")})).await;
    assert_eq!(found["kvs"][0]["value"], encoded("of etcd"));
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_value_over_the_limit_fails_the_copy() {
    let stores = TestStores::start(&["--max-request-bytes=5000000"]).await;
    stores.put("first", "1").await;
    let mirror = stores.follow("copy").await;

    stores.put("large", &"v".repeat(2_000_000)).await;
    expect_end(mirror, 1, "2000000 bytes").await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn an_abort_leaves_etcd_alone() {
    let stores = TestStores::start(&[]).await;
    stores.put("first", "1").await;
    let mirror = stores.follow("copy --back").await;

    stores.expect("switch --stop-clients 'axon migrate abort --yes'", 4, "no migration").await;
    expect_end(mirror, 4, "the migration was aborted").await;
    stores.expect("back", 4, "Axon has not taken over").await;
    stores.expect("switch --yes", 4, "no migration has been started").await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn writes_on_both_sides_are_found_whatever_they_look_like() {
    let stores = TestStores::start(&[]).await;
    stores.put("a", "1").await;
    stores.put("b", "1").await;
    stores.switch().await;

    // Both get one more revision, and keep their number of keys.
    let stray = "etcdctl alarm disarm; etcdctl put b stray; axon put a acknowledged";
    stores
        .expect(&format!("switch --back --stop-clients '{stray}'"), 4, "diverged at revision 4")
        .await;

    stores.expect("switch --yes", 4, "diverged at revision 4").await;

    // etcd lacks the key that Axon has deleted at etcd's last revision.
    stores.put_stray("b", "stray").await;
    stores.put_stray("b", "stray").await;
    stores.store().put("lock", "1").await.unwrap();
    stores.store().delete("lock").await.unwrap();
    stores.expect("back", 4, "diverged at revision 6").await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_lease_that_is_granted_again_gets_its_new_time() {
    let stores = TestStores::start(&[]).await;
    stores.call("lease/grant", json!({"ID": 5, "TTL": 100})).await;
    let copy = stores.follow("copy").await;

    let lease = format!("curl --fail {}/v3/lease", stores.etcd.address);
    let script =
        format!(r#"{lease}/revoke -d '{{"ID":5}}'; {lease}/grant -d '{{"ID":5,"TTL":600}}'"#);
    std::fs::write(stores.shell.directory.path().join("grant.sh"), script).unwrap();
    copy.signal(Signal::KILL);

    stores.expect("switch --stop-clients 'sh grant.sh'", 0, "switched").await;
    stores.until_equal().await;
    stores.expect("status", 0, "`axon migrate back` is not running").await;

    // etcd cannot change a lease that has keys.
    let leases = stores.store().leases();
    leases.revoke(LeaseId(5)).await.unwrap();
    let lease = leases.grant(Some(LeaseId(5)), LEASE_TTL).await.unwrap();
    stores.store().txn().then([Op::put_expiring("key", "1", lease)]).commit().await.unwrap();

    let _back = stores.follow("back").await;
    stores.expect("switch --back --yes", 4, "3600s in Axon, but 600s in etcd").await;

    // Nor can it expire a key by itself. But it follows until Axon has done so.
    leases.revoke(lease).await.unwrap();
    stores.store().put("session", "1").ttl(LEASE_TTL).await.unwrap();
    stores.expect("switch --back --yes", 4, "1 key with a time to live").await;

    stores.store().set_ttl("session", Duration::from_secs(1)).await.unwrap();
    let is_gone = async || stores.store().get("session").await.unwrap().is_none().then_some(());
    until("the key has expired", is_gone).await;
    stores.expect("switch --back --yes", 0, "switched").await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_member_that_hangs_costs_no_lease() {
    let stores = TestStores::start(&[]).await;
    let _copy = stores.follow("copy").await;
    stores.call("lease/grant", json!({"ID": 5, "TTL": 15})).await;
    stores.call("kv/put", json!({"key": encoded("lock"), "lease": 5})).await;

    let hanging = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let members = format!("{},{}", hanging.local_addr().unwrap(), stores.etcd.address);
    stores.expect(&format!("switch --yes --etcd {members}"), 0, "switched at revision 2").await;
}

/// etcd answers the keepalive of an expired lease only after it has removed it, which it does twice
/// a second. By then the next ones have expired.
#[tokio::test]
#[ignore = "needs etcd"]
async fn leases_that_expire_during_the_switch_cost_no_other_lease() {
    let stores = TestStores::start(&[]).await;
    let _copy = stores.follow("copy").await;

    // When the last of these is granted, they begin to expire, one after the other.
    let mut ticks = interval(Duration::from_millis(10));
    for id in (2..=3_000).step_by(2) {
        ticks.tick().await;
        stores.call("lease/grant", json!({"ID": id, "TTL": 15})).await;
    }

    // Clients take locks just before they are stopped, with ids before, among and after the others.
    let api = format!("curl --fail {}/v3", stores.etcd.address);
    let take_lock = |id| {
        let grant = json!({"ID": id, "TTL": 8});
        let put = json!({"key": encoded(format!("lock{id}")), "lease": id});
        format!("{api}/lease/grant -d '{grant}'; {api}/kv/put -d '{put}'")
    };
    let script = [1, 1_501, 3_001].map(take_lock).join("\n");
    std::fs::write(stores.shell.directory.path().join("lock.sh"), script).unwrap();

    stores.expect("switch --stop-clients 'sh lock.sh'", 0, "switched at revision 4").await;
}

/// Starts an Axon that follows a source.
async fn start_following() -> Server {
    let axon = Server::start().await;
    let migration = Migration { source: 1, start_revision: Revision::INITIAL };
    let begin = Step::Begin { migration, revision: Revision::INITIAL };
    axon.cluster.migrate(Authorization::TRUSTED, begin).await.unwrap();
    axon
}

#[tokio::test]
async fn the_status_shows_that_the_cluster_follows_etcd() {
    let axon = start_following().await;
    let shell = Shell::new(axon.address);

    let is_shown =
        async || shell.expect("axon status", 0, "").await.contains("FOLLOWING ETCD").then_some(());
    until("the status shows the migration", is_shown).await;
}

#[tokio::test]
async fn a_step_without_an_answer_has_an_unknown_outcome() {
    let axon = start_following().await;

    // The proxy passes the step on, and is gone before the answer.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let shell = Shell::new(listener.local_addr().unwrap());
    let target = axon.address;
    tokio::spawn(async move {
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                Ok((client, _)) = listener.accept() => drop(connections.spawn(until_step(client, target))),
                Some(Ok(Some(()))) = connections.join_next() => return,
            }
        }
    });

    shell.expect("axon --timeout 1s migrate abort --yes", 7, "may have been applied").await;
}

/// Forwards a connection until it has carried a `POST`, whose answer it drops.
async fn until_step(mut client: TcpStream, target: SocketAddr) -> Option<()> {
    let mut server = TcpStream::connect(target).await.ok()?;
    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = server.split();

    let requests = async {
        let mut buffer = [0; 4_096];
        loop {
            let bytes = from_client.read(&mut buffer).await.ok().filter(|bytes| *bytes > 0)?;
            to_server.write_all(&buffer[..bytes]).await.ok()?;
            if buffer.starts_with(b"POST") {
                return Some(());
            }
        }
    };
    tokio::select! {
        biased;
        ended = requests => ended,
        _ = tokio::io::copy(&mut from_server, &mut to_client) => None,
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_compaction_during_the_switch_does_not_fail_it() {
    let stores = TestStores::start(&[]).await;
    stores.put("a", "1").await;
    let _copy = stores.follow("copy").await;

    let last_writes = "etcdctl put b 1; etcdctl del a; while axon get --local a; do :; done";
    let line = format!("switch --stop-clients '{last_writes}; etcdctl compact 4 --physical'");
    stores.expect(&line, 0, "switched at revision 4").await;
}
