//! Completes the derived schemas with what generators of clients need.
//!
//! * Each variant of a union is a schema with a name, which becomes the name of its class.
//! * A body of raw bytes has a schema. Without one, a generator omits the operation or its result.

use super::operations;
use std::collections::BTreeMap;
use utoipa::openapi::path::PathItem;
use utoipa::openapi::schema::{KnownFormat, Object, ObjectBuilder, Schema, SchemaFormat, Type};
use utoipa::openapi::{Content, Ref, RefOr};

const RAW: &str = "application/octet-stream";

/// Gives a schema to the raw bodies of the operations in `item`.
pub(super) fn describe_raw_bodies(item: &mut PathItem) {
    for operation in operations(item) {
        if let Some(body) = &mut operation.request_body {
            describe_raw(body.content.get_mut(RAW));
        }

        for response in operation.responses.responses.values_mut() {
            if let RefOr::T(response) = response {
                describe_raw(response.content.get_mut(RAW));
            }
        }
    }
}

fn describe_raw(content: Option<&mut Content>) {
    let Some(content) = content else { return };

    let binary = SchemaFormat::KnownFormat(KnownFormat::Binary);
    let bytes = ObjectBuilder::new().schema_type(Type::String).format(Some(binary));
    content.schema = Some(Schema::Object(bytes.build()).into());
}

/// Moves each variant of a union to a schema of its own: `put` of `OpRequest` to `OpRequestPut`.
pub(super) fn name_variants(schemas: &mut BTreeMap<String, RefOr<Schema>>) {
    let mut named = Vec::new();
    for (union_name, schema) in schemas.iter_mut() {
        let RefOr::T(Schema::OneOf(union)) = schema else { continue };

        for variant in &mut union.items {
            let Some(tag) = tag_of(variant) else { continue };
            let name = format!("{union_name}{}", pascal_case(tag));
            let reference = Ref::from_schema_name(&name).into();
            named.push((name, std::mem::replace(variant, reference)));
        }
    }

    for (name, variant) in named {
        assert!(!schemas.contains_key(&name), "two schemas are named {name}");
        schemas.insert(name, variant);
    }
}

/// Returns what `variant` is called in JSON; `None` if it refers to a schema that has a name.
fn tag_of(variant: &RefOr<Schema>) -> Option<&str> {
    match variant {
        RefOr::T(Schema::Object(object)) => type_of(object).or_else(|| only_member_of(object)),
        // A variant with a flattened member has several parts. The last one has the tag.
        RefOr::T(Schema::AllOf(parts)) => tag_of(parts.items.last()?),
        _ => None,
    }
}

/// Returns the tag of a variant such as `{"type":"put",...}`.
fn type_of(object: &Object) -> Option<&str> {
    let RefOr::T(Schema::Object(member)) = object.properties.get("type")? else { return None };
    member.enum_values.as_ref()?.first()?.as_str()
}

/// Returns the tag of a variant such as `{"put":{...}}`.
fn only_member_of(object: &Object) -> Option<&str> {
    let [name] = &object.required[..] else { return None };
    Some(name)
}

fn pascal_case(snake_case: &str) -> String {
    let mut name = String::new();
    for word in snake_case.split('_') {
        let mut letters = word.chars();
        name.extend(letters.next().map(|first| first.to_ascii_uppercase()));
        name.extend(letters);
    }
    name
}
