//! The certificates that revocation lists (CRLs) name.
//!
//! A certificate is revoked if any list names its issuer and its serial number. As in etcd, nothing
//! else in a list matters: not its distribution point, its dates or its signature. The operator's
//! file is trusted like the CA bundle, and a list can only take access away.

use super::unusable;
use axon_core::serve::PemFile;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::path::Path;
use x509_parser::asn1_rs::{Any, BmpString, Tag, UniversalString};
use x509_parser::certificate::X509Certificate;
use x509_parser::num_bigint::BigUint;
use x509_parser::prelude::FromDer;
use x509_parser::revocation_list::CertificateRevocationList;
use x509_parser::x509::X509Name;

/// The object identifier 2.5.29.29, by which an entry of an indirect list names another issuer.
const CERTIFICATE_ISSUER: &[u8] = &[0x55, 29, 29];

/// The union of the lists in a file.
#[derive(Debug, Default)]
pub(super) struct Revocations(BTreeMap<NormalizedName, IssuerRevocations>);

#[derive(Debug, Default)]
struct IssuerRevocations {
    /// The issuer's name, for messages.
    name: String,
    serials: HashSet<BigUint>,
}

/// The attributes of a distinguished name, without their order, case, spacing and
/// string types. Some tools encode the name of a CA differently in its lists than in its
/// certificates, for example as `PrintableString` instead of `UTF8String`.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct NormalizedName(BTreeSet<Attribute>);

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Attribute {
    oid: Vec<u8>,
    words: Vec<String>,
}

impl NormalizedName {
    fn of(name: &X509Name<'_>) -> Self {
        let attributes = name.iter_attributes().map(|attribute| Attribute {
            oid: attribute.attr_type().as_bytes().to_vec(),
            words: text_of(attribute.attr_value())
                .split_whitespace()
                .map(str::to_lowercase)
                .collect(),
        });
        Self(attributes.collect())
    }
}

/// Decodes a string of any of the types that a name may have.
fn text_of(value: &Any<'_>) -> String {
    let decoded = match value.tag() {
        Tag::BmpString => BmpString::try_from(value).ok().map(|text| text.string()),
        Tag::UniversalString => UniversalString::try_from(value).ok().map(|text| text.string()),
        // Like OpenSSL, take it for Latin-1.
        Tag::TeletexString => Some(value.data.iter().copied().map(char::from).collect()),
        _ => None,
    };
    decoded.unwrap_or_else(|| String::from_utf8_lossy(value.data).into())
}

impl Revocations {
    /// Adds the lists in `file`. It must have one, so that an empty file makes no certificate valid
    /// again.
    pub(super) fn add_file(&mut self, file: &Path) -> Result<(), String> {
        let bytes = std::fs::read(file).map_err(|error| unusable(file, error))?;
        let pem = PemFile::parse(&bytes).map_err(|error| unusable(file, error))?;

        let is_der = pem.revocation_lists().next().is_none();
        let added = if is_der { self.add(&bytes) } else { self.add_all(&pem) };
        added.map_err(|reason| unusable(file, reason))
    }

    /// Adds the lists that `pem` has, if any.
    pub(super) fn add_all(&mut self, pem: &PemFile) -> Result<(), String> {
        for (index, list) in pem.revocation_lists().enumerate() {
            self.add(list).map_err(|reason| format!("list {}: {reason}", index + 1))?;
        }
        Ok(())
    }

    fn add(&mut self, der: &[u8]) -> Result<(), String> {
        let Ok(([], list)) = CertificateRevocationList::from_der(der) else {
            return Err("expected an X.509 revocation list in PEM or DER".into());
        };

        let issuer = self.0.entry(NormalizedName::of(list.issuer())).or_default();
        issuer.name = list.issuer().to_string();
        for entry in list.iter_revoked_certificates() {
            let mut extensions = entry.iter_extensions();
            if extensions.any(|extension| extension.oid.as_bytes() == CERTIFICATE_ISSUER) {
                return Err(format!("{:?} has an indirect CRL, which is unsupported", issuer.name));
            }
            issuer.serials.insert(entry.serial().clone());
        }
        Ok(())
    }

    /// Reports whether a list names `certificate`.
    pub(super) fn contains(&self, certificate: &X509Certificate<'_>) -> bool {
        let issuer = self.0.get(&NormalizedName::of(certificate.issuer()));
        issuer.is_some_and(|issuer| issuer.serials.contains(&certificate.serial))
    }

    /// Returns the names of the lists' issuers that no certificate in `bundle` has as its subject
    /// or its issuer.
    pub(super) fn unknown_issuers(&self, bundle: &[X509Certificate<'_>]) -> Vec<&str> {
        let names = bundle.iter().flat_map(|entry| [entry.subject(), entry.issuer()]);
        let known: BTreeSet<_> = names.map(NormalizedName::of).collect();

        let unknown = self.0.iter().filter(|(name, _)| !known.contains(name));
        unknown.map(|(_, issuer)| issuer.name.as_str()).collect()
    }
}
