//! An etcd with users and TLS, and a new Axon that is prepared for its clients as `docs/migration.md` says.

use axon_testkit::ensure;
use axon_testkit::harness::cluster::{Cluster, NODES, write_private};
use axon_testkit::harness::etcd::EtcdProcess;
use axon_testkit::harness::process::{Process, clear_settings};
use axon_testkit::harness::{Check, profile_directory};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The user of the client certificate.
const KUBERNETES_USER: &str = "kube-apiserver-etcd-client";
/// The user of the lock and the watch, with the password.
pub const APP: &str = "app:short";

/// Runs the commands of an operator, in the directory that has the certificates.
pub struct OperatorShell {
    pub directory: PathBuf,
    variables: Vec<(&'static str, String)>,
}

impl OperatorShell {
    pub fn new(cluster: &Cluster, etcd: String) -> Self {
        let nodes: Vec<_> = cluster.addresses().iter().map(SocketAddr::to_string).collect();
        let path = std::env::var("PATH").unwrap_or_default();

        let variables = vec![
            ("PATH", format!("{}:{path}", profile_directory().display())),
            ("AXON_CONTEXTS_FILE", "contexts.json".into()),
            ("AXON_ENDPOINTS", nodes.join(",")),
            ("ETCDCTL_ENDPOINTS", etcd),
        ];
        Self { directory: cluster.root().into(), variables }
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new("sh");
        clear_settings(&mut command);
        command.args(["-ec", line]).current_dir(&self.directory).envs(self.variables.clone());
        command
    }

    /// Runs `line`, which must succeed. Returns its output.
    pub async fn run(&self, line: &str) -> Check<String> {
        let output = tokio::process::Command::from(self.command(line)).output().await;
        let output = output.map_err(|error| format!("{line}: {error}"))?;

        ensure!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8_lossy(&output.stdout).into())
    }

    /// Starts `line`, which must end with `exec`. Its output replaces the file `name.log`.
    pub fn start(&self, name: &str, line: &str) -> Check<Process> {
        let log = self.directory.join(format!("{name}.log"));
        let _ = std::fs::remove_file(&log);
        Process::spawn(name, &mut self.command(line), &log)
    }
}

/// Starts etcd, and restarts the nodes of `cluster` with its certificates.
pub async fn prepare(cluster: &mut Cluster) -> Check<(EtcdProcess, OperatorShell)> {
    let directory = cluster.root().to_owned();
    write_certificates(&directory).map_err(|error| error.to_string())?;
    let file = |flag: &str, name: &str| format!("--{flag}={}", directory.join(name).display());

    let flags = [
        file("cert-file", "server.pem"),
        file("key-file", "server.key"),
        file("trusted-ca-file", "ca.pem"),
        "--client-cert-auth".into(),
        "--bcrypt-cost=10".into(),
        // As kubeadm sets it. Otherwise idle watches stay behind the compaction, and cannot resume.
        "--watch-progress-notify-interval=5s".into(),
    ];
    let etcd = EtcdProcess::start_with(&flags.each_ref().map(String::as_str)).await;

    let mut shell = OperatorShell::new(cluster, format!("https://{}", etcd.address));
    shell.variables.extend([
        ("ETCDCTL_CACERT", "ca.pem".into()),
        ("ETCDCTL_CERT", "client.pem".into()),
        ("ETCDCTL_KEY", "client.key".into()),
    ]);
    let token = shell.run(&users()).await?;
    let token = token.lines().last().unwrap_or_default().to_owned();
    shell.variables.push(("AXON_TOKEN", token.clone()));
    cluster.http.token = Some(token);

    for node in 0..NODES {
        cluster.kill(node).await?;
        let flags = [
            file("tls-cert", "server.pem"),
            file("tls-key", "server.key"),
            file("tls-client-ca", "ca.pem"),
            // For `axon` and the test itself, which have a token.
            "--plaintext-clients=127.0.0.1".into(),
        ];
        cluster.nodes[node].args.extend(flags.map(Into::into));
    }
    cluster.start_all()?;
    cluster.until_ready().await?;
    Ok((etcd, shell))
}

/// Returns the script that creates the users of both stores, and prints a token for Axon.
fn users() -> String {
    format!(
        "etcdctl user add root:secret
         etcdctl user grant-role root root
         etcdctl user add {KUBERNETES_USER} --no-password
         etcdctl user grant-role {KUBERNETES_USER} root
         etcdctl role add app
         etcdctl role grant-permission app read '' --prefix
         etcdctl role grant-permission app readwrite lock/ --prefix
         etcdctl user add {APP}
         etcdctl user grant-role app app
         etcdctl auth enable

         echo 'correct horse' > password
         axon role add admins --allow read,write,operator,admin
         axon user add ada --roles admins --password-file password
         axon login --user ada --password-file password
         axon token add migration"
    )
}

/// Writes a CA, and a certificate each for servers and for clients.
fn write_certificates(directory: &Path) -> Result<(), Box<dyn std::error::Error>> {
    let describe = |name: &str| {
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()])?;
        params.distinguished_name.push(DnType::CommonName, name);
        Ok::<_, rcgen::Error>(params)
    };

    let ca_key = KeyPair::generate()?;
    let mut ca = describe("test CA")?;
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    write_private(&directory.join("ca.pem"), &ca.self_signed(&ca_key)?.pem())?;
    let issuer = Issuer::new(ca, ca_key);

    for (file, name) in [("server", "server"), ("client", KUBERNETES_USER)] {
        let key = KeyPair::generate()?;
        let certificate = describe(name)?.signed_by(&key, &issuer)?;
        write_private(&directory.join(format!("{file}.pem")), &certificate.pem())?;
        write_private(&directory.join(format!("{file}.key")), &key.serialize_pem())?;
    }
    Ok(())
}
