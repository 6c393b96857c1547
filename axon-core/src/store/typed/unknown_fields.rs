//! Carries the JSON fields that a type does not know over to its changed value.
//!
//! A field is unknown if the stored value has it, and decoding and encoding that value drops it.
//! Unlike a hook in the deserializer, this also works for flattened structs and tagged enums.
//!
//! An element of an array has no name. So it takes the fields of the stored element that it equals,
//! or else of a similar one with the same first field, which is usually its id.

use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::value::RawValue;
use serde_json::{Result, Value};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// How many changed elements before and after its own position an element is compared with.
const NEIGHBORS_MAX: usize = 32;

/// Raw values keep the text of numbers, which may be too large or too exact for any Rust type.
type Object<'a> = BTreeMap<String, &'a RawValue>;

/// Returns `changed`, which replaces `stored`, with the fields of `stored` that `T` does not know.
pub(super) fn keep<T>(stored: &[u8], changed: Vec<u8>) -> Result<Vec<u8>>
where
    T: Serialize + DeserializeOwned,
{
    let known = serde_json::to_vec(&serde_json::from_slice::<T>(stored)?)?;
    if known == stored {
        return Ok(changed);
    }

    let versions = Versions {
        stored: serde_json::from_slice(stored)?,
        known: serde_json::from_slice(&known)?,
        changed: serde_json::from_slice(&changed)?,
    };
    let mut names = BTreeSet::new();
    let merged = versions.merge(&mut |name| {
        names.insert(name.to_owned());
        true
    });
    if names.is_empty() {
        return Ok(changed);
    }

    // `T` may read a field that it does not write, such as an alias. Keeping it would change the
    // value.
    let meaning = meaning_of::<T>(versions.changed.get());
    if meaning_of::<T>(&merged) == meaning {
        return Ok(merged.into());
    }
    let with_fields = |names: &[String]| {
        versions.merge(&mut |name| names.binary_search_by(|kept| kept.as_str().cmp(name)).is_ok())
    };
    let are_ignored = |names: &[String]| meaning_of::<T>(&with_fields(names)) == meaning;

    let names: Vec<String> = names.into_iter().collect();
    Ok(with_fields(&ignored_among(&names, &are_ignored)).into())
}

/// Returns those of `names` that are ignored. It bisects, because nearly all are.
fn ignored_among(names: &[String], are_ignored: &dyn Fn(&[String]) -> bool) -> Vec<String> {
    if are_ignored(names) {
        return names.to_vec();
    }
    if names.len() <= 1 {
        return Vec::new();
    }

    let halves = names.split_at(names.len() / 2);
    [ignored_among(halves.0, are_ignored), ignored_among(halves.1, are_ignored)].concat()
}

/// Returns what `T` reads from `json`, if it can. The order of elements is lost, as in a `HashSet`.
fn meaning_of<T: Serialize + DeserializeOwned>(json: &str) -> Option<String> {
    fn unordered(value: &Value) -> String {
        let mut parts: Vec<String> = match value {
            Value::Array(elements) => elements.iter().map(unordered).collect(),
            Value::Object(fields) => fields
                .iter()
                .map(|(name, field)| format!("{name:?}:{}", unordered(field)))
                .collect(),
            scalar => return scalar.to_string(),
        };
        parts.sort_unstable();
        format!("[{}]", parts.join(","))
    }

    let encoded = serde_json::to_vec(&serde_json::from_str::<T>(json).ok()?).ok()?;
    Some(unordered(&serde_json::from_slice(&encoded).ok()?))
}

/// Three versions of one value, or of a part of it.
#[derive(Clone, Copy)]
struct Versions<'a> {
    stored: &'a RawValue,
    /// The stored one after it was decoded and encoded.
    known: &'a RawValue,
    changed: &'a RawValue,
}

impl Versions<'_> {
    /// Returns the changed version with those unknown fields that `keeps` accepts.
    fn merge(self, keeps: &mut dyn FnMut(&str) -> bool) -> String {
        if self.stored.get() == self.known.get() {
            return self.changed.get().to_owned();
        }
        let merged = self.merge_objects(keeps).or_else(|| self.merge_arrays(keeps));
        merged.unwrap_or_else(|| self.changed.get().to_owned())
    }

    fn merge_objects(self, keeps: &mut dyn FnMut(&str) -> bool) -> Option<String> {
        let stored = object(self.stored)?;
        let known = object(self.known)?;
        let changed = object(self.changed)?;

        let mut fields = Vec::new();
        let mut add =
            |name: &str, value: &str| fields.push(format!("{}:{value}", Value::from(name)));
        for (name, &changed) in &changed {
            match (stored.get(name), known.get(name)) {
                (Some(stored), Some(known)) => {
                    add(name, &Versions { stored, known, changed }.merge(keeps));
                }
                _ => add(name, changed.get()),
            }
        }
        for (name, value) in &stored {
            if !known.contains_key(name) && !changed.contains_key(name) && keeps(name) {
                add(name, value.get());
            }
        }
        Some(format!("{{{}}}", fields.join(",")))
    }

    fn merge_arrays(self, keeps: &mut dyn FnMut(&str) -> bool) -> Option<String> {
        let stored = array(self.stored)?;
        let known = array(self.known)?;
        let changed = array(self.changed)?;

        // A set may have decoded its elements in another order.
        let stored_positions = origins(&stored, &known, |_, _| true);
        let mut elements = Vec::with_capacity(changed.len());
        let has_same_id = |old: &RawValue, new: &RawValue| first_field(old) == first_field(new);
        for (&changed, origin) in changed.iter().zip(origins(&known, &changed, has_same_id)) {
            let versions = origin.and_then(|origin| {
                let stored = stored[stored_positions[origin]?];
                Some(Versions { stored, known: known[origin], changed })
            });
            elements.push(
                versions.map_or_else(|| changed.get().to_owned(), |found| found.merge(keeps)),
            );
        }
        Some(format!("[{}]", elements.join(",")))
    }
}

/// Returns the position in `before` of the element that each one of `after` comes from, if any.
fn origins(
    before: &[&RawValue],
    after: &[&RawValue],
    may_be_same: fn(&RawValue, &RawValue) -> bool,
) -> Vec<Option<usize>> {
    let mut by_text = BTreeMap::<&str, VecDeque<usize>>::new();
    for (position, element) in before.iter().enumerate() {
        by_text.entry(element.get()).or_default().push_back(position);
    }
    let take_equal = |element: &&RawValue| by_text.get_mut(element.get())?.pop_front();
    let mut origins: Vec<_> = after.iter().map(take_equal).collect();

    // The other elements are changed, added or removed.
    let mut unused: BTreeSet<usize> = by_text.into_values().flatten().collect();
    let old: Vec<_> = unused.iter().map(|&from| (from, object(before[from]))).collect();
    let unmatched: Vec<_> = (0..after.len()).filter(|&to| origins[to].is_none()).collect();

    let mut pairs = Vec::new();
    for (rank, &to) in unmatched.iter().enumerate() {
        let new = object(after[to]);
        let neighbors = old.iter().skip(rank.saturating_sub(NEIGHBORS_MAX)).take(2 * NEIGHBORS_MAX);
        for (from, old) in neighbors {
            let (equal, shared) = compare_fields(old.as_ref(), new.as_ref());
            let is_similar = equal > 0 && 2 * equal >= shared;
            let is_in_place = *from == to && before.len() == after.len();
            if (is_similar || is_in_place) && may_be_same(before[*from], after[to]) {
                pairs.push((Reverse(equal), from.abs_diff(to), *from, to));
            }
        }
    }

    pairs.sort_unstable();
    for (_, _, from, to) in pairs {
        if origins[to].is_none() && unused.remove(&from) {
            origins[to] = Some(from);
        }
    }
    origins
}

/// Returns the text of an object up to the end of its first value that is no object. `value` must
/// have no white space.
fn first_field(value: &RawValue) -> Option<&str> {
    fn skip_value(text: &str) -> Option<&str> {
        let mut values = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
        values.next()?.ok()?;
        text.get(values.byte_offset()..)
    }

    let text = value.get();
    let mut rest = skip_value(text.strip_prefix('{')?)?.strip_prefix(':')?;
    while let Some(fields) = rest.strip_prefix('{') {
        rest = skip_value(fields)?.strip_prefix(':')?;
    }
    Some(&text[..text.len() - skip_value(rest)?.len()])
}

/// Counts the fields that are equal in two objects, and those that both have.
fn compare_fields(one: Option<&Object<'_>>, other: Option<&Object<'_>>) -> (usize, usize) {
    let (Some(one), Some(other)) = (one, other) else { return (0, 0) };

    let mut equal = 0;
    let mut shared = 0;
    for (name, value) in one {
        if let Some(other) = other.get(name) {
            shared += 1;
            equal += usize::from(value.get() == other.get());
        }
    }
    (equal, shared)
}

fn object(value: &RawValue) -> Option<Object<'_>> {
    serde_json::from_str(value.get()).ok()
}

fn array(value: &RawValue) -> Option<Vec<&RawValue>> {
    serde_json::from_str(value.get()).ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use proptest::prelude::*;
    use serde::Deserialize;
    use serde_json::json;

    #[derive(Debug, Default, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    struct Item {
        id: u32,
        count: u32,
    }

    #[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
    #[serde(default)]
    struct Order {
        #[serde(alias = "client", skip_serializing_if = "Option::is_none")]
        customer: Option<String>,
        #[serde(skip_serializing_if = "Vec::is_empty")]
        items: Vec<Item>,
        #[serde(skip_serializing_if = "BTreeSet::is_empty")]
        gifts: BTreeSet<Item>,
        #[serde(skip_serializing_if = "BTreeMap::is_empty")]
        by_name: BTreeMap<String, Item>,
        #[serde(flatten)]
        state: Option<OrderState>,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "state")]
    enum OrderState {
        Paid { cents: u32 },
    }

    fn update(stored: &str, change: impl FnOnce(&mut Order)) -> String {
        let mut order: Order = serde_json::from_str(stored).unwrap();
        change(&mut order);

        let kept = keep::<Order>(stored.as_bytes(), serde_json::to_vec(&order).unwrap()).unwrap();
        assert_eq!(serde_json::from_slice::<Order>(&kept).unwrap(), order);
        String::from_utf8(kept).unwrap()
    }

    #[track_caller]
    fn assert_update(stored: &Value, change: impl FnOnce(&mut Order), expected: &Value) {
        let updated = update(&format!("{stored:#}"), change);
        assert_eq!(&serde_json::from_str::<Value>(&updated).unwrap(), expected);
    }

    fn item(id: u32, count: u32) -> Value {
        json!({ "id": id, "count": count, "note": format!("of {id}") })
    }

    #[test]
    fn unknown_fields_stay_and_removed_ones_go() {
        assert_update(
            &json!({ "customer": "ann", "new": [1], "by_name": { "a": item(1, 1), "b": item(2, 1) } }),
            |order| {
                order.customer = None;
                order.by_name.remove("a");
                order.by_name.get_mut("b").unwrap().count = 5;
            },
            &json!({ "new": [1], "by_name": { "b": item(2, 5) } }),
        );
        assert_update(
            &json!({ "state": "Paid", "cents": 1, "currency": "EUR" }),
            |order| order.state = Some(OrderState::Paid { cents: 2 }),
            &json!({ "state": "Paid", "cents": 2, "currency": "EUR" }),
        );
    }

    #[test]
    fn an_alias_is_not_unknown() {
        let stored = json!({ "client": "ann", "new": 1 });
        let rename = |order: &mut Order| order.customer = Some("bob".into());
        assert_update(&stored, rename, &json!({ "customer": "bob", "new": 1 }));
        assert_update(&stored, |order| order.customer = None, &json!({ "new": 1 }));
    }

    #[test]
    fn an_unknown_number_keeps_its_digits() {
        let stored = r#"{"new":123456789012345678901234567890.50}"#;
        assert_eq!(update(stored, |_| {}), stored);
    }

    #[test]
    fn an_element_keeps_its_own_fields_wherever_it_moves() {
        assert_update(
            &json!({ "items": [item(1, 10), item(2, 20), item(3, 30)] }),
            |order| {
                order.items.remove(0);
                order.items[0].count = 21;
                order.items.push(Item { id: 4, count: 40 });
            },
            &json!({ "items": [item(2, 21), item(3, 30), { "id": 4, "count": 40 }] }),
        );
        assert_update(
            &json!({ "gifts": [item(2, 20), item(1, 10)] }),
            |_| {},
            &json!({ "gifts": [item(1, 10), item(2, 20)] }),
        );
    }

    #[test]
    fn a_new_element_gets_nothing_from_the_one_that_it_replaces() {
        for count in [10, 20] {
            assert_update(
                &json!({ "items": [item(1, 10)] }),
                |order| order.items[0] = Item { id: 2, count },
                &json!({ "items": [{ "id": 2, "count": count }] }),
            );
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn elements_can_be_shuffled_edited_and_removed(
            ids in Just((0..20).collect::<Vec<u32>>()).prop_shuffle(),
            kept in 1_usize..20,
            edited in any::<[bool; 20]>(),
        ) {
            let count = |id: u32| if edited[id as usize] { 100 + id } else { id };
            let ids = &ids[..kept];
            assert_update(
                &json!({ "items": (0..20).map(|id| item(id, id)).collect::<Value>() }),
                |order| order.items = ids.iter().map(|&id| Item { id, count: count(id) }).collect(),
                &json!({ "items": ids.iter().map(|&id| item(id, count(id))).collect::<Value>() }),
            );
        }
    }
}
