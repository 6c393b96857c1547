//! The rule against an API that other machines could use without credentials, or without TLS.

use crate::wire::HostPort;

/// What protects an API.
#[derive(Clone, Copy)]
pub(crate) struct Protection {
    /// Whether a client needs a token or a certificate.
    pub(crate) needs_credentials: bool,
    /// Whether it is meant to serve everybody.
    pub(crate) is_insecure: bool,
    pub(crate) has_tls: bool,
}

/// What an API lacks.
#[derive(Clone, Copy)]
pub(crate) enum Exposure {
    NoCredentials,
    NoTls,
}

impl Protection {
    /// Fails if this is not enough for an API at `listen`.
    pub(crate) fn check(self, listen: &HostPort) -> Result<(), Exposure> {
        if listen.is_loopback() {
            Ok(())
        } else if !self.needs_credentials && !self.is_insecure {
            Err(Exposure::NoCredentials)
        } else if !self.has_tls {
            Err(Exposure::NoTls)
        } else {
            Ok(())
        }
    }
}

impl Exposure {
    /// Describes the problem. The caller adds the remedy, which is a flag or a method.
    pub(crate) fn describe(self, listen: &HostPort) -> String {
        match self {
            Self::NoCredentials => {
                format!("anyone who can connect to {listen} could read and change all data")
            }
            Self::NoTls => format!("clients on other machines connect to {listen} with HTTPS"),
        }
    }
}
