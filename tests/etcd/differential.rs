//! Sends the same random requests to a real etcd and to Axon, and compares every answer.
//!
//! `make etcd-diff` does it at length: `AXON_ETCD_SEQUENCES` sets how many sequences of requests, `AXON_TEST_SEED` the
//! first seed. A difference prints the seed that repeats it.
//!
//! What is not drawn, or not compared, is marked with "Differs" or "Undefined", and listed in `docs/etcd.md`.

mod requests;

use super::encoded;
use axon_testkit::harness::WAIT_MAX;
use axon_testkit::harness::etcd::EtcdProcess;
use axon_testkit::harness::http::Client;
use axon_testkit::harness::running::Running;
use requests::{REVISIONS_BACK_MAX, ROLES, ROOT, Random, RequestScope, USERS};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::Write;
use std::net::SocketAddr;
use std::path::Path;
use std::{env, fmt};

const SEQUENCES: u64 = 50;
const REQUESTS: u64 = 12;

/// Starts a node with a secret, which users need.
fn start_axon(directory: &Path) -> Running {
    let mut secret = tempfile::NamedTempFile::new_in(directory).unwrap();
    secret.write_all(b"86a3f7d0c1e95b24d1e0937ab5c2f846").unwrap();
    let (data, secret) = (directory.join("data"), secret.keep().unwrap().1);
    let (data, secret) = (data.to_str().unwrap(), secret.to_str().unwrap());
    let node = ["--name", "axon", "--data-dir", data, "--secret-file", secret];
    // Large writes take seconds on a busy machine.
    let flags = ["--listen", "127.0.0.1:0", "--request-timeout", "1m"];
    let running = Running::create(&node, &flags);
    running.call("GET", "/readyz", "");
    running
}

/// A server, and the tokens of its users.
struct ComparedServer {
    address: SocketAddr,
    client: Client,
    tokens: BTreeMap<&'static str, String>,
}

impl ComparedServer {
    /// Creates the users and roles, and enables them.
    async fn prepare(address: SocketAddr) -> Self {
        let mut side = Self { address, client: connect(address), tokens: BTreeMap::new() };
        let users = || USERS.into_iter().chain([ROOT]);
        let sign_in = |name| json!({"name": name, "password": "a password"});
        let roles =
            ROLES.into_iter().chain([ROOT]).map(|name| ("auth/role/add", json!({"name": name})));
        let root = ("auth/user/grant", json!({"user": ROOT, "role": ROOT}));
        // Differs: etcd accepts a compaction of revision 0 before the first other one.
        let last = [root, ("kv/compaction", json!({"revision": 1})), ("auth/enable", json!({}))];
        for (method, request) in
            users().map(|name| ("auth/user/add", sign_in(name))).chain(roles).chain(last)
        {
            let answer = side.call(ROOT, method, &request).await;
            assert!(answer["code"].is_null(), "{method}: {answer}");
        }
        for user in users() {
            let answer = side.call(user, "auth/authenticate", &sign_in(user)).await;
            side.tokens.insert(user, answer["token"].as_str().unwrap().into());
        }
        side
    }

    async fn call(&mut self, user: &str, method: &str, request: &Value) -> Value {
        let headers =
            Vec::from_iter(self.tokens.get(user).map(|token| ("authorization", &**token)));
        let (path, body) = (format!("/v3/{method}"), request.to_string());
        let mut answer =
            self.client.call_with("POST", &path, &headers, body.as_bytes()).await.json();

        // Differs: since 3.7, etcd leaves out the leases as well.
        if body.contains(r#""keys_only":true"#) {
            remove_leases(&mut answer);
        }
        normalized(answer)
    }

    /// Returns the events of a watch up to revision `now`, or the compacted revision that cancels it.
    async fn events(&self, watch: &Value, now: u64) -> Result<Vec<Value>, Value> {
        let client = connect(self.address);
        let body = json!({"create_request": watch}).to_string();
        let headers = [("authorization", &*self.tokens[ROOT])];
        let (_, mut stream) = client.open_with("POST", "/v3/watch", &headers, &body).await;
        let mut events = Vec::<Value>::new();
        while events.last().is_none_or(|last| number(&last["kv"]["mod_revision"]) < Some(now)) {
            let mut response = stream.document().await.expect("the watch goes on")["result"].take();
            if response["canceled"] == true {
                return Err(response["compact_revision"].take());
            }
            events
                .extend(response["events"].as_array_mut().map(std::mem::take).unwrap_or_default());
        }
        Ok(events)
    }
}

fn connect(address: SocketAddr) -> Client {
    let mut client = Client::to(address);
    // A transaction may return tens of thousands of keys several times.
    client.wait_max = WAIT_MAX;
    client
}

fn number(text: &Value) -> Option<u64> {
    text.as_str()?.parse().ok()
}

/// Removes the leases from the results of all ranges in `answer`.
fn remove_leases(answer: &mut Value) {
    match answer {
        Value::Array(items) => items.iter_mut().for_each(remove_leases),
        Value::Object(members) => {
            let found = members.get_mut("kvs").and_then(Value::as_array_mut);
            for key_value in found.into_iter().flatten().filter_map(Value::as_object_mut) {
                key_value.remove("lease");
            }
            members.values_mut().for_each(remove_leases);
        }
        _ => {}
    }
}

/// Removes what is not part of the store's behavior.
fn normalized(mut answer: Value) -> Value {
    // What a server says about itself.
    if let Some(header) = answer.get_mut("header").and_then(Value::as_object_mut) {
        header.retain(|name, _| name == "revision");
    }
    // Since 3.6, etcd has the text of an error only as `message`.
    if let Some(members) = answer.as_object_mut() {
        members.remove("error");
    }
    // The time that is left.
    if answer.get("grantedTTL").is_some() {
        answer["TTL"].take();
    }
    // Undefined: the order of the keys of a lease.
    if let Some(keys) = answer.get_mut("keys").and_then(Value::as_array_mut) {
        keys.sort_by_key(Value::to_string);
    }
    answer
}

/// Both servers, in the same state.
struct ServerPair {
    etcd: ComparedServer,
    axon: ComparedServer,
    now: u64,
    compacted: u64,
    /// How to repeat the current sequence.
    context: String,
}

impl ServerPair {
    async fn call(&mut self, user: &str, method: &str, request: &Value) {
        let (expected, found) = tokio::join!(
            self.etcd.call(user, method, request),
            self.axon.call(user, method, request)
        );
        self.compare(&found, &expected, format_args!("{user}: {method} {request}"));
        if let Some(revision) = number(&expected["header"]["revision"]) {
            self.now = revision;
            if method == "kv/compaction" {
                self.compacted = request["revision"].as_u64().unwrap();
            }
        }
    }

    #[track_caller]
    fn compare(&self, found: &Value, expected: &Value, what: fmt::Arguments<'_>) {
        if found != expected {
            let [found, expected] = [found, expected].map(Value::to_string);
            panic!("{}, {what}\naxon: {found:.3000}\netcd: {expected:.3000}", self.context);
        }
    }

    async fn sequence(&mut self, mut random: Random) {
        if let RequestScope::Large { keys, bytes } = random.scope {
            let put = |key: &usize| {
                let value = format!("{}.{}", key.reverse_bits(), ".".repeat(bytes));
                json!({"request_put": {"key": encoded(format!("l/{key}")), "value": encoded(value)}})
            };
            for keys in (0..keys).collect::<Vec<_>>().chunks((1_000_000 / bytes).min(128)) {
                self.call(
                    ROOT,
                    "kv/txn",
                    &json!({"success": keys.iter().map(put).collect::<Vec<_>>()}),
                )
                .await;
            }
        }
        let begin = self.now;
        for _ in 0..REQUESTS {
            let (user, method, request) = random.request(self.now);
            self.call(user, method, &request).await;
        }
        if let RequestScope::Large { .. } = random.scope {
            let all = json!({"key": encoded("l/"), "range_end": encoded("l0"), "prev_kv": true});
            self.call(ROOT, "kv/deleterange", &all).await;
            // Undefined: the order of so many equal key-values. The next sequence sorts them if it reads back this far.
            for _ in 0..REVISIONS_BACK_MAX {
                self.call(ROOT, "kv/put", &json!({"key": encoded("d")})).await;
            }
        }
        // Every watch ends with these events. The next one may start with them, and then gets no large revision again.
        self.call(ROOT, "kv/put", &json!({"key": encoded("d")})).await;
        self.call(ROOT, "kv/put", &json!({"key": encoded("d")})).await;
        let watch = random.watch(begin.max(self.compacted));
        let (mut expected, mut found) =
            tokio::join!(self.etcd.events(&watch, self.now), self.axon.events(&watch, self.now));

        // etcd starts a watch just before it records `prev_kv`, so on a busy machine its first
        // response can lack all previous values. The last event must have one, because it
        // overwrites a key.
        let last_event = expected.as_ref().ok().and_then(|events| events.last());
        if watch["prev_kv"] == true && last_event.is_some_and(|event| event["prev_kv"].is_null()) {
            expected = self.etcd.events(&watch, self.now).await;
        }

        // Differs: etcd before 3.5.16 loses the deletes of the compacted revision.
        let is_lost = |event: &Value| {
            event["type"] == "DELETE"
                && number(&event["kv"]["mod_revision"]) == Some(self.compacted)
        };
        if let (Ok(found), Ok(expected)) = (&mut found, &expected)
            && !expected.iter().any(is_lost)
        {
            found.retain(|event| !is_lost(event));
        }
        self.compare(&json!(found), &json!(expected), format_args!("watch {watch}"));
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn answers_are_those_of_etcd() {
    let number = |name: &str| env::var(name).ok().map(|number| number.parse::<u64>().unwrap());
    let sequences = number("AXON_ETCD_SEQUENCES").unwrap_or(SEQUENCES);
    let seeds = axon_testkit::seeds(sequences);
    let first = seeds.start;
    let directory = tempfile::tempdir().unwrap();
    let real = EtcdProcess::start().await;
    let own = start_axon(directory.path());
    let (etcd, axon) =
        tokio::join!(ComparedServer::prepare(real.address), ComparedServer::prepare(own.api));
    let mut comparison = ServerPair { etcd, axon, now: 1, compacted: 1, context: String::new() };
    for seed in seeds {
        comparison.context = format!("AXON_TEST_SEED={first}, sequence {seed}");
        comparison.sequence(Random::new(seed)).await;
    }
    println!("{sequences} sequences from seed {first}: no difference");
}
