//! `GET /api/v1/metrics`: the metrics of the last hours.

use crate::monitor::live::Live;
use crate::monitor::metrics_history::TIERS;
use crate::wire::MetricsPage;
use axon_server::params::Params;
use axon_server::wire::problem::Problem;
use axum::extract::{RawQuery, State};
use axum::routing::get;
use axum::{Json, Router};
use std::sync::Arc;

pub fn routes(live: Arc<Live>) -> Router {
    Router::new().route("/api/v1/metrics", get(metrics)).with_state(live)
}

async fn metrics(
    State(live): State<Arc<Live>>,
    RawQuery(query): RawQuery,
) -> Result<Json<MetricsPage>, Problem> {
    let mut params = Params::parse(query.as_deref())?;
    let [hour, six_hours, day] = TIERS;
    let interval = params.choice("range", &[("1h", hour), ("6h", six_hours), ("24h", day)])?;
    params.finish()?;
    Ok(Json(live.metrics().page(interval.unwrap_or(hour))))
}
