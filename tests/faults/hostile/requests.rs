//! Requests that are valid HTTP: methods, paths, queries, bodies and headers that must be rejected, or may be
//! ignored. The tests of `axon-server` check the parameters of the data API in detail.

use super::case::{Case, HttpApi, Want};

const METHODS: [&str; 13] = [
    "GET", "HEAD", "PUT", "POST", "DELETE", "PATCH", "OPTIONS", "TRACE", "CONNECT", "PROPFIND",
    "get", "QUERY", "X",
];

/// Paths of the data API.
const DATA: [&str; 14] = [
    "kv",
    "kv?prefix=%FF&limit=0",
    "kv?limit=1&limit=1",
    "kv?%",
    "kv/",
    "kv/%zz",
    "kv/kept/1/none",
    "kv/%2e%2e/%2e%2e/etc/passwd",
    "kv/../status",
    "kv/a?revision=18446744073709551615",
    "history/a?before=0&limit=x",
    "txn?a=b",
    "status/x",
    "members/",
];

/// Paths of the launcher. None of these combines an existing node with a valid action.
const LAUNCHER: [&str; 27] = [
    "*",
    "/api",
    "/api//",
    "/api/v2/nodes",
    "/api/control",
    "/api/control/nodes/",
    "/api/control/stop/none",
    "/api/control/start/..%2fnode1",
    "/api/control/delete/%2e%2e",
    "/api/control/stop/n%C3%B6de",
    "/api/control/stop/%00",
    "/api/control/add/x",
    "/api/v1/nodes/%FF/logs",
    "/api/v1/nodes/node1/logs?follow=maybe",
    "/api/v1/nodes/../logs",
    "/api/v1/nodes/none/actions/stop",
    "/api/v1/nodes/none/actions/%FF",
    "/api/v1/nodes/node1/actions/explode",
    "/api/v1/actions/explode",
    "/api/v1/operations/%FF",
    "/api/v1/operations/99999999999999999999999",
    "/api/v1/operations/18446744073709551615/cancel",
    "/api/v1/events?limit=18446744073709551616",
    "/v1/kv?node=none",
    "/v1/status?node=..%2f..",
    "/api/../../etc/passwd",
    "/%2e%2e/etc/passwd",
];

/// Invalid queries of the launcher, by method and path.
const QUERIES: [(&str, &str, &[&str]); 4] = [
    ("GET", "/api/v1/events", &["limit=0", "severity=2", "unknown=1", "kind=a&kinds=b"]),
    ("GET", "/api/v1/nodes/node1/logs", &["follow=1", "level=loud", "from=x", "unknown=1"]),
    ("POST", "/api/v1/actions/rolling_restart", &["dry_run=maybe", "dry_run", "wait=2", "%FF=1"]),
    ("POST", "/api/v1/nodes/node1/actions/stop", &["dry_run=true&dry_run=true", "unknown=true"]),
];

/// Invalid numbers, as written in a query, where a plus sign is a space.
const NOT_NUMBERS: [&str; 12] =
    ["+", "-1", "%2B1", "1+", "1.0", "1e3", "0x10", "NaN", "null", "%00", "%FF", "%D9%A1"];

/// Bodies that are not JSON.
const NOT_JSON: [&[u8]; 14] = [
    b"{",
    b"nul",
    b"NaN",
    b"01",
    b"'a'",
    b"[1,]",
    b"{\"value\":}",
    b"{\"value\":\"v\"}}",
    b"{\"value\":\"\\ud800\"}",
    b"{\"value\":\"a\x01b\"}",
    b"{\"value\":\"\xff\xfe\"}",
    b"\xef\xbb\xbf{\"value\":\"v\"}",
    b"{\0}\0",
    b"\x1f\x8b\x08\0\0\0\0\0",
];

/// JSON that no endpoint accepts.
const UNEXPECTED_JSON: [&[u8]; 16] = [
    b"",
    b"null",
    b"1e999",
    b"\"v\"",
    b"[]",
    b"[{}]",
    b"{\"\":\"\"}",
    b"{\"value\":null}",
    b"{\"value\":\"a\",\"value\":\"b\"}",
    b"{\"__proto__\":{}}",
    b"{\"id\":1}",
    b"{\"id\":\"../x\"}",
    b"{\"id\":\"\"}",
    b"{\"node_id\":\"../x\"}",
    b"{\"node_id\":1}",
    b"{\"node_id\":\"a\\u0000b\"}",
];

/// Headers of requests by pages of other sites.
const FOREIGN: [(&str, &[u8]); 20] = [
    ("host", b"evil.example"),
    ("host", b"127.0.0.1.evil.example"),
    ("host", b"evil@127.0.0.1"),
    ("host", b"127.0.0.1@evil.example"),
    ("host", b"127.0.0.1:9000:80"),
    ("host", b"10.0.0.1"),
    ("host", b"[::]"),
    ("host", b"2130706433"),
    ("host", b"\xff\xfe"),
    ("host", b""),
    ("host", b"a b"),
    ("origin", b"http://evil.example"),
    ("origin", b"null"),
    ("origin", b""),
    ("origin", b"http://127.0.0.1:1"),
    ("origin", b"file://"),
    ("origin", b"http://127.0.0.1.evil.example"),
    ("origin", b"\xff"),
    ("sec-fetch-site", b"cross-site"),
    ("sec-fetch-site", b"same-site"),
];

/// Headers that a write rejects.
const REJECTED: [(&str, &[u8]); 10] = [
    ("if-match", b"1"),
    ("if-match", b"\"1"),
    ("if-match", b"*, \"1\""),
    ("if-none-match", b"W/1"),
    ("if-none-match", b"\xff"),
    ("idempotency-key", b""),
    ("idempotency-key", b"a b"),
    ("idempotency-key", b"\x80"),
    ("content-encoding", b"gzip"),
    ("content-range", b"bytes 0-0/2"),
];

/// Headers that are ignored or rejected.
const ODD: [(&str, &[u8]); 21] = [
    ("accept", b"\xff"),
    ("accept", b"application/json;q=0, */*;q=0"),
    ("accept-encoding", b"gzip, br, zstd, \xff"),
    ("authorization", b"Bearer"),
    ("authorization", b"Bearer \xff"),
    ("authorization", b"Basic dXNlcjpwYXNz"),
    ("connection", b"upgrade"),
    ("connection", b"host"),
    ("cookie", b"axon_session=../../x; a=b;;;="),
    ("expect", b"100-continue"),
    ("expect", b"200-ok"),
    ("forwarded", b"for=\"[::1]\";host=evil.example"),
    ("if-modified-since", b"yesterday"),
    ("range", b"bytes=-99999999999999999999"),
    ("te", b"trailers, deflate"),
    ("trailer", b"content-length"),
    ("upgrade", b"websocket"),
    ("upgrade", b"h2c"),
    ("x-forwarded-host", b"evil.example"),
    ("x-http-method-override", b"DELETE"),
    ("x-request-id", b"<script>alert(1)</script>"),
];

/// Returns the cases.
pub fn all(api: &HttpApi) -> Vec<Case> {
    let mut cases = Vec::new();
    let path = |rest: &str| format!("/v1/{rest}");
    let (bad, foreign) = (Want::Status(&[400]), Want::Status(&[400, 403]));
    let json = ("content-type", &b"application/json"[..]);

    let mut paths: Vec<String> = DATA.map(path).into();
    let mut json_paths = vec![("POST", path("txn"))];
    if api.is_launcher {
        paths.extend(LAUNCHER.map(str::to_owned));
        json_paths.extend(["/api/control/add", "/api/v1/nodes"].map(|path| ("POST", path.into())));
        cases.extend(launcher(api));
    } else {
        json_paths.push(("PUT", "/kv/never/json".to_owned()));
    }
    for path in &paths {
        for method in METHODS {
            for body in [&b""[..], b"{", b"{\"value\":{\"value\":\"v\"}}"] {
                cases.push(api.case(method, path, None, body, Want::Any));
            }
        }
    }
    let deep = format!("{{\"x\":{}", "[".repeat(100_000));
    for (method, path) in &json_paths {
        for body in NOT_JSON.into_iter().chain(UNEXPECTED_JSON) {
            cases.push(api.case(method, path, Some(json), body, bad));
        }
        let too_large = Want::Status(&[400, 413]);
        cases.push(api.case(method, path, Some(json), deep.as_bytes(), too_large));
    }
    for kind in ["text/plain", "application/x-www-form-urlencoded", "json", ";"] {
        let header = Some(("content-type", kind.as_bytes()));
        cases.push(api.case("POST", &path("txn"), header, b"{}", Want::Status(&[415])));
    }

    let (read, write) = (path("kv/kept/1"), path("kv/never/headers"));
    for header in FOREIGN {
        cases.push(api.case("PUT", &write, Some(header), b"", foreign));
        cases.push(api.case("DELETE", &write, Some(header), b"", foreign));
        // Browsers send this one with links, too.
        if header.0 != "sec-fetch-site" {
            cases.push(api.case("GET", &read, Some(header), b"", foreign));
        }
    }
    for header in REJECTED {
        cases.push(api.case("PUT", &write, Some(header), b"x", Want::Status(&[400, 415])));
    }
    for header in ODD {
        cases.push(api.case("GET", &read, Some(header), b"", Want::Any));
        cases.push(api.case("PUT", &path("kv/odd/headers"), Some(header), b"{}", Want::Any));
    }
    let long = "a".repeat(60_000);
    cases.push(api.case("GET", &read, Some(("cookie", long.as_bytes())), b"", Want::Any));
    cases
}

/// Returns requests to the launcher's own endpoints.
fn launcher(api: &HttpApi) -> Vec<Case> {
    let mut cases = Vec::new();
    let bad = Want::Status(&[400]);
    for (method, path, queries) in QUERIES {
        for query in queries {
            cases.push(api.case(method, &format!("{path}?{query}"), None, b"", bad));
        }
    }
    for value in NOT_NUMBERS {
        for name in ["events?since", "events?before", "events?limit", "nodes/node1/logs?lines"] {
            cases.push(api.case("GET", &format!("/api/v1/{name}={value}"), None, b"", bad));
        }
    }
    for id in ["%2e%2e", "..%2f", "-a", "%00", "%FF", "a%20b", "%2fetc%2fpasswd"] {
        cases.push(api.case("GET", &format!("/api/v1/nodes/{id}"), None, b"", bad));
        cases.push(api.case("POST", &format!("/api/control/delete/{id}"), None, b"", bad));
    }
    // A member can have such a name, but not a node that the launcher runs.
    for id in ["A", "a_b"] {
        let absent = Want::Status(&[404]);
        cases.push(api.case("GET", &format!("/api/v1/nodes/{id}"), None, b"", absent));
        cases.push(api.case("POST", &format!("/api/control/delete/{id}"), None, b"", bad));
    }
    for id in ["x", "-1", "1.0", "%FF", "%00"] {
        cases.push(api.case("GET", &format!("/api/v1/operations/{id}"), None, b"", bad));
        cases.push(api.case("POST", &format!("/api/v1/operations/{id}/cancel"), None, b"", bad));
    }
    for path in [
        "/api/control/stop/node1",
        "/api/control/add",
        "/api/v1/nodes/node1/actions/decommission",
        "/api/v1/actions/rolling_restart",
    ] {
        for header in FOREIGN {
            cases.push(api.case("POST", path, Some(header), b"", Want::Status(&[400, 403])));
        }
    }
    // An action takes no body or an empty object.
    for body in NOT_JSON {
        let json = ("content-type", &b"application/json"[..]);
        cases.push(api.case("POST", "/api/v1/actions/rolling_restart", Some(json), body, bad));
    }
    // The dashboard allows only reads.
    for method in METHODS {
        let reads = matches!(method, "GET" | "HEAD");
        let want = if reads { Want::Status(&[200, 400, 404]) } else { Want::Rejected };
        for path in ["/", "/nodes", "/_app/none.js", "/.secret", "/a/../../b"] {
            cases.push(api.case(method, path, None, b"", want));
        }
    }
    cases
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_are_hundreds_of_requests() {
        assert!(all(&HttpApi { port: 1, is_launcher: false }).len() > 600);
        assert!(all(&HttpApi { port: 1, is_launcher: true }).len() > 1_500);
    }
}
