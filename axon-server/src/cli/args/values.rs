//! The types of option values. Flags, variables and files use the same parser.

use crate::auth::invitation::Invitation;
use serde::{Deserialize, Deserializer};
use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::str::FromStr;
use std::time::Duration;

/// A host and a port. The host is a name, an IPv4 address, or an IPv6 address in brackets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostPort {
    /// The host.
    pub host: String,
    /// The port; 0 lets the system choose.
    pub port: u16,
}

impl HostPort {
    /// Creates an address.
    pub fn new(host: &str, port: u16) -> Self {
        Self { host: host.to_owned(), port }
    }

    /// Returns the same host with the next port. Port 0 stays 0. `None` after the highest port.
    #[must_use]
    pub fn next_port(&self) -> Option<Self> {
        let port = if self.port == 0 { 0 } else { self.port.checked_add(1)? };
        Some(Self::new(&self.host, port))
    }

    /// Reports whether only this machine can connect to the address.
    #[must_use]
    pub fn is_loopback(&self) -> bool {
        self.host.eq_ignore_ascii_case("localhost")
            || self.ip().is_some_and(|address| address.is_loopback())
    }

    /// Reports whether the host is a wildcard such as 0.0.0.0, to which nobody can connect.
    #[must_use]
    pub fn is_wildcard(&self) -> bool {
        self.ip().is_some_and(|address| address.is_unspecified())
    }

    fn ip(&self) -> Option<IpAddr> {
        self.host.trim_start_matches('[').trim_end_matches(']').parse().ok()
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

impl FromStr for HostPort {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let Advertise { host, port } = Advertise::from_str(text)?;
        let missing = || format!("expected HOST:PORT, but there is no port in {text:?}");
        Ok(Self { host, port: port.ok_or_else(missing)? })
    }
}

/// A host, and a port if it differs from the listening port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Advertise {
    /// The host.
    pub host: String,
    /// The port.
    pub port: Option<u16>,
}

impl FromStr for Advertise {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (host, port) = match text.rsplit_once(':') {
            // A colon inside brackets belongs to the address.
            Some((host, port)) if !port.ends_with(']') => {
                let port =
                    port.parse().map_err(|_| format!("{port:?} is not a port (0 to 65535)"))?;
                (host, Some(port))
            }
            _ => (text, None),
        };
        let in_brackets = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        let named = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
        let valid = in_brackets.map_or_else(
            || !host.is_empty() && host.chars().all(named),
            |address| address.parse::<Ipv6Addr>().is_ok(),
        );
        if !valid {
            return Err(format!(
                "{host:?} is not a host: use a name, an IPv4 address, or an IPv6 address in brackets"
            ));
        }
        Ok(Self { host: host.to_owned(), port })
    }
}

/// A duration: a whole number with the unit `ms`, `s`, `m` or `h`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span(pub Duration);

impl FromStr for Span {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || format!("{text:?} is not a duration: use for example 500ms, 5s, 1m or 1h");
        let digits = text.bytes().take_while(u8::is_ascii_digit).count();
        let (number, unit) = text.split_at(digits);
        let millis_per_unit = match unit {
            "ms" => 1,
            "s" => 1_000,
            "m" => 60_000,
            "h" => 3_600_000,
            _ => return Err(invalid()),
        };
        let millis =
            number.parse().ok().and_then(|number: u64| number.checked_mul(millis_per_unit));
        millis.map(|millis| Self(Duration::from_millis(millis))).ok_or_else(invalid)
    }
}

/// When a new replica is promoted to voter.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Promotion {
    /// Once it has caught up.
    #[default]
    Auto,
    /// By an operator.
    Manual,
    /// Never.
    Never,
}

/// The format of the log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Lines of text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

macro_rules! from_text {
    ($($kind:ty)*) => {
        $(impl<'de> Deserialize<'de> for $kind {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
            }
        })*
    };
}

from_text!(HostPort Advertise Span Invitation);

/// Deserializes an option with the parser of its type.
pub(super) fn optional<'de, D, T>(deserializer: D) -> Result<Option<T>, D::Error>
where
    D: Deserializer<'de>,
    T: FromStr<Err: fmt::Display>,
{
    String::deserialize(deserializer)?.parse().map(Some).map_err(serde::de::Error::custom)
}
