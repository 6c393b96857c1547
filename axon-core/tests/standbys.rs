//! Replicas that start and stop beside a running cluster, in simulated time.

use axon_core::internals::storage::builtin::MemoryEngine;
use axon_core::internals::transport::memory::MemNetwork;
use axon_core::status::Severity;
use axon_core::{Builder, Cluster, ReadConsistency};
use axon_testkit::{DEADLINE, replicas, simulate};
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const STEP: Duration = Duration::from_millis(1);

/// Starts the only voter, and describes a standby for it.
async fn start_voter() -> (Cluster, Builder) {
    let network = MemNetwork::new();
    let voter = replicas::in_memory(&network, 1).voters(1).init().start().await.unwrap();
    voter.wait_ready(DEADLINE).await.unwrap();
    voter.store().put("k", "v").await.unwrap();
    (voter, replicas::in_memory(&network, 2).join(["n1"]))
}

#[test]
fn a_standby_can_take_a_vote_before_the_leader_has_pinged_it() {
    simulate(1, async {
        let (voter, standby) = start_voter().await;
        let standby = standby.start().await.unwrap();
        while voter.members().unwrap().len() < 2 {
            sleep(STEP).await;
        }

        voter.shutdown().await.unwrap();
        standby.store().put("k", "w").await.unwrap();
    });
}

#[test]
fn a_local_read_does_not_show_the_empty_state_of_a_joining_replica() {
    simulate(1, async {
        let (_voter, standby) = start_voter().await;
        let store = standby.start().await.unwrap().store();
        let local = store.with_consistency(ReadConsistency::Local);

        loop {
            match local.get("k").await {
                Ok(found) => return assert!(found.is_some()),
                Err(_) => sleep(STEP).await,
            }
        }
    });
}

#[test]
fn a_cluster_that_was_created_again_finds_the_running_one_and_takes_no_writes() {
    let dir = tempfile::tempdir().unwrap();
    simulate(1, async {
        let (_voter, second) = start_voter().await;
        let second = second.data_dir(dir.path()).configure(|config| config.in_memory = false);
        let second = second.listen("n2").storage(Arc::new(MemoryEngine::new()));
        second.clone().create_cluster().await.unwrap();

        let error = second.start().await.unwrap().store().put("k", "w").await.unwrap_err();
        assert!(error.to_string().contains("another one was found at n1"), "{error}");
    });
}

#[test]
#[ignore = "expensive"]
fn a_deploy_and_a_scale_down_raise_no_alert() {
    simulate(1, async {
        let network = MemNetwork::new();
        let first = replicas::start(3, |number| replicas::in_memory(&network, number)).await;
        let running = RefCell::new(VecDeque::from(first));
        let stop_oldest = async || {
            let oldest = running.borrow_mut().pop_front().unwrap();
            oldest.shutdown().await.unwrap();
        };

        let deploy = async {
            for number in 4..=8 {
                let builder = replicas::in_memory(&network, number);
                let replica = builder.join([format!("n{}", number - 1)]).start().await.unwrap();
                replica.wait_ready(DEADLINE).await.unwrap();
                running.borrow_mut().push_back(replica);

                if running.borrow().len() > 5 {
                    stop_oldest().await;
                }
            }
            tokio::join!(stop_oldest(), stop_oldest());

            // Some findings raise an alert only after five minutes.
            sleep(Duration::from_mins(axon_testkit::size(1, 6))).await;
        };

        tokio::select! {
            () = deploy => {}
            alert = first_alert(&running) => panic!("{alert}"),
        }
    });
}

/// Waits until a replica has had a finding for so long that its dashboard would send an alert.
async fn first_alert(running: &RefCell<VecDeque<Cluster>>) -> String {
    let mut found_since = BTreeMap::new();
    loop {
        let before = std::mem::take(&mut found_since);
        for replica in running.borrow().iter() {
            let observer = replica.status().unwrap().node_id;
            for finding in replica.health().unwrap().findings {
                let subject = (observer, finding.kind, finding.member);
                let since = before.get(&subject).copied().unwrap_or_else(Instant::now);
                let has_lasted = since.elapsed().as_secs() >= finding.alert_after_seconds;
                if has_lasted && finding.severity > Severity::Info {
                    return format!("{subject:?}: {}", finding.text);
                }
                found_since.insert(subject, since);
            }
        }
        sleep(Duration::from_millis(250)).await;
    }
}
