//! Carries the JSON fields that a type does not read over to its edited value.
//!
//! A field stays in the object that the same names lead to, and goes when that object is removed.
//! Whatever else may have happened to the object is refused, because the field could end up in
//! another one: its array has changed, it is another variant now, or it may have moved.

use super::inspect::{self, Tags};
use super::unknown_fields::{
    Detail, Field, Fields, Path, Unwritten, address, are_alike, are_equal, is_nested, joined,
    member, outline, parts, reencode,
};
use serde::Serialize;
use serde::de::{DeserializeOwned, Error as _};
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Error, Result, Value};
use std::collections::{BTreeMap, BTreeSet};

/// What [`Codec::encode_update`](super::Codec::encode_update) does with the stored fields that the
/// type does not read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(clippy::exhaustive_enums, reason = "a codec must handle each")]
pub enum UnknownFields {
    /// The write is an edit: add them to the result.
    Keep,
    /// The write would drop them unasked: fail if there are any.
    Refuse,
}

const WOULD_DROP: &str = "this put would drop it: keep it with `update`, `update_if`, `edit` or \
    `move_from`, or drop it with `replace` in a transaction";
const IS_AMBIGUOUS: &str = "it is not clear where it belongs after this edit: add it to the type, \
    retire it with `#[serde(skip_serializing)]`, collect such fields in a `#[serde(flatten)]` map, \
    or drop them with `replace` in a transaction";

/// Returns `edited`, which replaces `stored`, with the fields of `stored` that `T` does not read.
pub(super) fn encode<T>(stored: &[u8], edited: Vec<u8>, rule: UnknownFields) -> Result<Vec<u8>>
where
    T: Serialize + DeserializeOwned,
{
    let before: T = serde_json::from_slice(stored)?;
    let known = to_raw_value(&before)?;
    if known.get().as_bytes() == stored {
        return Ok(edited);
    }

    // serde limits the depth only of what it reads, and the functions below are recursive.
    serde_json::from_slice::<Value>(stored)?;
    let stored = serde_json::from_slice(stored)?;
    let fields = Unwritten::find::<T>(stored, &known)?;
    let Some(first) = fields.unknown.values().next() else { return Ok(edited) };
    if rule == UnknownFields::Refuse {
        return Err(refusal(first, WOULD_DROP));
    }

    let edited: &RawValue = serde_json::from_slice(&edited)?;
    let merge = Merge { fields: &fields, tags: inspect::tags(&before)? };
    let merged =
        merge.value(stored, &known, edited).map_err(|field| refusal(field, IS_AMBIGUOUS))?;
    if let Some(field) = find_moved(&fields.unknown, &known, edited) {
        return Err(refusal(field, IS_AMBIGUOUS));
    }

    // The kept fields must not change what `T` reads.
    let meant = reencode::<T>(edited.get())?;
    if !reencode::<T>(&merged).is_ok_and(|read| are_alike(&read, &meant)) {
        return Err(refusal(first, IS_AMBIGUOUS));
    }
    Ok(merged.into())
}

fn refusal(field: &Field<'_>, reason: &str) -> Error {
    let path = field.path().concat();
    let path = path.strip_prefix('.').unwrap_or(&path);
    Error::custom(format_args!("the type does not know the stored field `{path}`, and {reason}"))
}

struct Merge<'a> {
    fields: &'a Unwritten<'a>,
    tags: Tags,
}

/// The merged text, or a field that has no certain place in it.
type Merged<'a> = std::result::Result<String, &'a Field<'a>>;

impl<'a> Merge<'a> {
    /// Merges three versions of one part. `known` is `stored` after it was decoded and encoded.
    fn value(&self, stored: &RawValue, known: &RawValue, edited: &RawValue) -> Merged<'a> {
        let Some(unknown) = first_in(&self.fields.unknown, stored) else {
            return Ok(edited.get().into());
        };
        if [stored, known, edited].iter().all(|version| version.get().starts_with('{')) {
            return self.object(stored, known, edited, unknown);
        }

        // Elements have no names, so an array keeps its fields only as a whole.
        let is_unchanged = are_equal(known, edited);
        if is_unchanged && first_in(&self.fields.retired, stored).is_none() {
            return Ok(stored.get().into());
        }
        let is_removed = !is_unchanged && (!is_nested(edited) || edited.get() == "[]");
        if is_removed { Ok(edited.get().into()) } else { Err(unknown) }
    }

    /// Merges three objects. `unknown` is a field anywhere in them.
    fn object(
        &self,
        stored: &RawValue,
        known: &RawValue,
        edited: &RawValue,
        unknown: &'a Field<'a>,
    ) -> Merged<'a> {
        let [stored, known, edited] = [stored, known, edited].map(parts);
        let as_unknown = |value: &&RawValue| self.fields.unknown.get(&address(value));
        let own_unknown = stored.values().find_map(as_unknown);

        let is_changed = |step, old| edited.get(step).is_none_or(|new| !are_equal(old, new));
        if known.iter().any(|(step, old)| self.tags.contains(old.get()) && is_changed(step, old)) {
            return Err(own_unknown.unwrap_or(unknown));
        }

        let is_from_alias = |value: &&RawValue| {
            stored
                .values()
                .any(|old| self.fields.retired.contains_key(&address(old)) && are_equal(old, value))
        };
        let mut members = Vec::new();
        for (step, new) in &edited {
            match (stored.get(step), known.get(step), own_unknown) {
                (Some(old), Some(known), _) => {
                    members.push(member(step, &self.value(old, known, new)?));
                }
                // The stored value lacks this field. The unknown one may be the same under a new
                // name, and no build could read both. Or it belongs to another untagged variant.
                (None, default, Some(unknown)) if !default.is_some_and(is_from_alias) => {
                    if !default.is_some_and(|default| are_equal(default, new)) {
                        return Err(unknown);
                    }
                }
                _ => members.push(member(step, new.get())),
            }
        }

        for (step, old) in stored.iter().filter(|(step, _)| !known.contains_key(*step)) {
            match (as_unknown(old), first_in(&self.fields.unknown, old)) {
                (Some(_), _) if !edited.contains_key(step) => members.push(member(step, old.get())),
                (Some(field), _) | (_, Some(field)) => return Err(field),
                (None, None) => {}
            }
        }
        Ok(format!("{{{}}}", members.join(",")))
    }
}

/// Returns the first of `fields` that is inside `value`.
fn first_in<'a>(fields: &'a Fields<'a>, value: &RawValue) -> Option<&'a Field<'a>> {
    let inside = address(value) + 1..address(value) + value.get().len();
    fields.range(inside).next().map(|(_, field)| field)
}

/// Returns a field whose object may have moved, or may have been replaced by one that has: its old
/// content is somewhere else now, or one object is removed and another one is added or changed.
fn find_moved<'a>(
    unknown: &'a Fields<'a>,
    known: &RawValue,
    edited: &RawValue,
) -> Option<&'a Field<'a>> {
    let before = objects(&[], known, Some(edited));
    let after = objects(&[], edited, Some(known));
    let removed: Vec<_> = before.keys().filter(|path| !after.contains_key(*path)).collect();
    let changed: BTreeMap<_, _> =
        after.iter().filter(|(path, content)| before.get(*path) != Some(content)).collect();
    let arrived: BTreeSet<_> = changed.values().collect();

    // A removal also changes the objects around it, which is no sign of a move.
    unknown.values().find(|Field { parent, .. }| match (before.get(parent), after.get(parent)) {
        (Some(old), None) => {
            arrived.contains(&old) || changed.keys().any(|other| !parent.starts_with(other))
        }
        (Some(old), Some(new)) if old != new => {
            let may_be_here = |other: &&Path| !other.starts_with(parent) || before[*other] == *new;
            arrived.contains(&old) || removed.iter().any(may_be_here)
        }
        _ => false,
    })
}

/// Returns the outline of each object in `value`, by its path. Leaves out the parts that have the
/// same text in `other`, and the sets that only have another order there.
fn objects(path: &[String], value: &RawValue, other: Option<&RawValue>) -> BTreeMap<Path, String> {
    let is_array = value.get().starts_with('[');
    let is_same =
        |other: &RawValue| other.get() == value.get() || (is_array && are_alike(other, value));
    if !is_nested(value) || other.is_some_and(is_same) {
        return BTreeMap::new();
    }

    let other = other.map(parts).unwrap_or_default();
    let inner = parts(value)
        .into_iter()
        .flat_map(|(step, part)| objects(&joined(path, &step), part, other.get(&step).copied()));
    let own =
        value.get().starts_with('{').then(|| (path.into(), outline(value, Detail::Unordered)));
    inner.chain(own).collect()
}
