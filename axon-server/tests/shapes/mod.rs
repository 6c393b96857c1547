//! The JSON types that the server shares with the client, against their documented forms in `fixtures`.

mod kv;
mod txn;

#[track_caller]
fn assert_json(value: &impl serde::Serialize, expected: &str) {
    assert_eq!(serde_json::to_string(value).unwrap(), expected.trim_end());
}
