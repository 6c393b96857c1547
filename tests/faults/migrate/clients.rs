//! The clients that must not notice a migration: writers and a watcher of Kubernetes, and a lock
//! and a watch of `etcdctl`.

use super::stores::{APP, OperatorShell};
use crate::kubernetes::Kubernetes;
use axon_testkit::harness::http::Call;
use axon_testkit::harness::process::Process;
use axon_testkit::harness::{Check, WAIT_MAX};
use axon_testkit::{ensure, try_until};
use futures_util::future::join_all;
use http_body_util::BodyExt;
use hyper::Method;
use serde_json::{Value, json};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

const WRITERS: usize = 4;
/// The pause of each writer between two objects. It keeps the load below what `axon migrate back`
/// can replay on two cores: each round costs etcd five writes, because an event with a short time
/// to live gets a lease of its own.
const WRITE_PAUSE: Duration = Duration::from_millis(150);
/// How long the watch may take to deliver what is written already.
const DELIVERY_MAX: Duration = Duration::from_secs(30);

/// What the clients of Kubernetes have seen.
#[derive(Default)]
pub struct KubernetesLoad {
    /// The names of the config maps that were created, and when that was acknowledged.
    created: RefCell<Vec<(String, Instant)>>,
    watched: RefCell<BTreeSet<String>>,
}

impl KubernetesLoad {
    /// Writes and watches. Returns only if the watch ends, or repeats or reorders an event.
    pub async fn run(&self, kubernetes: &Kubernetes) -> Check {
        let writers = join_all((0..WRITERS).map(|writer| self.write(kubernetes, writer)));
        tokio::select! {
            result = self.watch(kubernetes) => result,
            _ = writers => Ok(()),
        }
    }

    /// Creates config maps, and events, which have leases. A write may fail during a switch.
    async fn write(&self, kubernetes: &Kubernetes, writer: usize) {
        for number in 0.. {
            let name = format!("load-{writer}-{number}");
            let metadata = json!({"name": name, "labels": {"test": "load"}});

            let path = "/api/v1/namespaces/default/configmaps";
            if kubernetes.create(path, &json!({ "metadata": metadata })).await.is_ok() {
                self.created.borrow_mut().push((name, Instant::now()));
            }

            let event = json!({"metadata": metadata, "involvedObject": {"namespace": "default"}});
            let _ = kubernetes.create("/api/v1/namespaces/default/events", &event).await;
            tokio::time::sleep(WRITE_PAUSE).await;
        }
    }

    /// Follows the config maps in one request, which the API server ends if it has to list again.
    async fn watch(&self, kubernetes: &Kubernetes) -> Check {
        let path = "/api/v1/namespaces/default/configmaps?watch=1&labelSelector=test%3Dload";
        let answer = kubernetes.http.open(kubernetes.address, Call::new(Method::GET, path)).await?;
        let mut body = answer.into_body();
        let mut unread = Vec::new();

        while let Some(Ok(frame)) = body.frame().await {
            unread.extend(frame.into_data().unwrap_or_default());

            while let Some(end) = unread.iter().position(|byte| *byte == b'\n') {
                let line: Vec<_> = unread.drain(..=end).collect();
                let event: Value =
                    serde_json::from_slice(&line).map_err(|error| error.to_string())?;
                ensure!(event["type"] == "ADDED", "the watch of Kubernetes has sent {event}");

                let name = event["object"]["metadata"]["name"].as_str().unwrap_or_default();
                ensure!(self.watched.borrow_mut().insert(name.into()), "{name} was sent twice");
            }
        }
        Err("the watch of Kubernetes has ended".into())
    }

    /// Returns the longest time since `start` in which no write was acknowledged.
    pub fn longest_pause(&self, start: Instant) -> Duration {
        let created = self.created.borrow();
        let times: Vec<_> = created.iter().map(|(_, at)| *at).chain([Instant::now()]).collect();

        let recent = times.windows(2).filter(|pair| pair[1] >= start);
        recent.map(|pair| pair[1] - pair[0]).max().unwrap_or(Duration::MAX)
    }

    /// Checks that the watch gets all that is acknowledged now. Returns how much that is.
    pub async fn check(&self) -> Check<usize> {
        let created = self.created.borrow().clone();

        try_until("the watch of Kubernetes is complete", DELIVERY_MAX, async || {
            let watched = self.watched.borrow();
            match created.iter().find(|(name, _)| !watched.contains(name)) {
                Some((name, _)) => Err(format!("{name} is missing")),
                None => Ok(Some(created.len())),
            }
        })
        .await
    }
}

/// Clients of etcd's API that sign in with a password.
pub struct Etcdctl {
    holder: Process,
    /// The key of the held lock, which goes with its lease.
    lock_key: String,
    watcher: Process,
}

impl Etcdctl {
    pub async fn start(shell: &OperatorShell, address: SocketAddr) -> Check<Self> {
        let etcdctl =
            format!("export ETCDCTL_ENDPOINTS=https://{address}; exec etcdctl --user {APP}");

        let holder = shell.start("holder", &format!("{etcdctl} lock lock/held --ttl 8"))?;
        let lock_key = try_until("the lock is held", WAIT_MAX, async || {
            holder.check_running()?;
            Ok(holder.output().lines().find(|line| line.starts_with("lock/held/")).map(Into::into))
        })
        .await?;

        let watcher = shell.start("watcher", &format!("{etcdctl} watch '' --prefix -w json"))?;
        Ok(Self { holder, lock_key, watcher })
    }

    /// Checks that the lock was never lost, and that the watch has had each revision once, at least
    /// up to `revision`. Returns the number of its revisions.
    pub async fn check(&self, shell: &OperatorShell, revision: u64) -> Check<usize> {
        let revisions = try_until("the watch is complete", DELIVERY_MAX, async || {
            self.watcher.check_running()?;
            let revisions = self.watched_revisions();
            Ok((revisions.last() >= Some(&revision)).then_some(revisions))
        })
        .await?;

        if let Some([first, second]) = revisions.windows(2).find(|pair| pair[1] != pair[0] + 1) {
            return Err(format!("the watch had revision {second} after {first}"));
        }

        self.holder.check_running()?;
        let found = shell.run(&format!("etcdctl get {} --keys-only", self.lock_key)).await?;
        ensure!(found.trim() == self.lock_key, "the lock was lost");
        Ok(revisions.len())
    }

    fn watched_revisions(&self) -> Vec<u64> {
        let mut revisions = Vec::new();

        for line in self.watcher.output().lines() {
            // Its log is in the same file, and the last line may be incomplete.
            let Ok(response) = serde_json::from_str::<Value>(line) else { continue };
            let events = response["Events"].as_array().into_iter().flatten();

            // No revision spans two responses.
            let mut of_response: Vec<_> =
                events.filter_map(|event| event["kv"]["mod_revision"].as_u64()).collect();
            of_response.dedup();
            revisions.extend(of_response);
        }
        revisions
    }
}
