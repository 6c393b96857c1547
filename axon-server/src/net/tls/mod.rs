//! HTTPS: certificates for the API, and clients that check them.
//!
//! By default a cluster is its own certificate authority, whose key is derived from the cluster's
//! secret, and each node issues its own certificates. So a client needs one CA certificate
//! (`axon-server ca`) for all nodes, and there is nothing to distribute or renew. An invited node
//! has no secret, and gets its certificate from a member that has it. An operator can configure a
//! certificate of another authority instead, and a CA bundle for client certificates (mTLS).
//!
//! * TLS 1.3 is required, unless 1.2 is allowed.
//! * [`Tls::set`] replaces everything for new connections. Open ones continue, unless their
//!   client's certificate is [no longer valid](Tls::until_distrusted).
//! * The cluster's authority certifies only the names that the server was given, whatever a client
//!   asks for.
//! * A client that presents an invalid certificate is rejected. One without a certificate completes
//!   the handshake, because it may be a health probe: the service decides for each request.
//! * Clients that ask for [`MEMBER_SERVER_NAME`] get a certificate of the cluster's authority, even
//!   if the operator has configured another one.

mod authority;
mod client;
mod client_ca;
mod revocations;

pub use authority::Authority;
pub(crate) use authority::PublicKey;
pub use client::{client_config, trusting};
pub use client_ca::ClientCa;

use crate::wire::{Base64, describe_path};
use axon_core::config::Secret;
use axon_core::serve::{LogRateLimiter, PemFile};
use client_ca::ClientVerifier;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{AlertDescription, CertificateError, ServerConfig, version};
use std::fmt;
use std::future::pending;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

/// The server name (SNI) by which an invited node asks for a member that has the cluster's secret,
/// whatever that member's address.
pub(crate) const MEMBER_SERVER_NAME: &str = "member.axon.internal";

/// The ALPN identifier of HTTP/2.
pub(crate) const HTTP_2: &[u8] = b"h2";
const HTTP_11: &[u8] = b"http/1.1";

/// How often the certificate of a connected client is verified again, in case it has expired.
const REVERIFY_INTERVAL: Duration = Duration::from_mins(1);

/// Where a server's certificate comes from.
#[derive(Debug, Clone)]
pub enum Certificates {
    /// From the authority of the cluster with this secret.
    Cluster {
        /// The cluster's secret.
        secret: Secret,
        /// The names and addresses that clients use, besides the address that the server listens
        /// on.
        hosts: Vec<String>,
    },
    /// From another member, for the key of an invited node.
    Invited {
        /// The certificate, in DER.
        certificate: Vec<u8>,
        /// Its private key, in PKCS #8.
        key: Base64,
    },
    /// From files in PEM.
    Files {
        /// The certificate chain.
        certificate: PathBuf,
        /// Its private key.
        key: PathBuf,
        /// The cluster's secret, if it has one.
        secret: Option<Secret>,
    },
}

/// A version of TLS.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum TlsVersion {
    /// TLS 1.2, with forward secrecy and AEAD ciphers only.
    V1_2,
    /// TLS 1.3.
    #[default]
    V1_3,
}

/// Encrypts the connections of a server.
pub struct Tls {
    current: watch::Sender<TlsState>,
    version_min: TlsVersion,
    /// The protocols that are offered with ALPN, the preferred one first.
    protocols: &'static [&'static [u8]],
    /// The number of failed handshakes, indexed by [`HandshakeFailure`].
    failures: [AtomicU64; HandshakeFailure::ALL.len()],
    log_limiter: LogRateLimiter<HandshakeFailure>,
}

/// Why a handshake failed. The certificate may be that of either end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum HandshakeFailure {
    CertificateExpired,
    CertificateRejected,
    Other,
}

/// Everything that [`Tls::set`] replaces.
#[derive(Clone)]
struct TlsState {
    config: ServerConfig,
    /// `None` without a CA bundle.
    verifier: Option<Arc<ClientVerifier>>,
    has_revocation_list: bool,
    resolver: CertResolver,
    secret: Option<Secret>,
}

impl Tls {
    /// Loads `certificates`. With `client_ca`, clients may authenticate with certificates of its
    /// authorities.
    ///
    /// # Errors
    /// One line, if a file cannot be used.
    pub fn new(
        certificates: &Certificates,
        client_ca: Option<ClientCa<'_>>,
        version_min: TlsVersion,
    ) -> Result<Self, String> {
        let loaded = TlsState::new(certificates, client_ca, version_min)?;
        Ok(Self {
            current: watch::Sender::new(loaded),
            version_min,
            // HTTP/2 comes first: a proxy offers both, and can forward gRPC only over HTTP/2.
            protocols: &[HTTP_2, HTTP_11],
            failures: Default::default(),
            log_limiter: LogRateLimiter::default(),
        })
    }

    /// Offers only HTTP/1.1, for a server that speaks nothing else.
    #[must_use]
    pub fn without_http2(self) -> Self {
        Self { protocols: &[HTTP_11], ..self }
    }

    /// Uses other certificates from the next connection on, or the same files again.
    ///
    /// # Errors
    /// One line, if a file cannot be used. Nothing changes then.
    pub fn set(
        &self,
        certificates: &Certificates,
        client_ca: Option<ClientCa<'_>>,
    ) -> Result<(), String> {
        let loaded = TlsState::new(certificates, client_ca, self.version_min)?;
        self.current.send_replace(loaded);
        Ok(())
    }

    /// Returns the cluster's secret, if it has one.
    pub(crate) fn secret(&self) -> Option<Secret> {
        self.current.borrow().secret.clone()
    }

    /// Reports whether clients are asked for a certificate.
    pub(crate) fn has_client_ca(&self) -> bool {
        self.current.borrow().verifier.is_some()
    }

    /// Describes each entry of the CA bundle that is unusable now, and each revocation list that
    /// may have no effect.
    pub(crate) fn client_ca_warnings(&self) -> Vec<String> {
        let verifier = self.current.borrow().verifier.clone();
        verifier.map(|verifier| verifier.warnings(UnixTime::now())).unwrap_or_default()
    }

    pub(crate) fn has_revocation_list(&self) -> bool {
        self.current.borrow().has_revocation_list
    }

    /// Returns when the server's certificate expires, in Unix seconds; `None` if it issues its own.
    pub(crate) fn expires(&self) -> Option<u64> {
        let given = self.current.borrow().resolver.given.clone()?;
        let certificate = client_ca::parse(given.cert.first()?)?;
        certificate.validity().not_after.timestamp().try_into().ok()
    }

    /// Returns how many handshakes have failed for each reason.
    pub(crate) fn failures(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let count = |failure: HandshakeFailure| {
            (failure.label(), self.failures[failure as usize].load(Ordering::Relaxed))
        };
        HandshakeFailure::ALL.map(count).into_iter()
    }

    /// Completes the handshake with a client. A failure is logged and counted.
    pub(crate) async fn accept(&self, stream: TcpStream) -> Option<TlsStream<TcpStream>> {
        let local_address = stream.local_addr().ok()?.ip().to_canonical();
        let client = stream.peer_addr().ok()?.ip().to_canonical();

        // The certificate names the address that the client has connected to, which rustls does not
        // tell a resolver. So each connection gets its own.
        let TlsState { mut config, mut resolver, .. } = self.current.borrow().clone();
        resolver.local_address = Some(local_address);
        config.cert_resolver = Arc::new(resolver);
        config.alpn_protocols = self.protocols.iter().map(|name| name.to_vec()).collect();

        match TlsAcceptor::from(Arc::new(config)).accept(stream).await {
            Ok(stream) => Some(stream),
            Err(error) => {
                self.report_failure(client, &error);
                None
            }
        }
    }

    fn report_failure(&self, client: IpAddr, error: &io::Error) {
        let failure = HandshakeFailure::of(error);
        self.failures[failure as usize].fetch_add(1, Ordering::Relaxed);

        if let Some(omitted) = self.log_limiter.allow(failure) {
            let reason = failure.label();
            tracing::warn!(address = %client, reason, %error, omitted, "TLS handshake failed");
        }
    }

    /// Waits until a client's certificate `chain` has expired or is revoked, or its authority is
    /// withdrawn. Never completes for an empty chain. Cancel safe.
    pub(crate) async fn until_distrusted(&self, chain: &[CertificateDer<'_>]) {
        let Some((certificate, intermediates)) = chain.split_first() else {
            return pending().await;
        };
        let mut current = self.current.subscribe();

        loop {
            let verifier = current.borrow_and_update().verifier.clone();
            let is_trusted = verifier.is_some_and(|verifier| {
                verifier.verify_client_cert(certificate, intermediates, UnixTime::now()).is_ok()
            });
            if !is_trusted {
                return;
            }
            let _ = tokio::time::timeout(REVERIFY_INTERVAL, current.changed()).await;
        }
    }
}

impl HandshakeFailure {
    const ALL: [Self; 3] = [Self::CertificateExpired, Self::CertificateRejected, Self::Other];

    fn of(error: &io::Error) -> Self {
        use AlertDescription::{BadCertificate, CertificateExpired, CertificateUnknown, UnknownCA};
        use CertificateError::{Expired, ExpiredContext};
        use rustls::Error::{AlertReceived, InvalidCertificate};

        let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
        let Some(cause) = cause else { return Self::Other };
        match cause {
            InvalidCertificate(Expired | ExpiredContext { .. })
            | AlertReceived(CertificateExpired) => Self::CertificateExpired,
            InvalidCertificate(_)
            | AlertReceived(BadCertificate | CertificateUnknown | UnknownCA) => {
                Self::CertificateRejected
            }
            _ => Self::Other,
        }
    }

    /// Returns its name in metrics and in the log.
    const fn label(self) -> &'static str {
        match self {
            Self::CertificateExpired => "certificate_expired",
            Self::CertificateRejected => "certificate_rejected",
            Self::Other => "other",
        }
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tls(..)")
    }
}

impl TlsState {
    fn new(
        certificates: &Certificates,
        client_ca: Option<ClientCa<'_>>,
        version_min: TlsVersion,
    ) -> Result<Self, String> {
        let verifier = client_ca.map(ClientCa::verifier).transpose()?;
        let has_revocation_list = client_ca.is_some_and(|files| files.revocation_lists.is_some());
        let resolver = CertResolver::new(certificates)?;

        let versions: &[_] = match version_min {
            TlsVersion::V1_2 => &[&version::TLS13, &version::TLS12],
            TlsVersion::V1_3 => &[&version::TLS13],
        };
        let builder = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(versions)
            .expect("the provider supports these versions");
        let builder = match verifier.clone() {
            Some(verifier) => builder.with_client_cert_verifier(verifier),
            None => builder.with_no_client_auth(),
        };
        let mut config = builder.with_cert_resolver(Arc::new(resolver.clone()));

        // Send no session tickets. A client that closes its connection without having read one
        // makes its kernel send a reset.
        config.send_tls13_tickets = 0;

        // TLS 1.2 resumes sessions without tickets. A resumed session skips the verification of the
        // client's certificate, which may have expired since.
        config.session_storage = Arc::new(NoServerSessionStorage {});

        let secret = match certificates {
            Certificates::Cluster { secret, .. } => Some(secret.clone()),
            Certificates::Invited { .. } => None,
            Certificates::Files { secret, .. } => secret.clone(),
        };
        Ok(Self { config, verifier, has_revocation_list, resolver, secret })
    }
}

/// Reads a certificate chain and its private key.
fn read_certified_key(chain_file: &Path, key_file: &Path) -> Result<Arc<CertifiedKey>, String> {
    let key = read_pem(key_file)?;
    let chain =
        read_pem(chain_file)?.certificates().map_err(|error| unusable(chain_file, error))?;
    key.certified_key(chain).map(Arc::new).map_err(|error| unusable(key_file, error))
}

fn read_pem(file: &Path) -> Result<PemFile, String> {
    let bytes = std::fs::read(file).map_err(|error| unusable(file, error))?;
    PemFile::parse(&bytes).map_err(|error| unusable(file, error))
}

fn unusable(file: &Path, reason: impl fmt::Display) -> String {
    format!("{}: {reason}", describe_path(file))
}

/// Chooses the certificate of a connection: the given one, or a new one from the cluster's
/// authority.
#[derive(Clone, Default)]
struct CertResolver {
    authority: Option<Arc<Authority>>,
    /// The operator's certificate, or that of an invited node.
    given: Option<Arc<CertifiedKey>>,
    /// The server's names and addresses.
    hosts: Vec<String>,
    /// The address that the client has connected to.
    local_address: Option<IpAddr>,
}

impl CertResolver {
    fn new(certificates: &Certificates) -> Result<Self, String> {
        let authority_of = |secret: &Secret| Arc::new(Authority::issuer_of(secret));

        let mut resolver = Self::default();
        match certificates {
            Certificates::Cluster { secret, hosts } => {
                // A certificate has an IPv6 address without its brackets.
                let hosts = hosts.iter().map(|host| host.trim_matches(['[', ']']).to_owned());
                resolver.authority = Some(authority_of(secret));
                resolver.hosts = hosts.collect();
            }
            Certificates::Invited { certificate, key } => {
                let key = PrivateKeyDer::Pkcs8(key.0.clone().into());
                let chain = vec![certificate.clone().into()];
                let given = CertifiedKey::from_der(chain, key, &provider())
                    .map_err(|error| format!("this node's certificate is malformed: {error}"))?;
                resolver.given = Some(Arc::new(given));
            }
            Certificates::Files { certificate, key, secret } => {
                resolver.authority = secret.as_ref().map(authority_of);
                resolver.given = Some(read_certified_key(certificate, key)?);
            }
        }
        Ok(resolver)
    }
}

impl ResolvesServerCert for CertResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let asked = hello.server_name();
        if let Some(given) = &self.given
            && asked != Some(MEMBER_SERVER_NAME)
        {
            return Some(given.clone());
        }

        // The name that the client asks for is added only if it is one of these two. Otherwise
        // whoever can redirect another server's name to this one would make it pass for that
        // server.
        let built_in = asked.filter(|name| [MEMBER_SERVER_NAME, "localhost"].contains(name));
        let mut names = self.hosts.clone();
        names.extend(built_in.map(str::to_owned));
        names.extend(self.local_address.map(|address| address.to_string()));
        Some(self.authority.as_ref()?.issue(names))
    }
}

impl fmt::Debug for CertResolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CertResolver(..)")
    }
}

/// Returns the crypto provider, which is the one that `axon-core` uses.
#[allow(
    deprecated,
    reason = "it lacks post-quantum algorithms; the provider that has them needs cmake"
)]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Returns the common name of the subject of a client's certificate, which was verified.
///
/// Returns `None` if there are several: programs disagree on which one counts, so the CA may have
/// checked another one.
pub(crate) fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let certificate = client_ca::parse(certificate)?;
    let names: Vec<_> = certificate.subject().iter_common_name().collect();

    let [name] = names[..] else { return None };
    String::from_utf8(name.as_slice().to_vec()).ok()
}

#[cfg(test)]
mod tests;
