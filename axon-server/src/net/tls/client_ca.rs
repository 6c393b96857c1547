//! Verifies client certificates against a CA bundle and revocation lists.
//!
//! As in etcd, a list revokes only the certificates that it names. An authority needs no list, and
//! an expired list stays in force: a late renewal must not lock out all clients.

use super::revocations::Revocations;
use super::{read_pem, unusable};
use axon_core::serve::{CaBundle, CertificatePurpose};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, SignatureScheme};
use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

/// The files that decide which client certificates are valid.
#[derive(Debug, Clone, Copy)]
pub struct ClientCa<'a> {
    /// The CA bundle, in PEM.
    pub bundle: &'a Path,
    /// Certificate revocation lists in PEM, or one list in DER.
    pub revocation_lists: Option<&'a Path>,
}

/// Accepts valid certificates, and clients without a certificate.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    bundle: CaBundle,
    revocations: Revocations,
    /// The entries of the bundle that are revoked, or whose issuer in the bundle is.
    revoked_entries: HashSet<Vec<u8>>,
    /// The subjects of the bundle, which tell a client which certificate to send.
    subjects: Vec<DistinguishedName>,
    /// The warnings that result from the revocation lists.
    list_warnings: Vec<String>,
}

impl ClientCa<'_> {
    /// Reads the files.
    pub(super) fn verifier(self) -> Result<Arc<ClientVerifier>, String> {
        let invalid = |reason| unusable(self.bundle, reason);
        let pem = read_pem(self.bundle)?;
        let bundle = CaBundle::new(&pem, CertificatePurpose::ClientAuth).map_err(invalid)?;

        // Some servers expect the lists in the bundle, so people put them there.
        let mut revocations = Revocations::default();
        revocations.add_all(&pem).map_err(invalid)?;
        if let Some(file) = self.revocation_lists {
            revocations.add_file(file)?;
        }

        let parsed = bundle.certificates().map(|der| parse(der).expect("the bundle has parsed it"));
        let entries: Vec<_> = parsed.collect();
        let subjects =
            entries.iter().map(|entry| entry.subject().as_raw().to_vec().into()).collect();

        let mut revoked_entries = HashSet::new();
        let mut list_warnings = Vec::new();
        for entry in find_revoked(&entries, &revocations) {
            revoked_entries.insert(entry.as_raw().to_vec());
            let subject = entry.subject().to_string();
            list_warnings.push(format!(
                "--tls-client-ca: certificate {subject:?} or its issuer is revoked, so it cannot \
                 sign client certificates"
            ));
        }
        for issuer in revocations.unknown_issuers(&entries) {
            list_warnings.push(format!(
                "--tls-client-crl: the issuer of a list, {issuer:?}, is not in the CA bundle; the \
                 list applies only to certificates with that issuer"
            ));
        }

        Ok(Arc::new(ClientVerifier {
            bundle,
            revocations,
            revoked_entries,
            subjects,
            list_warnings,
        }))
    }
}

/// Returns the `entries` of a bundle that are revoked, and those below them. A chain ends at the
/// first entry that it reaches, so the verification never sees the entries above that one.
fn find_revoked<'a, 'der>(
    entries: &'a [X509Certificate<'der>],
    revocations: &Revocations,
) -> Vec<&'a X509Certificate<'der>> {
    let (mut revoked, mut valid): (Vec<_>, Vec<_>) =
        entries.iter().partition(|entry| revocations.contains(entry));

    // A name stays valid if a revoked CA has a successor of that name.
    while let Some(index) = valid.iter().position(|entry| {
        let is_issuer = |other: &&X509Certificate<'_>| other.subject() == entry.issuer();
        revoked.iter().any(is_issuer) && !valid.iter().any(is_issuer)
    }) {
        revoked.push(valid.remove(index));
    }
    revoked
}

/// Parses a certificate; `None` if it is malformed.
pub(super) fn parse<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    X509Certificate::from_der(der).ok().map(|(_, certificate)| certificate)
}

impl ClientVerifier {
    /// Describes each entry of the bundle that is unusable at `now`, and each list that may have no
    /// effect.
    pub(super) fn warnings(&self, now: UnixTime) -> Vec<String> {
        let mut warnings = self.list_warnings.clone();
        for problem in self.bundle.warnings(now) {
            warnings
                .push(format!("--tls-client-ca: {problem}, so it cannot sign client certificates"));
        }
        warnings
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let is_revoked = |entry: &CertificateDer<'_>| self.revoked_entries.contains(entry.as_ref());
        self.bundle.verify(certificate, intermediates, now, is_revoked)?;

        // As in etcd, this includes certificates that the client has sent but the chain omits.
        for sent in std::iter::once(certificate).chain(intermediates) {
            let sent = parse(sent).ok_or(CertificateError::BadEncoding)?;
            if self.revocations.contains(&sent) {
                return Err(CertificateError::Revoked.into());
            }
        }
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, self.bundle.algorithms())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, self.bundle.algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.bundle.algorithms().supported_schemes()
    }
}

#[cfg(test)]
mod tests;
