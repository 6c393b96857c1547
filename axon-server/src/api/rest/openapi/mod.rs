//! `GET /openapi.json`: the API's description, generated from the code that serves it.
//!
//! JSON types describe themselves (`ToSchema`, in `wire`), and so do parameters (`IntoParams`). The
//! handler of an operation carries its description. Errors come from
//! [`Code`](crate::wire::problem::Code), through [`responses`].
//!
//! Unlike a document that is written by hand, this one follows the code. Tests check that every GET
//! can also be a HEAD, and that the server accepts every example of a body. `make fuzz` compares
//! the responses of a running server with the document, and `make clients` generates clients from
//! it.

pub(crate) mod responses;
mod schemas;

use super::{Answer, Request, json_document};
use crate::service::{Call, Route, RouteAccess};
use crate::wire;
use bytes::Bytes;
use responses::Problems;
use std::sync::{Arc, OnceLock};
use utoipa::OpenApi;
use utoipa::openapi::path::{Operation, Parameter, ParameterBuilder, ParameterIn, PathItem};
use utoipa::openapi::schema::{Object, Type};
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityRequirement, SecurityScheme};
use utoipa::openapi::{self, Components, RefOr, Required};

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Axon",
        description = "A strongly consistent replicated key-value store. Every node serves all \
            requests. Every error, except for a malformed request head, is a problem document: \
            `code` identifies the error, `retryable` indicates whether the same request may \
            succeed later and can safely be repeated, and `outcome` indicates whether a write may \
            have been applied. If there are users, or a node has a token of its own, requests must \
            include a token, unless the operation has an empty `security`.",
    ),
    tags(
        (name = "simple", description = "Text keys and values, in JSON."),
        (name = "data", description = "Binary keys and values, their history and changes."),
        (name = "coordination", description = "Leases, and the locks and elections built on them. Times are in seconds."),
        (name = "cluster", description = "Status and administration of the cluster."),
        (name = "access", description = "Users, roles and tokens."),
        (name = "migration", description = "The steps of `axon migrate`, which moves data from etcd into the cluster."),
        (name = "process", description = "Health, metrics and version."),
    ),
)]
struct ApiDoc;

/// Returns the document that describes `routes`.
fn describe(routes: &[Route]) -> openapi::OpenApi {
    let mut api = ApiDoc::openapi();
    for route in routes {
        let Some(mut part) = route.description.clone() else { continue };
        let (_, mut item) = part.paths.paths.pop_first().expect("it describes one operation");
        for operation in operations(&mut item) {
            describe_access(operation, route);
        }

        // Under the label, because `OpenAPI` has no `{*name}`.
        part.paths.paths.insert(route.label.clone(), item);
        api.merge(part);
    }

    api.paths.paths.values_mut().for_each(schemas::describe_raw_bodies);
    schemas::name_variants(&mut api.components.get_or_insert_default().schemas);
    add_common_parts(&mut api);
    api
}

/// Adds to `operation` who may send it, as the table says.
fn describe_access(operation: &mut Operation, route: &Route) {
    // An empty list overrides the document's requirement of a token.
    operation.security = if route.access == RouteAccess::Public { Some(Vec::new()) } else { None };

    let text = operation.description.get_or_insert_default();
    let who = route.access.who(route.class);
    *text = format!("{text}\n\nAllowed for {who}.").trim_start().into();
}

fn operations(item: &mut PathItem) -> impl Iterator<Item = &mut Operation> {
    let PathItem { get, put, post, patch, delete, .. } = item;
    [get, put, post, patch, delete].into_iter().flatten()
}

/// Returns this document.
#[utoipa::path(
    get, path = "/openapi.json", tag = "process", operation_id = "openapi",
    responses((status = 200, description = "OpenAPI 3.1.", body = Object), Problems),
)]
pub(crate) async fn document(call: Arc<Call>, _: Request) -> Answer {
    static DOCUMENT: OnceLock<Bytes> = OnceLock::new();
    let document = DOCUMENT.get_or_init(|| wire::encode(&describe(call.router.routes)));
    Ok(json_document(document.clone()))
}

/// Adds what all operations have in common, and the responses that they refer to.
fn add_common_parts(api: &mut openapi::OpenApi) {
    let components = api.components.get_or_insert_default();
    let bearer = SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer));
    components.add_security_scheme("token", bearer);

    // The empty requirement makes the token optional: some nodes need none.
    let no_scopes = [""; 0];
    let token = SecurityRequirement::new("token", no_scopes);
    api.security = Some(vec![token, SecurityRequirement::default()]);

    for item in api.paths.paths.values_mut() {
        for operation in operations(item) {
            operation.parameters.get_or_insert_default().push(request_id());
            complete_responses(operation, components);
        }
        item.head = item.get.as_ref().map(head_of);
    }
}

/// Adds the common headers to the responses of `operation`, and defines its error responses in
/// `components`.
fn complete_responses(operation: &mut Operation, components: &mut Components) {
    for response in operation.responses.responses.values_mut() {
        match response {
            RefOr::T(response) => responses::add_common_headers(response),
            // Only errors are references. The name of one lists its codes, which is all that is
            // needed to describe it.
            RefOr::Ref(reference) => {
                let name = reference.ref_location.rsplit('/').next().unwrap_or_default();
                components.responses.insert(name.to_owned(), responses::describe(name).into());
            }
        }
    }
}

fn request_id() -> Parameter {
    ParameterBuilder::new()
        .name("X-Request-Id")
        .parameter_in(ParameterIn::Header)
        .required(Required::False)
        .description(Some("Echoed in the response if it is short and has no special characters."))
        .schema(Some(Object::with_type(Type::String)))
        .build()
}

/// Describes HEAD like GET, without the body of the response.
fn head_of(get: &Operation) -> Operation {
    let mut head = get.clone();
    head.operation_id = head.operation_id.map(|id| format!("{id}_head"));

    for response in head.responses.responses.values_mut() {
        if let RefOr::T(response) = response {
            response.content.clear();
        }
    }
    head
}

#[cfg(test)]
mod tests;
