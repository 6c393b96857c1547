//! `/api/v1/incidents`: what needed attention, and who has acknowledged it.

use super::request::{Id, actor};
use crate::monitor::live::Live;
use crate::wire::{Event, Incident, Severity};
use axon_server::wire::problem::{Code, Problem};
use axum::extract::State;
use axum::http::HeaderMap;
use axum::routing::{get, post};
use axum::{Json, Router};
use std::sync::Arc;

pub fn routes(live: Arc<Live>) -> Router {
    Router::new()
        .route("/api/v1/incidents", get(list))
        .route("/api/v1/incidents/{id}/acknowledge", post(acknowledge))
        .with_state(live)
}

/// Lists them, newest first.
async fn list(State(live): State<Arc<Live>>) -> Json<Vec<Incident>> {
    let mut incidents = live.incidents.list();
    incidents.reverse();
    Json(incidents)
}

async fn acknowledge(
    State(live): State<Arc<Live>>,
    Id(id): Id<u64>,
    headers: HeaderMap,
) -> Result<Json<Incident>, Problem> {
    let actor = actor(&headers);
    let Some(incident) = live.incidents.acknowledge(id, &actor) else {
        return Err(Problem::new(Code::NotFound, format!("unknown incident {id}")));
    };
    live.incidents.save_in_background();
    let text = format!("acknowledged incident {id}: {}", incident.causes.join("; "));
    let event = Event::new(Severity::Info, "incident", text).actor(actor);
    live.supervisor.events.record(Event { node: incident.node.clone(), ..event });
    live.update();
    Ok(Json(incident))
}
