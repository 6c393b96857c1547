//! `TestCluster` in other sizes than three, and its clients.

use axon_core::testing::TestCluster;
use axon_core::{Error, ErrorKind};
use axon_testkit::until;

fn voters(cluster: &TestCluster, number: usize) -> usize {
    cluster.replica(number).status().unwrap().voters.len()
}

#[tokio::test]
async fn it_has_any_number_of_replicas() {
    for count in [1, 2, 4, 5] {
        let cluster = TestCluster::start_replicas(count, |_| {}).await.unwrap();
        assert_eq!((cluster.numbers().len(), voters(&cluster, 0)), (count, count));

        cluster.store(0).put("k", "v").await.unwrap();
        cluster.crash(count - 1).await;
        cluster.restart(count - 1).await.unwrap();
        assert!(cluster.store(count - 1).get("k").await.unwrap().is_some());
    }

    let error = TestCluster::start_replicas(0, |_| {}).await.unwrap_err();
    assert!(matches!(error, Error::Config(_)), "{error}");
}

#[tokio::test]
async fn a_client_outlives_all_the_replicas_that_it_began_with() {
    let cluster = TestCluster::start_replicas(1, |_| {}).await.unwrap();
    let client = cluster.client();
    let view = client.typed::<usize>("").live().await.unwrap();
    client.typed::<usize>("").put("first", &0).await.unwrap();

    for number in 1..=3 {
        assert_eq!(cluster.add().await.unwrap(), number);
    }
    until("three replicas vote", async || (voters(&cluster, 1) == 3).then_some(())).await;
    cluster.remove(0).await.unwrap();
    assert_eq!(cluster.numbers(), [1, 2, 3]);
    assert_eq!(cluster.replica(0).readiness().unwrap_err().kind(), ErrorKind::Stopped);

    // A replica that has not heard of the removal yet counts three voters as well.
    let ids = [1, 2, 3].map(|number| cluster.replica(number).status().unwrap().node_id);
    for number in 1..=3 {
        until("the standby votes", async || {
            let status = cluster.replica(number).status().unwrap();
            let all_vote = ids.iter().all(|id| status.voters.contains(id));
            (all_vote && !status.joint).then_some(())
        })
        .await;
    }

    cluster.isolate(1);
    let written = client.typed::<usize>("").put("second", &1).await.unwrap();
    cluster.heal().await.unwrap();
    view.barrier(written.revision).await.unwrap();
    assert!(view.get("first").unwrap().is_some() && view.get("second").unwrap().is_some());
}
