//! The certificate authority of a cluster.

use axon_core::config::Secret;
use p256::elliptic_curve::sec1::ToSec1Point;
use parking_lot::Mutex;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SignatureAlgorithm,
    date_time_ymd,
};
use rustls::pki_types::{CertificateDer, Der, PrivatePkcs8KeyDer, TrustAnchor};
use rustls::sign::CertifiedKey;
use sha2::{Digest, Sha256};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// The label under which the authority's key is derived from the cluster's secret.
const PURPOSE: &str = "axon authority";
/// How far a certificate is backdated, for clients with a slow clock.
const BACKDATED_BY: Duration = Duration::from_hours(24);
/// How long a certificate is valid.
const VALID_FOR: Duration = Duration::from_hours(24 * 30);
/// The most certificates in the cache. Each address of the machine has its own.
const ISSUED_MAX: usize = 64;

/// What precedes a P-256 private key in PKCS #8 (RFC 5958, RFC 5915).
const PKCS8_BEFORE_PRIVATE_KEY: &[u8] =
    b"\x30\x81\x87\x02\x01\x00\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07\
      \x04\x6d\x30\x6b\x02\x01\x01\x04\x20";
/// What stands between the private and the public key there.
const PKCS8_BEFORE_PUBLIC_KEY: &[u8] = b"\xa1\x44\x03\x42\x00";
/// What precedes a public key in a certificate (RFC 5480).
const PUBLIC_KEY_PREFIX: &[u8] =
    b"\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07\x03\x42\x00";

/// The authority of a cluster. All nodes derive the same one from the cluster's secret.
///
/// Its key is on the curve P-256, which browsers accept.
pub struct Authority {
    params: CertificateParams,
    key: KeyPair,
    /// The key of this process, for which [`issue`](Self::issue) makes certificates.
    server_key: KeyPair,
    /// A cache of these certificates, the least recently used first.
    issued: Mutex<Vec<Issued>>,
}

struct Issued {
    names: Vec<String>,
    at: SystemTime,
    certificate: Arc<CertifiedKey>,
}

impl Authority {
    /// Returns the authorities of the cluster: first the one that issues certificates, and during a
    /// rotation of the secret a second one.
    #[must_use]
    pub fn all_of(secret: &Secret) -> Vec<Self> {
        secret.keys(PURPOSE).into_iter().map(Self::new).collect()
    }

    /// Returns the authority of the cluster that issues certificates.
    pub(crate) fn issuer_of(secret: &Secret) -> Self {
        Self::all_of(secret).swap_remove(0)
    }

    fn new(seed: [u8; 32]) -> Self {
        let key = key_from_seed(seed);

        let mut params = CertificateParams::default();
        params.distinguished_name = distinguished_name(&authority_name(key.public_key_raw()));
        let intermediates_max = 0;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(intermediates_max));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];

        // The dates are the same on all nodes. 2049 is the last year that X.509's `UTCTime` has.
        params.not_before = date_time_ymd(2025, 1, 1);
        params.not_after = date_time_ymd(2049, 12, 31);

        let server_key =
            KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("there are random numbers");
        Self { params, key, server_key, issued: Mutex::default() }
    }

    /// Returns its certificate in PEM, for clients.
    #[must_use]
    pub fn certificate(&self) -> String {
        self.params.self_signed(&self.key).expect("the key can sign").pem()
    }

    /// Returns its public key, by which [`trusting`](super::trusting) recognizes it.
    #[must_use]
    pub fn public_key(&self) -> &[u8] {
        self.key.public_key_raw()
    }

    /// Returns a certificate for this process, with these names and addresses.
    ///
    /// It is reused for half of its lifetime, because a browser remembers the certificate that its
    /// user has accepted.
    pub(super) fn issue(&self, names: Vec<String>) -> Arc<CertifiedKey> {
        let mut cache = self.issued.lock();
        cache.retain(|issued| issued.at.elapsed().is_ok_and(|age| age < VALID_FOR / 2));

        let issued = match cache.iter().position(|issued| issued.names == names) {
            Some(index) => cache.remove(index),
            None => self.issue_new(names),
        };
        let certificate = issued.certificate.clone();

        if cache.len() == ISSUED_MAX {
            cache.remove(0);
        }
        cache.push(issued);
        certificate
    }

    fn issue_new(&self, names: Vec<String>) -> Issued {
        let key = PrivatePkcs8KeyDer::from(self.server_key.serialize_der());
        let key = rustls::crypto::ring::sign::any_ecdsa_type(&key.into()).expect("it is a key");

        let chain = vec![self.sign(names.clone(), &self.server_key)];
        let certificate = Arc::new(CertifiedKey::new(chain, key));
        Issued { names, at: SystemTime::now(), certificate }
    }

    /// Signs the key of a server with these names and addresses.
    pub(crate) fn sign(
        &self,
        names: Vec<String>,
        key: &impl PublicKeyData,
    ) -> CertificateDer<'static> {
        // Hosts are validated where they are parsed.
        let mut params = CertificateParams::new(names).unwrap_or_default();
        params.distinguished_name = distinguished_name("Axon");
        // The shift clears the top bit: a serial number must be positive (RFC 5280, 4.1.2.2).
        params.serial_number = Some((rand::random::<u128>() >> 1).to_be_bytes().to_vec().into());
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];

        let now = date_time_ymd(1970, 1, 1) + std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
        params.not_before = now - BACKDATED_BY;
        params.not_after = now + VALID_FOR;

        let issuer = Issuer::from_params(&self.params, &self.key);
        params.signed_by(key, &issuer).expect("the key can sign").into()
    }
}

/// Returns the P-256 key pair whose private key is `seed`, without its top bit.
fn key_from_seed(mut seed: [u8; 32]) -> KeyPair {
    // Every number below 2^255 is below the order of the curve, and so is a private key.
    seed[0] &= 0x7f;
    let public = p256::SecretKey::from_slice(&seed).expect("it is not zero").public_key();
    let compress = false;
    let public = public.to_sec1_point(compress);

    let parts = [PKCS8_BEFORE_PRIVATE_KEY, &seed, PKCS8_BEFORE_PUBLIC_KEY, public.as_bytes()];
    let pkcs8 = PrivatePkcs8KeyDer::from(parts.concat());
    KeyPair::from_pkcs8_der_and_sign_algo(&pkcs8, &PKCS_ECDSA_P256_SHA256)
        .expect("the two keys belong together")
}

/// The public key of another node: a point of the curve P-256.
pub(crate) struct PublicKey([u8; 65]);

impl PublicKey {
    /// Parses a `SubjectPublicKeyInfo` in DER.
    pub(crate) fn parse(der: &[u8]) -> Option<Self> {
        // A `SEQUENCE` of 89 bytes.
        let content = der.strip_prefix(b"\x30\x59")?;
        let point = content.strip_prefix(PUBLIC_KEY_PREFIX)?;
        point.try_into().ok().map(Self)
    }
}

impl PublicKeyData for PublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

/// Returns the authority with this public key as a trust anchor.
pub(super) fn trust_anchor(public_key: &[u8]) -> TrustAnchor<'static> {
    let name = authority_name(public_key);
    let length = name.len() as u8;

    // In DER: SET { SEQUENCE { OID 2.5.4.3 (common name), UTF8String name } }.
    let head = [0x31, length + 9, 0x30, length + 7, 6, 3, 0x55, 4, 3, 0x0c, length];
    TrustAnchor {
        subject: Der::from([&head[..], name.as_bytes()].concat()),
        subject_public_key_info: Der::from([PUBLIC_KEY_PREFIX, public_key].concat()),
        name_constraints: None,
    }
}

/// Returns the name of the authority with this public key. No two have the same.
fn authority_name(public_key: &[u8]) -> String {
    let digest: [u8; 32] = Sha256::digest(public_key).into();
    format!("Axon cluster {:016x}", digest[..8].try_into().map_or(0, u64::from_be_bytes))
}

fn distinguished_name(common_name: &str) -> DistinguishedName {
    let mut distinguished = DistinguishedName::new();
    distinguished.push(DnType::CommonName, common_name);
    distinguished
}
