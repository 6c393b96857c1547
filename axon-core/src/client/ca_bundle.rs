//! Verifies certificate chains against a CA bundle, for clients and for servers.
//!
//! webpki trusts the name and the key of each entry of a bundle, and ignores the rest of the
//! certificate. Go's `crypto/x509`, and therefore etcd, does not, and bundles that were written for
//! etcd rely on that. This module adds the missing checks:
//!
//! * A certificate signs others only if it is a CA, its key usages allow it, and it has no critical
//!   extension that cannot be parsed. Its path length constraint is enforced.
//! * Validity periods are checked at each verification, so a CA can expire while it is in use.
//! * An entry also identifies itself, even if it is a CA, as `openssl req -x509` makes it by default.
//!
//! Revocation is left to the caller.

use super::signatures::ALGORITHMS;
use crate::input::pem_file::PemFile;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, TrustAnchor, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, OtherError, SignatureScheme};
use std::cell::Cell;
use std::fmt;
use std::sync::Arc;
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};
use x509_parser::certificate::{Validity, X509Certificate};
use x509_parser::extensions::{ParsedExtension, X509Extension};
use x509_parser::prelude::FromDer;
use x509_parser::x509::X509Version;

/// The certificates that one end of a TLS connection trusts.
#[derive(Debug)]
pub struct CaBundle {
    entries: Vec<Issuer>,
    /// The name and the key of each entry, in the same order.
    anchors: Vec<TrustAnchor<'static>>,
    purpose: CertificatePurpose,
}

/// Whose certificates a [`CaBundle`] verifies.
#[derive(Debug, Clone, Copy)]
pub enum CertificatePurpose {
    /// Those of clients.
    ClientAuth,
    /// Those of servers.
    ServerAuth,
}

impl CaBundle {
    /// Takes the certificates of `file`. An entry that cannot sign is not an error, because the
    /// others must stay in use: see [`warnings`](Self::warnings).
    ///
    /// # Errors
    /// One line, if there is no certificate or one is malformed.
    pub fn new(file: &PemFile, purpose: CertificatePurpose) -> Result<Self, String> {
        let mut entries = Vec::new();
        let mut anchors = Vec::new();
        for (index, der) in file.certificates()?.iter().enumerate() {
            let malformed = |error: &dyn fmt::Display| {
                format!("certificate {} is malformed: {error}", index + 1)
            };
            let anchor = webpki::anchor_from_trusted_cert(der);
            anchors.push(anchor.map_err(|error| malformed(&error))?.to_owned());
            entries.push(Issuer::parse(der, purpose).map_err(|error| malformed(&error))?);
        }
        Ok(Self { entries, anchors, purpose })
    }

    /// Returns the algorithms with which it verifies signatures.
    #[must_use]
    pub fn algorithms(&self) -> &WebPkiSupportedAlgorithms {
        &ALGORITHMS
    }

    /// Returns the certificates of the bundle.
    pub fn certificates(&self) -> impl Iterator<Item = &CertificateDer<'static>> {
        self.entries.iter().map(|entry| &entry.der)
    }

    /// Describes each entry that cannot sign certificates at `now`.
    #[must_use]
    pub fn warnings(&self, now: UnixTime) -> Vec<String> {
        let intermediates = 0;
        let checked = self.entries.iter().map(|entry| entry.check(now, intermediates));
        checked.filter_map(Result::err).map(|unusable| unusable.0).collect()
    }

    /// Verifies that a valid chain leads from `certificate` to an entry of the bundle. The chain
    /// cannot end at an entry that `is_revoked`.
    ///
    /// # Errors
    /// Why there is no such chain.
    pub fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        is_revoked: impl Fn(&CertificateDer<'_>) -> bool,
    ) -> Result<(), CertificateError> {
        let usage = match self.purpose {
            CertificatePurpose::ClientAuth => KeyUsage::client_auth(),
            CertificatePurpose::ServerAuth => KeyUsage::server_auth(),
        };
        let end_entity = EndEntityCert::try_from(certificate).map_err(certificate_error)?;

        // After a refusal webpki tries the next path. Its errors cannot carry the reason.
        let refusal = Cell::new(None);
        let check = |path: &VerifiedPath<'_>| {
            self.check_path(path, now, &is_revoked).map_err(|reason| {
                refusal.set(Some(reason));
                webpki::Error::UnknownIssuer
            })
        };

        let revocation = None;
        let verified = end_entity.verify_for_usage(
            self.algorithms().all,
            &self.anchors,
            intermediates,
            now,
            usage,
            revocation,
            Some(&check),
        );
        let own_entry = || self.entries.iter().find(|entry| entry.der == *certificate);
        match verified {
            Ok(_) => Ok(()),
            Err(webpki::Error::CaUsedAsEndEntity) if let Some(entry) = own_entry() => {
                if is_revoked(&entry.der) {
                    return Err(CertificateError::Revoked);
                }
                let intermediates = 0;
                Ok(entry.check(now, intermediates)?)
            }
            Err(error) => Err(refusal.take().unwrap_or_else(|| certificate_error(error))),
        }
    }

    /// Checks the issuers on a `path` whose signatures webpki has verified.
    fn check_path(
        &self,
        path: &VerifiedPath<'_>,
        now: UnixTime,
        is_revoked: impl Fn(&CertificateDer<'_>) -> bool,
    ) -> Result<(), CertificateError> {
        let mut intermediates = 0;
        for intermediate in path.intermediate_certificates() {
            let issuer = Issuer::parse(&intermediate.der(), self.purpose);
            issuer.map_err(|_| CertificateError::BadEncoding)?.check(now, intermediates)?;
            intermediates += 1;
        }

        // A renewed CA has the same name and key as its predecessor, and one of them is enough.
        let mut refusal = CertificateError::UnknownIssuer;
        for (entry, anchor) in self.entries.iter().zip(&self.anchors) {
            if anchor != path.anchor() {
                continue;
            }
            if is_revoked(&entry.der) {
                refusal = CertificateError::Revoked;
                continue;
            }
            if entry.der == path.end_entity().der() {
                return Ok(());
            }
            match entry.check(now, intermediates) {
                Ok(()) => return Ok(()),
                Err(unusable) => refusal = unusable.into(),
            }
        }
        Err(refusal)
    }
}

impl ServerCertVerifier for CaBundle {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        // A client has no revocation list.
        self.verify(certificate, intermediates, now, |_| false)?;
        verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, self.algorithms())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, self.algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms().supported_schemes()
    }
}

/// Converts the errors that have a TLS alert of their own. rustls keeps its conversion private.
fn certificate_error(error: webpki::Error) -> CertificateError {
    match error {
        webpki::Error::BadDer | webpki::Error::BadDerTime => CertificateError::BadEncoding,
        webpki::Error::CertExpired { time, not_after } => {
            CertificateError::ExpiredContext { time, not_after }
        }
        webpki::Error::CertNotValidYet { time, not_before } => {
            CertificateError::NotValidYetContext { time, not_before }
        }
        webpki::Error::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        webpki::Error::RequiredEkuNotFoundContext(_) => CertificateError::InvalidPurpose,
        webpki::Error::UnknownIssuer | webpki::Error::CaUsedAsEndEntity => {
            CertificateError::UnknownIssuer
        }
        other => CertificateError::Other(OtherError(Arc::new(other))),
    }
}

/// A certificate in the role of an issuer: an entry of a bundle, or an intermediate.
#[derive(Debug)]
struct Issuer {
    der: CertificateDer<'static>,
    subject: String,
    validity: Validity,
    /// How many intermediates its path length constraint allows below it.
    intermediates_max: Option<u32>,
    /// Why it can never sign certificates.
    defect: Option<String>,
}

impl Issuer {
    fn parse(der: &CertificateDer<'_>, purpose: CertificatePurpose) -> Result<Self, String> {
        let (_, certificate) = X509Certificate::from_der(der).map_err(|error| error.to_string())?;
        let constraints = certificate.basic_constraints().map_err(|error| error.to_string())?;

        Ok(Self {
            der: der.clone().into_owned(),
            subject: certificate.subject().to_string(),
            validity: certificate.validity().clone(),
            intermediates_max: constraints.and_then(|found| found.value.path_len_constraint),
            defect: defect(&certificate, purpose),
        })
    }

    /// Checks that it can sign at `now`, with this many `intermediates` below it.
    fn check(&self, now: UnixTime, intermediates: u32) -> Result<(), UnusableIssuer> {
        let now = now.as_secs().cast_signed();
        let Validity { not_before, not_after } = &self.validity;

        let reason = if let Some(defect) = &self.defect {
            defect.clone()
        } else if now < not_before.timestamp() {
            format!("is not valid until {not_before}")
        } else if now > not_after.timestamp() {
            format!("expired on {not_after}")
        } else if self.intermediates_max.is_some_and(|max| intermediates > max) {
            "has a path length constraint that this chain exceeds".into()
        } else {
            return Ok(());
        };
        Err(UnusableIssuer(format!("certificate {:?} {reason}", self.subject)))
    }
}

/// Returns why `certificate` can never sign certificates for `purpose`.
fn defect(certificate: &X509Certificate<'_>, purpose: CertificatePurpose) -> Option<String> {
    // Version 1 has no extensions, so a CA of that version can only be recognized by being
    // self-issued.
    let is_version_1_root =
        certificate.version() == X509Version::V1 && certificate.subject() == certificate.issuer();
    if !certificate.is_ca() && !is_version_1_root {
        return Some("is not a CA".into());
    }

    certificate.extensions().iter().find_map(|extension| extension_defect(extension, purpose))
}

fn extension_defect(extension: &X509Extension<'_>, purpose: CertificatePurpose) -> Option<String> {
    match extension.parsed_extension() {
        ParsedExtension::KeyUsage(usage) if !usage.key_cert_sign() => {
            Some("lacks the key usage keyCertSign".into())
        }
        ParsedExtension::ExtendedKeyUsage(usage) if !usage.any => {
            let (is_allowed, name) = match purpose {
                CertificatePurpose::ClientAuth => (usage.client_auth, "clientAuth"),
                CertificatePurpose::ServerAuth => (usage.server_auth, "serverAuth"),
            };
            (!is_allowed).then(|| format!("lacks the extended key usage {name}"))
        }
        ParsedExtension::UnsupportedExtension { .. } | ParsedExtension::ParseError { .. }
            if extension.critical =>
        {
            Some(format!("has the unsupported critical extension {}", extension.oid))
        }
        _ => None,
    }
}

/// Names a certificate, and says why it cannot sign.
#[derive(thiserror::Error)]
#[error("{0}")]
struct UnusableIssuer(String);

// rustls prints the cause of an invalid certificate with `Debug`.
impl fmt::Debug for UnusableIssuer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl From<UnusableIssuer> for CertificateError {
    fn from(unusable: UnusableIssuer) -> Self {
        Self::Other(OtherError(Arc::new(unusable)))
    }
}
