//! Rejects cross-site requests before a route runs. [`caller`](super::caller) authenticates the
//! others.
//!
//! The adversary is a page of another site in a browser that can reach the node, typically on a
//! laptop:
//!
//! * The page can send requests here. So a request with an `Origin` other than the node's own is
//!   rejected, and so is one without `Origin` for which `Sec-Fetch-Site` reports another site. A
//!   link may still be followed, because the other page cannot read where it leads.
//! * The page can point its own host name to the node's address (DNS rebinding), and thereby become
//!   the same origin. So if a request needs no credentials, `Host` must be an address, `localhost`
//!   or one of the node's public hosts; and if only this machine can connect, the address must be a
//!   loopback one. If it needs a token or a password, which the page does not know, any name is
//!   accepted, such as a proxy's.
//! * The page can use the browser's client certificate, which is sent without its help. So `Host`
//!   is checked in the same way if a browser presents one, and the page must have come over HTTPS.
//! * The page can display what it receives. Values are arbitrary bytes, so every response forbids
//!   the browser to treat it as a page or a script.
//!
//! Programs other than browsers send neither header. Accepting a request allocates nothing.

use crate::net::Encrypted;
use crate::wire::problem::{Code, Problem};
use axon_core::access::TokenDigest;
use axon_core::serve::run_flag;
use axum::http::header::{
    AUTHORIZATION, CONTENT_SECURITY_POLICY, HOST, ORIGIN, WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Version};
use rand::RngExt;
use sha2::{Digest, Sha256};
use std::borrow::Cow;
use std::fmt;
use std::net::IpAddr;
use subtle::ConstantTimeEq;
use tokio::sync::watch;

/// The header with which the launcher forwards a request: its token, a space and the address of the
/// client.
pub const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-axon-forwarded-for");

const USER_TOKEN_PREFIX: &str = "axon_";

const POLICY: HeaderValue =
    HeaderValue::from_static("default-src 'none'; frame-ancestors 'none'; sandbox");
const NOSNIFF: HeaderValue = HeaderValue::from_static("nosniff");

/// The secret that clients send in `Authorization: Bearer`. Only its digest is kept.
///
/// Clones share the token, so that it can be replaced while a server runs.
#[derive(Clone)]
pub struct BearerToken(watch::Sender<ValidDigests>);

/// The SHA-256 digests of the two texts that are valid during a rotation; otherwise the same twice.
type ValidDigests = [[u8; 32]; 2];

impl BearerToken {
    /// The shortest token, in bytes.
    pub const BYTES_MIN: usize = 16;
    /// The longest token, in bytes.
    pub const BYTES_MAX: usize = 1024;

    /// Creates a token. Returns `None` if `text` is too short or too long, or has anything but
    /// printable ASCII characters, the only ones that a header can carry. It also returns `None`
    /// for a user's token, which must not gain full access or outlive its revocation.
    #[must_use]
    pub fn new(text: &str) -> Option<Self> {
        let has_valid_length = (Self::BYTES_MIN..=Self::BYTES_MAX).contains(&text.len());
        if !has_valid_length || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
            return None;
        }
        if is_user_token(text) {
            return None;
        }

        let digest = Sha256::digest(text).into();
        Some(Self(watch::Sender::new([digest; 2])))
    }

    /// Returns a token that accepts the texts of both `self` and `other`, for a rotation. Each of
    /// them must have only one text.
    pub(crate) fn or(&self, other: &Self) -> Self {
        Self(watch::Sender::new([self.current()[0], other.current()[0]]))
    }

    /// Replaces this token and its clones by `other`.
    pub fn replace_by(&self, other: &Self) {
        self.0.send_replace(other.current());
    }

    /// Waits until `digest` is no longer that of the token. Cancel safe.
    pub(crate) async fn replaced(&self, digest: &TokenDigest) {
        // The sender is in `self`, so this cannot fail.
        let _ = self.0.subscribe().wait_for(|valid| !valid.contains(&digest.0)).await;
    }

    fn current(&self) -> ValidDigests {
        *self.0.borrow()
    }

    /// Reports whether `candidate` is the token. The comparison takes constant time.
    #[must_use]
    pub fn is(&self, candidate: &[u8]) -> bool {
        Self::digest(candidate).is_some_and(|digest| self.has(&digest))
    }

    /// Reports whether `digest` is that of the token.
    pub(crate) fn has(&self, digest: &TokenDigest) -> bool {
        self.current().iter().any(|valid| valid.ct_eq(&digest.0).into())
    }

    /// Returns the digest of a token that a client has sent; `None` if it is too long.
    pub(crate) fn digest(candidate: &[u8]) -> Option<TokenDigest> {
        if candidate.len() > Self::BYTES_MAX {
            return None;
        }
        Some(TokenDigest(Sha256::digest(candidate).into()))
    }
}

/// Returns 256 random bits in hexadecimal digits.
#[must_use]
pub fn random_digits() -> String {
    let mut random = rand::rng();
    format!("{:032x}{:032x}", random.random::<u128>(), random.random::<u128>())
}

/// Returns a new token for a user.
pub(crate) fn random_user_token() -> String {
    format!("{USER_TOKEN_PREFIX}{}", random_digits())
}

/// Reports whether `text` has the form of a [user's token](random_user_token).
pub(crate) fn is_user_token(text: &str) -> bool {
    let is_random =
        |digits: &str| digits.len() == 64 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    text.trim().strip_prefix(USER_TOKEN_PREFIX).is_some_and(is_random)
}

impl PartialEq for BearerToken {
    fn eq(&self, other: &Self) -> bool {
        self.current() == other.current()
    }
}

impl Eq for BearerToken {}

impl fmt::Debug for BearerToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BearerToken(..)")
    }
}

/// The values of `Host` that a server accepts. A page that points its own name to the server's
/// address (DNS rebinding) sends that name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Hosts {
    /// Any: a token protects the server.
    Any,
    /// IP addresses, `localhost` and these names.
    Addresses(Vec<String>),
    /// Loopback addresses, `localhost` and these names.
    Loopback(Vec<String>),
}

impl Hosts {
    /// Returns the rule of a node. It is `local` if only this machine can connect.
    pub(crate) fn of_node(local: bool, public_hosts: Vec<String>) -> Self {
        if local { Self::Loopback(public_hosts) } else { Self::Addresses(public_hosts) }
    }

    /// Returns the rule for `request`: this one if a page could send it without knowing a secret.
    /// It `is_anonymous` if the node serves it without a token or a user.
    pub(crate) fn for_request<B>(&self, request: &Request<B>, is_anonymous: bool) -> &Self {
        let is_exposed = if has_certificate(request) {
            // Over HTTPS, browsers send `Sec-Fetch-Site` with every request.
            let headers = request.headers();
            headers.contains_key(ORIGIN) || headers.contains_key("sec-fetch-site")
        } else {
            is_anonymous
        };
        if is_exposed { self } else { &Self::Any }
    }

    /// Rejects `request` if a page of another site may have sent it.
    ///
    /// # Errors
    /// The answer: 400 without exactly one host, 403 otherwise.
    pub fn check<B>(&self, request: &Request<B>) -> Result<(), Problem> {
        // Every browser sends a host, so a request without one is no attack.
        let host = host_of(request)?;
        if host.is_some_and(|host| !self.accepts(host)) {
            return Err(self.wrong_host());
        }

        if is_cross_site(request, host) {
            return Err(Problem::new(Code::Forbidden, "cross-origin requests are not allowed"));
        }
        Ok(())
    }

    /// Reports whether `host`, with or without a port, is accepted.
    fn accepts(&self, host: &[u8]) -> bool {
        let (Self::Addresses(own_names) | Self::Loopback(own_names)) = self else { return true };
        let Ok(host) = std::str::from_utf8(host) else { return false };

        let name = without_port(host);
        let is_name = |other: &str| other.eq_ignore_ascii_case(name);
        if is_name("localhost") || own_names.iter().any(|own| is_name(own)) {
            return true;
        }

        let bare = name.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(name);
        let Ok(address) = bare.parse::<IpAddr>() else { return false };
        address.is_loopback() || matches!(self, Self::Addresses(_))
    }

    fn wrong_host(&self) -> Problem {
        let [advertise, public_hosts] = ["advertise", "public-hosts"].map(run_flag);
        let message = if matches!(self, Self::Loopback(_)) {
            format!(
                "the `Host` header does not match this machine: use localhost, or add the name to \
                 {public_hosts}"
            )
        } else {
            format!(
                "the `Host` header must be an IP address, localhost, or a host listed in \
                 {advertise} or {public_hosts}"
            )
        };
        Problem::new(Code::Forbidden, message)
    }
}

/// Returns the host that `request` is for, with its port if it has one.
fn host_of<B>(request: &Request<B>) -> Result<Option<&[u8]>, Problem> {
    // There must be exactly one (RFC 9112, 3.2): of two, a proxy may have read the other one.
    let headers = request.headers();
    let count = headers.get_all(HOST).iter().count();
    if count == 0 && request.version() == Version::HTTP_11 {
        return Err(Problem::bad_request("an HTTP/1.1 request needs a `Host` header"));
    }
    if count > 1 {
        return Err(Problem::bad_request("the request has more than one `Host` header"));
    }

    // HTTP/2 and an absolute request line carry the host in the target instead.
    Ok(match request.uri().authority() {
        Some(authority) => Some(authority.as_str().as_bytes()),
        None => headers.get(HOST).map(HeaderValue::as_bytes),
    })
}

/// Reports whether the client of `request` has presented a certificate.
fn has_certificate<B>(request: &Request<B>) -> bool {
    request.extensions().get::<Encrypted>().is_some_and(|encrypted| encrypted.client.is_some())
}

/// Reports whether a browser says that a page of another origin than `host` has sent `request`.
fn is_cross_site<B>(request: &Request<B>, host: Option<&[u8]>) -> bool {
    let headers = request.headers();
    if let Some(origin) = headers.get(ORIGIN).map(HeaderValue::as_bytes) {
        // Anybody on the network can forge a page without TLS, even one of this host.
        if has_certificate(request) && !origin.starts_with(b"https://") {
            return true;
        }

        // Otherwise the scheme is not compared, because a proxy in front may add TLS.
        let origin = origin.strip_prefix(b"http://").or(origin.strip_prefix(b"https://"));
        let (Some(origin), Some(host)) = (origin, host) else { return true };
        return !origin.eq_ignore_ascii_case(host);
    }

    let header = |name| headers.get(name).map(HeaderValue::as_bytes);
    let follows_link = matches!(*request.method(), Method::GET | Method::HEAD)
        && header("sec-fetch-mode") == Some(b"navigate")
        && header("sec-fetch-dest") == Some(b"document");
    if follows_link {
        return false;
    }
    !matches!(header("sec-fetch-site"), None | Some(b"same-origin" | b"none"))
}

/// Adds the headers that keep a browser from treating a response as a page of this node. A response
/// with a content security policy of its own keeps that.
pub(crate) fn add_security_headers(headers: &mut HeaderMap) {
    headers.insert(X_CONTENT_TYPE_OPTIONS, NOSNIFF);
    headers.entry(CONTENT_SECURITY_POLICY).or_insert(POLICY);
}

pub(crate) fn unauthorized(message: impl Into<Cow<'static, str>>) -> Problem {
    Problem::new(Code::Unauthorized, message)
        .header(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"))
}

/// Returns the bearer token of a request.
#[must_use]
pub fn bearer(headers: &HeaderMap) -> Option<&[u8]> {
    const SCHEME: &[u8] = b"bearer ";

    let value = headers.get(AUTHORIZATION)?.as_bytes();
    let (scheme, token) = value.split_at_checked(SCHEME.len())?;
    if scheme.eq_ignore_ascii_case(SCHEME) { Some(token.trim_ascii()) } else { None }
}

fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        // A colon inside brackets belongs to the address.
        Some((name, port)) if !port.ends_with(']') => name,
        _ => host,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    const TOKEN: &str = "0123456789abcdef";

    fn guard(token: bool, local: bool) -> Hosts {
        let hosts = Hosts::of_node(local, vec!["node1.example".into()]);
        hosts.for_request(&Request::new(()), !token).clone()
    }

    fn ask(guard: &Hosts, method: &str, path: &str, headers: &[(&str, &str)]) -> u16 {
        let mut request = Request::builder().method(method).uri(path);
        if headers.iter().all(|(name, _)| *name != "host") {
            // HTTP/1.0 needs no `Host`.
            request = request.version(Version::HTTP_10);
        }
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let checked = guard.check(&request.body(()).unwrap());
        checked.map_or_else(|problem| problem.code().status().as_u16(), |()| 200)
    }

    #[test]
    fn accepts_programs_and_pages_of_the_node() {
        let guard = guard(false, true);
        assert_eq!(ask(&guard, "PUT", "/kv/a", &[]), 200, "not a browser");
        for host in [
            "127.0.0.1:9000",
            "127.0.0.1",
            "localhost:9000",
            "LOCALHOST",
            "[::1]:9000",
            "[::1]",
            "Node1.example:9000",
        ] {
            assert_eq!(ask(&guard, "PUT", "/kv/a", &[("host", host)]), 200, "{host}");
            for scheme in ["http", "https"] {
                let origin = format!("{scheme}://{host}");
                let own = [("host", host), ("origin", &origin), ("sec-fetch-site", "same-origin")];
                assert_eq!(ask(&guard, "PUT", "/kv/a", &own), 200, "{origin}");
            }
        }

        let host = ("host", "localhost:9000");
        assert_eq!(ask(&guard, "GET", "/kv/a", &[host, ("sec-fetch-site", "none")]), 200);
        let link = [("sec-fetch-mode", "navigate"), ("sec-fetch-dest", "document")];
        let headers = [&[host, ("sec-fetch-site", "cross-site")][..], &link].concat();
        assert_eq!(ask(&guard, "GET", "/kv/a", &headers), 200, "a link may be followed");
    }

    #[test]
    fn rejects_pages_of_other_sites() {
        let host = ("host", "127.0.0.1:9000");
        for guard in [guard(false, true), guard(false, false), guard(true, false)] {
            for origin in [
                "http://evil.example",
                "null",
                "",
                "http://127.0.0.1:9001",
                "http://127.0.0.1",
                "http://localhost:9000",
                "ftp://127.0.0.1:9000",
            ] {
                for method in ["GET", "PUT", "DELETE", "OPTIONS"] {
                    let status = ask(&guard, method, "/kv/a", &[host, ("origin", origin)]);
                    assert_eq!(status, 403, "{method} from {origin:?}");
                }
                assert_eq!(ask(&guard, "GET", "/kv/a", &[("origin", origin)]), 403, "no host");
            }

            for site in ["cross-site", "same-site", "anything"] {
                let headers = [host, ("sec-fetch-site", site)];
                for method in ["GET", "HEAD", "DELETE"] {
                    assert_eq!(ask(&guard, method, "/kv/a", &headers), 403, "{method} {site}");
                }
            }
        }
    }

    #[test]
    fn rejects_foreign_host_names_if_dns_rebinding_is_possible() {
        for host in [
            "evil.example:9000",
            "127.0.0.1.evil.example",
            "10.0.0.1:9000",
            "a@127.0.0.1",
            "localhost:9000:evil",
            "node1.example.evil",
            "",
        ] {
            let headers = [("host", host)];
            assert_eq!(ask(&guard(false, true), "GET", "/livez", &headers), 403, "{host}");
            let is_address = host.starts_with("10.");
            let elsewhere = ask(&guard(false, false), "GET", "/livez", &headers);
            assert_eq!(elsewhere == 200, is_address, "{host}");
            assert_eq!(ask(&guard(true, true), "GET", "/livez", &headers), 200, "{host}");
        }

        let absolute = "http://evil.example/kv/a";
        assert_eq!(ask(&guard(false, true), "GET", absolute, &[("host", "localhost")]), 403);
    }

    #[test]
    fn requires_exactly_one_host() {
        let ask = |headers: &[(&str, &str)]| {
            let mut request = Request::builder().method("PUT").uri("/kv/a");
            for (name, value) in headers {
                request = request.header(*name, *value);
            }
            let checked = guard(false, true).check(&request.body(()).unwrap());
            checked.map_or_else(|problem| problem.code().status().as_u16(), |()| 200)
        };

        let own = ("host", "127.0.0.1:9000");
        assert_eq!(ask(&[own]), 200);
        assert_eq!(ask(&[]), 400);
        assert_eq!(ask(&[own, ("host", "evil.example")]), 400);
        assert_eq!(ask(&[own, own]), 400);
    }

    #[test]
    fn a_bearer_token_is_compared_as_a_whole() {
        let token = BearerToken::new(TOKEN).unwrap();
        let accepts = |value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(AUTHORIZATION, HeaderValue::from_str(value).unwrap());
            bearer(&headers).is_some_and(|shown| token.is(shown))
        };

        for right in [format!("Bearer {TOKEN}"), format!("bearer  {TOKEN} ")] {
            assert!(accepts(&right), "{right}");
        }
        for wrong in [
            String::new(),
            "Bearer".into(),
            "Bearer ".into(),
            TOKEN.into(),
            format!("Basic {TOKEN}"),
            format!("Bearer {TOKEN}0"),
            format!("Bearer {}", &TOKEN[1..]),
            format!("Bearer {}", "a".repeat(60_000)),
        ] {
            assert!(!accepts(&wrong), "{wrong}");
        }
    }

    #[test]
    fn a_token_has_16_to_1024_visible_characters_and_is_never_printed() {
        for (text, fits) in [
            ("a".repeat(15), false),
            ("a".repeat(16), true),
            ("a".repeat(1024), true),
            ("a".repeat(1025), false),
            ("two words, and long enough".into(), false),
            ("ünicode-and-long-enough".into(), false),
        ] {
            assert_eq!(BearerToken::new(&text).is_some(), fits, "{text}");
        }
        assert_eq!(format!("{:?}", BearerToken::new(TOKEN).unwrap()), "BearerToken(..)");
    }
}
