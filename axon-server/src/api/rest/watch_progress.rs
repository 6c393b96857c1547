//! `POST /v1/watch/{id}/progress`: what a progress request is to a watch of etcd's API.

use super::openapi::responses::{REPLICA, problems};
use super::params::{Params, invalid};
use super::{Answer, Request, json, path_parameter};
use crate::service::Call;
use crate::wire;
use crate::wire::problem::{Code, Problem};
use std::sync::Arc;

problems! {
    ProgressProblems = [Code::NotFound], REPLICA;
}

/// Makes a watch on this node send a `progress` event as soon as it has reached a revision.
///
/// Use it to learn without delay that nothing in the watched range has changed. The request has no
/// effect if the node does not have the revision within 100 ms.
#[utoipa::path(
    post, path = "/v1/watch/{id}/progress", tag = "data", operation_id = "request_progress",
    params(
        ("id" = String, Path, min_length = 1, description = "The `X-Axon-Watch-Id` of the watch."),
        ("revision" = u64, Query, minimum = 1, description = "The revision that you are waiting for."),
    ),
    responses((status = 200, description = "The watch has been asked.", body = wire::Success), ProgressProblems),
)]
pub(crate) async fn request(call: Arc<Call>, request: Request) -> Answer {
    let mut params = Params::parse(request.uri().query())?;
    let revision = params.revision("revision")?;
    params.finish()?;
    let revision = revision.ok_or_else(|| invalid("revision", "is required"))?;

    let id = path_parameter(&call, &request).parse().ok();
    let prompt = id.and_then(|id| call.open_watches.prompt(id));
    let prompt =
        prompt.ok_or_else(|| Problem::new(Code::NotFound, "this node has no such watch"))?;

    prompt.at(revision).await;
    Ok(json(&wire::Success::PLAIN))
}
