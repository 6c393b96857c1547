//! The sign-in page: a browser sends a password or a token once and gets a session cookie.
//!
//! An event stream cannot send a header, so browsers need a cookie. The page needs no script and nothing
//! from other sites.
//!
//! * The cookie holds a session's id, never a token. Scripts cannot read it (`HttpOnly`), and pages of
//!   other sites do not send it (`SameSite=Strict`).
//! * It is `Secure` when the browser connects over https, here or, as `X-Forwarded-Proto` says, to a proxy. Anybody may
//!   send that header: it only decides how the cookie for the same sender is marked.
//! * After signing in, a browser is redirected to a path of this launcher, never to another site.

use super::session::{Credentials, SESSION_TIME};
use super::users::Users;
use crate::supervisor::client::Client;
use axon_server::net::{Connection, Encrypted};
use axon_server::random_digits;
use axon_server::wire::problem::{Code, Problem};
use axum::body::to_bytes;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Redirect, Response};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use std::net::IpAddr;
use std::time::Duration;

/// Where a browser signs in.
pub const PATH: &str = "/sign-in";
/// Where it signs out.
pub const OUT_PATH: &str = "/sign-out";

const PAGE: &str = include_str!("sign_in.html");

/// The longest form: the longest token, each byte of it as `%41`, and the next path.
const FORM_BYTES_MAX: usize = 8 << 10;

const NEXT_BYTES_MAX: usize = 2 << 10;

/// How long a form may take to arrive.
const FORM_TIMEOUT: Duration = Duration::from_secs(10);

/// Redirects a browser to the sign-in page, and back to `uri` from there.
pub fn redirect(uri: &Uri) -> Response {
    let next = local(uri.path_and_query().map_or("/", |all| all.as_str()));
    let next = utf8_percent_encode(next, NON_ALPHANUMERIC);
    Redirect::to(&format!("{PATH}?next={next}")).into_response()
}

/// Returns the session id in a request's cookie.
pub fn session(request: &Request) -> Option<&str> {
    session_in(request.headers(), is_secure(request))
}

/// With the prefix `__Host-`, browsers accept the cookie only over https and from this very host.
const fn cookie_name(secure: bool) -> &'static str {
    if secure { "__Host-axon_session" } else { "axon_session" }
}

fn session_in(headers: &HeaderMap, secure: bool) -> Option<&str> {
    let cookies = headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
    let mut pairs = cookies.flat_map(|value| value.split(';'));
    pairs.find_map(|pair| pair.trim().strip_prefix(cookie_name(secure))?.strip_prefix('='))
}

/// Returns the address that a request comes from.
pub fn peer(request: &Request) -> Option<IpAddr> {
    request.extensions().get().map(Connection::address)
}

/// Serves [`PATH`] and [`OUT_PATH`].
pub async fn respond(credentials: &Credentials, users: &Users, request: Request) -> Response {
    let leaves = request.uri().path() == OUT_PATH;
    match *request.method() {
        Method::POST if leaves => {
            let secure = is_secure(&request);
            sign_out(credentials, users, request.headers(), secure).await
        }
        Method::POST => sign_in(credentials, users, request).await,
        Method::GET | Method::HEAD if !leaves => {
            let next = field(request.uri().query().unwrap_or_default(), "next");
            page(StatusCode::OK, "", &next.unwrap_or_default())
        }
        _ => Problem::method_not_allowed(if leaves { "POST" } else { "GET, HEAD, POST" })
            .into_response(),
    }
}

async fn sign_in(credentials: &Credentials, users: &Users, request: Request) -> Response {
    let (peer, secure) = (peer(&request), is_secure(&request));
    let received = to_bytes(request.into_body(), FORM_BYTES_MAX);
    let form = match tokio::time::timeout(FORM_TIMEOUT, received).await {
        Ok(Ok(form)) => form,
        Ok(Err(_)) => return Problem::body_too_large(FORM_BYTES_MAX).into_response(),
        Err(_) => {
            let error = format!("timed out reading the form after {FORM_TIMEOUT:?}");
            return Problem::new(Code::RequestTimeout, error).retryable().into_response();
        }
    };
    let form = String::from_utf8_lossy(&form);
    let next = field(&form, "next").unwrap_or_default();
    let [user, password, token] = ["user", "password", "token"].map(|name| field(&form, name));
    let token = token.unwrap_or_default();
    let name = user.as_deref().unwrap_or_default().trim().to_owned();
    let client = match (user, password) {
        _ if credentials.is_own(token.trim().as_bytes()) => Some(Client::Owner),
        (Some(user), Some(password)) if !user.is_empty() => {
            match users.sign_in(&name, &password, peer).await {
                Ok(client) => client,
                Err(problem) => return problem.into_response(),
            }
        }
        _ => None,
    };
    let Some(client) = client else {
        credentials.refuse(peer);
        return page(StatusCode::UNAUTHORIZED, "Wrong user, password or token.", &next);
    };
    let cookie = cookie(&credentials.open_session(client, name), SESSION_TIME, secure);
    ([(header::SET_COOKIE, cookie)], Redirect::to(local(&next))).into_response()
}

async fn sign_out(
    credentials: &Credentials,
    users: &Users,
    headers: &HeaderMap,
    secure: bool,
) -> Response {
    if let Some(id) = session_in(headers, secure)
        && let Some(client) = credentials.session(id)
    {
        credentials.close_session(id);
        users.sign_out(&client).await;
    }
    let expired = cookie("", Duration::ZERO, secure);
    ([(header::SET_COOKIE, expired)], Redirect::to(PATH)).into_response()
}

fn cookie(id: &str, lifetime: Duration, secure: bool) -> HeaderValue {
    let (name, age) = (cookie_name(secure), lifetime.as_secs());
    let secure = if secure { "; Secure" } else { "" };
    let text = format!("{name}={id}; Path=/; Max-Age={age}; HttpOnly; SameSite=Strict{secure}");
    let mut value = HeaderValue::from_str(&text).expect("the cookie is ASCII");
    value.set_sensitive(true);
    value
}

fn is_secure(request: &Request) -> bool {
    let forwarded = request.headers().get("x-forwarded-proto");
    forwarded.is_some_and(|scheme| scheme == "https")
        || request.extensions().get::<Encrypted>().is_some()
}

/// Creates the page, with a nonce for its style.
fn page(status: StatusCode, error: &str, next: &str) -> Response {
    let nonce = random_digits();
    let error = if error.is_empty() {
        String::new()
    } else {
        format!(r#"<p class="wrong" role="alert">{error}</p>"#)
    };
    let page = PAGE
        .replace("<style>", &format!(r#"<style nonce="{nonce}">"#))
        .replace("<!--error-->", &error)
        .replace("<!--next-->", &escaped(local(next)));
    let policy = format!(
        "default-src 'none'; style-src 'nonce-{nonce}'; form-action 'self'; base-uri 'none'; \
         frame-ancestors 'none'"
    );
    let headers = [
        (header::CONTENT_TYPE, "text/html; charset=utf-8".to_owned()),
        (header::CONTENT_SECURITY_POLICY, policy),
    ];
    (status, headers, page).into_response()
}

/// Returns `next` if it is a path of this launcher, otherwise `/`. Browsers read `//host` and `/\host` as
/// another site, and drop control characters first.
fn local(next: &str) -> &str {
    let local = next.starts_with('/')
        && !next.starts_with("//")
        && next.len() <= NEXT_BYTES_MAX
        && next.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\')
        && !next.starts_with(PATH);
    if local { next } else { "/" }
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('"', "&quot;").replace('<', "&lt;").replace('>', "&gt;")
}

/// Returns a field of a form.
fn field(form: &str, name: &str) -> Option<String> {
    let value = form.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))?;
    let value = value.replace('+', " ");
    Some(percent_decode_str(&value).decode_utf8_lossy().into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirect_never_leads_to_another_site() {
        for next in [
            "",
            "evil.example",
            "https://evil.example",
            "//evil.example",
            "/\\evil.example",
            "/a\\b",
            "/\t/evil.example",
            "/\n",
            "/caf\u{e9}",
            "/sign-in?next=/sign-in",
        ] {
            assert_eq!(local(next), "/", "{next:?}");
        }
        assert_eq!(local(&format!("/{}", "x".repeat(NEXT_BYTES_MAX))), "/");
        for next in ["/", "/nodes/node1?tab=log#end", "/a//b", "/a%2f%2fb"] {
            assert_eq!(local(next), next);
        }
    }

    #[test]
    fn a_form_is_decoded() {
        let form = "next=%2Fnodes%3Fa%3D1&token=a%2Bb%20c+d";
        assert_eq!(field(form, "next").as_deref(), Some("/nodes?a=1"));
        assert_eq!(field(form, "token").as_deref(), Some("a+b c d"));
        assert_eq!(field(form, "tok"), None);
        assert_eq!(field("", "token"), None);
    }

    #[test]
    fn markup_in_a_path_stays_text() {
        assert_eq!(escaped(r#"/"><script>&"#), "/&quot;&gt;&lt;script&gt;&amp;");
    }

    #[test]
    fn the_session_is_found_among_other_cookies() {
        let mut headers = HeaderMap::new();
        assert_eq!(session_in(&headers, false), None);
        headers.append("cookie", HeaderValue::from_static("a=1; xaxon_session=no"));
        assert_eq!(session_in(&headers, false), None);
        headers.append("cookie", HeaderValue::from_static("b=2;axon_session=abc; c=3"));
        assert_eq!(session_in(&headers, false), Some("abc"));
        assert_eq!(session_in(&headers, true), None, "a neighbouring host may have set it");
        headers.append("cookie", cookie("def", Duration::ZERO, true));
        assert_eq!(session_in(&headers, true), Some("def"));
    }
}
