//! `/api/v1/alerts`: the thresholds of incidents and the webhook.

use super::request::{actor, body};
use crate::monitor::alerts::post as send;
use crate::monitor::live::Live;
use crate::wire::{AlertSettings, Event, Severity};
use axon_server::wire::problem::{Code, Problem};
use axum::extract::State;
use axum::extract::rejection::BytesRejection;
use axum::http::HeaderMap;
use axum::routing::{get, post};
use axum::{Json, Router};
use bytes::Bytes;
use serde_json::{Value, json};
use std::sync::Arc;

pub fn routes(live: Arc<Live>) -> Router {
    Router::new()
        .route("/api/v1/alerts", get(settings).put(replace))
        .route("/api/v1/alerts/test", post(test))
        .with_state(live)
}

async fn settings(State(live): State<Arc<Live>>) -> Json<AlertSettings> {
    Json(live.alerts.settings())
}

async fn replace(
    State(live): State<Arc<Live>>,
    headers: HeaderMap,
    received: Result<Bytes, BytesRejection>,
) -> Result<Json<AlertSettings>, Problem> {
    let expected = "the settings that GET returns";
    let settings: AlertSettings = body(received, expected)?;
    settings.check().map_err(Problem::bad_request)?;
    let (alerts, new) = (Arc::clone(&live.alerts), settings.clone());
    let saved = tokio::task::spawn_blocking(move || alerts.replace(new)).await;
    saved.map_err(std::io::Error::from).flatten().map_err(|error| {
        Problem::new(Code::Internal, format!("cannot save the settings: {error}"))
    })?;
    let event = Event::new(Severity::Info, "incident", "changed the alert settings");
    live.supervisor.events.record(event.actor(actor(&headers)));
    Ok(Json(settings))
}

/// Sends a test message to the webhook, and responds when it was accepted.
async fn test(State(live): State<Arc<Live>>) -> Result<Json<Value>, Problem> {
    let Some(url) = live.alerts.settings().webhook else {
        return Err(Problem::new(Code::Conflict, "no webhook is configured"));
    };
    let message = json!({ "text": "Axon: test alert" }).to_string();
    send(&url, &message).await.map_err(|error| Problem::new(Code::Conflict, error))?;
    Ok(Json(json!({ "delivered": true })))
}
