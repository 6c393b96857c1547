//! HTTP in front of the [`Launcher`]: the control API, the dashboard, and the guard before both.

mod control;
mod logs;
mod nodes;
mod operations;
mod proxy;

use crate::auth::guard;
use crate::error::ControlError;
use crate::launcher::Launcher;
use axon_dashboard::ui::{Ui, UiHost};
use axon_server::dashboard::{self, request::BODY_BYTES_MAX};
use axon_server::routes_at;
use axon_server::wire::problem::{Code, Problem};
use axum::extract::{DefaultBodyLimit, Request, State};
use axum::http::Method;
use axum::http::header::ACCEPT;
use axum::response::Response;
use axum::{Extension, Router, middleware};
use std::sync::Arc;

/// Creates the router for all requests to the launcher.
pub fn router(launcher: &Launcher, ui: Ui) -> Router {
    let Launcher { guard, actions, .. } = launcher;
    axon_server::monitor_router()
        .merge(control::routes(actions.clone()))
        .merge(logs::routes(actions.clone()))
        .merge(nodes::routes(actions.clone()))
        .merge(operations::routes(actions.clone()))
        .merge(proxy::routes(actions.supervisor.clone()))
        .method_not_allowed_fallback(async || {
            Problem::new(Code::MethodNotAllowed, "method not allowed; see the `Allow` header")
        })
        .fallback_service(Router::new().fallback(page).with_state(Arc::new(ui)))
        .layer(Extension(actions.monitor.clone()))
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(middleware::from_fn_with_state(guard.clone(), guard::guard))
}

/// Serves a request that no route matches: a file or page of the dashboard, or an error.
async fn page(State(ui): State<Arc<Ui>>, request: Request) -> Result<Response, Problem> {
    let path = request.uri().path();
    if guard::is_api(path) {
        // API paths never name files, but an attempt to traverse directories is still rejected.
        if path.split('/').skip(1).any(|segment| matches!(segment, "" | "." | "..")) {
            return Err(Problem::bad_request(format!("{path} has an empty or dot segment")));
        }
        return Err(Problem::new(Code::NotFound, format!("no route for {path}")));
    }

    if is_for_a_node(&request) {
        let text = format!("only the nodes serve {path}; /api/v1/nodes lists their addresses");
        return Err(Problem::new(Code::NotFound, text));
    }
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return Err(Problem::method_not_allowed("GET, HEAD"));
    }

    let name = path.strip_prefix('/').unwrap_or(path);
    ui.serve(UiHost::Launcher, name, request.headers()).ok_or_else(dashboard::no_such_file)
}

/// Returns whether a program requests a route of the nodes. A page with status 200 would look like
/// a value, or like a healthy node. To a browser, `/metrics` is a page.
fn is_for_a_node(request: &Request) -> bool {
    let accept = request.headers().get(ACCEPT).and_then(|accept| accept.to_str().ok());
    let is_browser = accept.is_some_and(|accept| accept.contains("text/html"));

    let path = request.uri().path();
    !is_browser && path != "/" && !routes_at(path).is_empty()
}

/// Runs `work` to its end, also when the client disconnects.
async fn detached<T: Send + 'static>(
    work: impl Future<Output = Result<T, ControlError>> + Send + 'static,
) -> Result<T, Problem> {
    let outcome = tokio::spawn(work).await.map_err(ControlError::from)?;
    Ok(outcome?)
}
