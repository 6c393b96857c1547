//! Network addresses as text.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::str::FromStr;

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

/// Parses a host name or an IP address.
///
/// # Errors
/// One line, if it is malformed or has a port.
pub fn parse_host(text: &str) -> Result<String, String> {
    match text.parse()? {
        Advertise { host, port: None } => Ok(host),
        _ => Err(format!("expected a host without a port, got {text:?}")),
    }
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

        if !is_host(host) {
            return Err(format!(
                "{host:?} is not a host: use a name, an IPv4 address, or an IPv6 address in brackets"
            ));
        }
        Ok(Self { host: host.to_owned(), port })
    }
}

/// Reports whether `text` is a name, an IPv4 address, or an IPv6 address in brackets.
fn is_host(text: &str) -> bool {
    if let Some(address) = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        return address.parse::<Ipv6Addr>().is_ok();
    }

    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    !text.is_empty() && text.chars().all(is_allowed)
}
