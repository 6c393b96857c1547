//! The builder of clients: endpoints, TLS and credentials.

use super::Client;
use super::ca_bundle::{CaBundle, CertificatePurpose};
use super::endpoint::{Endpoint, invalid};
use super::failover::{NodePool, Routing};
use super::http::TlsSettings;
use super::link::{Credentials, Link, Login};
use super::remote::Remote;
use crate::error::Error;
use crate::input::pem_file::PemFile;
use crate::runtime::{self, TaskRuntime};
use crate::store::Store;
use crate::types::ClusterId;
use futures_util::future::BoxFuture;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// How long a call may take by default, as on a replica.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
/// The pause before a cluster that is not there yet is asked again.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

impl Store {
    /// Connects to a cluster of `axon-server`s. Await the returned request.
    ///
    /// An endpoint is `HOST:PORT`, `http://HOST:PORT` or `https://HOST:PORT`. The port defaults to
    /// 9000, but to 80 or 443 in a URL. Without a scheme, the client uses HTTPS unless the host is
    /// this machine and no [CA](Connect::ca) is set. One endpoint that answers is enough: the
    /// client learns the others, and uses HTTPS for those on other machines.
    ///
    /// The client has a thread of its own, so its calls work in any runtime, or
    /// [without one](crate::block_on).
    ///
    /// # Errors
    /// Each endpoint is tried once, unless the request [waits](Connect::wait_for_cluster). If none
    /// works, the error is that of an endpoint that has answered, or else of the first to fail:
    /// [`Error::Unreachable`], [`Error::Unauthenticated`], [`Error::OtherCluster`] or
    /// [`Error::NotReady`]. [`Error::Config`] for a malformed endpoint, token or certificate.
    ///
    /// ```no_run
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let store = axon_core::Store::connect(["10.0.0.1:9000", "10.0.0.2:9000"])
    ///     .ca(std::fs::read("ca.pem")?)
    ///     .token(std::env::var("AXON_TOKEN")?)
    ///     .await?;
    /// store.put("greeting", "hello").await?;
    /// # Ok(()) }
    /// ```
    pub fn connect(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Connect {
        Connect {
            endpoints: endpoints.into_iter().map(Into::into).collect(),
            ca: None,
            identity: None,
            credentials: Credentials::default(),
            cluster_id: None,
            service_version: None,
            follows_restores: false,
            wait: Duration::ZERO,
            mode: Routing::Discover,
            keeps_order: false,
            timeout: TIMEOUT_DEFAULT,
        }
    }
}

/// A connection that is made when it is awaited. Created by [`Store::connect`].
#[derive(Clone)]
#[must_use = "a client connects only when this is awaited"]
pub struct Connect {
    endpoints: Vec<String>,
    ca: Option<Vec<u8>>,
    identity: Option<ClientCertificate>,
    credentials: Credentials,
    cluster_id: Option<ClusterId>,
    service_version: Option<u32>,
    follows_restores: bool,
    wait: Duration,
    mode: Routing,
    keeps_order: bool,
    timeout: Duration,
}

/// A certificate chain and its private key, both in PEM.
#[derive(Clone)]
struct ClientCertificate {
    chain: Vec<u8>,
    key: Vec<u8>,
}

impl fmt::Debug for Connect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connect").field("endpoints", &self.endpoints).finish_non_exhaustive()
    }
}

impl Connect {
    /// Trusts only the CAs in the PEM bundle `pem`, which `axon-server ca` prints. By default the
    /// client trusts those of the system.
    ///
    /// An entry that has expired or is not a CA cannot sign a node's certificate.
    pub fn ca(self, pem: impl Into<Vec<u8>>) -> Self {
        Self { ca: Some(pem.into()), ..self }
    }

    /// Authenticates with a client certificate: its chain and its private key, in PEM.
    pub fn identity(self, certificate: impl Into<Vec<u8>>, key: impl Into<Vec<u8>>) -> Self {
        let identity = ClientCertificate { chain: certificate.into(), key: key.into() };
        Self { identity: Some(identity), ..self }
    }

    /// Authenticates with a token.
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.credentials.token = Some(token.into());
        self
    }

    /// Signs in with a password, and again whenever the login token is no longer valid.
    pub fn password(mut self, user: impl Into<String>, password: impl Into<String>) -> Self {
        self.credentials.login = Some(Login { user: user.into(), password: password.into() });
        self
    }

    /// Connects only to the cluster `id`. By default the client stays with the cluster that answers
    /// first.
    pub fn cluster_id(self, id: ClusterId) -> Self {
        Self { cluster_id: Some(id), ..self }
    }

    /// States the version of your service that this client belongs to. Once the cluster's
    /// [minimum](Store::minimum_version) is higher, all its calls and watches fail with
    /// [`Error::ServiceTooOld`], before it reads anything that was written for a later version.
    ///
    /// By default a client has no version, and is never refused.
    pub fn service_version(self, version: u32) -> Self {
        Self { service_version: Some(version), ..self }
    }

    /// Continues after the cluster was restored or recovered. By default all calls then fail with
    /// [`Error::OtherCluster`], because the new cluster may lack writes that this client has seen.
    ///
    /// The client switches to a cluster at its endpoints that descends
    /// from the same one, and whose history begins after every revision that the client has seen. A
    /// copy that was restored for tests is such a cluster, too, so keep it at other addresses. Live
    /// views read their range again, watches get a [`Resync`](crate::WatchEvent::Resync), and all
    /// leases and locks are lost.
    pub fn follow_restores(self) -> Self {
        Self { follows_restores: true, ..self }
    }

    /// Tries again for up to `limit` while no node is reachable or ready, as when the cluster
    /// starts after this process. Wrong credentials still fail at once.
    pub fn wait_for_cluster(self, limit: Duration) -> Self {
        Self { wait: limit, ..self }
    }

    /// Uses only the given endpoints, not the addresses that members advertise. Use this behind a
    /// proxy or a load balancer.
    pub fn without_discovery(self) -> Self {
        Self { mode: Routing::GivenEndpoints, ..self }
    }

    /// Prefers the endpoints in the given order, for example the nearest node first. By default the
    /// order is random, so that the reads and watches of many clients are spread over the nodes.
    pub fn in_order(self) -> Self {
        Self { keeps_order: true, ..self }
    }

    /// Sets how long connecting may take, and each call [by default](Store::with_timeout).
    /// Default 5 s.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Connects, and returns a handle that also sends other requests than those of the store.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`Store::connect`].
    pub async fn client(self) -> Result<Client, Error> {
        let threads = 1;
        let runtime = TaskRuntime::start(threads)
            .map_err(|error| invalid("runtime", format!("cannot start a thread: {error}")))?;
        let nodes = runtime.run(self.find_nodes()).await?;

        let remote = Arc::new(Remote::new(runtime, nodes.clone()));
        Ok(Client { remote, nodes, timeout: self.timeout })
    }

    /// Connects to the endpoints, and retries for as long as the caller wants to wait.
    async fn find_nodes(&self) -> Result<Arc<NodePool>, Error> {
        let wants_tls = self.ca.is_some() || self.identity.is_some();
        let endpoints = self.endpoints.iter().map(|text| Endpoint::parse(text, wants_tls));
        let mut endpoints = endpoints.collect::<Result<Vec<_>, _>>()?;
        if endpoints.is_empty() {
            return Err(invalid("endpoints", "at least one is required"));
        }
        if !self.keeps_order {
            endpoints.sort_by_cached_key(|_| runtime::random_u128());
        }

        let tls = TlsSettings::new(self.tls()?, self.ca.is_some());
        let mut link = Link::new(tls, &self.credentials, self.cluster_id, self.follows_restores)?;
        link.service_version = self.service_version;
        let link = Arc::new(link);

        let begun = runtime::now();
        loop {
            let connecting =
                NodePool::connect(link.clone(), endpoints.clone(), self.mode, self.timeout);
            match connecting.await {
                Err(error) if error.is_retryable() && begun.elapsed() < self.wait => {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                connected => return connected,
            }
        }
    }

    fn tls(&self) -> Result<ClientConfig, Error> {
        #[allow(deprecated, reason = "the provider with post-quantum algorithms needs cmake")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("the provider supports the default versions");

        let builder = if let Some(pem) = &self.ca {
            let bundle = PemFile::parse(pem)
                .and_then(|file| CaBundle::new(&file, CertificatePurpose::ServerAuth))
                .map_err(|reason| invalid("ca", reason))?;
            builder.dangerous().with_custom_certificate_verifier(Arc::new(bundle))
        } else {
            builder.with_root_certificates(RootCertStore::empty())
        };

        let Some(identity) = &self.identity else { return Ok(builder.with_no_client_auth()) };
        let key = identity.certified_key().map_err(|reason| invalid("identity", reason))?;
        Ok(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(key))))
    }
}

impl ClientCertificate {
    fn certified_key(&self) -> Result<CertifiedKey, String> {
        let chain = PemFile::parse(&self.chain)?.certificates()?;
        PemFile::parse(&self.key)?.certified_key(chain)
    }
}

impl IntoFuture for Connect {
    type Output = Result<Store, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { Ok(self.client().await?.store()) })
    }
}
