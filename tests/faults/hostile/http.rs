//! Requests that are not valid HTTP, incomplete, ambiguous, too large or too slow.

use super::case::{Case, HttpApi, Want, shown};

/// Invalid request lines; `PATH` stands for a valid path.
const LINES: [&str; 20] = [
    "\0\0\0\0",
    "hello",
    "GET",
    "GET PATH",
    "GET PATH HTTP",
    "GET PATH HTTP/1.10",
    "GET PATH HTTP/2.0",
    "GET PATH HTTP/9.9",
    "GET PATH HTTPS/1.1",
    "GET PATH x HTTP/1.1",
    "GET\tPATH\tHTTP/1.1",
    "G\u{e9}T PATH HTTP/1.1",
    "G(T PATH HTTP/1.1",
    " GET PATH HTTP/1.1",
    "GET \0 HTTP/1.1",
    "GET PATH\x7f HTTP/1.1",
    "PRI * HTTP/2.0",
    "\u{16}\u{3}\u{1}\u{2}\0\u{1}\0",
    "SSH-2.0-OpenSSH_9.6",
    "*1\r\n$4\r\nPING",
];

/// Invalid header lines.
const HEADERS: [&str; 17] = [
    "no colon",
    ": no name",
    "bad name: x",
    "bad\u{e9}name: x",
    "space : x",
    "x: \0",
    "x: a\rb",
    "content-length: x",
    "content-length: -1",
    "content-length: +1",
    "content-length: 1.0",
    "content-length: 99999999999999999999999999",
    "content-length: 1\r\ncontent-length: 2",
    "content-length: 1, 2",
    "transfer-encoding: gzip",
    "transfer-encoding: chunked, identity",
    "transfer-encoding: chunked\r\ntransfer-encoding: gzip",
];

/// Request smuggling: `HIDDEN` stands for a second request, which must never be applied, and `LENGTH` for the
/// length of the body that contains it.
const SMUGGLED: [&str; 20] = [
    "content-length: LENGTH\r\ntransfer-encoding: chunked\r\n\r\n0\r\n\r\nHIDDEN",
    "transfer-encoding: chunked\r\ncontent-length: LENGTH\r\n\r\n0\r\n\r\nHIDDEN",
    "transfer-encoding: chunked\r\ncontent-length: 5\r\n\r\n0\r\n\r\nHIDDEN",
    "Transfer-Encoding: chunked\r\nContent-Length: 0\r\n\r\n0\r\n\r\nHIDDEN",
    "content-length: 0, LENGTH\r\n\r\n0\r\n\r\nHIDDEN",
    "content-length: LENGTH\r\ncontent-length: 0\r\n\r\n0\r\n\r\nHIDDEN",
    "content-length: 0\r\ncontent-length: LENGTH\r\n\r\nHIDDEN",
    "content-length: 0\r\n content-length: LENGTH\r\n\r\nHIDDEN",
    "transfer-encoding:\x0bchunked\r\ncontent-length: LENGTH\r\n\r\n0\r\n\r\nHIDDEN",
    "transfer-encoding: chunked\x00\r\ncontent-length: LENGTH\r\n\r\n0\r\n\r\nHIDDEN",
    "transfer-encoding : chunked\r\ncontent-length: LENGTH\r\n\r\n0\r\n\r\nHIDDEN",
    "transfer-encoding: identity\r\ncontent-length: LENGTH\r\n\r\n0\r\n\r\nHIDDEN",
    "transfer-encoding: chunked, chunked\r\ncontent-length: 5\r\n\r\n0\r\n\r\nHIDDEN",
    "x: y\rtransfer-encoding: chunked\r\ncontent-length: 5\r\n\r\n0\r\n\r\nHIDDEN",
    "transfer-encoding: chunked\r\n\r\n-1\r\nHIDDEN",
    "transfer-encoding: chunked\r\n\r\n0x0\r\n\r\nHIDDEN",
    "transfer-encoding: chunked\r\n\r\n10000000000000000\r\nHIDDEN",
    "transfer-encoding: chunked\r\n\r\n1\r\nxx0\r\n\r\nHIDDEN",
    "transfer-encoding: chunked\r\n\r\n0\r\nbad trailer\r\n\r\nHIDDEN",
    "transfer-encoding: chunked\r\n\r\n\r\nHIDDEN",
];

/// Returns all cases but the slow ones.
pub fn malformed(api: &HttpApi) -> Vec<Case> {
    let host = format!("host: 127.0.0.1:{}\r\n", api.port);
    let put = |key: &str| format!("PUT /v1/kv/{key} HTTP/1.1\r\n{host}");
    let mut cases = Vec::new();
    let mut closed = |bytes: String, want| {
        let case = api.raw(&shown(bytes.replace(&host, "").as_bytes()), bytes, want);
        cases.push(Case { closes: true, ..case });
    };
    for line in LINES {
        closed(format!("{}\r\n{host}\r\n", line.replace("PATH", "/v1/status")), Want::Rejected);
    }
    for header in HEADERS {
        closed(format!("{}{header}\r\n\r\n", put("never/broken")), Want::Rejected);
    }
    let hidden = format!("{}content-length: 1\r\n\r\nx", put("never/smuggled"));
    let length = (hidden.len() + 5).to_string();
    for form in SMUGGLED {
        let form = form.replace("LENGTH", &length).replace("HIDDEN", &hidden);
        // Behind a request with an invalid query, and behind a valid one.
        closed(format!("{}{form}", put("never/outer?no-such-parameter")), Want::Rejected);
        closed(format!("{}{form}", put("odd/outer")), Want::Any);
    }

    // Requests that end early, at many places: nothing is applied.
    let chunks = "transfer-encoding: chunked\r\n\r\na\r\n0123456789\r\n5\r\n01234\r\n0\r\n\r\n";
    for body in ["content-length: 20\r\n\r\ntwenty bytes of body", chunks] {
        let whole = put("never/truncated") + body;
        for cut in (1..whole.len()).step_by(3) {
            let name = format!("{cut} of {} bytes", whole.len());
            let case = api.raw(&name, &whole[..cut], Want::Rejected);
            cases.push(Case { closes: true, ends: true, ..case });
        }
    }

    // Requests beyond the size limits.
    let large = Want::Status(&[400, 413, 414, 431]);
    let value = "v".repeat((3 << 19) + 1);
    let chunks = format!("80000\r\n{}\r\n", "x".repeat(1 << 19)).repeat(8);
    let too_large = [
        ("an announced value", "content-length: 99999999999999\r\n\r\n".to_owned()),
        ("a value of a byte too many", format!("content-length: {}\r\n\r\n{value}", value.len())),
        ("a stream of 4 MiB", format!("transfer-encoding: chunked\r\n\r\n{chunks}")),
    ];
    for (name, rest) in too_large {
        cases.push(api.raw(name, put("never/large") + &rest, Want::Status(&[413])));
    }
    let rest = "content-length: 1\r\n\r\nv";
    for bytes in [4097, 60_000, 200_000] {
        for letter in ["k", "%6b"] {
            let key = format!("never/{}", letter.repeat(bytes - 6));
            let name = format!("a key of {bytes} bytes, written as {letter}");
            cases.push(api.raw(&name, put(&key) + rest, large));
        }
    }
    for count in [101, 1000] {
        let headers = "x-more: y\r\n".repeat(count);
        let head = format!("{}{headers}{rest}", put("never/headers"));
        cases.push(api.raw(&format!("{count} headers"), head, large));
    }

    // No host, two hosts, and a request target with a third.
    let never = "/v1/kv/never/host HTTP/1.1\r\n";
    for (name, head) in [
        ("no host", format!("PUT {never}")),
        ("two hosts", format!("PUT {never}{host}host: evil.example\r\n")),
        ("an absolute target", format!("PUT http://evil.example{never}{host}")),
    ] {
        cases.push(api.raw(name, head + rest, Want::Status(&[400, 403])));
    }
    cases
}

/// Slow clients. The server closes the connection, after a 408 if a request has begun.
pub fn slow(api: &HttpApi) -> Vec<Case> {
    let late = Want::Status(&[408]);
    let put = api.request("PUT", "/v1/kv/never/slow", None, b"value");
    let head = put.len() - 5;
    let cuts = [1, 5, 20, 40, head, head + 1, head + 4];
    let cut = |cut: usize| api.raw(&format!("{cut} bytes, then nothing"), &put[..cut], late).slow();
    let mut cases: Vec<Case> = cuts.map(cut).into();
    // A byte a second does not extend the limit.
    let bytes = put[..20].iter().map(|byte| vec![*byte]).collect();
    cases.push(Case { parts: bytes, ..api.raw("a head byte by byte", "", late).slow() });
    cases
}
