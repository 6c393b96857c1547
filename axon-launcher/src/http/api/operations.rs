//! `/api/v1/operations`: running and recent operations, and how to cancel them.

use super::detached;
use crate::actions::Actions;
use crate::error::ControlError;
use axon_dashboard::wire::Operation;
use axon_server::dashboard::request::{Actor, Id};
use axon_server::wire::problem::Problem;
use axum::extract::State;
use axum::routing::{get, post};
use axum::{Json, Router};

pub fn routes(actions: Actions) -> Router {
    Router::new()
        .route("/api/v1/operations", get(list))
        .route("/api/v1/operations/{id}", get(find))
        .route("/api/v1/operations/{id}/cancel", post(cancel))
        .with_state(actions)
}

async fn list(State(actions): State<Actions>) -> Json<Vec<Operation>> {
    Json(actions.operations.list())
}

async fn find(State(actions): State<Actions>, Id(id): Id<u64>) -> Result<Json<Operation>, Problem> {
    Ok(Json(actions.operations.find(id).ok_or(ControlError::UnknownOperation(id))?))
}

/// Cancels an operation, and responds with its current state.
async fn cancel(
    State(actions): State<Actions>,
    Id(id): Id<u64>,
    Actor(actor): Actor,
) -> Result<Json<Operation>, Problem> {
    Ok(Json(detached(async move { actions.cancel(id, &actor).await }).await?))
}
