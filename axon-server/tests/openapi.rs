//! Compares `/openapi.json` with the server that it describes.

use axon_testkit::server::Server;
use serde_json::Value;
use std::collections::BTreeSet;

const METHODS: [&str; 8] = ["get", "head", "put", "post", "delete", "patch", "options", "query"];

/// Replaces the parameters of a path by examples.
fn example(path: &str) -> String {
    path.replace("{key}", "some/key")
        .replace("{id}", "1")
        .replace("{name}", "n")
        .replace("{user}", "u")
        .replace("/v1/quotas", "/v1/quotas?prefix=shop/")
}

#[tokio::test]
async fn every_path_supports_exactly_the_described_methods() {
    let server = Server::start().await;
    let document = server.call("GET", "/openapi.json", "").await;
    assert_eq!(document.header("content-type"), Some("application/json"));
    for (path, item) in document.json()["paths"].as_object().unwrap() {
        let described: BTreeSet<_> = item.as_object().unwrap().keys().map(String::as_str).collect();
        for method in METHODS {
            let method = method.to_uppercase();
            // The response of a watch never ends. HEAD shows that the path supports GET.
            if (path.as_str(), method.as_str()) == ("/v1/watch", "GET") {
                continue;
            }
            let answer = server.call(&method, &example(path), "").await;
            let is_described = described.contains(method.to_lowercase().as_str());
            assert_eq!(answer.status != 405, is_described, "{method} {path}: {answer:?}");
            if answer.status == 405 {
                let allowed = answer.header("allow").unwrap_or_default().to_lowercase();
                let allowed: BTreeSet<_> = allowed.split(',').map(str::trim).collect();
                assert_eq!(allowed, described, "{method} {path}");
            } else if answer.status == 404 && method != "HEAD" {
                let sentence = answer.json()["error"].to_string();
                assert!(!sentence.contains("no such path"), "{method} {path}");
            }
        }
    }
}

#[tokio::test]
async fn every_json_body_has_an_example_that_is_accepted() {
    let server = Server::start().await;
    let document = server.call("GET", "/openapi.json", "").await.json();
    let mut accepted = 0;
    for (path, item) in document["paths"].as_object().unwrap() {
        for (method, operation) in item.as_object().unwrap() {
            let Some(content) = operation["requestBody"]["content"].as_object() else { continue };
            for (media_type, body) in content.iter().filter(|(name, _)| name.contains("json")) {
                let example_body =
                    body.get("example").or(body.get("examples")).expect(path).to_string();

                // They depend on each other, and have tests of their own.
                if ["migration", "access"].iter().any(|tag| operation["tags"][0] == *tag) {
                    continue;
                }

                let method = method.to_uppercase();
                let query = if operation["operationId"] == "proclaim" { "?token=1" } else { "" };
                let headers = [("content-type", media_type.as_str())];
                let mut client = server.client();
                let target = example(path) + query;
                let answer =
                    client.call_with(&method, &target, &headers, example_body.as_bytes()).await;

                // A single node cannot transfer its leadership, and has no secret to admit others.
                assert!([200, 201, 409].contains(&answer.status), "{method} {path}: {answer:?}");
                accepted += 1;
            }
        }
    }
    assert!(accepted >= 12, "{accepted}");
}

#[tokio::test]
async fn the_examples_of_access_control_are_accepted_in_their_order() {
    let server = Server::start().await;
    let document = server.call("GET", "/openapi.json", "").await.json();

    let mut bearer = None;
    for (method, path, name) in [
        ("put", "/v1/roles/{name}", "shop"),
        ("put", "/v1/roles/{name}", "admin"),
        ("put", "/v1/users/{name}", "ada"),
        ("post", "/v1/login", ""),
        ("put", "/v1/authentication", ""),
        ("post", "/v1/tokens", ""),
        ("put", "/v1/me/password", ""),
    ] {
        let content = &document["paths"][path][method]["requestBody"]["content"];
        let content = &content["application/json"];
        let body = match name {
            "shop" => content["examples"]["A team"]["value"].to_string(),
            "admin" => content["examples"]["The first administrator"]["value"].to_string(),
            _ => content["example"].to_string(),
        };
        let headers: Vec<_> =
            bearer.iter().map(|bearer: &String| ("authorization", bearer.as_str())).collect();

        let mut client = server.client();
        let target = path.replace("{name}", name);
        let answer =
            client.call_with(&method.to_uppercase(), &target, &headers, body.as_bytes()).await;
        assert_eq!(answer.status, 200, "{path}: {}", answer.json());

        if path == "/v1/login" {
            bearer = Some(format!("Bearer {}", answer.json()["token"].as_str().unwrap()));
        }
    }
}

#[tokio::test]
async fn the_examples_of_a_migration_are_accepted_in_their_order() {
    let server = Server::start().await;
    let document = server.call("GET", "/openapi.json", "").await.json();

    for step in ["begin", "changes", "leases", "finish"] {
        let path = format!("/v1/migration/{step}");
        let content = &document["paths"][&path]["post"]["requestBody"]["content"];
        let body = content["application/json"]["example"].to_string();

        let answer = server.call("POST", &path, &body).await;
        assert_eq!(answer.status, 200, "{path}: {}", answer.json());
    }
}

/// Checks that `value` has all members that `schema` requires and no undescribed ones.
fn check(value: &Value, schema: &Value, document: &Value, location: &str) {
    if let Some(at) = schema["$ref"].as_str() {
        return check(value, document.pointer(&at[1..]).unwrap(), document, location);
    }
    if let Some(kinds) = schema["oneOf"].as_array() {
        // A nullable type: null has no members to check.
        let other = kinds.iter().find(|kind| kind["type"] != "null").unwrap();
        return check(value, other, document, location);
    }
    if let Some(parts) = schema["allOf"].as_array() {
        return check(value, &merged(parts, document), document, location);
    }
    for (at, item) in value.as_array().into_iter().flatten().enumerate() {
        check(item, &schema["items"], document, &format!("{location}[{at}]"));
    }
    let Some(members) = value.as_object() else { return };
    let properties =
        schema["properties"].as_object().unwrap_or_else(|| panic!("{location}: {schema}"));
    for required in schema["required"].as_array().into_iter().flatten() {
        assert!(members.contains_key(required.as_str().unwrap()), "{location}: no {required}");
    }
    for (name, value) in members {
        let property =
            properties.get(name).unwrap_or_else(|| panic!("{location}: {name} is not described"));
        check(value, property, document, &format!("{location}.{name}"));
    }
}

/// Returns the schema of an object with the members of all `parts`.
fn merged(parts: &[Value], document: &Value) -> Value {
    let mut properties = serde_json::Map::new();
    let mut required = Vec::new();

    for part in parts {
        let part = part["$ref"].as_str().map_or(part, |at| document.pointer(&at[1..]).unwrap());
        properties.extend(part["properties"].as_object().unwrap().clone());
        required.extend(part["required"].as_array().unwrap().clone());
    }
    serde_json::json!({ "properties": properties, "required": required })
}

#[tokio::test]
async fn responses_have_the_described_members() {
    let server = Server::start().await;
    let ttl = std::time::Duration::from_mins(1);
    server.cluster.store().put("a", "1").ttl(ttl).await.unwrap();
    let document = server.call("GET", "/openapi.json", "").await.json();
    for path in [
        "/kv/a",
        "/v1/status",
        "/v1/members",
        "/v1/events",
        "/livez",
        "/readyz?verbose",
        "/version",
        "/v1/kv",
        "/v1/history/a",
        "/v1/leases",
    ] {
        let described = path.replace("/a", "/{key}").replace("?verbose", "");
        let content = &document["paths"][described]["get"]["responses"]["200"]["content"];
        let schema = &content["application/json"]["schema"];
        check(&server.call("GET", path, "").await.json(), schema, &document, path);
    }
}

#[tokio::test]
async fn every_body_has_a_schema() {
    let server = Server::start().await;
    let document = server.call("GET", "/openapi.json", "").await.json();

    for (path, item) in document["paths"].as_object().unwrap() {
        for (method, operation) in item.as_object().unwrap() {
            let responses = operation["responses"].as_object().unwrap().values();
            let bodies = responses.chain([&operation["requestBody"]]);

            for (media_type, content) in bodies.filter_map(|it| it["content"].as_object()).flatten()
            {
                let schema = &content["schema"];
                assert!(schema.is_object(), "{method} {path}: {media_type}");

                let is_raw = media_type == "application/octet-stream";
                assert_eq!(schema["format"] == "binary", is_raw, "{method} {path}: {media_type}");
            }
        }
    }
}

#[tokio::test]
async fn every_variant_of_a_union_has_a_name() {
    let server = Server::start().await;
    let document = server.call("GET", "/openapi.json", "").await.json();
    let schemas = document["components"]["schemas"].as_object().unwrap();

    for (name, schema) in schemas {
        for variant in schema["oneOf"].as_array().into_iter().flatten() {
            assert!(variant["$ref"].is_string(), "{name}: {variant}");
        }
    }
    for name in ["OpRequestDeleteRange", "ChangePut", "EventLineProgress"] {
        assert!(schemas.contains_key(name), "{name}");
    }
}
