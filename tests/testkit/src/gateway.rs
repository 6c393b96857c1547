//! A client of etcd's JSON gateway, which Axon and etcd both serve.

use crate::harness::http::Client;
use crate::server::Server;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value, json};

/// Encodes bytes as base64, as in etcd's JSON messages.
pub fn encoded(bytes: impl AsRef<[u8]>) -> String {
    STANDARD.encode(bytes)
}

/// Calls a method such as `kv/put`, and returns its response.
///
/// Only the revision is kept of the response's header. The other fields describe the server, and
/// would make the responses of two servers differ.
pub async fn call(client: &mut Client, method: &str, request: &Value) -> Value {
    let path = format!("/v3/{method}");
    let mut response = client.call("POST", &path, &request.to_string()).await.json();

    if let Some(header) = response.get_mut("header").and_then(Value::as_object_mut) {
        header.retain(|name, _| name == "revision");
    }
    response
}

/// A server with a client.
pub struct Gateway {
    pub server: Server,
    pub client: Client,
}

impl Gateway {
    pub async fn start() -> Self {
        let server = Server::start().await;
        let client = server.client();
        Self { server, client }
    }

    pub async fn call(&mut self, method: &str, request: Value) -> Value {
        call(&mut self.client, method, &request).await
    }

    /// Puts a key, and asserts that the put succeeds.
    pub async fn put(&mut self, key: &str, value: &str) {
        let request = json!({"key": encoded(key), "value": encoded(value)});
        let answer = self.call("kv/put", request).await;
        assert!(answer["header"]["revision"].is_string(), "{answer}");
    }

    /// Reads the keys from `key` to `end`. `options` has additional fields of the request.
    pub async fn range(&mut self, key: &str, end: &str, options: Value) -> Value {
        let mut request = Map::from_iter([
            ("key".to_owned(), encoded(key).into()),
            ("range_end".to_owned(), encoded(end).into()),
        ]);
        request.extend(options.as_object().unwrap().clone());
        self.call("kv/range", request.into()).await
    }
}

/// Returns the keys of a response as text.
pub fn keys(answer: &Value) -> Vec<String> {
    let kvs = answer["kvs"].as_array().map_or(&[][..], Vec::as_slice);
    let key = |kv: &Value| STANDARD.decode(kv["key"].as_str().unwrap()).unwrap();
    kvs.iter().map(|kv| String::from_utf8(key(kv)).unwrap()).collect()
}
