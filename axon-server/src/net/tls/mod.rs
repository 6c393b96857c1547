//! HTTPS: certificates for the API, and clients that check them.
//!
//! By default a cluster is its own authority, whose key follows from the cluster's secret. So a client has to know one
//! certificate (`axon-server ca`), whichever node it connects to, and there is nothing to hand out or to renew. An
//! operator can give a certificate of another authority instead, and one that clients' certificates come from.
//!
//! * TLS 1.3, and 1.2 only if that is allowed.
//! * [`Tls::set`] replaces everything for new connections. Open ones continue, unless their
//!   client's certificate is [no longer valid](Tls::distrusts).
//! * The cluster's authority certifies only the names that the server was given, whatever a client
//!   asks for.
//! * A client that shows no certificate is served like one without TLS. One that shows a bad certificate is rejected.
//! * Clients that ask for [`MEMBER`] get a certificate of the cluster's authority, whatever the operator has given.

mod authority;
mod client;

pub use authority::Authority;
pub(crate) use authority::PublicKey;
pub use client::{client_config, trusting};

use super::Throttle;
use crate::wire::Base64;
use axon_core::config::Secret;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{AlertDescription, CertificateError, RootCertStore, ServerConfig, version};
use std::fmt;
use std::future::pending;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

/// The name by which an invited node asks for a member that has the cluster's secret, wherever that listens.
pub(crate) const MEMBER: &str = "member.axon.internal";

/// The name of HTTP/2 in a handshake.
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
        /// The names and addresses that clients use, besides the address that the server listens on.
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
        /// The certificate, and those between it and its authority.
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
    current: watch::Sender<Current>,
    version_min: TlsVersion,
    /// The protocols that it offers, by preference.
    protocols: &'static [&'static [u8]],
    /// Failed handshakes, by [`FAILURES`].
    failures: [AtomicU64; FAILURES.len()],
    logged: Throttle<usize>,
}

/// Why a handshake fails. The certificate may be that of either end.
const FAILURES: [&str; 3] = ["certificate_expired", "certificate_rejected", "other"];

#[derive(Clone)]
struct Current {
    config: ServerConfig,
    verifier: Arc<dyn ClientCertVerifier>,
    chooser: Chooser,
    secret: Option<Secret>,
}

impl Tls {
    /// Loads `certificates`. With `client_ca`, clients may authenticate with certificates of the authorities in that
    /// file.
    ///
    /// # Errors
    /// One line, if a file cannot be used.
    pub fn new(
        certificates: &Certificates,
        client_ca: Option<&Path>,
        version_min: TlsVersion,
    ) -> Result<Self, String> {
        let current = watch::Sender::new(Current::load(certificates, client_ca, version_min)?);
        // A proxy offers both, and can forward gRPC only over HTTP/2.
        let protocols = &[HTTP_2, HTTP_11];
        Ok(Self {
            current,
            version_min,
            protocols,
            failures: Default::default(),
            logged: Throttle::default(),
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
    pub fn set(&self, certificates: &Certificates, client_ca: Option<&Path>) -> Result<(), String> {
        let current = Current::load(certificates, client_ca, self.version_min)?;
        self.current.send_replace(current);
        Ok(())
    }

    /// Returns the cluster's secret, if it has one.
    pub(crate) fn secret(&self) -> Option<Secret> {
        self.current.borrow().secret.clone()
    }

    /// Returns when the server's certificate expires, in Unix seconds; `None` if it issues its own.
    pub(crate) fn expires(&self) -> Option<u64> {
        let given = self.current.borrow().chooser.given.clone()?;
        let certificate = webpki::EndEntityCert::try_from(given.cert.first()?).ok()?;
        // webpki tells the date only as the reason for a rejection.
        let never = UnixTime::since_unix_epoch(Duration::MAX);
        let usage = webpki::KeyUsage::server_auth();
        match certificate.verify_for_usage(&[], &[], &[], never, usage, None, None) {
            Err(webpki::Error::CertExpired { not_after, .. }) => Some(not_after.as_secs()),
            _ => None,
        }
    }

    /// Returns how many handshakes have failed for each reason.
    pub(crate) fn failures(&self) -> impl Iterator<Item = (&'static str, u64)> {
        FAILURES.into_iter().zip(self.failures.each_ref().map(|it| it.load(Ordering::Relaxed)))
    }

    /// Completes the handshake with a client. A failure is logged and counted.
    pub(crate) async fn accept(&self, stream: TcpStream) -> Option<TlsStream<TcpStream>> {
        let address = stream.local_addr().ok()?.ip().to_canonical();
        let client = stream.peer_addr().ok()?.ip().to_canonical();
        let Current { mut config, chooser, .. } = self.current.borrow().clone();
        config.cert_resolver = Arc::new(Chooser { address: Some(address), ..chooser });
        config.alpn_protocols = self.protocols.iter().map(|name| name.to_vec()).collect();
        let accepted = TlsAcceptor::from(Arc::new(config)).accept(stream).await;
        let report = |error: &std::io::Error| {
            let failure = failure(error.get_ref().and_then(|error| error.downcast_ref()));
            self.failures[failure].fetch_add(1, Ordering::Relaxed);
            if let Some(omitted) = self.logged.admit(failure) {
                let reason = FAILURES[failure];
                tracing::warn!(address = %client, reason, %error, omitted, "TLS handshake failed");
            }
        };
        accepted.inspect_err(report).ok()
    }

    /// Waits until a client's certificate `chain` has expired, or its authority is withdrawn.
    /// Cancel safe.
    pub(crate) async fn distrusts(&self, chain: &[CertificateDer<'_>]) {
        let Some((certificate, intermediates)) = chain.split_first() else {
            return pending().await;
        };
        let mut current = self.current.subscribe();

        loop {
            let verifier = current.borrow_and_update().verifier.clone();
            let is_trusted = verifier.offer_client_auth()
                && verifier.verify_client_cert(certificate, intermediates, UnixTime::now()).is_ok();
            if !is_trusted {
                return;
            }
            let _ = tokio::time::timeout(REVERIFY_INTERVAL, current.changed()).await;
        }
    }
}

/// Returns the reason for a failed handshake, as an index into [`FAILURES`].
fn failure(error: Option<&rustls::Error>) -> usize {
    use AlertDescription::{BadCertificate, CertificateExpired, CertificateUnknown, UnknownCA};
    use rustls::Error::{AlertReceived, InvalidCertificate};
    match error {
        Some(
            InvalidCertificate(CertificateError::Expired | CertificateError::ExpiredContext { .. })
            | AlertReceived(CertificateExpired),
        ) => 0,
        Some(
            InvalidCertificate(_) | AlertReceived(BadCertificate | CertificateUnknown | UnknownCA),
        ) => 1,
        _ => 2,
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tls(..)")
    }
}

impl Current {
    fn load(
        certificates: &Certificates,
        client_ca: Option<&Path>,
        version_min: TlsVersion,
    ) -> Result<Self, String> {
        let provider = provider();
        let versions: &[_] = match version_min {
            TlsVersion::V1_2 => &[&version::TLS13, &version::TLS12],
            TlsVersion::V1_3 => &[&version::TLS13],
        };
        let builder = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(versions)
            .expect("the provider supports these versions");
        let verifier = client_verifier(client_ca)?;
        let builder = builder.with_client_cert_verifier(verifier.clone());

        let authority = |secret: &Secret| Arc::new(Authority::all_of(secret).swap_remove(0));
        let (secret, chooser) = match certificates {
            Certificates::Cluster { secret, hosts } => (
                Some(secret),
                Chooser {
                    authority: Some(authority(secret)),
                    // An IPv6 address has brackets.
                    hosts: hosts
                        .iter()
                        .map(|host| host.trim_matches(['[', ']']).to_owned())
                        .collect(),
                    ..Chooser::default()
                },
            ),
            Certificates::Invited { certificate, key } => {
                let key = PrivateKeyDer::Pkcs8(key.0.clone().into());
                let given =
                    CertifiedKey::from_der(vec![certificate.clone().into()], key, &provider);
                let given = given
                    .map_err(|error| format!("this node's certificate is malformed: {error}"))?;
                (None, Chooser { given: Some(Arc::new(given)), ..Chooser::default() })
            }
            Certificates::Files { certificate, key, secret } => {
                let chooser = Chooser {
                    authority: secret.as_ref().map(authority),
                    given: Some(read_key(certificate, key)?),
                    ..Chooser::default()
                };
                (secret.as_ref(), chooser)
            }
        };
        let mut config = builder.with_cert_resolver(Arc::new(chooser.clone()));
        // A ticket that a client never reads would have its system reset the connection when it closes it.
        config.send_tls13_tickets = 0;
        Ok(Self { config, verifier, chooser, secret: secret.cloned() })
    }
}

/// Returns what accepts the certificates of the authorities in the file `client_ca`, and clients
/// that show none.
fn client_verifier(client_ca: Option<&Path>) -> Result<Arc<dyn ClientCertVerifier>, String> {
    let Some(file) = client_ca else { return Ok(WebPkiClientVerifier::no_client_auth()) };

    let roots = Arc::new(read_roots(file)?);
    let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider());
    verifier.allow_unauthenticated().build().map_err(|error| format!("{}: {error}", file.display()))
}

/// Reads the certificates of authorities.
fn read_roots(file: &Path) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    for root in read_certificates(file)? {
        roots.add(root).map_err(|error| format!("{}: {error}", file.display()))?;
    }
    Ok(roots)
}

/// Reads a certificate and its private key.
fn read_key(certificate: &Path, key: &Path) -> Result<Arc<CertifiedKey>, String> {
    let unusable = |error: String| format!("{}: {error}", key.display());
    let private = PrivateKeyDer::from_pem_file(key).map_err(|error| unusable(error.to_string()))?;
    let key = CertifiedKey::from_der(read_certificates(certificate)?, private, &provider());
    key.map(Arc::new).map_err(|error| unusable(error.to_string()))
}

fn read_certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let unusable = |error: String| format!("{}: {error}", file.display());
    let certificates =
        CertificateDer::pem_file_iter(file).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let certificates = certificates.map_err(|error| unusable(error.to_string()))?;
    if certificates.is_empty() {
        return Err(unusable("no PEM certificate found".into()));
    }
    Ok(certificates)
}

/// Chooses the certificate of a connection: the operator's, or one for the address that the client has connected to
/// and the server's names.
#[derive(Clone, Default)]
struct Chooser {
    authority: Option<Arc<Authority>>,
    given: Option<Arc<CertifiedKey>>,
    hosts: Vec<String>,
    address: Option<IpAddr>,
}

impl ResolvesServerCert for Chooser {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let asked = hello.server_name();
        if let Some(given) = &self.given
            && asked != Some(MEMBER)
        {
            return Some(given.clone());
        }

        // Whoever can redirect a name to this server must not get a certificate for it.
        let built_in = asked.filter(|name| [MEMBER, "localhost"].contains(name));
        let mut names = self.hosts.clone();
        names.extend(built_in.map(str::to_owned));
        names.extend(self.address.map(|address| address.to_string()));
        Some(self.authority.as_ref()?.issue(names))
    }
}

impl fmt::Debug for Chooser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Chooser(..)")
    }
}

/// The implementation of cryptography: the one that `axon-core` uses, too.
#[allow(
    deprecated,
    reason = "it lacks post-quantum algorithms; the provider that has them needs cmake"
)]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Returns the common name of the subject of a client's certificate, which was verified.
pub(crate) fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    const COMMON_NAME: &[u8] = &[0x55, 4, 3];
    let certificate = webpki::EndEntityCert::try_from(certificate).ok()?;
    let mut names = certificate.subject();
    while !names.is_empty() {
        // A set of sequences of an identifier and a text.
        let mut attribute = take(&mut take(&mut names)?)?;
        if take(&mut attribute)? == COMMON_NAME {
            return String::from_utf8(take(&mut attribute)?.to_vec()).ok();
        }
    }
    None
}

/// Removes the first value from its encoding (DER), and returns its content.
fn take<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (_tag, rest) = bytes.split_first()?;
    let (&first, mut rest) = rest.split_first()?;
    let mut length = usize::from(first);
    if first > 0x80 {
        let (digits, after) = rest.split_at_checked(usize::from(first & 0x7f))?;
        // Longer ones do not fit into a handshake.
        length = digits
            .iter()
            .try_fold(0_usize, |sum, digit| Some(sum.checked_mul(256)? | usize::from(*digit)))?;
        rest = after;
    }
    let (content, rest) = rest.split_at_checked(length)?;
    *bytes = rest;
    Some(content)
}

#[cfg(test)]
mod tests;
