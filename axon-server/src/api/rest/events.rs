//! The event log of this node.

use super::cluster::NodeParam;
use super::openapi::responses::{REPLICA, problems};
use super::params::Params;
use super::{Answer, Request, json_document};
use crate::service::{Call, Question};
use crate::wire;
use crate::wire::problem::Code;
use std::sync::Arc;

problems! {
    EventsProblems = [Code::NotFound], REPLICA;
}

/// Returns the events that this node has recorded since it started, such as elections, membership
/// changes and disk errors.
///
/// The latest 1,024 events are kept in memory. To poll, pass the last `seq` as `after`; start again
/// at 0 when `boot` changes.
#[utoipa::path(
    get, path = "/v1/events", tag = "cluster", operation_id = "events",
    params(("after" = Option<u64>, Query, description = "Returns events after this `seq`. Default 0: all stored events."), NodeParam),
    responses((status = 200, description = "The events, oldest first.", body = wire::Events<'_>), EventsProblems),
)]
pub(crate) async fn events(call: Arc<Call>, request: Request) -> Answer {
    let mut params = Params::parse(request.uri().query())?;
    let after = params.number("after")?.unwrap_or(0);
    let query = NodeParam { node: params.text("node")? };
    params.finish()?;

    Ok(json_document(call.ask_member(query.node.as_deref(), Question::Events { after }).await?))
}
