//! `GET /openapi.json`: the API's description, generated from the code that serves it.
//!
//! JSON types describe themselves (`ToSchema`, in `wire`), and so do parameters (`IntoParams`). The handler of
//! an operation carries its description. Errors come from [`Code`](crate::wire::problem::Code) (`responses`). Tests
//! check that:
//!
//! * every GET can also be a HEAD;
//! * the server accepts every example of a body.
//!
//! `make fuzz` compares the responses of a running server with this document.

pub(crate) mod responses;

use crate::api::rest::json_document;
use crate::api::rest::{access, cluster, events, health, join, kv, leases, snapshot, watch};
use crate::api::rest::{election, history, lock, range, txn, value};
use crate::service::node::Shared;
use crate::wire;
use axum::body::Body;
use axum::http::Response;
use bytes::Bytes;
use responses::Problems;
use std::sync::{Arc, LazyLock};
use utoipa::openapi::path::{Operation, Parameter, ParameterBuilder, ParameterIn};
use utoipa::openapi::schema::{Object, Type};
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityRequirement, SecurityScheme};
use utoipa::openapi::{self, RefOr, Required};
use utoipa::{Modify, OpenApi};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Axon",
        description = "A strongly consistent replicated key-value store. Every node serves all requests. \
            Every error is a problem document: `code` identifies the error, `retryable` tells whether the \
            same request may succeed later, and `outcome` whether a write may have happened. If there are users, \
            or a node has a token of its own, every request except `/livez`, `/readyz`, `/v1/login`, `/v1/join` \
            and `/v1/renew` must carry one.",
    ),
    tags(
        (name = "simple", description = "Text keys and values, in JSON."),
        (name = "data", description = "Binary keys and values, their history and changes."),
        (name = "coordination", description = "Leases, and locks and elections that are made of them. Times are in seconds."),
        (name = "cluster", description = "Status and administration of the cluster."),
        (name = "access", description = "Users, roles and tokens."),
        (name = "process", description = "Health, metrics and version."),
    ),
)]
struct Api;

/// Returns the routes with their descriptions.
pub(crate) fn router() -> OpenApiRouter<Arc<Shared>> {
    OpenApiRouter::with_openapi(Api::openapi())
        .merge(kv::routes())
        .merge(value::routes())
        .merge(range::routes())
        .merge(history::routes())
        .merge(txn::routes())
        .merge(lock::routes())
        .merge(election::routes())
        .merge(leases::routes())
        .merge(watch::routes())
        .merge(snapshot::routes())
        .merge(cluster::routes())
        .merge(events::routes())
        .merge(access::routes())
        .merge(join::routes())
        .merge(health::routes())
        .routes(routes!(document))
}

static DOCUMENT: LazyLock<Bytes> = LazyLock::new(|| {
    let mut api = router().into_openapi();
    CommonParts.modify(&mut api);
    wire::encode(&api)
});

/// Returns this document.
#[utoipa::path(
    get, path = "/openapi.json", tag = "process", operation_id = "openapi",
    responses((status = 200, description = "OpenAPI 3.1.", body = Object), Problems),
)]
async fn document() -> Response<Body> {
    json_document(DOCUMENT.clone())
}

/// Adds what all operations have in common, and the responses that they refer to.
struct CommonParts;

impl Modify for CommonParts {
    fn modify(&self, api: &mut openapi::OpenApi) {
        let components = api.components.get_or_insert_default();
        let bearer = SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer));
        components.add_security_scheme("token", bearer);
        // Some nodes have no token.
        let token = SecurityRequirement::new("token", [""; 0]);
        api.security = Some(vec![token, SecurityRequirement::default()]);
        for item in api.paths.paths.values_mut() {
            let operations = [&mut item.get, &mut item.put, &mut item.post, &mut item.delete];
            for operation in operations.into_iter().flatten() {
                operation.parameters.get_or_insert_default().push(request_id());
                for response in operation.responses.responses.values_mut() {
                    match response {
                        RefOr::T(response) => responses::add_common_headers(response),
                        RefOr::Ref(reference) => {
                            let name =
                                reference.ref_location.rsplit('/').next().unwrap_or_default();
                            let response = responses::describe(name).into();
                            components.responses.insert(name.to_owned(), response);
                        }
                    }
                }
            }
            item.head = item.get.as_ref().map(head_of);
        }
    }
}

fn request_id() -> Parameter {
    ParameterBuilder::new()
        .name("X-Request-Id")
        .parameter_in(ParameterIn::Header)
        .required(Required::False)
        .description(Some("Returned in the response if it is short and has no special characters."))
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
