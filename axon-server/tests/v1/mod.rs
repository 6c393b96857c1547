//! Tests the key routes under `/v1` with a single replica.

mod history;
mod import;
mod leases;
mod locks;
mod once;
mod pair;
mod range;
mod txn;
mod undo;

use axon_testkit::harness::http::{Answer, Client};

const JSON: (&str, &str) = ("accept", "application/json");
const NDJSON: (&str, &str) = ("accept", "application/x-ndjson");

/// Sends a request without a body.
async fn request(
    client: &mut Client,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
) -> Answer {
    client.call_with(method, path, headers, b"").await
}

/// Checks that `answer` rejects a request because of `parameter`.
#[track_caller]
fn rejects_parameter(answer: &Answer, parameter: &str) {
    answer.assert_problem(400, "bad_request");
    let document = answer.json();
    assert_eq!(document["details"]["parameter"], parameter, "{document}");
    assert!(document["error"].as_str().unwrap().contains(&format!("`{parameter}`")), "{document}");
}
