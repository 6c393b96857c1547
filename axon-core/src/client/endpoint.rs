//! The URL of a node, and the errors of requests that do not reach it.

use super::tcp::ConnectError;
use crate::error::{ConfigError, Error, Stage};
use hyper::Uri;
use hyper::http::uri::{Authority, PathAndQuery, Scheme};
use hyper_util::client::legacy;
use std::error::Error as _;
use std::fmt::{self, Display};
use std::net::IpAddr;

/// The port of an endpoint that is not a URL.
const PORT_DEFAULT: u16 = 9000;

/// Returns the error for an invalid setting of the client.
pub(super) fn invalid(setting: &'static str, reason: impl Into<String>) -> Error {
    ConfigError::new(setting, reason).into()
}

/// The URL of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Endpoint {
    scheme: Scheme,
    authority: Authority,
}

impl Endpoint {
    /// Parses an endpoint. Without a scheme it has TLS, unless it is local and TLS is not wanted.
    pub(super) fn parse(text: &str, wants_tls: bool) -> Result<Self, Error> {
        if text.contains('@') {
            return Err(invalid("endpoint", "must not contain a user name or a password"));
        }

        let expected = "HOST:PORT, http://HOST:PORT or https://HOST:PORT";
        Self::try_parse(text, wants_tls)
            .ok_or_else(|| invalid("endpoint", format!("{text:?} is not {expected}")))
    }

    fn try_parse(text: &str, wants_tls: bool) -> Option<Self> {
        let uri: Uri = text.trim().trim_end_matches('/').parse().ok()?;
        let is_only_an_address = uri.path().len() <= 1 && uri.query().is_none();
        if !is_only_an_address {
            return None;
        }

        let host = uri.host()?;
        let has_port = uri.authority()? != host;
        let port = match uri.scheme_str() {
            _ if has_port => uri.port_u16()?,
            Some("http") => 80,
            Some("https") => 443,
            _ => PORT_DEFAULT,
        };

        let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
        let is_local = host == "localhost" || address.is_ok_and(|address| address.is_loopback());
        let scheme = match uri.scheme_str() {
            Some("http") => Scheme::HTTP,
            None if is_local && !wants_tls => Scheme::HTTP,
            Some("https") | None => Scheme::HTTPS,
            Some(_) => return None,
        };

        let authority = format!("{host}:{port}").parse().ok()?;
        Some(Self { scheme, authority })
    }

    /// Returns the endpoint of the member that advertises `address`.
    ///
    /// The result has TLS if this endpoint has, or if the member is on another machine. So
    /// credentials cross the network in plain text only to an endpoint that the user has `given`
    /// with `http://`.
    pub(super) fn sibling(&self, address: &str, given: &[Self]) -> Result<Self, Error> {
        if address.contains('/') {
            return Err(invalid("endpoint", format!("{address:?} is not HOST:PORT")));
        }

        let sibling = Self::parse(address, self.is_https())?;
        let named = given.iter().find(|given| given.authority == sibling.authority);
        Ok(named.cloned().unwrap_or(sibling))
    }

    pub(super) fn uri(&self, target: PathAndQuery) -> Uri {
        let uri = Uri::builder().scheme(self.scheme.clone()).authority(self.authority.clone());
        uri.path_and_query(target).build().expect("its parts are valid")
    }

    pub(super) fn is_https(&self) -> bool {
        self.scheme == Scheme::HTTPS
    }

    /// Returns the error for a request to this endpoint that has failed at `stage`.
    pub(super) fn failed(&self, stage: Stage, reason: impl Display) -> Error {
        Error::unreachable(self.to_string(), stage, reason.to_string())
    }

    /// Returns the error for a response that cannot be understood.
    pub(super) fn malformed(&self, reason: impl Display) -> Error {
        self.failed(Stage::Http, format_args!("malformed response: {reason}"))
    }

    /// Returns the error for a request without a response.
    pub(super) fn unanswered(&self, error: &legacy::Error) -> Error {
        let stage = match error.source().and_then(|cause| cause.downcast_ref()) {
            _ if !error.is_connect() => Stage::Http,
            Some(ConnectError::Dns(_)) => Stage::Dns,
            None if self.is_https() => Stage::Tls,
            _ => Stage::Tcp,
        };

        let causes = std::iter::successors(error.source(), |cause| (*cause).source());
        let root_cause = causes.last().map_or_else(|| error.to_string(), ToString::to_string);
        self.failed(stage, root_cause)
    }
}

impl Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", self.scheme, self.authority)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_has_tls_unless_it_is_on_this_machine() {
        for (text, wants_tls, url) in [
            ("127.0.0.1:9010", false, Some("http://127.0.0.1:9010")),
            ("localhost", false, Some("http://localhost:9000")),
            ("[::1]", true, Some("https://[::1]:9000")),
            ("db.example:1", false, Some("https://db.example:1")),
            ("http://db.example/", true, Some("http://db.example:80")),
            ("https://db.example", false, Some("https://db.example:443")),
            ("db.example:99999", false, None),
            ("ftp://db.example", false, None),
            ("https://db.example/v1", false, None),
            ("https://ada:secret@db.example:1", false, None),
            ("", false, None),
        ] {
            let parsed = Endpoint::parse(text, wants_tls).ok().map(|endpoint| endpoint.to_string());
            assert_eq!(parsed.as_deref(), url, "{text}");
        }
    }

    #[test]
    fn a_discovered_member_has_tls_unless_it_is_on_this_machine() {
        for (given, advertised, url) in [
            ("127.0.0.1:1", "127.0.0.1:2", Some("http://127.0.0.1:2")),
            ("127.0.0.1:1", "db.example:2", Some("https://db.example:2")),
            ("127.0.0.1:1", "http://db.example:2", None),
            ("https://127.0.0.1:1", "127.0.0.1:2", Some("https://127.0.0.1:2")),
            ("http://proxy.example:1", "db.example:2", Some("https://db.example:2")),
            ("http://db.example:1", "db.example:1", Some("http://db.example:1")),
        ] {
            let sibling = Endpoint::parse(given, false)
                .and_then(|given| given.sibling(advertised, std::slice::from_ref(&given)));
            let found = sibling.ok().map(|endpoint| endpoint.to_string());
            assert_eq!(found.as_deref(), url, "{advertised} through {given}");
        }
    }
}
