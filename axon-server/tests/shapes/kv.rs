//! Keys, pages and histories.

use super::assert_json;
use axon_core::wire::kv::{Delete, Envelope, Folder, History, HistoryEntry, Page, Put, ValueMode};
use axon_core::{Bytes, Child, KeyValue, KeyVersion, Revision};
use axon_testkit::fill;
use std::time::UNIX_EPOCH;

fn pair(key: &'static [u8], value: &'static [u8]) -> KeyValue {
    fill!(KeyValue {
        mod_revision: Revision(17),
        version: 4,
        ..KeyValue::new(Bytes::from_static(key), Bytes::from_static(value), Revision(3))
    })
}

#[test]
fn envelopes_are_encoded_as_documented() {
    let fixture = include_str!("../fixtures/envelope.json");
    assert_json(&Envelope::new(&pair(b"a", b"..")), fixture);
    let fixture = include_str!("../fixtures/envelope_base64.json");
    assert_json(&Envelope::new(&pair(b"\xff/", b"\x00\xff")), fixture);
}

#[test]
fn a_preview_has_the_size_of_the_complete_value() {
    let long = pair(b"a", "h\u{e9}llo".as_bytes());
    let fixture = r#"{"key":"a","value":"h","value_bytes":6,"create_revision":3,"mod_revision":17,"version":4}"#;
    assert_json(&Envelope::with(&long, ValueMode::Preview(2)), fixture);
    let binary = pair(b"a", b"\xff\xfe\xfd");
    let fixture = r#"{"key":"a","value":"//4=","encoding":"base64","value_bytes":3,"create_revision":3,"mod_revision":17,"version":4}"#;
    assert_json(&Envelope::with(&binary, ValueMode::Preview(2)), fixture);
    let fixture = r#"{"key":"a","create_revision":3,"mod_revision":17,"version":4}"#;
    assert_json(&Envelope::with(&binary, ValueMode::Omitted), fixture);
}

#[test]
fn responses_to_writes_are_encoded_as_documented() {
    let revision = Revision(18);
    let put = Put { revision, previous_revision: None };
    assert_json(&put, r#"{"revision":18,"previous_revision":null}"#);
    let put = Put { revision, previous_revision: Some(Revision(17)) };
    assert_json(&put, r#"{"revision":18,"previous_revision":17}"#);
    assert_json(&Delete { deleted: 12, revision }, r#"{"deleted":12,"revision":18}"#);
}

#[test]
fn pages_are_encoded_as_documented() {
    let (a, revision) = (pair(b"a", b".."), Revision(40));
    let items = || vec![Envelope::new(&a)];
    let next = Some("c1.AbC".to_owned());
    let page = Page { items: items(), prefixes: None, next, revision, count: None };
    assert_json(&page, include_str!("../fixtures/page.json"));
    let children = [
        Child::new(Bytes::from("a/"), 2),
        Child::new(Bytes::from(&b"\xff/"[..]), Child::COUNT_MAX),
    ];
    let prefixes = Some(children.iter().map(Folder::from).collect());
    let page = Page { items: items(), prefixes, next: None, revision, count: None };
    assert_json(&page, include_str!("../fixtures/listing.json"));
    let page = Page { items: vec![], prefixes: None, next: None, revision, count: Some(7) };
    assert_json(&page, r#"{"items":[],"next":null,"revision":40,"count":7}"#);
}

#[test]
fn histories_are_encoded_as_documented() {
    let versions = [
        fill!(KeyVersion {
            user: Some("ada".into()),
            time: Some(UNIX_EPOCH + std::time::Duration::from_secs(9)),
            ..KeyVersion::new(Revision(21), None)
        }),
        KeyVersion::new(Revision(17), Some(pair(b"a", b".."))),
    ];
    let versions = versions.iter().map(|version| HistoryEntry::new(b"a", version));
    let history = History { versions: versions.collect(), next: Some(Revision(17)) };
    assert_json(&history, include_str!("../fixtures/history.json"));
}
