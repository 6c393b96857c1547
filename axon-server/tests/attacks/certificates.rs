//! Which clients a node with `--tls-client-ca` serves.

use super::SecuredCluster;
use crate::access::private;
use crate::permissions::PASSWORD;
use axon_server::routes;
use axon_testkit::harness::running::{Running, run_to_end};
use axon_testkit::server::WAIT_MAX;
use axon_testkit::until;
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, CertificateRevocationList,
    CertificateRevocationListParams, DnType, IsCa, Issuer, KeyIdMethod, KeyPair, RevokedCertParams,
    date_time_ymd,
};
use rustls::pki_types::PrivateKeyDer;
use rustls::{ClientConfig, RootCertStore};
use serde_json::{Value, json};
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// A CA for a node and its clients.
struct TestCa {
    certificate: Certificate,
    issuer: Issuer<'static, KeyPair>,
    files: tempfile::TempDir,
}

struct TlsIdentity {
    certificate: Certificate,
    key: KeyPair,
}

/// Describes a certificate with the common name `name`.
fn named(name: &str) -> CertificateParams {
    let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

impl TestCa {
    fn new() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = params.self_signed(&key).unwrap();
        Self { certificate, issuer: Issuer::new(params, key), files: tempfile::tempdir().unwrap() }
    }

    fn issue(&self, params: &CertificateParams) -> TlsIdentity {
        let key = KeyPair::generate().unwrap();
        TlsIdentity { certificate: params.signed_by(&key, &self.issuer).unwrap(), key }
    }

    /// Returns a list that revokes one serial number, and that has expired.
    fn revoke(&self, serial: u64) -> CertificateRevocationList {
        let revoked = RevokedCertParams {
            serial_number: serial.into(),
            revocation_time: date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let params = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(2020, 2, 1),
            crl_number: serial.into(),
            issuing_distribution_point: None,
            revoked_certs: vec![revoked],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        params.signed_by(&self.issuer).unwrap()
    }

    /// Writes the file of `flag`, and returns the flag with its value.
    fn write(&self, flag: &str, text: &str) -> String {
        format!("--{flag}={}", private(&self.files.path().join(flag), text))
    }

    /// Returns the flags of a node that uses this CA.
    fn flags(&self) -> [String; 3] {
        let node = self.issue(&named("node"));
        [
            self.write("tls-client-ca", &self.certificate.pem()),
            self.write("tls-cert", &node.certificate.pem()),
            self.write("tls-key", &node.key.serialize_pem()),
        ]
    }

    /// Restarts the node of `cluster` with this CA and `more` flags.
    fn restart(&self, cluster: &mut SecuredCluster, more: &[&str]) {
        let flags = self.flags();
        cluster.node.kill();
        cluster.node =
            cluster.start_node("n1", &[&flags.each_ref().map(String::as_str), more].concat());
        cluster.node.call("GET", "/readyz", "");
    }

    /// Returns a client that presents a certificate with `params`, or none.
    fn client(&self, params: Option<CertificateParams>) -> TlsClient {
        let mut roots = RootCertStore::empty();
        roots.add(self.certificate.der().clone()).unwrap();
        #[allow(deprecated, reason = "the provider of the server")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder =
            ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let builder = builder.unwrap().with_root_certificates(roots);

        let config = if let Some(params) = params {
            let TlsIdentity { certificate, key } = self.issue(&params);
            let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
            builder.with_client_auth_cert(vec![certificate.der().clone()], key).unwrap()
        } else {
            builder.with_no_client_auth()
        };
        TlsClient(Arc::new(config).into())
    }
}

/// Sends each request on a new connection.
struct TlsClient(TlsConnector);

impl TlsClient {
    /// Returns the status, or 0 if the connection is refused, and the rest of the response.
    async fn send(
        &self,
        cluster: &SecuredCluster,
        line: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> (u16, TlsStream<TcpStream>) {
        let mut head = vec![format!("{line} HTTP/1.1"), format!("content-length: {}", body.len())];
        head.extend(headers.iter().map(|(name, value)| format!("{name}: {value}")));
        if headers.iter().all(|(name, _)| *name != "host") {
            head.push("host: localhost".into());
        }
        let request = format!("{}\r\n\r\n{body}", head.join("\r\n"));

        let stream = TcpStream::connect(cluster.node.api).await.unwrap();
        let mut stream = self.0.connect("localhost".try_into().unwrap(), stream).await.unwrap();

        // In TLS 1.3, a client learns only now that its certificate is rejected.
        let mut start = *b"HTTP/1.1 000";
        let _ = stream.write_all(request.as_bytes()).await;
        let _ = timeout(WAIT_MAX, stream.read_exact(&mut start)).await.unwrap();
        (str::from_utf8(&start[9..]).unwrap().parse().unwrap(), stream)
    }

    async fn status(&self, cluster: &SecuredCluster, line: &str, headers: &[(&str, &str)]) -> u16 {
        self.send(cluster, line, headers, "").await.0
    }

    async fn sign_in(&self, cluster: &SecuredCluster) -> u16 {
        let login = json!({"name": "root", "password": PASSWORD}).to_string();
        self.send(cluster, "POST /v3/auth/authenticate", &[], &login).await.0
    }

    /// Asserts that `distrust` ends a running watch, and keeps the client from connecting again.
    async fn assert_locked_out_by(&self, cluster: &SecuredCluster, distrust: impl FnOnce()) {
        let (status, mut watch) = self.send(cluster, "GET /v1/watch?prefix=a/", &[], "").await;
        assert_eq!(status, 200);

        distrust();
        let has_ended = timeout(WAIT_MAX, watch.read_to_end(&mut Vec::new())).await.is_ok();
        assert!(has_ended, "the watch goes on");
        assert_eq!(self.status(cluster, "GET /v1/me", &[]).await, 0);
    }
}

#[test]
fn only_probes_and_invited_nodes_need_no_certificate() {
    let exempt = routes().iter().filter(|route| !route.needs_certificate);
    let paths: Vec<_> = exempt.map(|route| route.paths[0].as_str()).collect();
    assert_eq!(
        paths.join(" "),
        "/v1/join /v1/renew /livez /readyz /health /grpc.health.v1.Health/Check /grpc.health.v1.Health/Watch"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_password_or_a_token_replaces_a_certificate_only_if_that_is_chosen() {
    let authority = TestCa::new();
    let certified = authority.client(Some(named("reader")));
    let uncertified = authority.client(None);
    let mut cluster = SecuredCluster::start(&[]).await;

    for (flags, sign_in, with_tls, without_tls) in [
        (&[][..], 403, 401, 401),
        (&["--insecure"], 403, 401, 401),
        (&["--plaintext-clients=127.0.0.1"], 403, 401, 200),
        (&["--tls-client-auth=optional"], 200, 200, 200),
    ] {
        authority.restart(&mut cluster, flags);
        let root = cluster.headers("root");

        assert_eq!(uncertified.sign_in(&cluster).await, sign_in, "{flags:?}");
        assert_eq!(
            uncertified.status(&cluster, "GET /v1/users", &root).await,
            with_tls,
            "{flags:?}"
        );
        assert_eq!(
            cluster.call("root", "GET", "/v1/users", "").await.status,
            without_tls,
            "{flags:?}"
        );
        assert_eq!(uncertified.status(&cluster, "GET /v1/me", &[]).await, 401);
        assert_eq!(uncertified.status(&cluster, "GET /readyz", &[]).await, 200);

        assert_eq!(certified.sign_in(&cluster).await, 200);
        assert_eq!(certified.status(&cluster, "GET /v1/users", &root).await, 200);
        assert_eq!(certified.status(&cluster, "GET /v1/users", &[]).await, 403);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invited_node_joins_without_a_client_certificate() {
    let authority = TestCa::new();
    let mut cluster = SecuredCluster::start(&[]).await;
    // The test asks for the invitation without TLS. The new node uses TLS, and so is not exempt.
    authority.restart(&mut cluster, &["--plaintext-clients=127.0.0.1"]);
    let invitation = cluster.ok("root", "POST", "/v1/invitations", &Value::Null).await;

    let data = format!("--data-dir={}", cluster.root.path().join("n2").display());
    let join = format!("--join-token={}", invitation["token"].as_str().unwrap());
    let ca = authority.write("tls-client-ca", &authority.certificate.pem());
    let invited = Running::start(&["--name=n2", "--listen=127.0.0.1:0", &data, &join, &ca]);
    invited.call("GET", "/readyz", "");

    let answer = invited.request_with("GET", "/v1/me", &cluster.headers("root"), "").unwrap();
    answer.assert_problem(401, "unauthorized");
}

#[test]
fn settings_that_would_protect_nothing_are_refused() {
    let authority = TestCa::new();
    let flags = authority.flags();

    for (flags, reason) in [
        (&flags.each_ref().map(String::as_str)[..], "--tls-client-ca alone is not enough"),
        (&["--tls-client-auth=required"], "needs --tls-client-ca"),
        (&["--tls-client-crl=unused"], "needs --tls-client-ca"),
    ] {
        let (_, _, error) =
            run_to_end(&[&["run", "--name=n1", "--data-dir=unused"], flags].concat());
        assert!(error.contains(reason), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_ends_when_the_authority_of_its_certificate_is_withdrawn() {
    let authority = TestCa::new();
    let mut cluster = SecuredCluster::start(&[]).await;
    cluster.ok("root", "POST", "/v3/auth/disable", &json!({})).await;
    authority.restart(&mut cluster, &["--tls-client-auth=optional"]);

    // Without a token or users, only a certificate admits a client.
    cluster.call("", "GET", "/v1/kv/a/1", "").await.assert_problem(401, "unauthorized");

    // Without users, a certificate needs no common name.
    let mut params = named("");
    params.distinguished_name.remove(DnType::CommonName);
    params.distinguished_name.push(DnType::OrganizationName, "clients");

    let withdraw = || drop(authority.write("tls-client-ca", &TestCa::new().certificate.pem()));
    authority.client(Some(params)).assert_locked_out_by(&cluster, withdraw).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revoked_certificate_is_refused_without_a_restart() {
    let authority = TestCa::new();
    let [first, second, valid] = [1_u64, 2, 3].map(|serial| {
        let mut params = named("reader");
        params.serial_number = Some(serial.into());
        authority.client(Some(params))
    });
    let file = authority.files.path().join("crl");
    let write = |bytes: &[u8]| std::fs::write(&file, bytes).unwrap();

    // etcd's lists are in DER.
    write(authority.revoke(1).der());
    let mut cluster = SecuredCluster::start(&[]).await;
    authority.restart(&mut cluster, &["--tls-client-crl", file.to_str().unwrap()]);
    assert_eq!(first.status(&cluster, "GET /v1/me", &[]).await, 0);

    let list = authority.revoke(2).pem().unwrap();
    second.assert_locked_out_by(&cluster, || write(list.as_bytes())).await;
    cluster.node.logged("reloaded --tls-client-crl");

    // An unusable file leaves the old list in force.
    write(b"");
    cluster.node.logged("expected an X.509 revocation list");
    assert_eq!(second.status(&cluster, "GET /v1/me", &[]).await, 0);
    assert_eq!(valid.status(&cluster, "GET /v1/me", &[]).await, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unusable_entries_are_reported_by_name_and_the_others_stay_in_use() {
    let authority = TestCa::new();
    let mut cluster = SecuredCluster::start(&[]).await;
    let lists = authority.write("tls-client-crl", &authority.revoke(1).pem().unwrap());
    authority.restart(&mut cluster, &[&lists]);

    let mut retired = named("retired");
    retired.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    retired.not_after = date_time_ymd(2020, 1, 1);
    let key = KeyPair::generate().unwrap();
    let mut bundle = retired.self_signed(&key).unwrap().pem();
    bundle += &named("laptop").self_signed(&key).unwrap().pem();
    authority.write("tls-client-ca", &bundle);

    cluster.node.logged("certificate \"CN=retired\" expired on Jan  1 00:00:00 2020");
    cluster.node.logged("certificate \"CN=laptop\" is not a CA");
    cluster.node.logged("\"CN=rcgen self signed cert\", is not in the CA bundle");
    let reader = authority.client(Some(named("reader")));
    assert_eq!(reader.status(&cluster, "GET /v1/me", &[]).await, 0);

    bundle += &authority.certificate.pem();
    authority.write("tls-client-ca", &bundle);
    until("the valid CA admits its clients", async || {
        (reader.status(&cluster, "GET /v1/me", &[]).await == 200).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_with_two_common_names_identifies_nobody() {
    let authority = TestCa::new();
    let mut cluster = SecuredCluster::start(&[]).await;
    authority.restart(&mut cluster, &[]);

    // Under its usual name, the second one would replace the first.
    let mut params = named("root");
    params.distinguished_name.push(DnType::CustomDnType(vec![2, 5, 4, 3]), "reader");
    assert_eq!(authority.client(Some(params)).status(&cluster, "GET /v1/me", &[]).await, 401);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_page_of_another_site_cannot_use_the_certificate_of_a_browser() {
    let authority = TestCa::new();
    let client = authority.client(Some(named("root")));
    let mut cluster = SecuredCluster::start(&[]).await;
    cluster.ok("root", "PUT", "/v1/kv/a", &json!(1)).await;
    authority.restart(&mut cluster, &["--public-hosts=axon.example"]);

    let cases = [
        ("PUT", "evil.example", ("origin", "https://evil.example"), 403),
        ("GET", "evil.example", ("sec-fetch-site", "same-origin"), 403),
        ("PUT", "axon.example", ("origin", "http://axon.example"), 403),
        ("PUT", "axon.example", ("origin", "https://evil.example"), 403),
        ("PUT", "axon.example", ("origin", "https://axon.example"), 200),
        ("PUT", "balancer.example", ("user-agent", "Patroni"), 200),
    ];
    for users in ["enable", "disable"] {
        assert_eq!(
            client.send(&cluster, &format!("POST /v3/auth/{users}"), &[], "{}").await.0,
            200
        );

        for (method, host, header, expected) in cases {
            let line = format!("{method} /v1/kv/a");
            let status = client.status(&cluster, &line, &[("host", host), header]).await;
            assert_eq!(status, expected, "{users}: {method} at {host} with {header:?}");
        }
    }
}
