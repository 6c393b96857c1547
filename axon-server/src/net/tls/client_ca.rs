//! The authorities and the revocation lists that client certificates are verified with.
//!
//! As in etcd, a list revokes only the certificates that it names. An authority needs no list, and
//! an expired list stays in force: a late renewal must not lock out all clients.

use super::{provider, read_certificates, unusable};
use rustls::RootCertStore;
use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;
use webpki::{BorrowedCertRevocationList, CertRevocationList};

/// The files that decide which client certificates are valid.
#[derive(Debug, Clone, Copy)]
pub struct ClientCa<'a> {
    /// The CA bundle, in PEM.
    pub bundle: &'a Path,
    /// Certificate revocation lists in PEM, or one list in DER.
    pub revocation_lists: Option<&'a Path>,
}

impl ClientCa<'_> {
    /// Returns a verifier that accepts valid certificates, and clients without a certificate.
    pub(super) fn verifier(self) -> Result<Arc<dyn ClientCertVerifier>, String> {
        let mut roots = RootCertStore::empty();
        for root in read_certificates(self.bundle)? {
            roots.add(root).map_err(|error| unusable(self.bundle, error))?;
        }

        let mut builder = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider());
        if let Some(file) = self.revocation_lists {
            builder = builder.with_crls(read_lists(file)?).allow_unknown_revocation_status();
        }

        // The bundle has a valid certificate, so only a list can still be at fault.
        let file = self.revocation_lists.unwrap_or(self.bundle);
        builder.allow_unauthenticated().build().map_err(|error| unusable(file, error))
    }
}

/// Reads at least one list, so that a truncated file makes no certificate valid again.
fn read_lists(file: &Path) -> Result<Vec<CertificateRevocationListDer<'static>>, String> {
    let bytes = std::fs::read(file).map_err(|error| unusable(file, error))?;
    let mut lists = CertificateRevocationListDer::pem_slice_iter(&bytes)
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| unusable(file, error))?;
    if lists.is_empty() {
        lists.push(bytes.into());
    }

    // rustls consults only the first list that covers a certificate, and would ignore a newer one
    // that was appended.
    let mut scopes = HashSet::new();
    for list in &lists {
        let list = BorrowedCertRevocationList::from_der(list).map_err(|error| {
            unusable(file, format!("expected an X.509 v2 revocation list in PEM or DER ({error})"))
        })?;
        let list = CertRevocationList::from(list);

        let distribution_point = list.issuing_distribution_point().map(<[u8]>::to_vec);
        if !scopes.insert((list.issuer().to_vec(), distribution_point)) {
            return Err(unusable(
                file,
                "two revocation lists have the same issuer: keep the newest",
            ));
        }
    }
    Ok(lists)
}
