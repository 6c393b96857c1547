//! Rejects a write with a condition or a query that its `OpenAPI` operation does not declare.
//!
//! Its handler would not look at them, and do a write that the client wanted to prevent.

use super::Request;
use super::params::Params;
use crate::service::Route;
use crate::wire::problem::Problem;
use axum::http::Method;
use utoipa::openapi::path::{Parameter, ParameterIn};

/// Checks `request` before the handler of its `route` runs.
pub(crate) fn check(route: &Route, request: &Request) -> Result<(), Problem> {
    if route.method == Method::GET {
        return Ok(());
    }

    for header in ["If-Match", "If-None-Match"] {
        if request.headers().contains_key(header) && !has_parameter(route, header) {
            let error = format!(
                "`{header}` is not supported on this route; for a condition on keys, use a compare \
                 in POST /v1/txn"
            );
            return Err(Problem::bad_request(error).detail("header", header));
        }
    }

    let Some(query) = request.uri().query() else { return Ok(()) };

    // A handler that has parameters rejects the unknown ones itself. `/kv` ignores its query.
    let has_query = parameters(route).any(|parameter| parameter.parameter_in == ParameterIn::Query);
    if !has_query && route.label.starts_with("/v1/") {
        Params::parse(Some(query))?.finish()?;
    }
    Ok(())
}

/// Reports whether a route that writes declares the parameter `name`.
pub(crate) fn has_parameter(route: &Route, name: &str) -> bool {
    parameters(route).any(|parameter| parameter.name == name)
}

/// Returns the declared parameters of a route that writes.
fn parameters(route: &Route) -> impl Iterator<Item = &Parameter> {
    let items = route.description.iter().flat_map(|description| description.paths.paths.values());
    let operations = items.flat_map(|item| [&item.put, &item.post, &item.patch, &item.delete]);
    operations.flatten().flat_map(|operation| operation.parameters.iter().flatten())
}
