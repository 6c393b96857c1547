//! The event log of this node.

use crate::api::rest::json;
use crate::api::rest::openapi::responses::{REPLICA, problems};
use crate::api::rest::params::Params;
use crate::service::node::Shared;
use crate::wire;
use crate::wire::problem::Problem;
use axum::body::Body;
use axum::extract::{RawQuery, State};
use axum::http::Response;
use std::sync::Arc;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

problems! {
    EventsProblems = REPLICA;
}

/// The route of events.
pub(crate) fn routes() -> OpenApiRouter<Arc<Shared>> {
    OpenApiRouter::new().routes(routes!(events))
}

/// Returns the events of this node since its start, such as elections, membership changes and disk errors.
///
/// The latest 1,024 events are kept in memory. To poll, pass the last `seq` as `after`; start again at 0 when
/// `boot` changes.
#[utoipa::path(
    get, path = "/v1/events", tag = "cluster", operation_id = "events",
    params(("after" = Option<u64>, Query, description = "Returns events after this `seq`. Default 0: all stored events.")),
    responses((status = 200, description = "The events, oldest first.", body = wire::Events<'_>), EventsProblems),
)]
async fn events(
    State(shared): State<Arc<Shared>>,
    RawQuery(query): RawQuery,
) -> Result<Response<Body>, Problem> {
    let mut params = Params::parse(query.as_deref())?;
    let after = params.number("after")?.unwrap_or(0);
    params.finish()?;
    let (events, boot) = shared.cluster.events(after)?;
    Ok(json(&wire::Events::new(boot, &events)))
}
