#![allow(clippy::unwrap_used, reason = "tests")]

use super::*;
use axon_core::config::Secret;
use rcgen::{CertificateParams, DnType, KeyPair};
use rustls::pki_types::ServerName;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use std::fs;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsConnector;

const OLD: &str = "86a3f7d0c1e95b24";
const NEW: &str = "d1e0937ab5c2f846";

fn cluster(text: &str) -> Certificates {
    let secret = Secret::new(text).unwrap();
    Certificates::Cluster { secret, hosts: vec!["node1.example".into()] }
}

/// Connects to `tls` under the server name `name`. Returns the client's common name as the server
/// sees it, or the client's error.
async fn connect(tls: &Tls, client: ClientConfig, name: &str) -> Result<Option<String>, String> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let name = ServerName::try_from(name.to_owned()).unwrap();

    let dial = async {
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let connected = TlsConnector::from(Arc::new(client)).connect(name, stream).await;
        let mut stream = connected.map_err(|error| error.to_string())?;
        stream.read_u8().await.map_err(|error| error.to_string())
    };
    let accept = async {
        let (stream, _) = listener.accept().await.unwrap();
        let mut stream = tls.accept(stream).await?;
        stream.write_u8(7).await.ok()?;
        let shown = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        shown.and_then(common_name)
    };

    let (dialed, seen) = tokio::join!(dial, accept);
    dialed.map(|_| seen)
}

#[tokio::test]
async fn a_client_that_knows_the_cluster_accepts_the_names_of_its_nodes_and_no_others() {
    let tls = Tls::new(&cluster(OLD), None, TlsVersion::V1_3).unwrap();
    let client = || client_config(&Secret::new(OLD).unwrap());
    for name in ["localhost", "127.0.0.1", "node1.example"] {
        assert_eq!(connect(&tls, client(), name).await, Ok(None), "{name}");
    }
    for name in ["10.1.2.3", "bank.example"] {
        let error = connect(&tls, client(), name).await.unwrap_err();
        assert!(error.contains("not valid for name"), "{error}");
    }
    let foreign = connect(&tls, client_config(&Secret::new(NEW).unwrap()), "localhost").await;
    assert!(foreign.unwrap_err().contains("UnknownIssuer"));
}

#[tokio::test]
async fn certificates_are_replaced_between_connections() {
    let tls = Tls::new(&cluster(OLD), None, TlsVersion::V1_3).unwrap();
    let both = || client_config(&Secret::new(format!("{OLD}\naccept: {NEW}")).unwrap());
    connect(&tls, both(), "localhost").await.unwrap();
    tls.set(&cluster(NEW), None).unwrap();
    connect(&tls, both(), "localhost").await.unwrap();
    let outdated = connect(&tls, client_config(&Secret::new(OLD).unwrap()), "localhost").await;
    assert!(outdated.unwrap_err().contains("UnknownIssuer"));
}

#[tokio::test]
async fn an_operator_can_give_certificates_and_have_clients_show_theirs() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);

    let key = KeyPair::generate().unwrap();
    let mut root = CertificateParams::default();
    root.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    fs::write(path("ca"), root.self_signed(&key).unwrap().pem()).unwrap();

    let issuer = rcgen::Issuer::from_params(&root, &key);
    let issue = |host: &str, name: &str| {
        let mut params = CertificateParams::new([host.to_owned()]).unwrap();
        params
            .distinguished_name
            .push(DnType::OrganizationName, "\u{6}\u{3}U\u{4}\u{3}\u{c}\u{5}admin");
        params.distinguished_name.push(DnType::CommonName, name);
        let own = KeyPair::generate().unwrap();
        (params.signed_by(&own, &issuer).unwrap(), own)
    };

    let (certificate, own) = issue("node1.example", "node1");
    fs::write(path("certificate"), certificate.pem()).unwrap();
    fs::write(path("key"), own.serialize_pem()).unwrap();
    let secret = Secret::new(OLD).unwrap();
    let files = Certificates::Files {
        certificate: path("certificate"),
        key: path("key"),
        secret: Some(secret.clone()),
    };
    let client_ca = ClientCa { bundle: &path("ca"), revocation_lists: None };
    let tls = Tls::new(&files, Some(client_ca), TlsVersion::V1_3).unwrap();

    let client = |shown: bool| {
        let mut roots = RootCertStore::empty();
        roots.add(root.self_signed(&key).unwrap().der().clone()).unwrap();
        let builder = ClientConfig::builder_with_provider(provider());
        let builder = builder.with_protocol_versions(&[&version::TLS13]).unwrap();
        let builder = builder.with_root_certificates(roots);
        if !shown {
            return builder.with_no_client_auth();
        }
        let (certificate, own) = issue("a.client", "alice");
        let own = PrivateKeyDer::try_from(own.serialize_der()).unwrap();
        builder.with_client_auth_cert(vec![certificate.der().clone()], own).unwrap()
    };
    assert_eq!(connect(&tls, client(false), "node1.example").await, Ok(None));
    assert_eq!(connect(&tls, client(true), "node1.example").await, Ok(Some("alice".into())));

    let joining = || client_config(&secret);
    assert_eq!(connect(&tls, joining(), MEMBER_SERVER_NAME).await, Ok(None), "a node that joins");
    let error = connect(&tls, joining(), "node1.example").await.unwrap_err();
    assert!(error.contains("invalid peer certificate"), "{error}");

    fs::write(path("certificate"), "nonsense").unwrap();
    let error = tls.set(&files, None).unwrap_err();
    assert!(error.contains("certificate") && error.contains("PEM"), "{error}");
    connect(&tls, client(false), "node1.example").await.unwrap();
}

#[tokio::test]
async fn an_expired_certificate_is_noticed() {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
    params.not_after = rcgen::date_time_ymd(2001, 1, 1);
    let certificate = params.self_signed(&key).unwrap().der().to_vec();
    let key = Base64(key.serialize_der());
    let tls =
        Tls::new(&Certificates::Invited { certificate, key }, None, TlsVersion::V1_3).unwrap();

    assert_eq!(tls.expires(), Some(978_307_200));
    connect(&tls, client_config(&Secret::new(OLD).unwrap()), "localhost").await.unwrap_err();
    assert_eq!(tls.failures().next(), Some(("certificate_expired", 1)));
}

#[tokio::test]
async fn an_older_version_is_accepted_only_if_it_is_allowed() {
    let mut roots = RootCertStore::empty();
    let issued = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    roots.add(issued.cert.der().clone()).unwrap();
    let certificate = issued.cert.der().to_vec();
    let key = Base64(issued.signing_key.serialize_der());
    let certificates = Certificates::Invited { certificate, key };

    let client = ClientConfig::builder_with_provider(provider());
    let client = client.with_protocol_versions(&[&version::TLS12]).unwrap();
    let client = client.with_root_certificates(roots).with_no_client_auth();

    for (version, is_accepted) in [(TlsVersion::V1_3, false), (TlsVersion::V1_2, true)] {
        let tls = Tls::new(&certificates, None, version).unwrap();
        assert_eq!(connect(&tls, client.clone(), "localhost").await.is_ok(), is_accepted);
    }
}

/// A resumed session would skip the verification of the client's certificate.
#[test]
fn sessions_are_never_resumed() {
    let tls = Tls::new(&cluster(OLD), None, TlsVersion::V1_2).unwrap();
    let config = tls.current.borrow().config.clone();
    assert!(!config.session_storage.can_cache() && !config.ticketer.enabled());
}

/// Clients keep the CA certificate across upgrades, and look it up by its name and key identifier.
#[test]
fn a_secret_yields_the_same_authority_in_every_release() {
    let name = b"Axon cluster 914e015260ddc446";
    let key_id =
        b"\xe5\xfc\xf3\xf4\xae\x4a\x70\xe3\x5c\xf5\x5e\x3e\x4c\x96\x1b\x5d\x10\x92\xf9\x52";

    let pem = Authority::issuer_of(&Secret::new(OLD).unwrap()).certificate();
    let der = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
    let contains = |part: &[u8]| der.windows(part.len()).any(|window| window == part);
    assert!(contains(name), "the name has changed:\n{pem}");
    assert!(contains(key_id), "the subject key identifier has changed:\n{pem}");
}
