//! The JSON codec: what it refuses to encode, and what an edit keeps.

use axon_core::{Codec, Json, UnknownFields};
use proptest::prelude::*;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{BTreeMap, HashSet};

#[derive(Serialize, Deserialize)]
enum TestShape {
    Point(Option<f32>, u8),
    Circle { radius: Option<f64> },
}

#[derive(Serialize, Deserialize)]
struct Wrapper(Option<u8>);

#[test]
fn a_value_that_would_not_come_back_is_rejected() {
    let deep = (0..200).fold(Value::Null, |inner, _| json!([inner]));
    let rejected = [
        Json.encode(&f64::NAN),
        Json.encode(&vec![Some(f64::INFINITY)]),
        Json.encode(&BTreeMap::from([(1, TestShape::Point(Some(f32::NAN), 0))])),
        Json.encode(&TestShape::Circle { radius: Some(f64::NEG_INFINITY) }),
        Json.encode(&Some(None::<u8>)),
        Json.encode(&Some(())),
        Json.encode(&Some(Wrapper(None))),
        Json.encode(&deep),
    ];
    for (case, encoded) in rejected.iter().enumerate() {
        assert!(encoded.is_err(), "case {case}");
    }

    let accepted = Some((None::<u8>, (), Wrapper(None), i128::MIN));
    assert!(Json.encode(&accepted).is_ok());
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn any_finite_float_keeps_its_bits(wide in any::<f64>(), narrow in any::<f32>()) {
        let decoded: (f64, f32) = Json.decode(&Json.encode(&(wide, narrow)).unwrap()).unwrap();
        prop_assert_eq!(decoded.0.to_bits(), wide.to_bits());
        prop_assert_eq!(decoded.1.to_bits(), narrow.to_bits());
    }
}

fn edit<T: Serialize + DeserializeOwned>(
    stored: &str,
    change: impl FnOnce(&mut T),
) -> Result<String, String> {
    let mut value = serde_json::from_str(stored).unwrap();
    change(&mut value);

    let encoded = Json.encode_update(&value, stored.as_bytes(), UnknownFields::Keep);
    encoded.map(|bytes| String::from_utf8(bytes).unwrap()).map_err(|error| error.to_string())
}

#[derive(Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
struct Counter {
    count: u128,
    #[serde(skip_serializing)]
    retired: u8,
}

#[test]
fn an_unknown_field_keeps_its_text() {
    let stored = r#"{"count":1,"new \"name\"":123456789012345678901234567890.50}"#;
    assert_eq!(edit(stored, |_: &mut Counter| {}).as_deref(), Ok(stored));
}

#[test]
fn a_change_of_a_large_number_in_an_array_is_not_missed() {
    let stored = format!(r#"[{{"count":{},"new":1}}]"#, u128::MAX - 1);
    assert!(edit(&stored, |all: &mut Vec<Counter>| all[0].count += 1).is_err());
}

#[test]
fn the_order_of_a_set_is_no_unknown_field() {
    let stored: Value = (0..50).map(|count| json!({ "count": count })).collect();
    let change = |set: &mut HashSet<Counter>| set.extend([Counter { count: 99, retired: 0 }]);
    assert!(edit(&stored.to_string(), change).unwrap().contains("99"));
}

#[test]
fn a_field_inside_one_that_is_not_written_is_not_dropped() {
    #[derive(Serialize, Deserialize)]
    struct Settings {
        #[serde(default, skip_serializing_if = "is_default")]
        limits: Counter,
    }
    fn is_default(counter: &Counter) -> bool {
        *counter == Counter::default()
    }

    let error = edit(r#"{"limits":{"count":0,"burst":5}}"#, |_: &mut Settings| {}).unwrap_err();
    assert!(error.contains("`limits.burst`"), "{error}");
}

#[test]
fn an_untagged_variant_does_not_get_the_fields_of_another() {
    #[derive(Serialize, Deserialize)]
    #[serde(untagged)]
    enum Contact {
        Email { address: String },
        Phone { number: u32 },
    }

    let stored = r#"{"address":"a@example.com","verified":true}"#;
    assert_eq!(edit(stored, |_: &mut Contact| {}).as_deref(), Ok(stored));
    assert!(edit(stored, |contact| *contact = Contact::Phone { number: 1 }).is_err());
}

#[test]
fn a_value_beyond_the_limits_is_refused() {
    let deep = format!(r#"{{"new":{}{}}}"#, "[".repeat(100_000), "]".repeat(100_000));
    assert!(edit(&deep, |_: &mut Counter| {}).is_err());

    let retired = |count| json!(vec![json!({ "count": 1, "retired": 1 }); count]).to_string();
    assert!(!edit(&retired(300), |_: &mut Vec<Counter>| {}).unwrap().contains("retired"));
    let error = edit(&retired(30_000), |_: &mut Vec<Counter>| {}).unwrap_err();
    assert!(error.contains("too many retired fields"), "{error}");
}

#[test]
fn a_field_can_be_retired_in_one_entry_and_unknown_in_many_others() {
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Event {
        Login {
            count: u8,
            #[serde(default, skip_serializing, rename = "retired")]
            _retired: u8,
        },
        Pay {
            count: u8,
        },
    }

    let entry = |number: u8| {
        let variant = if number == 0 { "Login" } else { "Pay" };
        (number, json!({ "type": variant, "count": 1, "retired": 1 }))
    };
    let stored = json!((0..=100).map(entry).collect::<BTreeMap<_, _>>()).to_string();
    let edited = edit(&stored, |_: &mut BTreeMap<u8, Event>| {}).unwrap();
    assert_eq!(edited.matches("retired").count(), 100);
}

#[test]
fn a_large_map_can_be_renamed() {
    #[derive(Serialize, Deserialize)]
    struct Stock {
        #[serde(alias = "amounts")]
        counts: BTreeMap<u32, u32>,
    }

    let amounts: BTreeMap<_, _> = (0..10_000).map(|number| (number, 1)).collect();
    let edited = edit(&json!({ "amounts": amounts }).to_string(), |_: &mut Stock| {}).unwrap();
    assert!(edited.starts_with(r#"{"counts":"#) && !edited.contains("amounts"));
}

#[test]
fn an_array_with_floats_as_javascript_writes_them_keeps_its_fields() {
    #[derive(Serialize, Deserialize)]
    struct Line {
        price: f64,
    }

    let stored = r#"[{"price":10,"new":1}]"#;
    assert_eq!(edit(stored, |_: &mut Vec<Line>| {}).as_deref(), Ok(stored));
}

#[test]
fn an_object_that_is_moved_and_changed_neither_gets_nor_loses_fields() {
    #[derive(Serialize, Deserialize)]
    struct Card {
        count: u8,
        billing: Option<Counter>,
    }
    let plain = json!({ "count": 1, "billing": null });
    let with_token = json!({ "count": 2, "billing": null, "token": 2 });
    let with_billing = json!({ "count": 3, "billing": { "count": 1 }, "token": 3 });

    for (source, stored) in [
        ("next", json!({ "card": with_token, "next": plain })),
        ("next", json!({ "card": plain, "next": with_token })),
        ("next", json!({ "card": with_billing, "next": plain })),
        ("card.old", json!({ "card.old": with_token })),
    ] {
        let promote = |cards: &mut BTreeMap<String, Card>| {
            let card = cards.remove(source).unwrap();
            cards.insert("card".into(), Card { count: card.count + 10, ..card });
        };
        let error = edit(&stored.to_string(), promote).unwrap_err();
        assert!(error.contains(".token`"), "{error}");
    }
}

#[test]
fn a_field_that_was_left_out_is_not_stored_beside_its_new_name() {
    #[derive(Serialize, Deserialize)]
    struct Old {
        #[serde(skip_serializing_if = "Option::is_none")]
        name: Option<String>,
    }

    let error = edit(r#"{"title":"x"}"#, |old: &mut Old| old.name = Some("y".into())).unwrap_err();
    assert!(error.contains("`title`"), "{error}");

    let cleared = edit(r#"{"name":"x","new":1}"#, |old: &mut Old| old.name = None);
    assert_eq!(cleared.as_deref(), Ok(r#"{"new":1}"#));
}

#[test]
fn an_object_that_takes_the_place_of_its_parent_neither_gets_nor_loses_fields() {
    #[derive(Serialize, Deserialize)]
    struct Release {
        image: String,
        previous: Option<Box<Release>>,
    }

    let sha = r#""sha":"c0ffee","#;
    for (own, older) in [("", sha), (sha, sha), (sha, "")] {
        let previous = format!(r#"{{"image":"v1",{older}"previous":null}}"#);
        let stored = format!(r#"{{"image":"v2",{own}"previous":{previous}}}"#);
        let edited = edit(&stored, |now: &mut Release| *now = *now.previous.take().unwrap());
        assert!(edited.as_ref().is_err_and(|error| error.contains("sha")), "{edited:?}");
    }
}

#[derive(PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Member {
    id: u32,
    name: String,
    role: String,
    #[serde(default)]
    added: bool,
}

fn members(count: u32) -> Value {
    (0..count).map(|id| json!({"id": id, "name": format!("{id:0100}"), "role": "reader"})).collect()
}

#[test]
fn the_order_of_a_set_is_no_move() {
    #[derive(Serialize, Deserialize)]
    struct Team {
        session: Option<Counter>,
        members: HashSet<Member>,
    }

    let stored = json!({"session": {"count": 1, "ip": "::1"}, "members": members(20)});
    let edited = edit(&stored.to_string(), |team: &mut Team| team.session = None).unwrap();
    assert!(!edited.contains("ip"), "{edited}");
}

#[test]
fn the_elements_of_a_large_set_can_gain_a_field() {
    let edited = edit(&members(700).to_string(), |_: &mut HashSet<Member>| {}).unwrap();
    assert_eq!(edited.matches("added").count(), 700);
}
