#![allow(clippy::unwrap_used, reason = "tests")]

use super::ClientCa;
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, CertificateRevocationList,
    CertificateRevocationListParams, CrlDistributionPoint, CrlIssuingDistributionPoint, CrlScope,
    CustomExtension, DnType, DnValue, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair,
    KeyUsagePurpose, RevokedCertParams, date_time_ymd,
};
use rustls::pki_types::UnixTime;
use rustls::server::danger::ClientCertVerifier;
use std::fs;
use std::sync::Arc;
use std::time::Duration;

/// Changes the description of a certificate.
type Change = fn(&mut CertificateParams);

/// A certificate and its private key.
struct Identity {
    certificate: Certificate,
    issuer: Issuer<'static, KeyPair>,
}

fn client(name: &str, serial: u64) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.serial_number = Some(serial.into());
    params.is_ca = IsCa::ExplicitNoCa;
    params
}

fn ca(name: &str, serial: u64) -> CertificateParams {
    let mut params = client(name, serial);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

fn changed(mut params: CertificateParams, change: Change) -> CertificateParams {
    change(&mut params);
    params
}

impl Identity {
    fn self_signed(params: CertificateParams) -> Self {
        let key = KeyPair::generate().unwrap();
        Self { certificate: params.self_signed(&key).unwrap(), issuer: Issuer::new(params, key) }
    }

    fn issue(&self, params: CertificateParams) -> Self {
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        Self { certificate, issuer: Issuer::new(params, key) }
    }

    fn revoke(&self, serial: u64) -> CertificateRevocationList {
        list_of(serial).signed_by(&self.issuer).unwrap()
    }
}

/// Describes a list that revokes one serial number.
fn list_of(serial: u64) -> CertificateRevocationListParams {
    let revoked = RevokedCertParams {
        serial_number: serial.into(),
        revocation_time: date_time_ymd(2020, 1, 1),
        reason_code: None,
        invalidity_date: None,
    };
    CertificateRevocationListParams {
        this_update: date_time_ymd(2020, 1, 1),
        next_update: date_time_ymd(2020, 2, 1),
        crl_number: serial.into(),
        issuing_distribution_point: None,
        revoked_certs: vec![revoked],
        key_identifier_method: KeyIdMethod::Sha256,
    }
}

struct Verifier(Arc<dyn ClientCertVerifier>);

impl Verifier {
    fn new(bundle: &[&Identity], lists: &[CertificateRevocationList]) -> Self {
        let lists: String = lists.iter().map(|list| list.pem().unwrap()).collect();
        Self::load(bundle, lists.as_bytes()).unwrap()
    }

    fn load(bundle: &[&Identity], lists: &[u8]) -> Result<Self, String> {
        let directory = tempfile::tempdir().unwrap();
        let bundle_file = directory.path().join("ca");
        let list_file = directory.path().join("crl");
        let bundle: String = bundle.iter().map(|entry| entry.certificate.pem()).collect();
        fs::write(&bundle_file, bundle).unwrap();
        fs::write(&list_file, lists).unwrap();

        let revocation_lists = (!lists.is_empty()).then_some(list_file.as_path());
        let verifier = ClientCa { bundle: &bundle_file, revocation_lists }.verifier()?;
        Ok(Self(verifier))
    }

    /// Verifies `chain` in the middle of `year`. Returns the error, or `accepted`.
    fn verdict_in(&self, year: i32, chain: &[&Identity]) -> String {
        let seconds = date_time_ymd(year, 7, 1).unix_timestamp();
        let now = UnixTime::since_unix_epoch(Duration::from_secs(seconds as u64));
        let chain: Vec<_> = chain.iter().map(|link| link.certificate.der().clone()).collect();

        match self.0.verify_client_cert(&chain[0], &chain[1..], now) {
            Ok(_) => "accepted".into(),
            Err(error) => error.to_string(),
        }
    }

    fn verdict(&self, chain: &[&Identity]) -> String {
        self.verdict_in(2030, chain)
    }
}

const REVOKED: &str = "invalid peer certificate: Revoked";

#[test]
fn only_a_valid_ca_signs() {
    let cases: [(Change, &str); 7] = [
        (|ca| ca.is_ca = IsCa::ExplicitNoCa, "is not a CA"),
        (|ca| ca.is_ca = IsCa::NoCa, "is not a CA"),
        (|ca| ca.not_after = date_time_ymd(2020, 1, 1), "expired on Jan  1 00:00:00 2020"),
        (|ca| ca.not_before = date_time_ymd(2040, 1, 1), "is not valid until Jan  1 00:00:00 2040"),
        (|ca| ca.key_usages = vec![KeyUsagePurpose::DigitalSignature], "lacks the key usage"),
        (|ca| ca.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth], "clientAuth"),
        (add_unknown_critical_extension, "critical extension 1.2.3.4"),
    ];
    let root = Identity::self_signed(ca("root CA", 1));

    let mut failures = Vec::new();
    for (change, reason) in cases {
        let signer = root.issue(changed(ca("signer", 2), change));
        let forged = signer.issue(client("root", 3));

        let in_bundle = Verifier::new(&[&signer], &[]).verdict(&[&forged]);
        if !in_bundle.contains("CN=signer") || !in_bundle.contains(reason) {
            failures.push(format!("in the bundle, {reason}: {in_bundle}"));
        }
        if Verifier::new(&[&root], &[]).verdict(&[&forged, &signer]) == "accepted" {
            failures.push(format!("as an intermediate, {reason}: accepted"));
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

fn add_unknown_critical_extension(params: &mut CertificateParams) {
    let null = vec![5, 0];
    let mut extension = CustomExtension::from_oid_content(&[1, 2, 3, 4], null);
    extension.set_criticality(true);
    params.custom_extensions.push(extension);
}

#[test]
fn a_ca_may_be_restricted_to_signing_for_clients() {
    for usage in [ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::Any] {
        let mut params = ca("root CA", 1);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        params.extended_key_usages = vec![usage];
        let root = Identity::self_signed(params);

        let ada = root.issue(client("ada", 2));
        assert_eq!(Verifier::new(&[&root], &[]).verdict(&[&ada]), "accepted");
    }
}

#[test]
fn a_self_signed_certificate_in_the_bundle_identifies_only_itself() {
    let ada = Identity::self_signed(client("ada", 1));
    let verifier = Verifier::new(&[&ada], &[]);

    assert_eq!(verifier.verdict(&[&ada]), "accepted");
    assert_ne!(verifier.verdict(&[&ada.issue(client("root", 2))]), "accepted");
}

#[test]
fn the_path_length_of_a_ca_in_the_bundle_is_enforced() {
    let no_intermediates: Change = |ca| ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    let root = Identity::self_signed(changed(ca("root CA", 1), no_intermediates));
    let intermediate = root.issue(ca("intermediate", 2));
    let verifier = Verifier::new(&[&root], &[]);

    assert_eq!(verifier.verdict(&[&root.issue(client("ada", 3))]), "accepted");
    let verdict = verifier.verdict(&[&intermediate.issue(client("ada", 4)), &intermediate]);
    assert!(verdict.contains("path length"), "{verdict}");
}

#[test]
fn a_ca_that_expires_after_it_was_loaded_admits_nobody_until_it_is_renewed() {
    let key = KeyPair::generate().unwrap();
    let valid_until = |year| {
        let mut params = ca("root CA", 1);
        params.not_after = date_time_ymd(year, 12, 31);
        let same_key = KeyPair::from_pem(&key.serialize_pem()).unwrap();
        let certificate = params.self_signed(&key).unwrap();
        Identity { certificate, issuer: Issuer::new(params, same_key) }
    };
    let old = valid_until(2090);
    let renewed = valid_until(2099);
    let ada = old.issue(client("ada", 2));

    let verifier = Verifier::new(&[&old], &[]);
    assert_eq!(verifier.verdict_in(2090, &[&ada]), "accepted");
    assert_ne!(verifier.verdict_in(2091, &[&ada]), "accepted");
    assert_eq!(Verifier::new(&[&old, &renewed], &[]).verdict_in(2091, &[&ada]), "accepted");
}

#[test]
fn a_listed_certificate_is_revoked_whatever_the_scope_of_the_list() {
    let point = |uri: &str| CrlDistributionPoint { uris: vec![uri.into()] };
    let root = Identity::self_signed(ca("root CA", 1));
    let mut params = client("ada", 2);
    params.crl_distribution_points = vec![point("http://ca.example/crl")];
    let ada = root.issue(params);

    for (uri, scope) in [
        ("https://ca.example/crl", None),
        ("http://ca.example/crl", Some(CrlScope::CaCertsOnly)),
        ("http://ca.example/crl", None),
    ] {
        let mut list = list_of(2);
        list.issuing_distribution_point =
            Some(CrlIssuingDistributionPoint { distribution_point: point(uri), scope });
        let verifier = Verifier::new(&[&root], &[list.signed_by(&root.issuer).unwrap()]);
        assert_eq!(verifier.verdict(&[&ada]), REVOKED, "{uri} {scope:?}");
    }
}

#[test]
fn a_list_may_encode_the_name_of_its_issuer_differently() {
    for (in_certificates, in_list) in [
        ("root CA", DnValue::PrintableString("root CA".try_into().unwrap())),
        ("root CA", DnValue::TeletexString("Root  CA ".try_into().unwrap())),
        ("Zürich CA", DnValue::BmpString("ZÜRICH CA".try_into().unwrap())),
        ("Zürich CA", DnValue::UniversalString("Zürich CA".try_into().unwrap())),
    ] {
        let root = Identity::self_signed(ca(in_certificates, 1));
        let mut params = ca("", 1);
        params.distinguished_name.push(DnType::CommonName, in_list.clone());

        let verifier = Verifier::new(&[&root], &[Identity::self_signed(params).revoke(2)]);
        assert_eq!(verifier.verdict(&[&root.issue(client("ada", 2))]), REVOKED, "{in_list:?}");
    }
}

#[test]
fn a_revoked_intermediate_admits_nobody_even_if_it_is_in_the_bundle() {
    let root = Identity::self_signed(ca("root CA", 1));
    let upper = root.issue(ca("upper", 2));
    let lower = upper.issue(ca("lower", 3));
    let ada = lower.issue(client("ada", 4));

    for (bundle, chain) in [
        (&[&root][..], &[&ada, &lower, &upper][..]),
        (&[&root, &upper], &[&ada, &lower]),
        (&[&root, &lower], &[&ada, &lower, &upper]),
        (&[&root, &upper, &lower], &[&ada]),
    ] {
        assert_eq!(Verifier::new(bundle, &[root.revoke(4)]).verdict(chain), "accepted");
        let verdict = Verifier::new(bundle, &[root.revoke(2)]).verdict(chain);
        assert_eq!(verdict, REVOKED, "{} in the bundle, {} sent", bundle.len(), chain.len());
    }
}

#[test]
fn a_ca_can_be_replaced_by_one_of_the_same_name() {
    let old = Identity::self_signed(ca("root CA", 1));
    let new = Identity::self_signed(ca("root CA", 1));

    let verifier = Verifier::new(&[&old, &new], &[old.revoke(2)]);
    assert_eq!(verifier.verdict(&[&new.issue(client("ada", 3))]), "accepted");

    let verifier = Verifier::new(&[&old, &new], &[old.revoke(2), new.revoke(3)]);
    assert_eq!(verifier.verdict(&[&old.issue(client("ada", 2))]), REVOKED);
    assert_eq!(verifier.verdict(&[&new.issue(client("ada", 3))]), REVOKED);
    for issuer in [&old, &new] {
        assert_eq!(verifier.verdict(&[&issuer.issue(client("ada", 4))]), "accepted");
    }
}

#[test]
fn a_list_that_cannot_be_read_completely_is_refused() {
    let root = Identity::self_signed(ca("root CA", 1));
    let mut params = list_of(0x77);
    params.revoked_certs[0].reason_code = Some(rcgen::RevocationReason::KeyCompromise);
    let list = params.signed_by(&root.issuer).unwrap().der().to_vec();
    let replaced = |old: &[u8], new: &[u8]| {
        let at = list.windows(old.len()).position(|window| window == old).unwrap();
        [&list[..at], new, &list[at + old.len()..]].concat()
    };

    for (damage, bytes) in [
        ("truncated", list[..list.len() - 1].to_vec()),
        ("two lists in DER", list.repeat(2)),
        ("a serial number that is no integer", replaced(&[2, 1, 0x77], &[4, 1, 0x77])),
        // Turns the extension `reasonCode` into `certificateIssuer`.
        ("an entry of another issuer", replaced(&[6, 3, 0x55, 29, 21], &[6, 3, 0x55, 29, 29])),
    ] {
        assert!(Verifier::load(&[&root], &bytes).is_err(), "{damage}");
    }
    assert!(Verifier::load(&[&root], &list).is_ok());
}

#[test]
fn no_list_is_dropped_from_a_file_that_was_joined_by_hand() {
    let root = Identity::self_signed(ca("root CA", 1));
    let clients = [2, 3].map(|serial| root.issue(client("ada", serial)));
    let [first, second] = [2, 3].map(|serial| root.revoke(serial).pem().unwrap());

    for lists in [format!("{}{second}", first.trim()), format!("\u{feff}{first}{second}")] {
        let verifier = Verifier::load(&[&root], lists.as_bytes()).unwrap();
        assert!(clients.iter().all(|client| verifier.verdict(&[client]) == REVOKED), "{lists}");
    }
}
