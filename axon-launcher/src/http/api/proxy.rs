//! `/api/v1/kv` and other routes of the cluster's own API, so that a browser needs one origin.
//!
//! The request goes to the node in `?node=`, or else to the leader, or else to a node that is ready, or else to one
//! that responds.
//!
//! * Bodies are streamed both ways; only the node limits their size.
//! * A request is sent to one node, once.
//! * Only the headers that the node's API knows are forwarded, and no cookies. The token is that of the client, so
//!   that the node decides what it may do.

use crate::auth::sign_in;
use crate::auth::users::is_forwarded;
use crate::data_dir::manifest::NodeName;
use crate::supervisor::client::{Client, ForwardError};
use crate::supervisor::node::NodeHandle;
use crate::supervisor::report::is_leader;
use crate::supervisor::view::View;
use crate::supervisor::{Nodes, Supervisor};
use axon_server::wire::problem::{Code, Problem};
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::header::{self, HeaderName};
use axum::http::{HeaderMap, Method, Uri};
use axum::response::Response;
use axum::routing::any;
use axum::{Extension, Router};

/// The request headers that are forwarded.
const HEADERS: [HeaderName; 10] = [
    header::IF_MATCH,
    header::IF_NONE_MATCH,
    header::ACCEPT,
    header::CONTENT_TYPE,
    header::CONTENT_LENGTH,
    // The node rejects encoded and partial bodies by these.
    header::CONTENT_ENCODING,
    header::CONTENT_RANGE,
    HeaderName::from_static("idempotency-key"),
    HeaderName::from_static("last-event-id"),
    HeaderName::from_static("x-request-id"),
];

/// The response headers that are only for the connection to the node.
const NOT_RETURNED: [HeaderName; 2] = [header::CONNECTION, header::TRANSFER_ENCODING];

/// Takes all paths below `/api` that have no route of their own.
pub fn routes(supervisor: Supervisor) -> Router {
    Router::new()
        .route("/api", any(forward))
        .route("/api/{*rest}", any(forward))
        .with_state(supervisor)
}

async fn forward(
    State(supervisor): State<Supervisor>,
    Extension(client): Extension<Client>,
    request: Request,
) -> Result<Response, Problem> {
    if !is_forwarded(request.uri().path()) {
        return Err(unknown(request.uri().path()));
    }
    let peer = sign_in::peer(&request);
    let (head, body) = request.into_parts();
    let (target, wanted) = target(&head.uri)?;
    let node = choose(&supervisor.nodes, wanted)?;
    let reads = matches!(head.method, Method::GET | Method::HEAD);
    let mut forwarded = Request::new(body);
    *forwarded.method_mut() = head.method;
    *forwarded.uri_mut() = target;
    *forwarded.headers_mut() = known_headers(&head.headers);
    let response = supervisor.client.forward(node.location.api_port, &client, peer, forwarded);
    let response = response.await;
    let mut response =
        response.map_err(|error| forward_failed(node.name(), error, reads))?.map(Body::new);
    for name in NOT_RETURNED {
        response.headers_mut().remove(name);
    }
    Ok(response)
}

fn unknown(path: &str) -> Problem {
    // Paths never name files; but an attempt to traverse directories is a bad request.
    if path.split('/').skip(1).any(|segment| matches!(segment, "" | "." | "..")) {
        return Problem::bad_request(format!("{path} has an empty or dot segment"));
    }
    Problem::new(Code::NotFound, format!("no route for {path}"))
}

fn forward_failed(node: &NodeName, error: ForwardError, reads: bool) -> Problem {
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
    let problem = Problem::new(code, text).retryable();
    if reads { problem } else { problem.outcome_unknown() }
}

/// Returns the path at the node, and the node that the query names.
fn target(uri: &Uri) -> Result<(Uri, Option<&str>), Problem> {
    let path = uri.path().strip_prefix("/api").unwrap_or(uri.path());
    let pairs = uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty());
    let (named, rest): (Vec<&str>, Vec<&str>) = pairs.partition(|pair| pair.starts_with("node="));
    // The name of a node has no encoded characters.
    let wanted = named.last().and_then(|pair| pair.strip_prefix("node="));
    let mark = if rest.is_empty() { "" } else { "?" };
    let target = format!("{path}{mark}{}", rest.join("&"));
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

/// Selects the node that responds and is the best to represent the cluster, or the one that is `wanted`.
fn choose(nodes: &Nodes, wanted: Option<&str>) -> Result<NodeHandle, Problem> {
    let (node, unresponsive) = if let Some(name) = wanted {
        let _: NodeName = name.parse().map_err(Problem::bad_request)?;
        let node = Some(nodes.find(name)?).filter(|node| node.view().online());
        (node, format!("{name} is not responding"))
    } else {
        let online = nodes.all().into_iter().filter(|node| node.view().online());
        let best = online.max_by_key(|node| rank(&node.view()));
        (best, "no node is responding: start one".to_owned())
    };
    node.ok_or_else(|| {
        Problem::new(Code::NotReady, format!("{unresponsive}; the request was not sent"))
            .retryable()
    })
}

/// Ranks nodes: the leader, then nodes that are ready, then members.
fn rank(view: &View) -> (Option<u64>, bool, bool) {
    let status = view.status();
    let term = status.filter(|status| is_leader(status)).map(|status| status.term);
    (term, view.observed.ready(), status.is_some())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::supervisor::client::Observation;
    use crate::supervisor::report::tests::view;

    #[test]
    fn the_path_at_the_node_has_no_node_parameter() {
        for (asked, path, node) in [
            ("/api/v1/kv/a%2Fb%00%ff?node=node2", "/v1/kv/a%2Fb%00%ff", Some("node2")),
            ("/api/v1/kv/x/../y//z", "/v1/kv/x/../y//z", None),
            ("/api/v1/kv?prefix=node=&node=&limit=3", "/v1/kv?prefix=node=&limit=3", None),
            ("/api/v1/kv?a=%26&node=node1&b=+", "/v1/kv?a=%26&b=+", Some("node1")),
            ("/api/v1/watch?initial", "/v1/watch?initial", None),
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
    fn headers_that_describe_the_body_are_forwarded() {
        let mut headers = HeaderMap::new();
        headers.insert(header::CONTENT_ENCODING, "gzip".parse().unwrap());
        headers.insert(header::CONTENT_RANGE, "bytes 0-0/2".parse().unwrap());
        assert_eq!(known_headers(&headers), headers);
    }

    #[test]
    fn the_leader_ranks_before_a_ready_node_and_that_before_any_other() {
        let leader = view("a", 1, "leader", 4);
        let deposed = view("b", 2, "leader", 3);
        let ready = view("c", 3, "follower", 4);
        let mut blind = view("d", 4, "follower", 4);
        if let Observation::Responding { ready, .. } = &mut blind.observed {
            *ready = false;
        }
        let mut joining = view("e", 5, "follower", 0);
        joining.observed = Observation::Joining;
        let ranks = [joining, blind, ready, deposed, leader].map(|view| rank(&view));
        assert!(ranks.is_sorted_by(|one, other| one < other), "{ranks:?}");
    }
}
