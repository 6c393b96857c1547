//! The error responses of operations: which codes each can return, and how they are described.
//!
//! A route names its codes with [`problems!`]; those in [`ANY`] are added. The document has one
//! response per status, so codes with the same status share one.

use crate::wire;
use crate::wire::problem::{Code, MEDIA_TYPE};
use serde_json::json;
use std::collections::BTreeMap;
use utoipa::ToSchema;
use utoipa::openapi::header::Header;
use utoipa::openapi::schema::{AllOfBuilder, Object, Schema, Type};
use utoipa::openapi::{Content, Ref, RefOr, Response};

/// Errors of every request.
pub(super) const ANY: &[Code] = &[
    Code::BadRequest,
    Code::Unauthorized,
    Code::Forbidden,
    Code::RequestTimeout,
    Code::OtherCluster,
    Code::ServiceTooOld,
    Code::HeadersTooLarge,
    Code::Internal,
    Code::TooManyConnections,
];

/// Errors of requests that need only this replica.
pub(crate) const REPLICA: &[Code] = &[Code::NotReady, Code::Halted, Code::Removed];

/// Errors of requests that need a quorum.
pub(crate) const QUORUM: &[Code] = &[
    Code::NoLeader,
    Code::NoQuorum,
    Code::NotReady,
    Code::Halted,
    Code::Removed,
    Code::Timeout,
    Code::Overloaded,
    Code::Migrating,
];

/// Errors of requests with a body.
pub(crate) const BODY: &[Code] = &[Code::TooLarge, Code::UnsupportedMediaType, Code::Overloaded];

/// Further errors of writes.
pub(crate) const WRITE: &[Code] = &[
    Code::DiskFull,
    Code::QuotaExceeded,
    Code::RequestExpired,
    Code::UpgradeNeeded,
    Code::ResultLost,
    Code::PartlyApplied,
];

/// Errors of requests with an idempotency key.
pub(crate) const IDEMPOTENT: &[Code] = &[Code::IdempotencyMismatch];

/// Errors of a conditional write of a user, a role or a quota.
pub(crate) const PRECONDITION: &[Code] =
    &[Code::AlreadyExists, Code::NotFound, Code::PreconditionFailed];

/// Declares types that stand for the error responses of an operation.
///
/// Each line is `Name = codes, ...;`, where `codes` is an array of [`Code`]s or a list of this
/// module, such as [`QUORUM`]. A handler names the type in the `responses` of its `utoipa::path`.
macro_rules! problems {
    ($($name:ident = $($codes:expr),*;)*) => {$(
        pub(crate) struct $name;

        impl utoipa::IntoResponses for $name {
            fn responses() -> std::collections::BTreeMap<
                String,
                utoipa::openapi::RefOr<utoipa::openapi::Response>,
            > {
                $crate::api::rest::openapi::responses::references(&[$(&$codes[..]),*])
            }
        }
    )*};
}
pub(crate) use problems;

problems! {
    Problems = [];
}

/// Returns references to the responses for `codes` and [`ANY`], by status.
///
/// The name of a response lists its status and codes, such as `503.no_leader.no_quorum`;
/// [`describe`] reads it back.
pub(crate) fn references(codes: &[&[Code]]) -> BTreeMap<String, RefOr<Response>> {
    let mut names = BTreeMap::<String, String>::new();
    for code in codes.iter().copied().flatten().chain(ANY) {
        let status = code.status().as_str().to_owned();
        let name = names.entry(status.clone()).or_insert(status);
        if !codes_of(name).any(|known| known == *code) {
            name.push('.');
            name.push_str(code.as_str());
        }
    }

    let reference = |(status, name): (_, String)| (status, Ref::from_response_name(name).into());
    names.into_iter().map(reference).collect()
}

/// Returns the codes that the `name` of a response lists.
fn codes_of(name: &str) -> impl Iterator<Item = Code> {
    let code = |word| Code::ALL.iter().copied().find(|code| code.as_str() == word);
    name.split('.').filter_map(code)
}

/// Describes the response `name`.
pub(super) fn describe(name: &str) -> Response {
    let sentence = |code: Code| format!("{} (`{}`)", code.title(), code.as_str());
    let sentences: Vec<_> = codes_of(name).map(sentence).collect();
    let mut response = Response::new(sentences.join(", ") + ".");

    // The codes are next to `allOf`, not in it. They restrict the response just the same, but a
    // generator uses one type for all errors, instead of one for each operation and status.
    let codes: Vec<_> = codes_of(name).map(Code::as_str).collect();
    let restriction = [("properties", json!({"code": {"type": "string", "enum": codes}}))];
    let schema = AllOfBuilder::new()
        .item(Ref::from_schema_name(wire::ProblemDocument::name()))
        .extensions(Some(restriction.into_iter().collect()));
    let content = Content::new(Some(Schema::from(schema.build())));
    response.content.insert(MEDIA_TYPE.to_owned(), content);

    if codes_of(name).any(|code| code == Code::Overloaded) {
        response.headers.insert("Retry-After".into(), header(Type::Integer, "In seconds."));
    }
    if codes_of(name).any(|code| code == Code::Unauthorized) {
        let bearer = header(Type::String, "`Bearer`.");
        response.headers.insert("WWW-Authenticate".into(), bearer);
    }
    add_common_headers(&mut response);
    response
}

/// Adds the headers that every response has.
pub(super) fn add_common_headers(response: &mut Response) {
    let id = header(Type::String, "The request id sent by the client, or a generated id.");
    response.headers.insert("X-Request-Id".into(), id);
    let node = header(Type::String, "The name of the node that answered.");
    response.headers.insert("X-Axon-Served-By".into(), node);
}

fn header(of: Type, description: &str) -> Header {
    let mut header = Header::new(Object::with_type(of));
    header.description = Some(description.into());
    header
}
