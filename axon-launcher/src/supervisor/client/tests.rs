//! Requests to nodes: their headers, streamed bodies, and cancelled requests.
#![allow(clippy::unwrap_used, reason = "tests")]

use super::*;
use axon_server::BearerToken;
use axum::Router;
use axum::http::HeaderMap;
use axum::routing::any;
use futures_util::stream;
use std::convert::Infallible;
use tokio::sync::mpsc;

const SOON: Duration = Duration::from_secs(10);

fn client() -> NodeClient {
    let text = "0123456789abcdef";
    NodeClient::new(AccessToken::new(BearerToken::new(text).unwrap(), text.to_owned()))
}

async fn serve(app: Router) -> u16 {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move { axum::serve(listener, app).await });
    port
}

fn request(body: Body) -> Request<Body> {
    Request::builder().method("PUT").uri("/v1/kv/a?b=c").body(body).unwrap()
}

#[tokio::test]
async fn every_request_carries_the_token_of_its_sender_and_its_own_path() {
    let echo = |uri: Uri, headers: HeaderMap| async move {
        let shown = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        format!("{uri} {}", shown.unwrap_or_default())
    };
    let port = serve(Router::new().fallback(any(echo))).await;
    let client = client();

    for (sender, shown) in [
        (ClientIdentity::Owner, "Bearer 0123456789abcdef"),
        (ClientIdentity::User(HeaderValue::from_static("Bearer x")), "Bearer x"),
        (ClientIdentity::Anonymous, ""),
    ] {
        let response = client.forward(port, &sender, None, request(Body::empty())).await.unwrap();
        let body = response.into_body().collect().await.unwrap().to_bytes();
        assert_eq!(body, format!("/v1/kv/a?b=c {shown}"));
    }
    let response = client.send(Method::GET, port, "/x", "", SOON).await.unwrap();
    assert_eq!(response.body, "/x Bearer 0123456789abcdef");
}

#[tokio::test]
async fn bodies_are_streamed_both_ways() {
    // Echoes each part immediately, before the request is complete.
    let echo = |body: Body| async move { body };
    let port = serve(Router::new().fallback(any(echo))).await;
    let (parts, rest) = mpsc::channel::<Bytes>(1);
    let sent = stream::unfold(rest, |mut rest| async move {
        Some((Ok::<_, Infallible>(rest.recv().await?), rest))
    });

    let client = client();
    let response = client
        .forward(port, &ClientIdentity::Owner, None, request(Body::from_stream(sent)))
        .await
        .unwrap();
    let mut body = response.into_body();
    for part in ["one", "two"] {
        parts.send(part.into()).await.unwrap();
        let frame = tokio::time::timeout(SOON, body.frame()).await.unwrap().unwrap().unwrap();
        assert_eq!(frame.into_data().unwrap(), part);
    }
    drop(parts);
    assert!(tokio::time::timeout(SOON, body.frame()).await.unwrap().is_none());
}

#[tokio::test]
async fn dropping_the_answer_closes_the_connection() {
    let (gone, mut left) = mpsc::channel::<()>(1);
    let endless = move || {
        // Dropped with the body, when its connection is closed.
        let held = gone.clone();
        async move {
            Body::from_stream(stream::unfold(held, |held| async {
                tokio::time::sleep(Duration::from_millis(10)).await;
                Some((Ok::<_, Infallible>(Bytes::from_static(b"x")), held))
            }))
        }
    };
    let server = serve(Router::new().route("/v1/kv/a", any(endless.clone()))).await;
    drop(endless);

    let response = client()
        .forward(server, &ClientIdentity::Owner, None, request(Body::empty()))
        .await
        .unwrap();
    let mut body = response.into_body();
    assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), "x");

    let streams = || left.sender_strong_count();
    let while_open = streams();
    drop(body);
    let closed = async {
        while left.sender_strong_count() >= while_open {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(SOON, closed).await.unwrap();
    left.close();
}

#[tokio::test]
async fn without_a_listener_the_request_is_not_sent() {
    let port = axon_testkit::ports::address().port();
    let fault = client()
        .forward(port, &ClientIdentity::Owner, None, request(Body::from("x")))
        .await
        .unwrap_err();
    assert!(matches!(fault, ForwardError::Unreachable(_)), "{fault:?}");
}
