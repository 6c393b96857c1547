//! Finds the fields of a stored JSON value that a type does not read.
//!
//! Only a field that decoding and encoding drops can be unknown. But the type may read it anyway,
//! as an alias or a retired field. serde tells them apart: it rejects a doubled field only if the
//! type reads it. Unlike a hook in the deserializer, this works in flattened structs and tagged
//! enums too.

use serde::Serialize;
use serde::de::{DeserializeOwned, Error as _};
use serde_json::value::RawValue;
use serde_json::{Error, Result, Value};
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

/// The most bytes to decode for one value. Each retired field takes about two attempts.
const DECODED_BYTES_MAX: usize = 256 << 20;

/// The fields or elements of a value, by their steps in a path: `.name` or `[index]`. Raw values
/// keep the text of numbers, which may be too large or too exact for any Rust type.
pub(super) type Parts<'a> = BTreeMap<String, &'a RawValue>;

/// The steps that lead to a part.
pub(super) type Path = Vec<String>;

/// A stored field that the type does not write.
pub(super) struct Field<'a> {
    /// The path of its object.
    pub(super) parent: Path,
    step: String,
    value: &'a RawValue,
    /// Whether the type writes the same value under another name.
    is_renamed: bool,
}

/// Fields by the [`address`] of their values in the stored text.
pub(super) type Fields<'a> = BTreeMap<usize, Field<'a>>;

/// The stored fields that the type does not write.
#[derive(Default)]
pub(super) struct Unwritten<'a> {
    pub(super) unknown: Fields<'a>,
    /// Those that the type reads.
    pub(super) retired: Fields<'a>,
}

impl<'a> Unwritten<'a> {
    /// Compares `stored` with `known`, which is what decoding it as a `T` and encoding that gives.
    pub(super) fn find<T>(stored: &'a RawValue, known: &RawValue) -> Result<Self>
    where
        T: Serialize + DeserializeOwned,
    {
        let mut found = Self::default();
        let mut undecided = vec![dropped_fields(&[], stored, Some(known))];
        let mut attempts_left = DECODED_BYTES_MAX / stored.get().len();

        // Bisect, because nearly all fields are unknown, or there are few.
        while let Some(mut fields) = undecided.pop() {
            if fields.is_empty() {
                continue;
            }
            attempts_left = attempts_left.checked_sub(1).ok_or_else(|| {
                Error::custom("the value has too many retired fields: store it with `replace`")
            })?;

            if ignores::<T>(stored, known, &fields) {
                found.unknown.extend(fields.into_iter().map(|field| (address(field.value), field)));
            } else if fields.len() > 1 {
                undecided.extend([fields.split_off(fields.len() / 2), fields]);
            } else if let Some(field) = fields.pop() {
                if !field.is_renamed {
                    undecided.push(dropped_fields(&field.path(), field.value, None));
                }
                found.retired.insert(address(field.value), field);
            }
        }
        Ok(found)
    }
}

impl Field<'_> {
    pub(super) fn path(&self) -> Path {
        joined(&self.parent, &self.step)
    }
}

pub(super) fn joined(path: &[String], step: &str) -> Path {
    [path, &[step.into()]].concat()
}

/// Returns the outermost fields in `stored` that `known` lacks.
fn dropped_fields<'a>(
    path: &[String],
    stored: &'a RawValue,
    known: Option<&RawValue>,
) -> Vec<Field<'a>> {
    let is_array = stored.get().starts_with('[');
    if !is_nested(stored) || (is_array && known.is_some_and(|known| are_alike(known, stored))) {
        return Vec::new();
    }

    let stored = parts(stored);
    let known = known.map(parts).unwrap_or_default();
    let added = known.iter().filter(|(step, _)| !stored.contains_key(*step));
    let added: BTreeSet<_> = added.map(|(_, value)| outline(value, Detail::Unordered)).collect();
    let reordered = LazyCell::new(|| partners_in_any_order(&stored, &known));

    let mut fields = Vec::new();
    for (step, &value) in &stored {
        // A set may have put another element in this place.
        let is_partner = |partner: &&&RawValue| !is_array || agree(value, partner);
        let partner = known.get(step).filter(is_partner);
        let partner = partner.or_else(|| is_array.then(|| reordered.get(step))?.filter(is_partner));

        if is_array || partner.is_some() {
            fields.extend(dropped_fields(&joined(path, step), value, partner.copied()));
        } else {
            let is_renamed =
                !added.is_empty() && added.contains(&outline(value, Detail::Unordered));
            fields.push(Field { parent: path.into(), step: step.clone(), value, is_renamed });
        }
    }
    fields
}

/// Returns, by the steps of the `stored` elements, the `known` ones that have the same values in
/// the fields that all elements have. Without a partner, each field takes two attempts.
fn partners_in_any_order<'a>(stored: &Parts<'_>, known: &Parts<'a>) -> Parts<'a> {
    let names = |element: &&RawValue| parts(element).into_keys().collect::<BTreeSet<_>>();
    let shared =
        stored.values().chain(known.values()).map(names).reduce(|one, other| &one & &other);
    let identity = |element: &RawValue| {
        let fields = parts(element);
        let scalars = shared.iter().flatten().map(|name| fields[name]).filter(|it| !is_nested(it));
        scalars.map(|value| outline(value, Detail::Exact)).collect::<Vec<_>>()
    };

    let known: BTreeMap<_, _> =
        known.values().map(|element| (identity(element), *element)).collect();
    let partner = |element: &RawValue| known.get(&identity(element)).copied();
    stored.iter().filter_map(|(step, element)| Some((step.clone(), partner(element)?))).collect()
}

/// Reports whether the numbers and strings that two objects both have are equal.
fn agree(one: &RawValue, other: &RawValue) -> bool {
    // JavaScript writes `10` where serde writes `10.0`.
    let is_same = |one: &RawValue, other: &RawValue| {
        are_equal(one, other) || other.get().strip_suffix(".0") == Some(one.get())
    };
    let other = parts(other);
    let mut scalars = parts(one).into_iter().filter(|(_, value)| !is_nested(value));
    scalars.all(|(step, value)| other.get(&step).is_none_or(|other| is_same(value, other)))
}

/// Reports whether `T` still reads the fields of `known` if `stored` has each of `fields` twice.
fn ignores<T>(stored: &RawValue, known: &RawValue, fields: &[Field<'_>]) -> bool
where
    T: Serialize + DeserializeOwned,
{
    let end = |field: &Field<'_>| address(field.value) + field.value.get().len() - address(stored);
    let by_end: BTreeMap<_, _> = fields.iter().map(|field| (end(field), field)).collect();

    // A map takes the second value without an error, so that one is of an unlikely type.
    let mut doubled = String::new();
    let mut copied = 0;
    for (end, field) in by_end {
        doubled.extend([&stored.get()[copied..end], ",", &member(&field.step, "[{}]")]);
        copied = end;
    }
    doubled.push_str(&stored.get()[copied..]);

    // An untagged enum or a flattened option hides the error, but then has other fields.
    reencode::<T>(&doubled).is_ok_and(|read| match_in(&read, known, Detail::Names))
}

/// Decodes `json` as a `T`, and encodes that.
pub(super) fn reencode<T: Serialize + DeserializeOwned>(json: &str) -> Result<Box<RawValue>> {
    serde_json::value::to_raw_value(&serde_json::from_str::<T>(json)?)
}

/// What an [`outline`] shows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Detail {
    Exact,
    /// All but the order of elements, which a `HashSet` does not keep.
    Unordered,
    /// Only the names of fields.
    Names,
}

/// Returns a text that is the same for equal values, however they are written.
pub(super) fn outline(value: &RawValue, detail: Detail) -> String {
    let text = value.get();
    if !is_nested(value) {
        return match detail {
            Detail::Names => String::new(),
            // A string can be escaped in several ways.
            _ if text.contains('\\') => {
                serde_json::from_str(text).map_or(text.into(), |string: Value| string.to_string())
            }
            _ => text.into(),
        };
    }

    let describe = |(step, part): (String, &RawValue)| {
        let is_named = detail == Detail::Exact || step.starts_with('.');
        format!("{:?}{}", if is_named { &*step } else { "" }, outline(part, detail))
    };
    let mut described: Vec<_> = parts(value).into_iter().map(describe).collect();
    described.sort_unstable();
    format!("({})", described.join(","))
}

fn match_in(one: &RawValue, other: &RawValue, detail: Detail) -> bool {
    one.get() == other.get() || outline(one, detail) == outline(other, detail)
}

pub(super) fn are_equal(one: &RawValue, other: &RawValue) -> bool {
    match_in(one, other, Detail::Exact)
}

/// Reports whether two values are equal except for the order of their elements.
pub(super) fn are_alike(one: &RawValue, other: &RawValue) -> bool {
    match_in(one, other, Detail::Unordered)
}

pub(super) fn parts(value: &RawValue) -> Parts<'_> {
    let text = value.get();
    if text.starts_with('{') {
        let fields: Parts<'_> = serde_json::from_str(text).unwrap_or_default();
        fields.into_iter().map(|(name, field)| (format!(".{name}"), field)).collect()
    } else if text.starts_with('[') {
        let elements: Vec<_> = serde_json::from_str(text).unwrap_or_default();
        (0..).zip(elements).map(|(index, element)| (format!("[{index}]"), element)).collect()
    } else {
        Parts::new()
    }
}

/// Returns the text of the field with this `step` and `value`.
pub(super) fn member(step: &str, value: &str) -> String {
    format!("{}:{value}", Value::from(&step[1..]))
}

pub(super) fn is_nested(value: &RawValue) -> bool {
    value.get().starts_with(['{', '['])
}

/// Tells the parts of one text apart, and orders them.
pub(super) fn address(value: &RawValue) -> usize {
    value.get().as_ptr().addr()
}
