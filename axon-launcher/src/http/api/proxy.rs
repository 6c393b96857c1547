//! `/v1`, the cluster's own API, so that a browser needs one origin.
//!
//! A request goes to the node in `?node=`. Without that parameter, it goes to the leader, or else
//! to a node that is ready, or else to one that responds. If the parameter names a member that the
//! launcher does not run, it is passed on to the chosen node.
//!
//! * Bodies are streamed both ways; only the node limits their size.
//! * A request is sent to one node, once.
//! * Only the headers that the node's API knows are forwarded, and no cookies. The token is the
//!   client's, so that the node decides what the client may do.

use crate::auth::guard::client_address;
use crate::data_dir::manifest::NodeName;
use crate::supervisor::client::{ClientIdentity, ForwardError};
use crate::supervisor::node::NodeHandle;
use crate::supervisor::{Nodes, Supervisor};
use axon_core::wire::{CLUSTER_ID, SERVICE_VERSION};
use axon_server::routes_at;
use axon_server::wire::event_source;
use axon_server::wire::problem::{Code, Problem};
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::header::{self, HeaderName};
use axum::http::{HeaderMap, Method, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use axum::{Extension, Router};

/// The request headers that are forwarded.
const HEADERS: [HeaderName; 12] = [
    header::IF_MATCH,
    header::IF_NONE_MATCH,
    header::ACCEPT,
    header::CONTENT_TYPE,
    header::CONTENT_LENGTH,
    // The node rejects encoded and partial bodies by these.
    header::CONTENT_ENCODING,
    header::CONTENT_RANGE,
    HeaderName::from_static(CLUSTER_ID),
    HeaderName::from_static(SERVICE_VERSION),
    HeaderName::from_static("idempotency-key"),
    HeaderName::from_static("last-event-id"),
    HeaderName::from_static("x-request-id"),
];

/// The response headers that are only for the connection to the node.
const NOT_RETURNED: [HeaderName; 2] = [header::CONNECTION, header::TRANSFER_ENCODING];

pub fn routes(supervisor: Supervisor) -> Router {
    Router::new()
        .route("/openapi.json", any(respond))
        .route("/v1/{*rest}", any(respond))
        .with_state(supervisor)
}

async fn respond(
    State(supervisor): State<Supervisor>,
    Extension(client): Extension<ClientIdentity>,
    request: Request,
) -> Response {
    let is_stream = routes_at(request.uri().path()).iter().any(|route| route.waits);
    let is_event_source = is_stream && event_source::is_sender_of(&request);

    match forward(supervisor, client, request).await {
        Ok(response) => response,
        Err(problem) if is_event_source => event_source::keep_reconnecting(problem.into_response()),
        Err(problem) => problem.into_response(),
    }
}

async fn forward(
    supervisor: Supervisor,
    client: ClientIdentity,
    request: Request,
) -> Result<Response, Problem> {
    let address = client_address(&request);
    let (head, body) = request.into_parts();
    let (node, target) = choose(&supervisor.nodes, &head.uri)?;
    let method = head.method;

    let mut forwarded = Request::new(body);
    *forwarded.method_mut() = method.clone();
    *forwarded.uri_mut() = target;
    *forwarded.headers_mut() = known_headers(&head.headers);

    let sent = supervisor.client.forward(node.location.api_port, &client, address, forwarded).await;
    let mut response = sent.map_err(|error| forward_failed(node.name(), &method, error))?;
    for name in NOT_RETURNED {
        response.headers_mut().remove(name);
    }
    Ok(response.map(Body::new))
}

/// Returns the error for a request with `method` that got no response from `node`.
fn forward_failed(node: &NodeName, method: &Method, error: ForwardError) -> Problem {
    let (code, text) = match error {
        ForwardError::Unreachable(reason) => {
            let text = format!("{node} is unreachable ({reason}); the request was not sent");
            return Problem::new(Code::NotReady, text).retryable();
        }
        ForwardError::Broken(reason) => {
            let text = format!("connection to {node} closed before the response ({reason})");
            (Code::NotReady, text)
        }
        ForwardError::TimedOut => {
            (Code::Timeout, format!("the request was sent to {node} and timed out"))
        }
    };

    // The node may have received the request, so a write may have been applied.
    let problem = Problem::new(code, text);
    let is_read = matches!(*method, Method::GET | Method::HEAD);
    if is_read { problem.retryable() } else { problem.outcome_unknown() }
}

/// Returns `uri` without its parameter `node`, and the value of that parameter.
fn target(uri: &Uri) -> Result<(Uri, Option<&str>), Problem> {
    let path = uri.path();
    let pairs = uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty());
    let (named, rest): (Vec<&str>, Vec<&str>) = pairs.partition(|pair| pair.starts_with("node="));

    // The value needs no decoding: a valid node name has no encoded characters.
    let wanted = named.last().and_then(|pair| pair.strip_prefix("node="));

    let separator = if rest.is_empty() { "" } else { "?" };
    let target = format!("{path}{separator}{}", rest.join("&"));
    let target =
        target.parse().map_err(|error| Problem::bad_request(format!("{target}: {error}")))?;
    Ok((target, wanted.filter(|name| !name.is_empty())))
}

fn known_headers(headers: &HeaderMap) -> HeaderMap {
    let mut known = HeaderMap::new();
    for name in HEADERS {
        for value in headers.get_all(&name) {
            known.append(name.clone(), value.clone());
        }
    }
    known
}

/// Selects the node that `uri` names, or else the best one. Returns it with the URI to request.
fn choose(nodes: &Nodes, uri: &Uri) -> Result<(NodeHandle, Uri), Problem> {
    let not_sent = |reason: &str| {
        Problem::new(Code::NotReady, format!("{reason}; the request was not sent")).retryable()
    };
    let (target, wanted) = target(uri)?;

    if let Some(node) = wanted.and_then(|name| nodes.find(name).ok()) {
        if !node.view().online() {
            return Err(not_sent(&format!("{} is not responding", node.name())));
        }
        return Ok((node, target));
    }

    // The parameter stays if it names a member that the launcher does not run.
    let node = nodes.best().ok_or_else(|| not_sent("no node is responding: start one"))?;
    let target = if wanted.is_some() { uri.clone() } else { target };
    Ok((node, target))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn the_path_at_the_node_has_no_node_parameter() {
        for (asked, path, node) in [
            ("/v1/kv/a%2Fb%00%ff?node=node2", "/v1/kv/a%2Fb%00%ff", Some("node2")),
            ("/v1/kv/x/../y//z", "/v1/kv/x/../y//z", None),
            ("/v1/kv?prefix=node=&node=&limit=3", "/v1/kv?prefix=node=&limit=3", None),
            ("/v1/kv?a=%26&node=node1&b=+", "/v1/kv?a=%26&b=+", Some("node1")),
            ("/v1/watch?initial", "/v1/watch?initial", None),
        ] {
            let uri = asked.parse().unwrap();
            let (target, wanted) = target(&uri).unwrap();
            assert_eq!((target.to_string().as_str(), wanted), (path, node), "{asked}");
        }
    }

    #[test]
    fn credentials_are_not_forwarded() {
        let mut headers = HeaderMap::new();
        for name in ["cookie", "authorization", "origin", "host", "if-match", "x-request-id", "te"]
        {
            headers.insert(HeaderName::from_static(name), "x".parse().unwrap());
        }
        let known = known_headers(&headers);
        let names: Vec<&str> = known.keys().map(HeaderName::as_str).collect();
        assert_eq!(names, ["if-match", "x-request-id"]);
    }

    #[test]
    fn the_expected_cluster_is_forwarded() {
        let mut headers = HeaderMap::new();
        headers.insert("x-axon-cluster-id", "1".parse().unwrap());
        assert_eq!(known_headers(&headers), headers);
    }

    #[test]
    fn headers_that_describe_the_body_are_forwarded() {
        let mut headers = HeaderMap::new();
        headers.insert(header::CONTENT_ENCODING, "gzip".parse().unwrap());
        headers.insert(header::CONTENT_RANGE, "bytes 0-0/2".parse().unwrap());
        assert_eq!(known_headers(&headers), headers);
    }
}
