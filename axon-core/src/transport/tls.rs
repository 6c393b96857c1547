//! TLS 1.3 between replicas.
//!
//! Each end presents a public key, and proves in the handshake that it has the private one. So the
//! handshake proves the cluster's secret, and no man in the middle can read or change anything.
//!
//! * A replica with the cluster's secret presents the raw key (RFC 7250) derived from it, so all
//!   such replicas share one key. They could sign any certificate, so a certificate would prove
//!   nothing more: their [`Hello`](super::rpc::Hello) says who they are.
//! * Any other replica presents its [`Certificate`] instead of the raw key.
//!
//! When the secret is rotated, channels whose peers have presented a key that is no longer accepted
//! end at their next frame.
//!
//! The key that is derived from the cluster's secret is the certificate authority. A replica trusts
//! one, or two during a rotation.

use super::certificate::{AuthorityKey, Certificate};
use super::secret::{Secret, signer};
use crate::error::{RefusalCode, TransportError};
use crate::names::run_flag;
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::CertifiedKey;
use rustls::{
    AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName,
    Error, ServerConfig, SignatureScheme, client, server, version,
};
use std::io;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

/// The DER prefix of a 32-byte raw public key (RFC 8410).
const ED25519_PREFIX: [u8; 12] = [0x30, 0x2a, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 3, 0x21, 0];
/// The signature schemes of the cluster's key and of a node's own key.
const SCHEMES: [SignatureScheme; 2] =
    [SignatureScheme::ED25519, SignatureScheme::ECDSA_NISTP256_SHA256];

/// An encrypted connection.
pub(super) type Socket = TlsStream<TcpStream>;

/// The keys that a replica presents and accepts.
pub(super) struct Keys {
    accepted: Arc<AcceptedKeys>,
    connector: TlsConnector,
    acceptor: TlsAcceptor,
}

impl Keys {
    pub(super) fn new(secret: &Secret) -> Self {
        let provider = crypto_provider();
        let authorities = secret.authorities();

        // Without a certificate, the first authority is this replica's own public key.
        let presented = match secret.certificate() {
            Some(certificate) => certificate.to_bytes().to_vec(),
            None => [&ED25519_PREFIX[..], &authorities[0]].concat(),
        };
        let key = PrivatePkcs8KeyDer::from(secret.private_key()).into();
        let key =
            provider.key_provider.load_private_key(key).expect("`Secret` has validated the key");
        let own_key = Arc::new(CertifiedKey::new(vec![presented.into()], key));

        let accepted = Arc::new(AcceptedKeys { authorities, provider });
        let server = server_config(own_key.clone(), accepted.clone());
        let client = client_config(own_key, accepted.clone());
        Self { accepted, connector: Arc::new(client).into(), acceptor: Arc::new(server).into() }
    }

    /// Encrypts a connection that this replica has opened.
    pub(super) async fn connect(&self, socket: TcpStream) -> io::Result<Socket> {
        // rustls requires a name, but this one is neither sent nor verified.
        let name = ServerName::try_from("axon").expect("the server name is valid");
        self.connector.connect(name, socket).await.map(Into::into)
    }

    /// Encrypts a connection that was accepted. On an error, gives the socket back.
    pub(super) async fn accept(&self, socket: TcpStream) -> Result<Socket, (io::Error, TcpStream)> {
        self.acceptor.accept(socket).into_fallible().await.map(Into::into)
    }
}

fn crypto_provider() -> Arc<CryptoProvider> {
    #[allow(
        deprecated,
        reason = "no post-quantum key exchange: the provider that has one needs cmake"
    )]
    let mut provider = rustls::crypto::ring::default_provider();

    // The provider prefers P-384, which takes many times as long, and a new leader waits for its
    // handshakes.
    provider.kx_groups = vec![rustls::crypto::ring::kx_group::X25519];
    Arc::new(provider)
}

fn server_config(own_key: Arc<CertifiedKey>, accepted: Arc<AcceptedKeys>) -> ServerConfig {
    let resolver = Arc::new(server::AlwaysResolvesServerRawPublicKeys::new(own_key));
    let mut config = ServerConfig::builder_with_provider(accepted.provider.clone())
        .with_protocol_versions(&[&version::TLS13])
        .expect("the provider supports TLS 1.3")
        .with_client_cert_verifier(accepted)
        .with_cert_resolver(resolver);

    // No session is resumed: every connection proves the secret. Besides, if a dialer closed its
    // socket with a ticket unread, its system would reset the connection and discard sent data.
    config.send_tls13_tickets = 0;
    config
}

fn client_config(own_key: Arc<CertifiedKey>, accepted: Arc<AcceptedKeys>) -> ClientConfig {
    let resolver = Arc::new(client::AlwaysResolvesClientRawPublicKeys::new(own_key));
    let mut config = ClientConfig::builder_with_provider(accepted.provider.clone())
        .with_protocol_versions(&[&version::TLS13])
        .expect("the provider supports TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(accepted)
        .with_client_cert_resolver(resolver);

    config.resumption = Resumption::disabled();
    config.enable_sni = false;
    config
}

/// What a peer has presented in the handshake.
struct PeerCredentials {
    /// The raw key itself, or the key that has signed the certificate.
    authority: AuthorityKey,
    certificate: Option<Certificate>,
}

impl PeerCredentials {
    /// Parses a raw key or a certificate; `None` if it is malformed, or its signature is wrong.
    fn parse(presented: &[u8]) -> Option<Self> {
        if let Some(key) = presented.strip_prefix(&ED25519_PREFIX) {
            return Some(Self { authority: key.try_into().ok()?, certificate: None });
        }

        let certificate = Certificate::from_bytes(presented)?;
        Some(Self { authority: signer(&certificate)?, certificate: Some(certificate) })
    }
}

/// What a peer has presented, and the keys that are accepted now.
#[derive(Clone)]
pub(super) struct Trust {
    authority: AuthorityKey,
    pub(super) certificate: Option<Arc<Certificate>>,
    keys: watch::Receiver<Arc<Keys>>,
}

impl Trust {
    pub(super) fn new(socket: &Socket, mut keys: watch::Receiver<Arc<Keys>>) -> Self {
        let (_, session) = socket.get_ref();
        let PeerCredentials { authority, certificate } = session
            .peer_certificates()
            .and_then(|chain| PeerCredentials::parse(chain.first()?))
            .expect("the handshake has verified the peer's key");

        // The keys may have been replaced since the handshake, so the first check must read them.
        keys.mark_changed();
        Self { authority, certificate: certificate.map(Arc::new), keys }
    }

    /// Returns an error if the peer's key is no longer accepted.
    pub(super) fn check(&mut self) -> Result<(), TransportError> {
        // An error means that the transport is closed: its keys no longer change.
        if !self.keys.has_changed().unwrap_or(false) {
            return Ok(());
        }
        if self.keys.borrow_and_update().accepted.authorities.contains(&self.authority) {
            return Ok(());
        }

        // Mark the keys as changed again, or the next check would return early and pass. The error
        // is `Closed`, not `Refused`: the peer may have the new secret too, which the next
        // handshake will show.
        self.keys.mark_changed();
        Err(TransportError::closed("the cluster secret was rotated"))
    }
}

/// Returns the error for a failed handshake, read or write.
pub(super) fn error(error: io::Error) -> TransportError {
    // Either this side has rejected the peer's key, or the peer's alert says the reverse.
    match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(
            Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure)
            | Error::AlertReceived(AlertDescription::AccessDenied),
        ) => secrets_differ(),
        _ => TransportError::closed(error),
    }
}

fn secrets_differ() -> TransportError {
    let flag = run_flag("secret-file");
    let reason = format!("the secrets differ: give every member the same one ({flag})");
    TransportError::Refused { code: RefusalCode::SecretsDiffer, reason }
}

/// Verifies that a peer has one of these keys, or a key that one of them has signed.
#[derive(Debug)]
struct AcceptedKeys {
    authorities: Vec<AuthorityKey>,
    provider: Arc<CryptoProvider>,
}

impl AcceptedKeys {
    /// Checks that an accepted authority stands behind the key that a peer has presented.
    fn check(&self, presented: &CertificateDer<'_>) -> Result<(), Error> {
        match PeerCredentials::parse(presented) {
            Some(peer) if self.authorities.contains(&peer.authority) => Ok(()),
            _ => Err(CertificateError::ApplicationVerificationFailure.into()),
        }
    }

    /// Verifies the signature by which a peer proves that it has the private key.
    fn verify(
        &self,
        message: &[u8],
        presented: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let peer = PeerCredentials::parse(presented).ok_or(CertificateError::BadEncoding)?;
        let key = peer.certificate.as_ref().map_or(presented.as_ref(), Certificate::public_key);
        let key = SubjectPublicKeyInfoDer::from(key);

        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature_with_raw_key(message, &key, signature, algorithms)
    }
}

fn only_tls13() -> Result<HandshakeSignatureValid, Error> {
    Err(Error::General("replicas use TLS 1.3".into()))
}

impl ServerCertVerifier for AcceptedKeys {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(presented).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        only_tls13()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        presented: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify(message, presented, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        SCHEMES.to_vec()
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

impl ClientCertVerifier for AcceptedKeys {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        presented: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(presented).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        only_tls13()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        presented: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify(message, presented, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        SCHEMES.to_vec()
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}
