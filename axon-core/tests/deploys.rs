//! Deploys and scale-downs on a bad day, in simulated time. `sim/deploys.rs` combines these faults.

use axon_core::config::History;
use axon_core::internals::runtime::simulation;
use axon_core::internals::transport::memory::{Cut, MemNetwork};
use axon_core::settings::Change;
use axon_core::testing::FaultyDisk;
use axon_core::{Builder, Cluster, LogIndex, ReadConsistency};
use axon_testkit::{DEADLINE, replicas, simulate, until};
use futures_util::future::{join_all, try_join_all};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Starts a replica on the simulated node with its number, and waits until it is ready.
async fn start(number: u64, builder: Builder) -> Cluster {
    let replica = simulation::on_node(number, builder.start()).await.unwrap();
    replica.wait_ready(DEADLINE).await.unwrap();
    replica
}

/// Starts the replica `number`, which joins through the one before it.
async fn add(network: &MemNetwork, number: u64) -> Cluster {
    start(number, replicas::in_memory(network, number).join([format!("n{}", number - 1)])).await
}

/// Starts three voters and three standbys.
async fn start_six(network: &MemNetwork) -> Vec<Cluster> {
    let mut all = replicas::start(3, |number| replicas::in_memory(network, number)).await;
    for number in 4..=6 {
        all.push(add(network, number).await);
    }
    sleep(Duration::from_secs(1)).await;
    all
}

fn voters(replica: &Cluster) -> Vec<u64> {
    replica.status().unwrap().voters.iter().map(|id| id.0).collect()
}

async fn shut_down(replicas: &[Cluster]) {
    try_join_all(replicas.iter().map(Cluster::shutdown)).await.unwrap();
}

/// Writes once the pings of `replica` have shown that the quorum is back, which takes a moment.
async fn write_after_outage(replica: &Cluster) {
    until("a write succeeds", async || replica.store().put("k", "v").await.ok()).await;
}

#[test]
fn stopping_voters_wait_out_an_outage() {
    for cut in [Cut::Stall, Cut::Break] {
        simulate(1, async {
            let network = MemNetwork::new();
            let all = start_six(&network).await;

            (1..=6).for_each(|number| network.isolate(&format!("n{number}"), Some(cut)));
            let outage = async {
                sleep(Duration::from_secs(10)).await;
                network.heal();
            };
            tokio::join!(shut_down(&all[..3]), outage);
            assert_eq!(voters(&all[3]), [4, 5, 6]);
            write_after_outage(&all[3]).await;
        });
    }
}

#[test]
fn a_stopping_voter_waits_for_a_standby_that_it_has_not_pinged_yet() {
    simulate(1, async {
        let network = MemNetwork::new();
        let old = start(1, replicas::in_memory(&network, 1).init()).await;
        let new = add(&network, 2).await;

        network.isolate("n2", Some(Cut::Break));
        let outage = async {
            sleep(Duration::from_secs(5)).await;
            network.heal();
        };
        tokio::join!(shut_down(std::slice::from_ref(&old)), outage);
        write_after_outage(&new).await;
    });
}

#[test]
fn a_stopping_voter_waits_for_slow_syncs() {
    simulate(1, async {
        let all = start_six(&MemNetwork::new()).await;
        (1..=6).for_each(|number| simulation::slow_syncs(number, Duration::from_millis(700)));

        shut_down(&all[..3]).await;
        assert_eq!(voters(&all[3]), [4, 5, 6]);
    });
}

#[test]
#[ignore = "expensive"]
fn a_shutdown_fails_if_the_vote_stays_despite_a_standby() {
    for seconds_before in [0, 15, 60] {
        simulate(1, async {
            let network = MemNetwork::new();
            let all = start_six(&network).await;
            network.isolate("n2", Some(Cut::Stall));
            sleep(Duration::from_secs(seconds_before)).await;

            let error = all[1].shutdown_within(Duration::from_secs(25)).await.unwrap_err();
            assert!(error.to_string().contains("is still a voter"), "{error}");
        });
    }
}

#[test]
fn a_cluster_that_stops_as_a_whole_waits_for_nobody() {
    simulate(1, async {
        let all = start_six(&MemNetwork::new()).await;

        let begun = Instant::now();
        shut_down(&all).await;
        assert!(begun.elapsed() < Duration::from_secs(2), "{:?}", begun.elapsed());
    });
}

#[test]
fn a_replacement_that_starts_after_the_shutdown_gets_the_vote_at_once() {
    for stopped in 0..2 {
        simulate(1, async {
            let network = MemNetwork::new();
            let all = replicas::start(3, |number| replicas::in_memory(&network, number)).await;
            all[stopped].shutdown().await.unwrap();

            let replacement = add(&network, 4).await;
            sleep(Duration::from_secs(2)).await;
            assert!(voters(&replacement).contains(&4));
        });
    }
}

#[test]
#[ignore = "expensive"]
fn a_single_process_is_deployed_without_a_setting() {
    simulate(1, async {
        let network = MemNetwork::new();
        let mut old = start(1, replicas::in_memory(&network, 1).init()).await;

        for number in 2..=4 {
            let new = add(&network, number).await;
            sleep(Duration::from_mins(1)).await;
            assert_eq!(voters(&new), [number - 1]);

            old.shutdown().await.unwrap();
            new.store().put("k", "v").await.unwrap();
            old = new;
        }

        // Two deploys overlap.
        let [passing, new] = [add(&network, 5).await, add(&network, 6).await];
        sleep(Duration::from_secs(20)).await;
        old.shutdown().await.unwrap();
        passing.shutdown().await.unwrap();
        new.store().put("k", "v").await.unwrap();

        let _others = [add(&network, 7).await, add(&network, 8).await];
        until("three voters", async || (voters(&new) == [6, 7, 8]).then_some(())).await;
    });
}

#[test]
fn the_third_process_of_a_new_cluster_is_ready_once_it_votes() {
    simulate(1, async {
        let network = MemNetwork::new();
        let _first = start(1, replicas::in_memory(&network, 1).init()).await;
        let _second = add(&network, 2).await;
        sleep(Duration::from_secs(1)).await;

        assert_eq!(voters(&add(&network, 3).await), [1, 2, 3]);
    });
}

#[test]
#[ignore = "expensive"]
fn a_new_number_of_voters_takes_effect_once_all_members_have_it() {
    simulate(1, async {
        let network = MemNetwork::new();
        let old = start(1, replicas::in_memory(&network, 1).voters(1).init()).await;

        let mut new = Vec::new();
        for number in 2..=4 {
            let builder = replicas::in_memory(&network, number).voters(3).join(["n1"]);
            new.push(start(number, builder).await);
        }
        sleep(Duration::from_mins(1)).await;
        assert_eq!(voters(&old), [1], "half a rollout changes nothing");
        assert!(old.health().unwrap().finding("membership_differs").is_some());

        old.shutdown().await.unwrap();
        until("three voters", async || (voters(&new[0]) == [2, 3, 4]).then_some(())).await;

        // An operator's change is not undone.
        new[0].change_settings([Change::Voters(2)]).await.unwrap();
        sleep(Duration::from_mins(1)).await;
        assert_eq!(voters(&new[0]).len(), 2);

        // A release without a number returns to the default.
        let plain = [add(&network, 5).await, add(&network, 6).await, add(&network, 7).await];
        shut_down(&new).await;
        until("three voters", async || (voters(&plain[0]) == [5, 6, 7]).then_some(())).await;
    });
}

#[test]
fn a_scale_down_may_follow_the_deploy_of_fewer_voters_at_once() {
    simulate(1, async {
        let network = MemNetwork::new();
        let old = replicas::start(3, |number| replicas::in_memory(&network, number)).await;
        sleep(Duration::from_secs(1)).await;

        let mut new = Vec::new();
        for number in 4..=6 {
            let builder = replicas::in_memory(&network, number).voters(1).join(["n3"]);
            new.push(start(number, builder).await);
        }
        shut_down(&old).await;

        shut_down(&new[..2]).await;
        new[2].store().put("k", "v").await.unwrap();
    });
}

#[test]
#[ignore = "expensive"]
fn a_dead_voter_does_not_keep_the_number_of_voters_from_falling() {
    simulate(1, async {
        let network = MemNetwork::new();
        let root = tempfile::tempdir().unwrap();
        let disks: Vec<_> = (0..5).map(|_| FaultyDisk::new()).collect();
        let describe = |number: u64| {
            crate::disk_space::describe(root.path(), &network, number, &disks[number as usize - 1])
        };
        let mut all = replicas::start(5, |number| describe(number).voters(5)).await;
        sleep(Duration::from_secs(5)).await;

        all.pop().unwrap().kill().await;
        for number in 1..=4 {
            all[number as usize - 1].shutdown().await.unwrap();
            all[number as usize - 1] = start(number, describe(number).voters(3)).await;
        }
        sleep(Duration::from_mins(1)).await;
        assert_eq!(voters(&all[0]).len(), 3);
        assert!(!voters(&all[0]).contains(&5));
    });
}

#[test]
fn the_last_vote_stays_on_the_first_listed_member() {
    simulate(1, async {
        let network = MemNetwork::new();
        let starting = (1..=3).map(|number| {
            let builder = replicas::in_memory(&network, number).advertise(format!("n{number}"));
            start(number, builder.members(["n1", "n2", "n3"]))
        });
        let all = join_all(starting).await;
        replicas::until_all_vote(&all).await;
        all[0].transfer_leadership(Some(all[2].status().unwrap().node_id)).await.unwrap();

        all[0].change_settings([Change::Voters(1)]).await.unwrap();
        until("one voter", async || (voters(&all[0]).len() == 1).then_some(())).await;
        assert_eq!(voters(&all[0]), [1]);
    });
}

#[test]
fn silent_addresses_delay_a_join_only_briefly() {
    simulate(1, async {
        let network = MemNetwork::new();
        let _first = start(1, replicas::in_memory(&network, 1).init()).await;
        let joining = replicas::in_memory(&network, 2);

        let mut seeds: Vec<_> = (1..=5).map(|number| format!("vanished{number}")).collect();
        for seed in &seeds {
            network.cut("n2", seed, Some(Cut::Stall));
        }
        seeds.push("n1".into());

        let begun = Instant::now();
        start(2, joining.join(seeds)).await;
        assert!(begun.elapsed() < Duration::from_secs(3), "{:?}", begun.elapsed());
    });
}

#[test]
fn a_small_state_keeps_a_short_log() {
    simulate(1, async {
        let builder = replicas::in_memory(&MemNetwork::new(), 1).init();
        let replica =
            start(1, builder.configure(|config| config.history = History::LatestOnly)).await;

        // 16 MiB, of which a quarter is retained.
        for _ in 0..256 {
            replica.store().put("k", vec![7; 64 << 10]).await.unwrap();
        }
        sleep(Duration::from_mins(1)).await;
        assert!(replica.status().unwrap().purged_index > LogIndex(160));
    });
}

#[test]
fn calls_that_need_no_leader_wait_while_the_replica_joins() {
    simulate(1, async {
        let network = MemNetwork::new();
        let first = start(1, replicas::in_memory(&network, 1).init()).await;
        first.store().put("limits/login", "7").await.unwrap();

        let joining = replicas::in_memory(&network, 2).join(["n1"]).start().await.unwrap();
        let local = joining.store().with_consistency(ReadConsistency::Local);
        let limits = local.typed::<u32>("limits/");

        let (view, backup) = tokio::join!(limits.live(), joining.local_backup());
        assert_eq!(*view.unwrap().get("login").unwrap().unwrap(), 7);
        backup.unwrap();
    });
}

#[test]
fn a_local_view_waits_for_a_join_that_outlasts_the_timeout() {
    simulate(1, async {
        let network = MemNetwork::new();
        let joining = replicas::in_memory(&network, 2).join(["n1"]).start().await.unwrap();
        let local = joining.store().with_consistency(ReadConsistency::Local);
        let limits = local.typed::<u32>("limits/");

        let start_late = async {
            sleep(Duration::from_mins(1)).await;
            start(1, replicas::in_memory(&network, 1).init()).await
        };
        let (view, _first) = tokio::join!(limits.live(), start_late);
        view.unwrap();
    });
}
