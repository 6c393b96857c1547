//! The certificate authority of a cluster.

use axon_core::config::Secret;
use p256::elliptic_curve::sec1::ToEncodedPoint;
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

/// What its key is derived for.
const PURPOSE: &str = "axon authority";
/// How long before now a certificate is valid, for clients with a slow clock, and how long after.
const VALID_BEFORE: Duration = Duration::from_hours(24);
const VALID_AFTER: Duration = Duration::from_hours(24 * 30);
/// The most certificates that it keeps: each address of the machine has its own.
const ISSUED_MAX: usize = 64;

/// What surrounds the private and the public key in PKCS #8 (RFC 5958, RFC 5915).
const PKCS8: [&[u8]; 2] = [
    b"\x30\x81\x87\x02\x01\x00\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07\
      \x04\x6d\x30\x6b\x02\x01\x01\x04\x20",
    b"\xa1\x44\x03\x42\x00",
];
/// What precedes a public key in a certificate (RFC 5480).
const PUBLIC_KEY_PREFIX: &[u8] =
    b"\x30\x13\x06\x07\x2a\x86\x48\xce\x3d\x02\x01\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07\x03\x42\x00";

/// The authority of a cluster. All nodes derive the same one from the cluster's secret.
///
/// Its key is on the curve P-256, which browsers accept.
pub struct Authority {
    params: CertificateParams,
    key: KeyPair,
    /// The key of the certificates that it issues for this process.
    own_key: KeyPair,
    /// The certificates that it has issued for this process, the least recently used first.
    issued: Mutex<Vec<Issued>>,
}

struct Issued {
    names: Vec<String>,
    at: SystemTime,
    certificate: Arc<CertifiedKey>,
}

impl Authority {
    /// Returns the authorities of the cluster: the one that issues certificates, and while the secret is replaced
    /// another one.
    #[must_use]
    pub fn all_of(secret: &Secret) -> Vec<Self> {
        secret.keys(PURPOSE).into_iter().map(Self::new).collect()
    }

    fn new(mut seed: [u8; 32]) -> Self {
        // Every number below this is a private key.
        seed[0] &= 0x7f;
        let public = p256::SecretKey::from_slice(&seed).expect("it is not zero").public_key();
        let key = [PKCS8[0], &seed, PKCS8[1], public.to_encoded_point(false).as_bytes()].concat();
        let key = KeyPair::from_pkcs8_der_and_sign_algo(
            &PrivatePkcs8KeyDer::from(key),
            &PKCS_ECDSA_P256_SHA256,
        );
        let key = key.expect("the two keys belong together");
        let mut params = CertificateParams::default();
        params.distinguished_name = named(&name(key.public_key_raw()));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
        // Always the same, and as long as every client can count.
        (params.not_before, params.not_after) =
            (date_time_ymd(2025, 1, 1), date_time_ymd(2049, 12, 31));
        Self {
            params,
            key,
            own_key: KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
                .expect("there are random numbers"),
            issued: Mutex::default(),
        }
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

    /// Returns a certificate for this process, with these names and addresses. It stays the same for a while: a browser
    /// remembers the one that its user has accepted.
    pub(super) fn issue(&self, names: Vec<String>) -> Arc<CertifiedKey> {
        let mut issued = self.issued.lock();
        issued.retain(|it| it.at.elapsed().is_ok_and(|age| age < VALID_AFTER / 2));
        let known = issued.iter().position(|it| it.names == names).map(|at| issued.remove(at));
        let found = known.unwrap_or_else(|| {
            let key = PrivatePkcs8KeyDer::from(self.own_key.serialize_der());
            let key = rustls::crypto::ring::sign::any_ecdsa_type(&key.into()).expect("it is a key");
            let certificate = CertifiedKey::new(vec![self.sign(names.clone(), &self.own_key)], key);
            Issued { names, at: SystemTime::now(), certificate: certificate.into() }
        });
        if issued.len() == ISSUED_MAX {
            issued.remove(0);
        }
        let certificate = found.certificate.clone();
        issued.push(found);
        certificate
    }

    /// Signs the key of a server with these names and addresses.
    pub(crate) fn sign(
        &self,
        names: Vec<String>,
        key: &impl PublicKeyData,
    ) -> CertificateDer<'static> {
        // Hosts are validated where they are parsed.
        let mut params = CertificateParams::new(names).unwrap_or_default();
        params.distinguished_name = named("Axon");
        params.serial_number = Some((rand::random::<u128>() >> 1).to_be_bytes().to_vec().into());
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let now = date_time_ymd(1970, 1, 1) + std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
        (params.not_before, params.not_after) = (now - VALID_BEFORE, now + VALID_AFTER);
        let issuer = Issuer::from_params(&self.params, &self.key);
        params.signed_by(key, &issuer).expect("the key can sign").into()
    }
}

/// The public key of another node: a point of the curve P-256.
pub(crate) struct PublicKey([u8; 65]);

impl PublicKey {
    /// Parses a `SubjectPublicKeyInfo` in DER.
    pub(crate) fn parse(der: &[u8]) -> Option<Self> {
        der.strip_prefix(b"\x30\x59")?.strip_prefix(PUBLIC_KEY_PREFIX)?.try_into().ok().map(Self)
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

/// Returns the authority with this public key as a root of trust.
pub(super) fn anchor(public_key: &[u8]) -> TrustAnchor<'static> {
    let name = name(public_key);
    let length = name.len() as u8;
    // A set with a sequence of the identifier "common name" and a text.
    let head = [0x31, length + 9, 0x30, length + 7, 6, 3, 0x55, 4, 3, 0x0c, length];
    TrustAnchor {
        subject: Der::from([&head[..], name.as_bytes()].concat()),
        subject_public_key_info: Der::from([PUBLIC_KEY_PREFIX, public_key].concat()),
        name_constraints: None,
    }
}

/// Returns the name of the authority with this public key. No two have the same.
fn name(public_key: &[u8]) -> String {
    let digest: [u8; 32] = Sha256::digest(public_key).into();
    format!("Axon cluster {:016x}", digest[..8].try_into().map_or(0, u64::from_be_bytes))
}

fn named(name: &str) -> DistinguishedName {
    let mut distinguished = DistinguishedName::new();
    distinguished.push(DnType::CommonName, name);
    distinguished
}
