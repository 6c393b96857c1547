//! Starts an embedded replica, and serves it as a node is served.

use super::exposure::{Exposure, Protection};
use crate::listener::serve;
use crate::net::tls::{Certificates, Tls, TlsVersion};
use crate::service::Options;
use crate::wire::HostPort;
use axon_core::config::{ConfigError, Secret};
use axon_core::transport::TransportError;
use axon_core::{Builder, Cluster, Config, Error};
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::{JoinError, JoinHandle};

/// An embedded replica with its API. Returned by [`start`] and [`Settings::start`](crate::Settings::start).
///
/// The API is served until the replica stops, even if this handle is dropped.
#[derive(Debug)]
pub struct Server {
    replica: Cluster,
    local_address: SocketAddr,
    stop: oneshot::Sender<()>,
    serving: JoinHandle<usize>,
}

/// Starts the replica that `builder` describes, and serves it on `address` (`host:port`) like a
/// node: the HTTP API, etcd's API, `/metrics`, and the dashboard at `/ui`.
///
/// * Clients need [`Options::token`] or the token of a user. On a loopback address, the token is
///   optional.
/// * The certificate is derived from the builder's [secret](Builder::secret), and follows
///   [`Cluster::set_secret`]. `axon-server ca` prints the CA certificate for clients.
/// * The other members learn the address, so clients find all replicas through one. A wildcard host
///   is replaced by the one that the builder [advertises](Builder::advertise). Behind NAT, set
///   [`Config::api_address`].
///
/// Requests are served by the caller's tokio runtime. Cancel safe, like [`Builder::start`].
///
/// # Errors
/// [`Error::Config`] if other machines could connect without a token or without TLS;
/// [`Error::Transport`] if `address` cannot be used; and as [`Builder::start`].
///
/// # Panics
/// If called outside of a tokio runtime.
///
/// ```
/// # #[tokio::main] async fn main() -> Result<(), axon_core::Error> {
/// # let dir = tempfile::tempdir().expect("a directory");
/// use axon_core::Cluster;
/// use axon_server::Options;
///
/// let builder = Cluster::builder().data_dir(dir.path()).init();
/// let server = axon_server::start(builder, "127.0.0.1:0", Options::default()).await?;
/// server.replica().store().put("greeting", "hello").await?;
/// println!("the dashboard is at http://{}/ui", server.local_address());
/// server.shutdown().await
/// # }
/// ```
pub async fn start(
    builder: Builder,
    address: impl AsRef<str>,
    options: Options,
) -> Result<Server, Error> {
    let listen: HostPort =
        address.as_ref().parse().map_err(|reason: String| ConfigError::new("address", reason))?;
    let mut config = Config::default();
    let builder = builder.configure(|given| config = given.clone());

    // Everything is checked and bound first, so that a mistake changes nothing on disk.
    check_exposure(&listen, &config, &options)?;
    let (listener, local_address) = bind(&listen).await?;
    let advertised = advertised(&HostPort::new(&listen.host, local_address.port()), &config)?;

    let mut options = super::adapt(options, &config.name);
    options.public_hosts.insert(0, advertised.host.clone());
    let derived = match config.secret.filter(|_| options.tls.is_none()) {
        Some(secret) => Some(DerivedTls::new(secret, options.public_hosts.clone())?),
        None => None,
    };
    if let Some(derived) = &derived {
        options.tls = Some(derived.tls.clone());
    }

    let builder = builder.configure(|config| config.api_address = advertised.to_string());
    let replica = builder.start().await?;
    tracing::info!(name = options.name, api = %local_address, %advertised, "serving");

    let following = follow_secret(derived, replica.clone());
    Ok(Server::spawn(replica, listener, local_address, options, following))
}

impl Server {
    /// Serves `replica` in a task. `upkeep` runs until the server stops, and keeps the secrets and
    /// certificates in `options` current.
    pub(crate) fn spawn(
        replica: Cluster,
        listener: TcpListener,
        local_address: SocketAddr,
        options: Options,
        upkeep: impl Future<Output = Infallible> + Send + 'static,
    ) -> Self {
        let (stop, stop_requested) = oneshot::channel();
        let served = replica.clone();
        let shutdown = async move {
            tokio::select! {
                // An error means that the handle was dropped, which stops nothing.
                Ok(()) = stop_requested => {}
                _ = served.stopped() => {}
                never = upkeep => match never {},
            }
        };

        let serving = tokio::spawn(serve(replica.clone(), listener, options, shutdown));
        Self { replica, local_address, stop, serving }
    }

    /// Returns the replica.
    #[must_use]
    pub fn replica(&self) -> &Cluster {
        &self.replica
    }

    /// Returns the address on which the API listens.
    #[must_use]
    pub fn local_address(&self) -> SocketAddr {
        self.local_address
    }

    /// Finishes the requests in flight, and then [shuts the replica down](Cluster::shutdown).
    ///
    /// Not cancel safe: if the future is dropped, the replica may keep running without its API.
    ///
    /// # Errors
    /// As [`Cluster::shutdown`].
    pub async fn shutdown(self) -> Result<(), Error> {
        self.drain().await.shutdown().await
    }

    /// Transfers leadership while the requests in flight finish. Returns the replica, which still runs.
    pub(crate) async fn drain(self) -> Cluster {
        // The server has already ended if the replica has stopped.
        let _ = self.stop.send(());

        let (cut_off, ()) = tokio::join!(self.serving, self.replica.step_down());
        if let Ok(connections @ 1..) = cut_off {
            tracing::warn!(connections, "closed connections after the shutdown grace period");
        }
        self.replica
    }

    /// Waits until the server has ended by itself: after its replica, or else with a panic. Cancel
    /// safe, but nothing else may be called on the handle once this has returned.
    pub(crate) async fn ended(&mut self) -> Result<(), JoinError> {
        (&mut self.serving).await.map(drop)
    }
}

/// Rejects an API that other machines could use without credentials or without TLS.
fn check_exposure(
    listen: &HostPort,
    config: &Config,
    options: &Options,
) -> Result<(), ConfigError> {
    let protection = Protection {
        needs_credentials: options.token.is_some() || options.requires_certificate(),
        is_insecure: options.insecure,
        has_tls: config.secret.is_some() || options.tls.is_some(),
    };

    protection.check(listen).map_err(|exposure| {
        let (setting, remedy) = match exposure {
            Exposure::NoCredentials => ("token", "set `Options::token`, or listen on 127.0.0.1"),
            Exposure::NoTls => {
                ("secret", "call `Builder::secret`, from which the certificate is derived")
            }
        };
        ConfigError::new(setting, format!("{}: {remedy}", exposure.describe(listen)))
    })
}

async fn bind(listen: &HostPort) -> Result<(TcpListener, SocketAddr), TransportError> {
    let address = listen.to_string();
    let bound = TcpListener::bind(&address).await.and_then(|listener| {
        let local_address = listener.local_addr()?;
        Ok((listener, local_address))
    });
    bound.map_err(|error| TransportError::CannotListen { address, message: error.to_string() })
}

/// Returns the address that clients are told, if the API is `bound` there.
fn advertised(bound: &HostPort, config: &Config) -> Result<HostPort, ConfigError> {
    if !config.api_address.is_empty() {
        let invalid = |reason: String| ConfigError::new("api_address", reason);
        return config.api_address.parse().map_err(invalid);
    }
    if !bound.is_wildcard() {
        return Ok(bound.clone());
    }

    let for_peers = config.advertise.as_ref().or(config.listen.as_ref());
    match for_peers.and_then(|address| address.parse::<HostPort>().ok()) {
        Some(peer) if !peer.is_wildcard() => Ok(HostPort::new(&peer.host, bound.port)),
        _ => Err(ConfigError::new(
            "api_address",
            format!(
                "{bound} is a wildcard address: call `Builder::advertise`, or set \
                 `Config::api_address` to the address that clients use"
            ),
        )),
    }
}

/// Keeps the `derived` certificates of `replica` current, if it has such.
async fn follow_secret(derived: Option<DerivedTls>, replica: Cluster) -> Infallible {
    match derived {
        Some(derived) => derived.follow(&replica).await,
        None => std::future::pending().await,
    }
}

/// TLS with certificates that are derived from the cluster's secret.
struct DerivedTls {
    tls: Arc<Tls>,
    hosts: Vec<String>,
}

impl DerivedTls {
    fn new(secret: Secret, hosts: Vec<String>) -> Result<Self, ConfigError> {
        let certificates = Certificates::Cluster { secret, hosts: hosts.clone() };
        let tls = Tls::new(&certificates, None, TlsVersion::default());
        let tls = tls.map_err(|reason| ConfigError::new("secret", reason))?;
        Ok(Self { tls: Arc::new(tls), hosts })
    }

    /// Derives new certificates whenever `replica` gets a new secret.
    async fn follow(&self, replica: &Cluster) -> Infallible {
        let mut secrets = replica.new_secrets();
        loop {
            let secret = secrets.borrow_and_update().clone();
            if let Some(secret) = secret {
                let certificates = Certificates::Cluster { secret, hosts: self.hosts.clone() };
                if let Err(error) = self.tls.set(&certificates, None) {
                    tracing::warn!("{error}; the old certificates stay in use");
                }
            }
            secrets.changed().await.expect("the replica has the sender");
        }
    }
}
