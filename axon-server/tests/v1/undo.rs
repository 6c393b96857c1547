//! Tests the times of revisions, and undo.

use axon_testkit::server::Server;
use serde_json::json;

#[tokio::test]
async fn histories_watches_and_revisions_have_the_same_time() {
    let server = Server::start().await;
    server.call("PUT", "/v1/kv/a", "1").await;
    let get = async |path: &str| server.call("GET", path, "").await.json();
    let time = get("/v1/history/a").await["versions"][0]["time"].as_u64().unwrap();
    for query in [format!("?time={time}"), "?revision=2".into(), String::new()] {
        assert_eq!(
            get(&format!("/v1/revision{query}")).await,
            json!({"revision": 2, "time": time})
        );
    }
    for early in
        ["2001-01-01T00:00:00Z", "2001-01-01T00:00:00%2B05:30", "1970-01-01T00:00:00%2B01:00"]
    {
        assert_eq!(
            get(&format!("/v1/revision?time={early}")).await,
            json!({"revision": 1, "time": null})
        );
    }
    let (_, mut events) = server.client().open("/v1/watch?from=2&time=true", &[]).await;
    assert_eq!(events.skip_progress().await.data["time"], time);
}

#[tokio::test]
async fn an_undo_applies_what_was_planned() {
    let server = Server::start().await;
    for key in ["a", "b"] {
        server.call("PUT", &format!("/v1/kv/{key}"), "1").await;
    }
    let plan = server.call("GET", "/v1/undo?since=0", "").await.json();
    assert_eq!((&plan["revision"], &plan["restore_count"]), (&json!(3), &json!(2)));
    server.call("PUT", "/v1/kv/b", "2").await;
    for invalid in ["", "?since=0", "?since=yesterday&until=3", "?since=1800000000&until=3"] {
        server
            .call("POST", &format!("/v1/undo{invalid}"), "")
            .await
            .assert_problem(400, "bad_request");
    }
    let done = json!({
        "revision": 5, "restore_count": 1, "delete_count": 1, "skipped_count": 1,
        "remaining_count": 0,
        "restore": [{"key": "a", "to": 1, "deletes": true, "bytes": 1, "group": 0}],
        "skipped": [{"key": "b", "reason": "changed", "mod_revision": 4}],
    });
    assert_eq!(server.call("POST", "/v1/undo?since=0&until=3", "").await.json(), done);
}

#[tokio::test]
async fn a_large_undo_is_applied_in_steps() {
    let server = Server::start().await;
    let store = server.cluster.store();
    let puts = (0..1_200).map(async |number| store.put(format!("k{number}"), "v").await);
    futures_util::future::try_join_all(puts).await.unwrap();
    let deleted = store.prefix("k").delete().await.unwrap();

    let path = format!("/v1/undo?revision={}&partial=true&step=500", deleted.revision);
    for (restored, remaining) in [(512, 688), (512, 176), (176, 0)] {
        let done = server.call("POST", &path, "").await.json();
        let counts = ["restore_count", "remaining_count", "skipped_count"].map(|name| &done[name]);
        assert_eq!(counts, [restored, remaining, 0]);
    }
    assert_eq!(store.prefix("k").count().await.unwrap().count, 1_200);
}
