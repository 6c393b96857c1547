//! The settings of a server.

use crate::auth::guard::{BearerToken, random_digits};
use crate::net::Timeouts;
use crate::net::tls::Tls;
use crate::wire::ClientCertificates;
use ipnet::IpNet;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

/// With less, a page of a listing does not fit.
pub(crate) const CLIENT_MEMORY_BYTES_MIN: usize = 64 << 20;
/// The memory of an idle connection with TLS.
const CONNECTION_BYTES: usize = 48 << 10;

/// Whether clients need a certificate, on a server that has a CA bundle for them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ClientAuth {
    /// A client needs a certificate, even if it has a token or a password. Health probes, invited
    /// nodes and [`Options::plaintext_clients`] are exempt.
    #[default]
    Required,
    /// A client needs a certificate, a token or a password.
    Optional,
}

/// How requests are served.
///
/// Later versions may add fields, so always end a struct expression with `..Options::default()`.
#[derive(Debug, Clone)]
pub struct Options {
    /// The replica's name, returned in `X-Axon-Served-By`.
    pub name: String,
    /// Maximum number of open connections. On further ones only health checks and monitoring are
    /// answered; other requests get 503. Default 10,000, or fewer if the process may not open that
    /// many files, some of which are reserved for the replica.
    pub connections_max: NonZeroUsize,
    /// The memory that clients can make the node hold, in bytes: a quarter each for requests, for
    /// responses and events, for streams, and for connections. Data that cannot be refused may
    /// exceed its part by half. Default 2 GiB, or half of the memory of a smaller machine.
    pub client_memory_bytes: usize,
    /// The node's own token, which allows everything. Without this token and without users, only a
    /// listener on loopback serves anybody, and then everybody. Default none.
    pub token: Option<BearerToken>,
    /// The token of the launcher that manages the node, which allows everything as well. Setting it
    /// does not make other clients need a token. Default none.
    pub launcher_token: Option<BearerToken>,
    /// Encrypts connections. Default none, which makes [`start`](crate::start) derive the
    /// certificate from the cluster's secret.
    pub tls: Option<Arc<Tls>>,
    /// Whether clients need a certificate, if [`tls`](Self::tls) has a CA bundle for them. Default
    /// required.
    pub client_auth: ClientAuth,
    /// The networks whose clients are served without TLS, like those on this machine. Default none.
    pub plaintext_clients: Vec<IpNet>,
    /// The HTTP proxies whose `X-Forwarded-For` header has the address of the client. Default none.
    pub trusted_proxies: Vec<IpNet>,
    /// The shortest new password, in characters. Default 8.
    pub password_length_min: NonZeroUsize,
    /// The host names by which clients reach the node. The `Host` header may name them, besides
    /// this machine.
    pub public_hosts: Vec<String>,
    /// How long a client may take to send a request head, to send its next request, and to read a
    /// response.
    pub timeouts: Timeouts,
    /// How long the body of a request may take to arrive. Default 30 s.
    pub body_timeout: Duration,
    /// Whether every request is logged. Default no.
    pub access_log: bool,
    /// Whether the node serves the dashboard at `/ui`, keeps its history in the data directory, and
    /// sends alerts. Default yes. Needs the feature `dashboard`.
    pub dashboard: bool,
    /// Whether a [`router`](crate::router), or a listener for other machines, serves everybody
    /// while there is no token and there are no users. Default no.
    pub insecure: bool,
    /// How long a shutdown waits for requests in flight. Default 1 s.
    pub shutdown_grace: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            name: "node1".into(),
            connections_max: NonZeroUsize::new(10_000).expect("it is not zero"),
            client_memory_bytes: 2 << 30,
            token: None,
            launcher_token: None,
            tls: None,
            client_auth: ClientAuth::default(),
            plaintext_clients: Vec::new(),
            trusted_proxies: Vec::new(),
            password_length_min: NonZeroUsize::new(8).expect("it is not zero"),
            public_hosts: Vec::new(),
            timeouts: Timeouts::default(),
            body_timeout: Duration::from_secs(30),
            access_log: false,
            dashboard: true,
            insecure: false,
            shutdown_grace: Duration::from_secs(1),
        }
    }
}

impl Options {
    /// Shrinks the default memory for clients to half of a small machine's.
    pub(crate) fn fit_memory(&mut self) {
        let half = axon_core::config::memory_limit().map_or(usize::MAX, |bytes| bytes / 2);
        self.client_memory_bytes = half.clamp(CLIENT_MEMORY_BYTES_MIN, self.client_memory_bytes);
    }

    /// Shrinks the default number of connections to what fits into a quarter of that memory.
    pub(crate) fn fit_connections(&mut self) {
        let fitting = self.client_memory_bytes / 4 / CONNECTION_BYTES;
        let fitting = NonZeroUsize::new(fitting).unwrap_or(NonZeroUsize::MIN);
        self.connections_max = self.connections_max.min(fitting);
    }

    /// Reports whether clients need a certificate.
    pub(crate) fn requires_certificate(&self) -> bool {
        let has_client_ca = self.tls.as_ref().is_some_and(|tls| tls.has_client_ca());
        has_client_ca && self.client_auth == ClientAuth::Required
    }

    /// Describes how client certificates are checked; `None` if clients are not asked for one.
    pub(crate) fn client_certificates(&self) -> Option<ClientCertificates> {
        let tls = self.tls.as_ref().filter(|tls| tls.has_client_ca())?;
        Some(ClientCertificates {
            required: self.requires_certificate(),
            revocation_list: tls.has_revocation_list(),
            plaintext_clients: self.plaintext_clients.iter().map(IpNet::to_string).collect(),
        })
    }

    /// Keeps a node without a token from serving everybody, unless it is
    /// [`insecure`](Self::insecure).
    pub(crate) fn require_credentials(&mut self) {
        if self.token.is_none() && !self.insecure {
            // Nobody knows this token, so only users and clients with a certificate are served.
            self.token = BearerToken::new(&random_digits());
        }
    }
}
