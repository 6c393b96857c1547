//! The slow log and the metrics name the cause of a slow put. Time is simulated.

use axon_core::access::Authorization;
use axon_core::internals::runtime::simulation;
use axon_core::internals::transport::memory::{Cut, Faults, MemNetwork};
use axon_core::serve::{AdvisoryLock, Write, WriteRequest};
use axon_core::status::WritePhase;
use axon_core::testing::FaultyDisk;
use axon_core::{Cluster, KeyRange};
use axon_testkit::{DEADLINE, replicas, simulate};
use futures_util::future::try_join_all;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const LEADER: usize = 0;
const FOLLOWER: usize = 1;
const SLOW_REQUEST: Duration = Duration::from_millis(200);

/// Makes puts on the replica `writer` slow, by bringing about `cause`.
async fn slow_down(cause: WritePhase, cluster: &[Cluster], writer: usize, network: &MemNetwork) {
    let delay = SLOW_REQUEST * 3 / 2;
    let members = cluster[LEADER].members().unwrap();
    let address = |index: usize| members[index].member.peer_address.clone();
    let slow_syncs = |nodes: &[_], time| {
        for node in nodes {
            simulation::slow_syncs(*node, time);
        }
    };

    match cause {
        WritePhase::Sync => slow_syncs(&[1, 2, 3], delay),
        WritePhase::Quorum => slow_syncs(&[2, 3], delay),
        WritePhase::Leader => {
            network.isolate(&address(LEADER), Some(Cut::Stall));

            // Followers that reach each other would replace the leader before the put is slow.
            let network = network.clone();
            let one = address(FOLLOWER);
            let other = address(2);
            network.cut(&one, &other, Some(Cut::Stall));
            tokio::spawn(async move {
                sleep(delay).await;
                network.cut(&one, &other, None);
            });
        }
        WritePhase::Forward => {
            let faults = Faults { delay_min: delay, delay_max: delay, ..Faults::default() };
            network.set_faults(&address(FOLLOWER), &address(LEADER), faults);
        }
        WritePhase::AdvisoryLock => {
            let lock = AdvisoryLock { id: 1, ranges: vec![KeyRange::key("k")], millis: 1_000 };
            let request = WriteRequest {
                write: Write::AdvisoryLock(lock),
                user: None,
                address: None,
                idempotency_key: None,
                id: None,
                lock_id: None,
                service_version: None,
                is_lenient: false,
                timeout: DEADLINE,
            };
            cluster[writer].write(request, Authorization::TRUSTED).await.unwrap();
        }
        WritePhase::Admission => {
            slow_syncs(&[1, 2, 3], delay / 10);

            // However many writes the service makes at once, none is rejected.
            let store = cluster[writer].store().as_user("ada");
            let puts = (0..16_000).map(|_| store.put("k", "v").into_future());
            try_join_all(puts).await.unwrap();
        }
        other => panic!("cannot bring about {other:?}"),
    }
}

/// Makes a put that is slow because of `cause`, and gives up on it after `wait_max`. Checks what
/// the slow log and the metrics say.
fn check(cause: WritePhase, writer: usize, wait_max: Duration) {
    crate::capture_log();
    let root = tempfile::tempdir().unwrap();
    let log_path = root.path().join("log");
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter("axon_slow=warn")
        .with_ansi(false)
        .with_writer(std::fs::File::create(&log_path).unwrap());
    let _subscriber = tracing::subscriber::set_default(subscriber.finish());

    simulate(1, async {
        let network = MemNetwork::new();
        let describe = |number| {
            crate::disk_space::describe(root.path(), &network, number, &FaultyDisk::new())
                .configure(|config| config.slow_request = SLOW_REQUEST)
        };
        let cluster = replicas::start(3, describe).await;
        let store = cluster[writer].store();
        store.put("k", "v").await.unwrap();
        assert_eq!(std::fs::read_to_string(&log_path).unwrap(), "");

        // One replica may still be syncing, and would add the next put to that fast sync.
        sleep(SLOW_REQUEST).await;
        slow_down(cause, &cluster, writer, &network).await;
        let _ = timeout(wait_max, store.put("k", "v")).await;
        sleep(Duration::from_secs(6)).await;

        let log = std::fs::read_to_string(&log_path).unwrap();
        let expected = format!("cause={:?}", cause.as_str());
        assert!((1..=20).contains(&log.lines().count()), "{cause:?}: {log}");
        assert!(log.lines().all(|line| line.contains(&expected)), "{cause:?}: {log}");

        let phases = cluster[writer].metrics().write_phases;
        let (longest, _) = phases.histograms().max_by_key(|(_, micros)| micros.sum()).unwrap();
        assert_eq!(longest, cause);
    });
}

#[test]
#[ignore = "expensive"]
fn the_slow_log_names_the_cause() {
    for (cause, writer) in [
        (WritePhase::AdvisoryLock, LEADER),
        (WritePhase::Admission, LEADER),
        (WritePhase::Leader, FOLLOWER),
        (WritePhase::Forward, FOLLOWER),
        (WritePhase::Sync, LEADER),
        (WritePhase::Sync, FOLLOWER),
        (WritePhase::Quorum, LEADER),
        (WritePhase::Quorum, FOLLOWER),
    ] {
        check(cause, writer, DEADLINE);
    }
}

#[test]
fn a_write_is_logged_although_its_caller_has_given_up() {
    check(WritePhase::Sync, FOLLOWER, Duration::from_millis(10));
}
