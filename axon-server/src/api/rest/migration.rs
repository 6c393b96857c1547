//! Migration from etcd. `axon migrate` sends these requests.

use super::openapi::responses::{BODY, QUORUM, WRITE, problems};
use super::txn::body_limit;
use super::{Answer, Request, json, require_json};
use crate::net::receive::ReceivedBody;
use crate::service::Call;
use crate::wire::migration::{Begin, Changes, Finish, MigratedLeases, MigrationStatus};
use crate::wire::problem::Problem;
use crate::wire::{self, Success};
use axon_core::migration::Step;
use serde::de::DeserializeOwned;
use std::sync::Arc;

/// The most JSON values in a step: enough for the largest revision, and for all users and roles.
const VALUES_MAX: usize = 500_000;

problems! {
    StatusProblems = QUORUM;
    StepProblems = BODY, WRITE, QUORUM;
}

/// Returns the source and progress of the migration.
#[utoipa::path(
    get, path = "/v1/migration", tag = "migration", operation_id = "migration",
    responses((status = 200, description = "The state of the migration.", body = MigrationStatus), StatusProblems),
)]
pub(crate) async fn status(call: Arc<Call>, _: Request) -> Answer {
    call.read_barrier().await?;
    let snapshot = call.local_snapshot().await?;
    let metrics = call.cluster.metrics();
    Ok(json(&MigrationStatus::new(snapshot.migration()?, snapshot.revision(), &metrics)))
}

/// Makes the cluster follow another store.
///
/// The cluster must never have been written to, or must have taken over from that same store.
///
/// Until the migration is finished, other writes, keepalives and linearizable reads fail with 503
/// and `migrating`, and no lease expires.
#[utoipa::path(
    post, path = "/v1/migration/begin", tag = "migration", operation_id = "begin_migration",
    request_body(content = Begin, example = json!({"source": {"id": "cdf818194e3a8c32", "start_revision": 70}, "revision": 1})),
    responses((status = 200, description = "The cluster follows the source.", body = Success), StepProblems),
)]
pub(crate) async fn begin(call: Arc<Call>, request: Request) -> Answer {
    apply::<Begin>(&call, request).await
}

/// Applies the next revisions from the source. A repeated request has no further effect.
#[utoipa::path(
    post, path = "/v1/migration/changes", tag = "migration", operation_id = "migrate_changes",
    request_body(content = Changes, example = json!({"after": 1, "upto": 71, "changes": [
        {"key": "a2V5", "revision": 71, "put": {"value": "dg==", "create_revision": 71, "version": 1}},
    ]})),
    responses((status = 200, description = "The revisions were applied.", body = Success), StepProblems),
)]
pub(crate) async fn changes(call: Arc<Call>, request: Request) -> Answer {
    apply::<Changes>(&call, request).await
}

/// Creates and removes leases to match the source.
#[utoipa::path(
    post, path = "/v1/migration/leases", tag = "migration", operation_id = "migrate_leases",
    request_body(content = MigratedLeases, example = json!({"granted": {"2a": 60_000}, "ended": []})),
    responses((status = 200, description = "The leases were updated.", body = Success), StepProblems),
)]
pub(crate) async fn leases(call: Arc<Call>, request: Request) -> Answer {
    apply::<MigratedLeases>(&call, request).await
}

/// Imports the source's users and roles, and starts accepting writes.
///
/// Each lease is reset to its full TTL. A repeated request has no further effect.
#[utoipa::path(
    post, path = "/v1/migration/finish", tag = "migration", operation_id = "finish_migration",
    request_body(content = Finish<'_>, example = json!({"revision": 71, "users": {}, "roles": {}})),
    responses((status = 200, description = "The cluster now accepts writes.", body = Success), StepProblems),
)]
pub(crate) async fn finish(call: Arc<Call>, request: Request) -> Answer {
    apply::<Finish<'static>>(&call, request).await
}

/// Aborts the migration. The cluster keeps the keys it has, forgets the source and starts accepting
/// writes.
#[utoipa::path(
    post, path = "/v1/migration/abort", tag = "migration", operation_id = "abort_migration",
    responses((status = 200, description = "The cluster now accepts writes.", body = Success), StepProblems),
)]
pub(crate) async fn abort(call: Arc<Call>, _: Request) -> Answer {
    call.migrate(Step::Abort).await?;
    Ok(json(&Success::PLAIN))
}

/// Applies the step whose body is a `Document`.
async fn apply<Document>(call: &Call, request: Request) -> Answer
where
    Document: DeserializeOwned + TryInto<Step, Error = String>,
{
    require_json(request.headers())?;

    let parse = |body: &ReceivedBody| {
        let parsed = wire::parse_object::<Document>(body.bytes(), "a migration step");
        let document = parsed.map_err(Problem::bad_request)?;
        document.try_into().map_err(|error| Problem::bad_request(wire::json::describe(error)))
    };
    let body = request.into_body();
    let step = call.receive_json_within(body, body_limit(call), VALUES_MAX, parse).await?;

    call.migrate(step).await?;
    Ok(json(&Success::PLAIN))
}
