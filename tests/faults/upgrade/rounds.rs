//! Sends the requests in `round.txt` and checks their results, while a user holds a lock.

use crate::limits::{noise, text};
use axon_testkit::harness::cluster::Cluster;
use axon_testkit::harness::http::{Answer, Call, HttpPool};
use axon_testkit::harness::{Check, WAIT_MAX, v1};
use axon_testkit::{ensure, try_until};
use hyper::Method;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use std::cell::RefCell;
use std::net::SocketAddr;

const SCRIPT: &str = include_str!("round.txt");
const LARGE_BYTES: usize = 128 << 10;
/// The lock that is held during the whole test.
const LOCK_PATH: &str = "/v1/locks/app/held";

pub struct Rounds {
    nodes: Vec<SocketAddr>,
    root: HttpPool,
    app: HttpPool,
    /// The fencing token and the lease of the lock at [`LOCK_PATH`].
    lock: Value,
    large: String,
    count: u64,
    /// Selects the lines of the script.
    pub cluster_version: u64,
    /// Chooses the node that receives each request first.
    rng: RefCell<StdRng>,
}

/// The first response to a request that did not ask for a retry.
struct FinalAnswer {
    answer: Answer,
    was_retried: bool,
}

/// Returns the lines of `script` that apply to `cluster_version`.
pub fn lines_at(script: &str, cluster_version: u64) -> Vec<&str> {
    let mut lines = Vec::new();
    for line in script.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match line.strip_prefix('v').and_then(|rest| rest.split_once(' ')) {
            None => lines.push(line),
            Some((versions, rest)) => {
                let applies =
                    versions.split(',').any(|version| version == cluster_version.to_string());
                lines.extend(applies.then_some(rest));
            }
        }
    }
    lines
}

impl Rounds {
    /// Creates the users, and acquires the lock.
    pub async fn prepare(cluster: &Cluster, cluster_version: u64, seed: u64) -> Check<Self> {
        let mut rounds = Self {
            nodes: cluster.addresses(),
            root: cluster.http.clone(),
            app: HttpPool::default(),
            lock: Value::Null,
            large: String::from_utf8_lossy(&noise(LARGE_BYTES)).into_owned(),
            count: 0,
            cluster_version,
            rng: RefCell::new(StdRng::seed_from_u64(seed)),
        };

        rounds.add_user("admin", &json!([{"allow": "admin"}])).await?;
        let permissions = ["read", "write"].map(|kind| json!({"allow": kind, "prefix": "app/"}));
        rounds.app.token = Some(rounds.add_user("app", &json!(permissions)).await?);

        let lock = Call::json(Method::POST, LOCK_PATH, &json!({"ttl": 86_400}));
        rounds.lock = rounds.app.retry(&rounds.nodes, 0, &lock, "held").await?.try_json()?;
        Ok(rounds)
    }

    /// Creates a user, and returns a token for that user.
    async fn add_user(&self, name: &str, permissions: &Value) -> Check<String> {
        let role = json!({"permissions": permissions});
        self.send(&Call::json(Method::PUT, &format!("/v1/roles/{name}"), &role)).await?;
        let user = json!({"password": "correct horse battery", "roles": [name]});
        self.send(&Call::json(Method::PUT, &format!("/v1/users/{name}"), &user)).await?;

        let issue = Call::json(Method::POST, "/v1/tokens", &json!({"user": name, "name": "job"}));
        let FinalAnswer { mut answer, was_retried } =
            self.until_answered(&self.root, &issue).await?;

        // An attempt that timed out may have created the token, whose secret is then lost.
        if was_retried && answer.code() == "already_exists" {
            let rotate = json!({"user": name, "name": "job", "rotate": true});
            answer = self.send(&Call::json(Method::POST, "/v1/tokens", &rotate)).await?;
        }
        ensure!(answer.is_success(), "creating a token: {}", answer.brief());

        let issued = answer.try_json()?;
        Ok(issued["token"].as_str().ok_or("no token was issued")?.to_owned())
    }

    /// Returns the number of rounds so far.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// Sends one round. A node may be down or restarting meanwhile.
    pub async fn send_round(&mut self) -> Check {
        self.count += 1;
        let round = self.count;

        let mut token = 0;
        for line in lines_at(SCRIPT, self.cluster_version) {
            let line = line.replace("$N", &round.to_string()).replace("$TOKEN", &token.to_string());
            let body = self.send_line(&line).await.map_err(|error| format!("`{line}`: {error}"))?;
            token = body["token"].as_u64().unwrap_or(token);
        }

        // The other build may have stored the idempotency key of the previous round.
        if round > 1 {
            self.add_to_total(round - 1).await?;
        }
        self.add_to_total(round).await?;

        self.check_keys(round).await?;
        self.renew_lock().await
    }

    /// Sends the request in a line of the script, checks the response, and returns its body.
    async fn send_line(&self, line: &str) -> Check<Value> {
        let (request, expected) = line.split_once(" -> ").ok_or("the line has no result")?;
        let (code, part) = expected.split_once(' ').unwrap_or((expected, ""));
        let words: Vec<&str> = request.split_whitespace().collect();
        let [sender, key, method, path, body @ ..] = words.as_slice() else {
            return Err("the request is incomplete".into());
        };

        let method = Method::from_bytes(method.as_bytes()).map_err(text)?;
        let mut call = Call::json(method, path, &body.join(" ").replace("$LARGE", &self.large));
        let has_key = *key != "-";
        if has_key {
            call = call.header("idempotency-key", format!("{key}-{}", self.count));
        }
        let http = if *sender == "root" { &self.root } else { &self.app };
        let FinalAnswer { answer, was_retried } = self.until_answered(http, &call).await?;

        let found = if answer.is_success() { "ok".to_owned() } else { answer.code() };
        let is_expected = found == code && answer.text().contains(part);

        // Revoking and unlocking take no idempotency key, so a retry may find nothing left to do.
        let is_gone = matches!(found.as_str(), "lease_not_found" | "not_held");
        let was_already_done = was_retried && !has_key && is_gone;
        ensure!(is_expected || was_already_done, "the response is {}", answer.brief());
        answer.try_json()
    }

    /// Counts `round` in a counter. Repeating this must return the original sum.
    async fn add_to_total(&self, round: u64) -> Check {
        let add = Call::new(Method::POST, "/v1/add/app/total?amount=1");
        let added = self.app.retry(&self.nodes, 0, &add, &format!("total-{round}")).await?;
        ensure!(added.try_json()?["value"] == round, "add {round} returned {}", added.brief());
        Ok(())
    }

    /// Checks that `round` has left exactly the keys and values that it should.
    async fn check_keys(&self, round: u64) -> Check {
        let expected = [
            ("counter", "7"),
            ("else", "taken"),
            ("large", self.large.as_str()),
            ("quota/1", "fits"),
            ("text", "two"),
        ];
        let items = self.list(&format!("app/{round}/")).await?;
        ensure!(items.len() == expected.len(), "round {round} has left {} keys", items.len());

        for (item, (name, value)) in items.iter().zip(expected) {
            let key = format!("app/{round}/{name}");
            ensure!(item["key"] == key && item["value"] == value, "{key} is missing or wrong");
        }
        Ok(())
    }

    /// Checks that the writes of all rounds are still there.
    pub async fn check_all(&self) -> Check {
        for round in 1..=self.count {
            self.check_keys(round).await?;
        }
        Ok(())
    }

    /// Keeps the lock alive. An unchanged fencing token proves that the lock was never lost.
    async fn renew_lock(&self) -> Check {
        let lock = self.send(&Call::new(Method::GET, LOCK_PATH)).await?.try_json()?;
        ensure!(lock["holder"]["token"] == self.lock["token"], "the lock was lost: {lock}");

        let lease = self.lock["lease"].as_str().ok_or("the lock has no lease")?;
        self.send(&Call::new(Method::POST, format!("/v1/leases/{lease}/keepalive"))).await?;
        Ok(())
    }

    /// Puts one key with a short TTL, and one with a short lease.
    pub async fn put_expiring_keys(&self) -> Check {
        self.send(&Call::new(Method::PUT, "/v1/kv/expiring/ttl?ttl=1")).await?;

        // On a busy machine, the lease may expire before the key is attached.
        let grant = Call::json(Method::POST, "/v1/leases", &json!({"ttl": 2}));
        try_until("a key is attached to a short lease", WAIT_MAX, async || {
            let granted = self.send(&grant).await?.try_json()?;
            let lease = granted["id"].as_str().ok_or("the lease has no id")?;
            let path = format!("{}?lease={lease}", v1::kv_path("expiring/lease"));
            self.send(&Call::new(Method::PUT, path)).await?;
            Ok(Some(()))
        })
        .await
    }

    pub async fn until_keys_expire(&self) -> Check {
        try_until("the keys have expired", WAIT_MAX, async || {
            Ok(self.list("expiring/").await?.is_empty().then_some(()))
        })
        .await
    }

    pub async fn compact(&self, revision: u64) -> Check {
        let call = Call::new(Method::POST, format!("/v1/compact?revision={revision}"));
        let FinalAnswer { answer, was_retried } = self.until_answered(&self.root, &call).await?;
        let was_already_done = was_retried && answer.code() == "compacted";
        ensure!(answer.is_success() || was_already_done, "compacting: {}", answer.brief());
        Ok(())
    }

    async fn list(&self, prefix: &str) -> Check<Vec<Value>> {
        let page = self.send(&Call::new(Method::GET, format!("/v1/kv?prefix={prefix}"))).await?;
        serde_json::from_value(page.try_json()?["items"].take()).map_err(text)
    }

    /// Sends a request with full access. The request must succeed.
    pub async fn send(&self, call: &Call) -> Check<Answer> {
        let answer = self.until_answered(&self.root, call).await?.answer;
        ensure!(answer.is_success(), "{} {}: {}", call.method, call.path, answer.brief());
        Ok(answer)
    }

    /// Tries one node after another, starting with a random one, until the request is decided.
    async fn until_answered(&self, http: &HttpPool, call: &Call) -> Check<FinalAnswer> {
        let first = self.rng.borrow_mut().random_range(0..self.nodes.len());
        let mut attempts: usize = 0;
        try_until(&format!("{} {} is answered", call.method, call.path), WAIT_MAX, async || {
            let node = self.nodes[(first + attempts) % self.nodes.len()];
            attempts += 1;

            let answer = http.send(node, call.clone()).await?;
            ensure!(!matches!(answer.status, 429 | 503 | 504), "{}", answer.brief());
            Ok(Some(FinalAnswer { answer, was_retried: attempts > 1 }))
        })
        .await
    }
}
