//! Tests the parsing of transactions and the errors of malformed ones.

use super::assert_json;
use axon_core::limits::OPERATIONS_MAX;
use axon_core::serve::{RawCompare, RawOp, Txn};
use axon_core::wire::txn::{TxnAnswer, TxnJsonError, parse};
use axon_core::{Bytes, KeyRange, KeyValue, OpResult, Relation, Revision, TxnResult};
use axon_testkit::fill;
use proptest::prelude::*;

fn fault(body: &str) -> TxnJsonError {
    parse(body.as_bytes()).expect_err(body)
}

#[test]
fn parses_the_documented_request() {
    let txn = parse(include_bytes!("../fixtures/txn_request.json")).unwrap();
    let expected = Txn {
        when: vec![RawCompare::absent("t1")],
        then: vec![
            RawOp::put("t1", "1"),
            RawOp::delete("t2"),
            RawOp::delete_range(KeyRange::prefix("tmp/")),
        ],
        or_else: vec![RawOp::get("t1")],
    };
    assert_eq!(txn, expected);
    assert_eq!(parse(b"{}"), Ok(Txn::default()));
}

#[test]
fn parses_every_target_relation_and_encoding() {
    let body = r#"{"compare":[
        {"key":"a","target":"version","op":">","version":1},
        {"key":"a","target":"create_revision","op":"<","create_revision":2},
        {"key":"a","target":"mod_revision","op":"!=","mod_revision":3},
        {"key":"/w==","key_encoding":"base64","target":"value","op":"=","value":"AP8=","encoding":"base64"}],
      "success":[{"txn":{"failure":[
        {"put":{"key":"/w==","key_encoding":"base64","value":"AA==","encoding":"base64"}},
        {"delete_range":{"start":"YQ==","end":"/w==","key_encoding":"base64"}}]}}]}"#;
    let txn = parse(body.as_bytes()).unwrap();
    let when = [
        RawCompare::version("a", Relation::Greater, 1),
        RawCompare::create_revision("a", Relation::Less, Revision(2)),
        RawCompare::mod_revision("a", Relation::NotEqual, Revision(3)),
        RawCompare::value(&b"\xff"[..], Relation::Equal, &b"\x00\xff"[..]),
    ];
    assert_eq!(txn.when, when);
    let [RawOp::Txn(inner)] = &txn.then[..] else { panic!("{txn:?}") };
    assert_eq!(inner.or_else[0], RawOp::put(&b"\xff"[..], &b"\0"[..]));
    let RawOp::DeleteRange { range } = &inner.or_else[1] else { panic!("{inner:?}") };
    assert!(range.contains(b"a") && range.contains(b"b") && !range.contains(b"\xff"));
}

#[test]
fn errors_have_their_position() {
    let cases = [
        ("[]", ".", "an object"),
        ("", ".", "EOF"),
        ("{} {}", ".", "trailing"),
        (r#"{"then":[]}"#, "then", "unknown field"),
        (r#"{"success":{}}"#, "success", "a list"),
        (r#"{"success":[["put"]]}"#, "success[0]", "expected"),
        (r#"{"success":[{"put":{"key":"a"}}]}"#, "success[0].put", "missing field `value`"),
        (r#"{"success":[{"put":["a","b"]}]}"#, "success[0].put", "an object"),
        (r#"{"success":[{"put":{"key":1,"value":""}}]}"#, "success[0].put.key", "a string"),
        (r#"{"success":[{"get":{"key":"a","x":1}}]}"#, "success[0].get.x", "unknown field"),
        (r#"{"success":[{"get":{"key":"a"},"put":{}}]}"#, "success[0]", ""),
        (r#"{"failure":[{"get":{"key":"a"}},{"pop":{}}]}"#, "failure[1]", "variant `pop`"),
        (r#"{"success":[{"txn":{"failure":[{}]}}]}"#, "success[0].txn.failure[0]", ""),
        (r#"{"success":[{"txn":[]}]}"#, "success[0].txn", "an object"),
        (
            r#"{"success":[{"get":{"key":"a","key_encoding":"hex"}}]}"#,
            "success[0].get.key_encoding",
            "`base64`",
        ),
        (
            r#"{"success":[{"get":{"key":"*","key_encoding":"base64"}}]}"#,
            "success[0].get",
            "`key` is not valid base64",
        ),
        (r#"{"success":[{"delete_range":{}}]}"#, "success[0].delete_range", "every key"),
        (r#"{"success":[{"delete_range":{"prefix":""}}]}"#, "success[0].delete_range", "every"),
        (
            r#"{"success":[{"delete_range":{"prefix":"a","start":"b"}}]}"#,
            "success[0].delete_range",
            "`prefix`",
        ),
        (
            r#"{"success":[{"delete_range":{"start":"b","end":"a"}}]}"#,
            "success[0].delete_range",
            "`end`",
        ),
    ];
    for (body, path, reason) in cases {
        let fault = fault(body);
        assert_eq!(fault.path, path, "{body}: {fault:?}");
        assert!(fault.reason.contains(reason), "{body}: {fault:?}");
        assert!(!fault.in_compare, "{body}: {fault:?}");
    }
}

#[test]
fn errors_in_compares_are_distinguished() {
    let compares = [
        r#"{"key":"a","target":"version","op":"="}"#,
        r#"{"key":"a","target":"version","op":"=","mod_revision":1}"#,
        r#"{"key":"a","target":"version","op":"=","version":1,"value":"x"}"#,
        r#"{"key":"a","target":"version","op":"=","version":1,"encoding":"base64"}"#,
        r#"{"key":"a","target":"version","op":"==","version":1}"#,
        r#"{"key":"a","target":"lease","op":"=","version":1}"#,
        r#"{"key":"a","target":"version","op":"=","version":-1}"#,
        r#"{"key":"a","target":"version","op":"=","version":"1"}"#,
        r#"{"key":"a","target":"value","op":"=","value":"*","encoding":"base64"}"#,
        r#"{"target":"version","op":"=","version":1}"#,
        r#"["a"]"#,
        "1",
    ];
    for compare in compares {
        let top = fault(&format!(r#"{{"compare":[{compare}]}}"#));
        assert!(top.in_compare && top.path.starts_with("compare[0]"), "{compare}: {top:?}");
        let inner = fault(&format!(r#"{{"failure":[{{"txn":{{"compare":[{compare}]}}}}]}}"#));
        let path = "failure[0].txn.compare[0]";
        assert!(inner.in_compare && inner.path.starts_with(path), "{compare}: {inner:?}");
    }
    assert!(fault(r#"{"compare":7}"#).in_compare);
    let elsewhere = fault(r#"{"success":[{"get":{"key":"a","compare":[1]}}]}"#);
    assert!(!elsewhere.in_compare, "{elsewhere:?}");
    assert!(!fault(r#"{"compare":[{"#).in_compare, "this is a syntax error");
}

#[test]
fn a_list_is_parsed_only_until_it_is_too_long() {
    let body = format!(r#"{{"success":[{}1]}}"#, r#"{"get":{"key":"a"}},"#.repeat(5000));
    assert_eq!(parse(body.as_bytes()).unwrap().then.len(), OPERATIONS_MAX + 1);
    let nested = format!("{}{}", r#"{"success":[{"txn":"#.repeat(1000), "}]}".repeat(1000));
    assert!(fault(&nested).reason.contains("recursion"), "the depth is bounded");
}

#[test]
fn responses_are_encoded_as_documented() {
    let revision = Revision(18);
    let results = vec![OpResult::put(1, None), OpResult::delete(false), OpResult::delete_range(3)];
    let result = TxnResult::new(true, revision, results);
    assert_json(&TxnAnswer::from(&result), include_str!("../fixtures/txn_answer.json"));
    let pair = fill!(KeyValue {
        mod_revision: Revision(17),
        version: 4,
        ..KeyValue::new(Bytes::from("a"), Bytes::from(".."), Revision(3))
    });
    let results = vec![OpResult::Get(Some(pair)), OpResult::Get(None), OpResult::txn(true, vec![])];
    let result = TxnResult::new(false, Revision(17), results);
    assert_json(&TxnAnswer::from(&result), include_str!("../fixtures/txn_failure.json"));
}

proptest! {
    #[test]
    fn any_bytes_are_parsed_or_rejected(body in prop::collection::vec(any::<u8>(), 0..80)) {
        let _ = parse(&body);
    }

    #[test]
    fn malformed_json_never_panics(
        body in r#"(\{"(compare|success|txn)":\[|\{"(put|get|delete_range)":\{|"key":"a"|[\]\}:,0-9]){0,20}"#
    ) {
        let _ = parse(body.as_bytes());
    }
}
