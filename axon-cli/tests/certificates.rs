//! How `axon` verifies certificates, and how it uses stores that require one.

use crate::shell::Shell;
use axon_server::net::tls::{Certificates, ClientCa, Tls, TlsVersion};
use axon_server::{ClientAuth, Options};
use axon_testkit::harness::etcd::EtcdProcess;
use axon_testkit::server::Server;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};
use std::fs;
use std::path::Path;
use std::sync::Arc;

/// Starts a server. One self-signed certificate in `directory` is the CA, and serves everybody.
async fn start_server(directory: &Path, client_auth: ClientAuth) -> Server {
    let [certificate, key] = ["cert", "key"].map(|name| directory.join(name));
    let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    fs::write(&certificate, issued.cert.pem()).unwrap();
    fs::write(&key, issued.signing_key.serialize_pem()).unwrap();

    let client_ca = ClientCa { bundle: &certificate, revocation_lists: None };
    let files = Certificates::Files { certificate: certificate.clone(), key, secret: None };
    let tls = Some(Arc::new(Tls::new(&files, Some(client_ca), TlsVersion::V1_3).unwrap()));
    let plaintext_clients = vec!["10.0.0.0/8".parse().unwrap()];
    Server::with(Options { tls, client_auth, plaintext_clients, ..Options::default() }).await
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn the_check_reports_a_target_that_admits_more_than_etcd() {
    const USERS: &str =
        "etcdctl user add root:secret; echo | etcdctl user add app --interactive=false
        etcdctl user grant-role root root; etcdctl auth enable; export ETCDCTL_USER=root:secret";

    for (etcd_has_ca, client_auth, setup, code, parts) in [
        (true, ClientAuth::Optional, "", 4, &["etcd requires a client certificate, but"][..]),
        (true, ClientAuth::Required, "", 0, &["from 10.0.0.0/8", "has no revocation list"]),
        (false, ClientAuth::Required, "", 0, &["your clients will need certificates"]),
        (
            true,
            ClientAuth::Required,
            USERS,
            4,
            &["\"app\" has an empty password", "does not derive a user"],
        ),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let axon = start_server(directory.path(), client_auth).await;
        let files = directory.path().display();

        let mut flags =
            vec![format!("--cert-file={files}/cert"), format!("--key-file={files}/key")];
        if etcd_has_ca {
            flags.push(format!("--trusted-ca-file={files}/cert"));
        }
        let etcd =
            EtcdProcess::start_with(&flags.iter().map(String::as_str).collect::<Vec<_>>()).await;

        let script = format!(
            "cp {files}/* .
             export ETCDCTL_ENDPOINTS=https://{} ETCDCTL_CACERT=cert ETCDCTL_CERT=cert ETCDCTL_KEY=key
             {setup}
             axon migrate check --ca cert --cert cert --cert-key key",
            etcd.address
        );
        let printed = Shell::new(axon.address).expect(&script, code, "").await;
        assert!(parts.iter().all(|part| printed.contains(part)), "{parts:?}: {printed}");
    }
}

#[tokio::test]
async fn a_missing_certificate_is_explained() {
    let directory = tempfile::tempdir().unwrap();
    let axon = start_server(directory.path(), ClientAuth::Required).await;
    Shell::new(axon.address).expect("axon get key", 5, "pass --cert and --cert-key").await;
}

#[tokio::test]
async fn a_server_is_trusted_only_if_a_valid_ca_has_signed_its_certificate() {
    const CA: IsCa = IsCa::Ca(BasicConstraints::Unconstrained);

    for (is_ca, last_year, refusal) in [
        (CA, 2999, None),
        (CA, 2020, Some("\"CN=signer\" expired")),
        (IsCa::ExplicitNoCa, 2999, Some("\"CN=signer\" is not a CA")),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let [ca, certificate, key] = ["ca", "cert", "key"].map(|name| directory.path().join(name));

        let mut signer = CertificateParams::default();
        signer.distinguished_name.push(DnType::CommonName, "signer");
        signer.is_ca = is_ca;
        signer.not_after = date_time_ymd(last_year, 1, 1);
        let signer_key = KeyPair::generate().unwrap();
        fs::write(&ca, signer.self_signed(&signer_key).unwrap().pem()).unwrap();

        let server = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        let server_key = KeyPair::generate().unwrap();
        let issued = server.signed_by(&server_key, &Issuer::new(signer, signer_key)).unwrap();
        fs::write(&certificate, issued.pem()).unwrap();
        fs::write(&key, server_key.serialize_pem()).unwrap();

        let files = Certificates::Files { certificate, key, secret: None };
        let tls = Some(Arc::new(Tls::new(&files, None, TlsVersion::V1_3).unwrap()));
        let axon = Server::with(Options { tls, ..Options::default() }).await;

        // The node stands in for etcd as well.
        let shell = Shell::new(axon.address);
        let ca = ca.display();
        let port = axon.address.port();
        for command in [
            format!("axon migrate prefix a/ --etcd https://127.0.0.1:{port} --etcd-ca {ca}"),
            format!("axon put key value -e https://127.0.0.1:{port} --ca {ca}"),
        ] {
            match refusal {
                Some(reason) => shell.expect(&command, 6, reason).await,
                None => shell.expect(&command, 0, "").await,
            };
        }
        if refusal.is_none() {
            let other_name = format!("axon get key -e https://localhost:{port} --ca {ca}");
            shell.expect(&other_name, 6, "not valid for name").await;
        }
    }
}

#[tokio::test]
async fn the_default_certificate_of_openssl_is_its_own_ca() {
    let directory = tempfile::tempdir().unwrap();
    let [certificate, key] = ["cert", "key"].map(|name| directory.path().join(name));

    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key_pair = KeyPair::generate().unwrap();
    let other = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
    fs::write(directory.path().join("other"), other.pem()).unwrap();
    fs::write(&certificate, params.self_signed(&key_pair).unwrap().pem()).unwrap();
    // As after `echo $(cat key)`.
    fs::write(&key, key_pair.serialize_pem().replace('\n', " ")).unwrap();

    let files = Certificates::Files { certificate, key, secret: None };
    let tls = Some(Arc::new(Tls::new(&files, None, TlsVersion::V1_3).unwrap()));
    let axon = Server::with(Options { tls, ..Options::default() }).await;

    let shell = Shell::new(axon.address);
    let put = format!("axon put k v -e https://127.0.0.1:9000 --ca {}", directory.path().display());
    shell.expect(&format!("{put}/cert"), 0, "").await;
    shell.expect(&format!("{put}/other"), 6, "TLS handshake failed").await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_migration_reaches_an_etcd_that_has_generated_its_certificate() {
    let etcd = EtcdProcess::start_with(&["--auto-tls"]).await;
    let axon = Server::start().await;

    let ca = etcd.data_dir().join("fixtures/client/cert.pem");
    let check = format!("axon migrate check --etcd {} --etcd-ca {}", etcd.address, ca.display());
    Shell::new(axon.address).expect(&check, 0, "ready to migrate").await;
}
