//! Users who share a cluster: what one stores or holds does not break the promises to another.

use super::SecuredCluster;
use axon_testkit::harness::http::{Answer, Client};
use axon_testkit::until;
use serde_json::{Value, json};

impl SecuredCluster {
    /// Sends a request of `user` under an idempotency key.
    async fn call_once(&self, user: &str, method: &str, path: &str, body: &str) -> Answer {
        let headers = [self.headers(user), vec![("idempotency-key", path)]].concat();
        Client::to(self.node.api).call_with(method, path, &headers, body.as_bytes()).await
    }

    async fn grant(&self, user: &str) -> String {
        let lease = self.ok(user, "POST", "/v1/leases", &json!({"ttl": 9_000_000})).await;
        lease["id"].as_str().unwrap().to_owned()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_write_gets_its_first_answer_after_its_lease_has_ended() {
    let cluster = SecuredCluster::start(&[]).await;
    let lease = cluster.grant("other").await;

    let txn = json!({"success": [{"put": {"key": "b/1", "value": "v", "lease": lease}}]});
    let call = json!({"op": {"put": {"key": "b/2", "value": "v", "lease": lease}}, "idempotency": {"key": "k"}});
    let put = format!("/v1/kv/b/3?lease={lease}");
    let send_all = async || {
        [
            cluster.call_once("other", "POST", "/v1/txn", &txn.to_string()).await,
            cluster.call("other", "POST", "/v1/batch", &call.to_string()).await,
            cluster.call_once("other", "PUT", &put, "v").await,
        ]
        .map(|answer| answer.text().to_string())
    };

    let first = send_all().await;
    assert!(first.iter().all(|answer| answer.contains("revision")), "{first:?}");
    cluster.ok("other", "DELETE", &format!("/v1/leases/{lease}"), &Value::Null).await;
    assert_eq!(send_all().await, first);

    cluster.call("other", "PUT", &put, "v").await.assert_problem(404, "lease_not_found");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leases_of_a_removed_user_last_until_they_expire() {
    let cluster = SecuredCluster::start(&[]).await;
    let lease = cluster.grant("other").await;
    cluster.ok("other", "PUT", &format!("/v1/kv/b/long?lease={lease}"), &json!(1)).await;
    cluster.ok("other", "PUT", "/v1/kv/b/short?ttl=1", &json!(1)).await;

    cluster.ok("root", "DELETE", "/v1/users/other", &Value::Null).await;
    until("the short-lived key has expired", async || {
        (cluster.call("root", "GET", "/v1/kv/b/short", "").await.status == 404).then_some(())
    })
    .await;
    cluster.ok("root", "GET", "/v1/kv/b/long", &Value::Null).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_flags_of_a_node_do_not_change_the_settings_of_its_cluster() {
    let cluster = SecuredCluster::start(&["--voters", "2"]).await;
    let first = cluster.ok("root", "PUT", "/v1/kv/k", &json!("first")).await["revision"].clone();
    cluster.ok("root", "PUT", "/v1/kv/k", &json!("second")).await;

    let other = cluster.join("n2", &["--history-age=0s", "--value-bytes-max", "4"]);
    until("the other node leads", async || {
        let answer = cluster.call("root", "POST", "/v1/leader/transfer", "{}").await;
        (answer.status == 200).then_some(())
    })
    .await;

    for node in [&cluster.node, &other] {
        let mut client = Client::to(node.api);
        let answer = client.call_with("PUT", "/v1/kv/k", &cluster.headers("root"), b"longer").await;
        assert_eq!(answer.status, 200, "{}", answer.text());
    }

    // The leader has been at its housekeeping once this key has expired.
    cluster.ok("root", "PUT", "/v1/kv/timer?ttl=1", &json!(1)).await;
    until("the key has expired", async || {
        (cluster.call("root", "GET", "/v1/kv/timer", "").await.status == 404).then_some(())
    })
    .await;
    assert_eq!(
        cluster.ok("root", "GET", &format!("/v1/kv/k?revision={first}"), &Value::Null).await,
        "first"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quota_holds_in_every_api_and_is_shown_to_whom_it_concerns() {
    let cluster = SecuredCluster::start(&[]).await;
    cluster.ok("root", "PUT", "/v1/quotas?prefix=b/", &json!({"keys_max": 1})).await;
    cluster.ok("root", "PUT", "/v1/quotas?prefix=", &json!({"bytes_max": 5_000})).await;
    cluster.ok("other", "PUT", "/v1/kv/b/1", &json!(1)).await;

    for (request, body, expected) in [
        ("PUT /v1/kv/b/2", "v", r#""prefix":"b/""#),
        ("PUT /kv/b/2", r#"{"value":"v"}"#, r#"the prefix \"b/\" is limited to 1 keys"#),
        ("POST /v1/batch", r#"{"op":{"put":{"key":"b/2","value":"v"}}}"#, "quota_exceeded"),
        ("POST /v1/locks/b/lock", "{}", "quota_exceeded"),
        ("POST /v3/kv/put", r#"{"key":"Yi8y"}"#, "database space exceeded"),
    ] {
        let (method, path) = request.split_once(' ').unwrap();
        let answer = cluster.call("other", method, path, body).await;
        assert!(answer.text().contains(expected), "{request}: {}", answer.text());
    }

    for (user, count) in [("root", 2), ("other", 1), ("reader", 0)] {
        let listed = cluster.ok(user, "GET", "/v1/quotas", &Value::Null).await;
        assert_eq!(listed["quotas"].as_array().unwrap().len(), count, "{user}: {listed}");
    }

    let status = cluster.ok("root", "POST", "/v3/maintenance/status", &json!({})).await;
    assert_eq!(status["dbSizeQuota"], "5000");
    until("there is a warning", async || {
        let status = cluster.ok("root", "GET", "/v1/status", &Value::Null).await.to_string();
        status.contains(r#"the quota of the prefix \"b/\" is 100 % full"#).then_some(())
    })
    .await;

    // Only the quota of the whole store raises etcd's alarm.
    let alarms = async || cluster.ok("root", "POST", "/v3/maintenance/alarm", &json!({})).await;
    assert!(!alarms().await.to_string().contains("NOSPACE"));
    cluster.ok("root", "PUT", "/v1/quotas?prefix=", &json!({"keys_max": 1})).await;
    assert_eq!(alarms().await["alarms"][0]["alarm"], "NOSPACE");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invitation_is_listed_until_it_is_revoked() {
    let cluster = SecuredCluster::start(&[]).await;
    let invitation = cluster.ok("root", "POST", "/v1/invitations", &json!({"host": "n2"})).await;

    let listed = cluster.ok("root", "GET", "/v1/invitations", &Value::Null).await;
    let expected = json!({"id": invitation["id"], "host": "n2", "expires": invitation["expires"]});
    assert_eq!(listed["invitations"], json!([expected]));

    let path = format!("/v1/invitations/{}", invitation["id"].as_str().unwrap());
    cluster.ok("root", "DELETE", &path, &Value::Null).await;
    cluster.call("root", "DELETE", &path, "").await.assert_problem(409, "conflict");
    assert_eq!(
        cluster.ok("root", "GET", "/v1/invitations", &Value::Null).await["invitations"],
        json!([])
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenant_whose_idempotency_keys_do_not_fit_is_refused_and_loses_none() {
    let cluster = SecuredCluster::start(&[]).await;
    cluster.ok("root", "PATCH", "/v1/settings", &json!({"idempotency_bytes": 64 << 10})).await;
    let pay = async |user, number: u32| {
        cluster.call_once(user, "POST", &format!("/v1/add/b/{number:0100}?amount=1"), "").await
    };

    let mut number = 0;
    let refused = loop {
        let answer = pay("other", number).await;
        if !answer.is_success() || number == 1_000 {
            break answer;
        }
        number += 1;
    };
    assert!(refused.text().contains("idempotency-bytes"), "{}", refused.text());
    assert_eq!(pay("other", 0).await.json()["value"], 1);
    assert!(pay("root", number).await.is_success());

    // The keys of lock requests count, too, unless they are retry keys.
    for (key, status) in [("own", 400), ("axon-retry-1", 200)] {
        let headers = [cluster.headers("other"), vec![("idempotency-key", key)]].concat();
        let mut statuses = Vec::new();
        for lock in 0..3 {
            let path = format!("/v1/locks/b/{status}/{lock}");
            let mut client = Client::to(cluster.node.api);
            statuses.push(client.call_with("POST", &path, &headers, b"{}").await.status);
        }
        assert_eq!(statuses[2], status, "{statuses:?}");
    }
}
