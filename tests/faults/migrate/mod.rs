//! A real Kubernetes and a held lock move from a compacted etcd with users and TLS to Axon and back,
//! under load, with the commands of `docs/migration.md`.

mod balancer;
mod clients;
pub mod large;
mod stores;

use crate::kubernetes::{self, KubeFlags, Kubernetes};
use crate::{SKIPPED, TestRun};
use axon_testkit::harness::cluster::{Cluster, Setup, write_secret};
use axon_testkit::harness::process::Process;
use axon_testkit::harness::{Check, WAIT_MAX, command};
use axon_testkit::{ensure, try_until};
use balancer::Balancer;
use clients::{Etcdctl, KubernetesLoad};
use serde_json::Value;
use std::fs;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use stores::OperatorShell;
use tokio::time::sleep;

const MEGABYTES: usize = 50;
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// How long each store takes the load. Kubernetes compacts it meanwhile, and leases of events expire.
const PHASE: Duration = Duration::from_secs(25);
/// How long a mirror may take to catch up. Copying a large store takes minutes.
const CATCH_UP_MAX: Duration = Duration::from_mins(10);
const FOLLOW: &str = "exec axon migrate copy --back";
/// Tells the test to stop the clients, and waits until it has.
const STOP_CLIENTS: &str = "touch stop; while [ -e stop ]; do sleep 0.01; done";

/// Whether `axon migrate` and Axon's leader are killed in each phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kills {
    None,
    InEachPhase,
}

fn require_etcd() -> Check {
    let found = command("etcd", &["--version"]).and(command("etcdctl", &["version"]));
    found.map_err(|error| format!("{SKIPPED}{error}"))
}

pub async fn run(run: &TestRun) -> Check<String> {
    kubernetes::require_programs().and(require_etcd())?;

    let directory = tempfile::tempdir().map_err(|error| error.to_string())?;
    let secret = directory.path().join("secret");
    write_secret(&secret)?;
    let setup = || Setup::with_args(&["--secret-file", &secret.to_string_lossy()]);

    let megabytes = run.count(MEGABYTES);
    let calm = run.on(setup(), async |cluster| test(cluster, megabytes, Kills::None).await).await?;
    let killed =
        run.on(setup(), async |cluster| test(cluster, megabytes, Kills::InEachPhase).await).await?;
    Ok(format!("{calm}; with kills: {killed}"))
}

async fn test(cluster: &mut Cluster, megabytes: usize, kills: Kills) -> Check<String> {
    let (etcd, shell) = stores::prepare(cluster).await?;
    let balancer = Balancer::start(etcd.address).await?;

    let flags = KubeFlags {
        api_server: format!(
            "--etcd-servers=https://{} --etcd-cafile=ca.pem --etcd-certfile=client.pem
             --etcd-keyfile=client.key --etcd-compaction-interval=20s --event-ttl=10s",
            balancer.address
        ),
        controllers: "--leader-elect=true",
    };
    let kubernetes = Kubernetes::start(cluster.root(), flags, megabytes).await?;
    kubernetes.fill().await?;
    kubernetes.check().await?;

    let etcdctl = Etcdctl::start(&shell, balancer.address).await?;
    let load = KubernetesLoad::default();
    let mut migration = MigrationTest {
        cluster,
        shell: &shell,
        balancer: &balancer,
        etcd: etcd.address,
        load: &load,
        kills,
    };

    let migrating = async {
        let is_compacted = async || Ok(shell.run("etcdctl get key --rev 2").await.err());
        try_until("Kubernetes compacts etcd", WAIT_MAX, is_compacted).await?;

        let (to_axon, back) = migration.move_to_axon().await?;
        kubernetes.check().await?;
        let (to_etcd, revision) = migration.move_to_etcd(back).await?;
        kubernetes.check().await?;

        ensure!(!kubernetes.has_listed_again(), "a watch of the API server could not resume");
        let writes = load.check().await?;
        let revisions = etcdctl.check(&shell, revision + 1).await?;
        Ok(format!(
            "writes paused for {to_axon:.2?} and {to_etcd:.2?}; {writes} objects and {revisions} revisions \
             were watched, each once"
        ))
    };

    tokio::select! {
        result = Box::pin(migrating) => result,
        result = load.run(&kubernetes) => result.map(|()| String::new()),
    }
}

struct MigrationTest<'a> {
    cluster: &'a mut Cluster,
    shell: &'a OperatorShell,
    balancer: &'a Balancer,
    etcd: SocketAddr,
    load: &'a KubernetesLoad,
    kills: Kills,
}

impl MigrationTest<'_> {
    /// Copies, follows and switches. Returns the pause, and the process that keeps etcd current.
    async fn move_to_axon(&mut self) -> Check<(Duration, Process)> {
        self.shell.run("axon migrate check").await?;
        let mut mirror = self.shell.start("mirror", FOLLOW)?;

        if self.kills == Kills::InEachPhase {
            self.until_revision_above(1).await?;
            self.kill_leader().await?;
            mirror.kill();
            ensure!(
                !mirror.output().contains("is following"),
                "the copy was done before it was killed"
            );
            mirror = self.shell.start("mirror", FOLLOW)?;
        }

        let mirror = self.follow(mirror, "Axon is following etcd").await?;
        let (pause, _) = self.switch("", &[self.etcd], &self.cluster.addresses()).await?;
        Ok((pause, mirror))
    }

    /// Follows and switches back. Returns the pause, and the revision of the switch.
    async fn move_to_etcd(&mut self, back: Process) -> Check<(Duration, u64)> {
        let back = self.follow(back, "etcd is following Axon").await?;
        let switched = self.switch("--back", &self.cluster.addresses(), &[self.etcd]).await?;

        ensure!(back.wait(WAIT_MAX).await?.success(), "back: {}", back.output());
        Ok(switched)
    }

    /// Lets the `mirror` work for a phase, which begins when it prints `text`.
    async fn follow(&mut self, mut mirror: Process, text: &str) -> Check<Process> {
        until_printed(&mirror, text).await?;

        if self.kills == Kills::InEachPhase {
            self.kill_leader().await?;
            mirror.check_running()?;
            mirror.kill();

            mirror = self.shell.start("mirror", FOLLOW)?;
            until_printed(&mirror, text).await?;
        }

        sleep(PHASE).await;
        mirror.check_running()?;
        self.shell.run("axon migrate status").await?;
        Ok(mirror)
    }

    /// Moves the clients `from` one store `to` the other. Returns the pause and the revision.
    async fn switch(
        &mut self,
        flags: &str,
        from: &[SocketAddr],
        to: &[SocketAddr],
    ) -> Check<(Duration, u64)> {
        let line =
            format!("exec axon migrate switch {flags} --json --stop-clients '{STOP_CLIENTS}'");
        let start = Instant::now();

        if self.kills == Kills::InEachPhase {
            let switch = self.shell.start("switch", &line)?;
            self.stop_clients(&switch).await?;
            sleep(Duration::from_millis(500)).await;
            switch.kill();
            self.balancer.point_to(from);
            sleep(PAUSE_MAX).await;
        }

        let switch = self.shell.start("switch", &line)?;
        let leader = self.cluster.until_leader().await?;
        self.stop_clients(&switch).await?;
        if self.kills == Kills::InEachPhase {
            self.cluster.kill(leader).await?;
        }

        ensure!(switch.wait(WAIT_MAX).await?.success(), "switch: {}", switch.output());
        self.balancer.point_to(to);
        sleep(PAUSE_MAX).await;

        let pause = self.load.longest_pause(start);
        ensure!(pause < PAUSE_MAX, "writes have paused for {pause:.2?} in `switch {flags}`");
        self.cluster.start_all()?;
        self.cluster.until_ready().await?;

        let report =
            switch.output().lines().find_map(|line| serde_json::from_str::<Value>(line).ok());
        let revision =
            report.and_then(|report| report["revision"].as_u64()).ok_or("no revision")?;
        self.compare(revision).await?;
        Ok((pause, revision))
    }

    /// Waits until `switch` asks for it, and stops the clients.
    async fn stop_clients(&self, switch: &Process) -> Check {
        let file = self.shell.directory.join("stop");
        let is_asked = async || Ok((file.exists() || switch.id().is_none()).then_some(()));
        try_until("the switch stops the clients", WAIT_MAX, is_asked).await?;
        switch.check_running()?;

        self.balancer.point_to(&[]);
        fs::remove_file(&file).map_err(|error| error.to_string())
    }

    /// Compares all keys of both stores at `revision`, as `etcdctl` prints them.
    async fn compare(&self, revision: u64) -> Check {
        let digest = async |address: SocketAddr| {
            let file = format!("keys-{}.json", address.port());
            let line = format!(
                "ETCDCTL_ENDPOINTS=https://{address} etcdctl get '' --prefix --rev {revision} -w json \
                 --consistency s --command-timeout 1m > {file}; \
                 sed 's/.*\"kvs\"//' {file} | sha256sum"
            );
            self.shell.run(&line).await
        };

        // Both reads begin at once, because Kubernetes soon compacts that revision.
        let (in_etcd, in_axon) =
            tokio::try_join!(digest(self.etcd), digest(self.cluster.nodes[0].address()))?;
        ensure!(in_etcd == in_axon, "the keys differ at {revision}");
        Ok(())
    }

    async fn kill_leader(&mut self) -> Check {
        let leader = self.cluster.until_leader().await?;
        self.cluster.kill(leader).await?;
        self.cluster.start_node(leader)
    }

    async fn until_revision_above(&self, revision: u64) -> Check {
        let is_above = async || {
            Ok((self.cluster.status_number(0, "revision").await? > revision).then_some(()))
        };
        try_until("the copy has begun", WAIT_MAX, is_above).await
    }
}

async fn until_printed(mirror: &Process, text: &str) -> Check {
    let has_news =
        async || Ok((mirror.output().contains(text) || mirror.id().is_none()).then_some(()));
    try_until("the mirror has caught up", CATCH_UP_MAX, has_news).await?;
    mirror.check_running()
}
