//! `axon migrate switch` while Axon takes writes faster than the way back can replay them.

use crate::migrate::{TestStores, expect_end};
use axon_testkit::gateway::encoded;
use futures_util::future::try_join_all;
use serde_json::json;
use std::time::Duration;

/// The switch tries for a minute.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_switch_refuses_while_the_mirror_cannot_keep_up() {
    /// More than etcd takes in half a second, one after the other.
    const LAG_REVISIONS: u64 = 3_000;

    let stores = TestStores::start(&[]).await;
    let store = stores.store();
    stores.put("first", "1").await;
    stores.switch().await;
    let _back = stores.follow("back").await;

    let keep_ahead = async || {
        let answer = stores.call("kv/range", json!({ "key": encoded("first") })).await;
        let mirrored: u64 = answer["header"]["revision"].as_str().unwrap().parse().unwrap();
        let revision = store.put("busy", "1").await.unwrap().revision.0;

        let missing = (mirrored + LAG_REVISIONS).saturating_sub(revision);
        try_join_all((0..missing).map(|_| store.put("busy", "1"))).await.unwrap();
    };
    keep_ahead().await;

    let switch = stores.shell.start(&stores.line("switch --back --stop-clients 'touch stopped'"));
    let writer = async {
        loop {
            keep_ahead().await;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let refused = async {
        // The shell does not wait that long by itself.
        tokio::time::sleep(Duration::from_mins(1)).await;
        expect_end(switch, 4, "cannot keep up with Axon").await;
    };
    tokio::select! {
        () = refused => {}
        () = writer => {}
    }

    stores.shell.expect("test ! -e stopped", 0, "").await;
    store.put("still accepted", "1").await.unwrap();
}
