//! Sends the same random requests to a real etcd and to Axon, and compares every answer.
//!
//! `make etcd-diff` does it at length: `AXON_ETCD_SEQUENCES` sets how many sequences of requests, `AXON_ETCD_SEED` the
//! first seed. A difference prints the seed that repeats it.

use super::{Gateway, call, encoded};
use axon_testkit::harness::ports;
use axon_testkit::harness::process::Process;
use axon_testkit::server::Client;
use axon_testkit::until;
use serde_json::{Value, json};
use std::env;
use std::net::SocketAddr;
use std::process::Command;
use tokio::net::TcpStream;

const SEQUENCES: u64 = 50;
const REQUESTS: u64 = 12;

/// A real etcd. It is killed when dropped.
pub(super) struct Etcd {
    _process: Process,
    pub(super) address: SocketAddr,
    _directory: tempfile::TempDir,
}

impl Etcd {
    pub(super) async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let port = ports::find(1).unwrap();
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        let peer = format!("http://127.0.0.1:{}", port + 1);
        let client = format!("http://{address}");
        let mut command = Command::new("etcd");
        command.arg("--data-dir").arg(directory.path().join("data"));
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        command.args(["--initial-cluster", &format!("default={peer}"), "--log-level", "error"]);
        let process =
            Process::spawn("etcd", &mut command, &directory.path().join("etcd.log")).unwrap();
        until("etcd listens", async || TcpStream::connect(address).await.ok()).await;
        Self { _process: process, address, _directory: directory }
    }
}

/// Random numbers (xorshift).
struct Random(u64);

impl Random {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % limit
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.below(from.len() as u64) as usize]
    }

    fn key(&mut self) -> String {
        encoded(self.pick(&["a", "b", "ba", "b\0", "c", "d"]))
    }

    /// The end of a range; mostly none.
    fn end(&mut self) -> String {
        encoded(self.pick(&["", "", "", "\0", "b", "c", "e"]))
    }

    fn value(&mut self) -> String {
        encoded(self.pick(&["", "x", "y", "long"]))
    }

    /// 0, or a revision close to `now`.
    fn revision(&mut self, now: u64) -> u64 {
        if self.one_in(2) { 0 } else { (now + 2).saturating_sub(self.below(8)).max(1) }
    }

    fn range(&mut self, now: Option<u64>) -> Value {
        let mut request = json!({
            "key": self.key(), "range_end": self.end(), "limit": self.pick(&[0, 0, 1, 2]),
            "sort_order": self.below(3), "sort_target": self.below(5),
            "keys_only": self.one_in(4), "count_only": self.one_in(6),
        });
        if let Some(now) = now {
            request["revision"] = self.revision(now).into();
            let limit = self.pick(&["min_mod_revision", "max_create_revision", "max_mod_revision"]);
            request[limit] = self.revision(now).into();
        }
        request
    }

    fn put(&mut self) -> Value {
        let mut request = json!({"key": self.key(), "prev_kv": self.one_in(2)});
        match self.below(8) {
            0 => request["ignore_value"] = true.into(),
            1 => request["ignore_lease"] = true.into(),
            2 | 3 => request["lease"] = (1 + self.below(3)).into(),
            _ => {}
        }
        if request.get("ignore_value").is_none() || self.one_in(8) {
            request["value"] = self.value().into();
        }
        request
    }

    fn delete(&mut self) -> Value {
        json!({"key": self.key(), "range_end": self.end(), "prev_kv": self.one_in(2)})
    }

    fn compare(&mut self, now: u64) -> Value {
        let mut compare =
            json!({"key": self.key(), "result": self.below(4), "range_end": self.end()});
        let number = self.pick(&[0, 0, 1, 2, now.saturating_sub(1), now]);
        let (target, name) = self.pick(&[
            ("VERSION", "version"),
            ("CREATE", "create_revision"),
            ("MOD", "mod_revision"),
            ("LEASE", "lease"),
            ("VALUE", "value"),
        ]);
        compare["target"] = target.into();
        compare[name] = if name == "value" { self.value().into() } else { number.into() };
        compare
    }

    fn txn(&mut self, now: u64, depth: u64) -> Value {
        let compares: Vec<_> = (0..self.below(3)).map(|_| self.compare(now)).collect();
        let mut branch = || -> Vec<Value> {
            let mut ops: Vec<_> = (0..self.below(4))
                .map(|_| match self.below(4) {
                    0 => json!({"request_range": self.range(None)}),
                    1 => {
                        let mut delete = self.delete();
                        // With such an end, etcd does not notice that a key is stored, too.
                        if delete["range_end"] == encoded("\0") {
                            delete["range_end"] = "".into();
                        }
                        json!({"request_delete_range": delete})
                    }
                    _ => json!({"request_put": self.put()}),
                })
                .collect();
            // etcd misses a key that one nested transaction stores and another one removes.
            if depth > 0 && self.one_in(3) {
                ops.push(json!({"request_txn": self.txn(now, depth - 1)}));
            }
            ops
        };
        let (success, failure) = (branch(), branch());
        json!({"compare": compares, "success": success, "failure": failure})
    }

    fn request(&mut self, now: u64) -> (&'static str, Value) {
        let lease = json!({"ID": 1 + self.below(3)});
        match self.below(30) {
            0 => ("kv/compaction", json!({"revision": self.revision(now).max(2)})),
            1 | 2 => ("lease/grant", json!({"ID": lease["ID"], "TTL": 10_000})),
            3 => ("lease/revoke", lease),
            4 => ("lease/timetolive", json!({"ID": lease["ID"], "keys": true})),
            5..10 => ("kv/range", self.range(Some(now))),
            10..13 => ("kv/deleterange", self.delete()),
            13..20 => ("kv/put", self.put()),
            _ => ("kv/txn", self.txn(now, 2)),
        }
    }
}

/// Removes what may differ.
fn normalised(mut answer: Value) -> Value {
    if answer.get("grantedTTL").is_some() {
        answer["TTL"].take();
    }
    // They have no order.
    if let Some(keys) = answer.get_mut("keys").and_then(Value::as_array_mut) {
        keys.sort_by_key(Value::to_string);
    }
    // One of etcd's two fields with the same text.
    if let Some(answer) = answer.as_object_mut() {
        answer.remove("error");
    }
    answer
}

/// Reads the events from revision `from` to `now`, in key order within a revision.
async fn events(address: SocketAddr, from: u64, now: u64) -> Vec<Value> {
    let create = json!({"key": encoded("\0"), "range_end": encoded("\0"), "start_revision": from, "prev_kv": true});
    let body = json!({"create_request": create}).to_string();
    let (_, mut stream) =
        Client::to(address).await.open_with("POST", "/v3/watch", &[], &body).await;
    let (mut events, mut last) = (Vec::new(), 0);
    while last < now {
        let response = stream.document().await.expect("the watch goes on")["result"].take();
        assert_ne!(response["canceled"], true, "{response}");
        for event in response["events"].as_array().into_iter().flatten() {
            last = event["kv"]["mod_revision"].as_str().unwrap().parse().unwrap();
            events.push((last, event["kv"]["key"].to_string(), event.clone()));
        }
    }
    events.sort_by(|one, other| (one.0, &one.1).cmp(&(other.0, &other.1)));
    events.into_iter().map(|(_, _, event)| event).collect()
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn answers_are_those_of_etcd() {
    let number = |name: &str| env::var(name).ok().map(|number| number.parse::<u64>().unwrap());
    let sequences = number("AXON_ETCD_SEQUENCES").unwrap_or(SEQUENCES);
    let first = number("AXON_ETCD_SEED").unwrap_or(1);
    let etcd = Etcd::start().await;
    let mut axon = Gateway::start().await;
    let mut client = Client::to(etcd.address).await;
    let (mut now, mut compacted) = (1, 1);
    for seed in first..first + sequences {
        let mut random = Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
        let begin = now;
        for _ in 0..REQUESTS {
            let (method, request) = random.request(now);
            let expected = normalised(call(&mut client, method, &request).await);
            let found = normalised(axon.call(method, request.clone()).await);
            assert_eq!(
                found, expected,
                "AXON_ETCD_SEED={first}, sequence {seed}: {method} {request}"
            );
            let revision = expected["header"]["revision"].as_str();
            now = revision.map_or(now, |revision| revision.parse().unwrap());
            if method == "kv/compaction" && revision.is_some() {
                compacted = request["revision"].as_u64().unwrap();
            }
        }
        let from = begin.max(compacted) + 1;
        if now >= from {
            let expected = events(etcd.address, from, now).await;
            let found = events(axon.server.address, from, now).await;
            assert_eq!(found, expected, "AXON_ETCD_SEED={first}, sequence {seed}: events");
        }
    }
    println!("{sequences} sequences from seed {first}: no difference");
}
