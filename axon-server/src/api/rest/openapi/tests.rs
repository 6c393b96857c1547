//! Compares the document with the tables of the code that it describes.

#![allow(clippy::unwrap_used, reason = "tests")]

use super::responses::ANY;
use super::*;
use crate::wire::problem::{Code, MEDIA_TYPE};
use serde_json::{Value, json};
use std::collections::BTreeSet;

fn document() -> Value {
    serde_json::to_value(describe(crate::routes())).unwrap()
}

/// All operations, with method and path.
fn operations(document: &Value) -> impl Iterator<Item = (String, &Value)> {
    let paths = document["paths"].as_object().unwrap();
    paths.iter().flat_map(|(path, item)| {
        let of_path = move |(method, operation)| (format!("{method} {path}"), operation);
        item.as_object().unwrap().iter().map(of_path)
    })
}

#[test]
fn every_code_is_described_under_its_status() {
    let document = document();
    let responses = document["components"]["responses"].as_object().unwrap();
    let mut described = BTreeSet::new();
    for (name, response) in responses {
        let schema = &response["content"][MEDIA_TYPE]["schema"];
        assert_eq!(schema["allOf"], json!([{"$ref": "#/components/schemas/Problem"}]), "{name}");
        for code in schema["properties"]["code"]["enum"].as_array().unwrap() {
            let code = Code::ALL.iter().find(|known| known.as_str() == code).unwrap();
            assert!(name.starts_with(code.status().as_str()), "{name}");
            described.insert(code.as_str());
        }
    }

    // No operation returns the first; only the launcher returns the second.
    described.insert(Code::MethodNotAllowed.as_str());
    described.insert(Code::StartFailed.as_str());
    assert_eq!(described, Code::ALL.iter().map(|code| code.as_str()).collect());
}

#[test]
fn every_operation_has_a_unique_id_and_all_common_errors() {
    let document = document();
    let mut ids = BTreeSet::new();
    for (name, operation) in operations(&document) {
        assert!(ids.insert(operation["operationId"].as_str().unwrap()), "{name}");
        assert!(operation["summary"].as_str().is_some_and(|text| text.ends_with('.')), "{name}");
        for code in ANY {
            let reference = operation["responses"][code.status().as_str()]["$ref"].as_str();
            assert!(reference.is_some_and(|to| to.contains(code.as_str())), "{name}: {code:?}");
        }
    }
}

#[test]
fn every_reference_has_a_target() {
    fn check(value: &Value, document: &Value) {
        if let Some(reference) = value.get("$ref").and_then(Value::as_str) {
            assert!(document.pointer(&reference[1..]).is_some(), "{reference}");
        }
        match value {
            Value::Array(items) => items.iter().for_each(|item| check(item, document)),
            Value::Object(members) => members.values().for_each(|value| check(value, document)),
            _ => {}
        }
    }

    let document = document();
    assert_eq!(document["openapi"], "3.1.0");
    check(&document, &document);
}
