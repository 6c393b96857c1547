//! HTTP in front of the [`Launcher`]: the control API, the dashboard, and the guard before both.

mod alerts;
mod control;
mod events;
mod incidents;
mod logs;
mod metrics;
mod nodes;
mod operations;
mod proxy;
mod request;
mod sse;
mod stream;

use crate::auth::guard;
use crate::http::ui::{self, Ui};
use crate::launcher::Launcher;
use axon_server::wire::problem::{Code, Problem};
use axum::extract::DefaultBodyLimit;
use axum::{Router, middleware};
use request::BODY_BYTES_MAX;
use std::sync::Arc;

/// Creates the router for all requests to the launcher.
pub fn router(launcher: &Launcher, ui: Ui) -> Router {
    let Launcher { guard, actions, live, .. } = launcher;
    let supervisor = &actions.supervisor;
    Router::new()
        .merge(alerts::routes(live.clone()))
        .merge(control::routes(actions.clone()))
        .merge(events::routes(supervisor.events.clone()))
        .merge(incidents::routes(live.clone()))
        .merge(logs::routes(live.clone()))
        .merge(metrics::routes(live.clone()))
        .merge(nodes::routes(actions.clone(), live.clone()))
        .merge(operations::routes(actions.clone()))
        .merge(proxy::routes(supervisor.clone()))
        .merge(stream::routes(live.clone()))
        .method_not_allowed_fallback(async || {
            Problem::new(Code::MethodNotAllowed, "method not allowed; see the `Allow` header")
        })
        .fallback_service(Router::new().fallback(ui::serve).with_state(Arc::new(ui)))
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(middleware::from_fn_with_state(guard.clone(), guard::guard))
}
