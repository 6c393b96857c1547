//! A real Kubernetes API server and its controllers, with many and large objects, while Axon fails.

use crate::{SKIPPED, TestRun};
use axon_testkit::harness::cluster::{NODES, Setup};
use axon_testkit::harness::http::{Call, HttpPool};
use axon_testkit::harness::process::Process;
use axon_testkit::harness::{Check, WAIT_MAX, command};
use axon_testkit::{ensure, ports, try_until};
use futures_util::{TryStreamExt, stream};
use hyper::Method;
use rustix::process::Signal;
use serde_json::{Value, json};
use std::cell::Cell;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

const MEGABYTES: usize = 500;
const SECRET_BYTES: usize = 100_000;
/// Config maps for each megabyte of secrets.
const CONFIG_MAPS: usize = 60;
const WRITERS: usize = 16;
const OUTAGE: Duration = Duration::from_secs(45);
const TOKEN: &str = "administrator";

/// Skips the test unless the programs of Kubernetes are installed.
pub fn require_programs() -> Check {
    for (program, flag) in
        [("kube-apiserver", "--version"), ("kubectl", "--help"), ("openssl", "version")]
    {
        command(program, &[flag]).map_err(|error| format!("{SKIPPED}{error}"))?;
    }
    Ok(())
}

pub async fn run(run: &TestRun) -> Check<String> {
    require_programs()?;
    let megabytes = run.count(MEGABYTES);

    run.on(Setup::default(), async |cluster| {
        let endpoints: Vec<_> =
            cluster.addresses().iter().map(|node| format!("http://{node}")).collect();
        let flags = KubeFlags {
            api_server: format!("--etcd-servers={} --etcd-compaction-interval=1m", endpoints.join(",")),
            // With leader election, it exits during the outage and expects to be restarted.
            controllers: "--leader-elect=false",
        };

        let mut kubernetes = Kubernetes::start(cluster.root(), flags, megabytes).await?;
        kubernetes.fill().await?;
        kubernetes.check().await?;

        let begun = Instant::now();
        kubernetes.api_server.kill();
        kubernetes.api_server = kubernetes.settings.api_server()?;
        kubernetes.until_ready().await?;
        let restart = begun.elapsed().as_secs();
        kubernetes.check().await?;

        let leader = cluster.until_leader().await?;
        cluster.kill(leader).await?;
        kubernetes.check().await?;

        cluster.nodes[(leader + 1) % NODES].end(Signal::KILL).await?;
        tokio::time::sleep(OUTAGE).await;
        cluster.start_all()?;
        let begun = Instant::now();
        kubernetes.check().await?;
        let recovery = begun.elapsed().as_secs();
        cluster.until_ready().await?;
        Ok(format!(
            "{megabytes} MB of secrets and {} config maps; the API server is ready {restart} s after its restart, and \
             everything is checked {recovery} s after an outage of {} s",
            megabytes * CONFIG_MAPS,
            OUTAGE.as_secs()
        ))
    })
    .await
}

/// The flags that differ between tests.
pub struct KubeFlags {
    pub api_server: String,
    pub controllers: &'static str,
}

/// What the programs of Kubernetes are started with.
struct KubeSettings {
    directory: PathBuf,
    port: u16,
    flags: KubeFlags,
}

impl KubeSettings {
    /// Writes the credentials.
    fn write(&self) -> Check {
        let server = format!("https://127.0.0.1:{}", self.port);
        let config = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "clusters": [{"name": "test", "cluster": {"server": server, "insecure-skip-tls-verify": true}}],
            "users": [{"name": "test", "user": {"token": TOKEN}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        });
        let write = |name, text| {
            fs::write(self.directory.join(name), text).map_err(|error| error.to_string())
        };
        write("kubeconfig", config.to_string())?;
        write("tokens", format!("{TOKEN},admin,1,system:masters\n"))?;
        command("openssl", &["genrsa", "-out", &self.directory.join("key").to_string_lossy()])
    }

    fn start(&self, program: &str, arguments: &str) -> Check<Process> {
        let mut command = Command::new(program);
        command.current_dir(&self.directory).args(arguments.split_whitespace());
        Process::spawn(program, &mut command, &self.directory.join(format!("{program}.log")))
    }

    fn api_server(&self) -> Check<Process> {
        let Self { port, flags: KubeFlags { api_server: flags, .. }, .. } = self;
        let arguments = format!(
            "{flags} --secure-port={port} --bind-address=127.0.0.1 --cert-dir=certificates
             --advertise-address=192.0.2.1 --service-cluster-ip-range=10.0.0.0/24 --token-auth-file=tokens
             --service-account-issuer=test --service-account-key-file=key --service-account-signing-key-file=key"
        );
        self.start("kube-apiserver", &arguments)
    }
}

pub struct Kubernetes {
    settings: KubeSettings,
    api_server: Process,
    controllers: Process,
    /// Adds TLS and the token to requests.
    _proxy: Process,
    pub address: SocketAddr,
    pub http: HttpPool,
    megabytes: usize,
    /// The deployments so far.
    checks: Cell<usize>,
}

impl Kubernetes {
    pub async fn start(directory: &Path, flags: KubeFlags, megabytes: usize) -> Check<Self> {
        let port = ports::find(1)?;
        let settings = KubeSettings { directory: directory.into(), port, flags };
        settings.write()?;

        let http = HttpPool::default();
        let address = SocketAddr::from(([127, 0, 0, 1], port + 1));
        let api_server = settings.api_server()?;
        let proxy = settings
            .start("kubectl", &format!("--kubeconfig=kubeconfig proxy --port={}", port + 1))?;
        http.until_ready(address).await.and(api_server.check_running())?;

        let arguments =
            format!("--kubeconfig=kubeconfig --secure-port=0 {}", settings.flags.controllers);
        let controllers = settings.start("kube-controller-manager", &arguments)?;
        Ok(Self {
            settings,
            api_server,
            controllers,
            _proxy: proxy,
            address,
            http,
            megabytes,
            checks: Cell::new(0),
        })
    }

    async fn until_ready(&self) -> Check {
        self.http.until_ready(self.address).await.and(self.api_server.check_running())
    }

    /// Reports whether the API server has had to fill one of its caches again.
    pub fn has_listed_again(&self) -> bool {
        self.api_server.output().contains("Terminating all watchers")
    }

    fn secrets(&self) -> usize {
        self.megabytes * 1_000_000 / SECRET_BYTES
    }

    /// Creates an object, unless an earlier attempt has done that.
    pub async fn create(&self, path: &str, object: &Value) -> Check {
        let call = Call::new(Method::POST, path).header("content-type", "application/json");
        let answer = self.http.send(self.address, call.body(object.to_string())).await?;
        ensure!([201, 409].contains(&answer.status), "POST {path}: {}", answer.brief());
        Ok(())
    }

    /// Creates the objects. The first secret is as large as Kubernetes allows.
    pub async fn fill(&self) -> Check {
        let secrets = (0..self.secrets()).map(|number| {
            let text = "x".repeat(if number == 0 { 1 << 20 } else { SECRET_BYTES });
            (
                "secrets",
                json!({"metadata": {"name": format!("s{number}")}, "stringData": {"text": text}}),
            )
        });
        let maps = (0..self.megabytes * CONFIG_MAPS).map(|number| {
            (
                "configmaps",
                json!({"metadata": {"name": format!("c{number}")}, "data": {"text": "x"}}),
            )
        });
        let create = async |(kind, mut object): (&str, Value)| {
            object["metadata"]["labels"] = json!({"test": "object"});
            self.create(&format!("/api/v1/namespaces/default/{kind}"), &object).await
        };
        stream::iter(secrets.chain(maps).map(Ok)).try_for_each_concurrent(WRITERS, create).await
    }

    /// Counts the objects with the label `test`, by a list that is consistent with the store.
    async fn count(&self, kind: &str, label: &str) -> Check<usize> {
        let path = format!("/api/v1/namespaces/default/{kind}?labelSelector=test%3D{label}");
        let only_metadata = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";
        let call = Call {
            wait_max: WAIT_MAX,
            ..Call::new(Method::GET, path).header("accept", only_metadata)
        };
        let answer = self.http.send(self.address, call).await?;
        ensure!(answer.is_success(), "list of {kind}: {}", answer.brief());
        Ok(answer.try_json()?["items"].as_array().map_or(0, Vec::len))
    }

    /// Checks that the controllers create the pods of a new deployment, and that all objects are there.
    pub async fn check(&self) -> Check {
        self.checks.update(|checks| checks + 1);
        let name = format!("deployment{}", self.checks.get());
        let pod = json!({
            "metadata": {"labels": {"test": name}},
            "spec": {"containers": [{"name": "main", "image": "none"}]},
        });
        let deployment = json!({
            "metadata": {"name": name},
            "spec": {"replicas": 3, "selector": {"matchLabels": {"test": name}}, "template": pod},
        });
        try_until("a deployment gets its pods", WAIT_MAX, async || {
            self.create("/apis/apps/v1/namespaces/default/deployments", &deployment).await?;
            Ok((self.count("pods", &name).await? == 3).then_some(()))
        })
        .await?;
        for (kind, expected) in
            [("secrets", self.secrets()), ("configmaps", self.megabytes * CONFIG_MAPS)]
        {
            // While it fills its cache, the API server refuses lists.
            let found = try_until("a list succeeds", WAIT_MAX, async || {
                self.count(kind, "object").await.map(Some)
            })
            .await?;
            ensure!(found == expected, "{found} of {expected} {kind} are left");
        }
        self.api_server.check_running().and(self.controllers.check_running())
    }
}
