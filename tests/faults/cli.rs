//! The `axon` command: the faults that `doctor` knows, and its memory and time.

use crate::{Run, SKIPPED, disks};
use axon_core::{Op, Store};
use axon_testkit::harness::cluster::{Cluster, SMALL_DISK, Setup};
use axon_testkit::harness::node::clear_settings;
use axon_testkit::harness::{Check, WAIT_MAX, binary, clocks};
use axon_testkit::{ensure, try_until};
use futures_util::{StreamExt, TryStreamExt, stream};
use rustix::process::Signal;
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant, SystemTime};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

const LS_MIB_MAX: f64 = 32.0;
const GET_MAX: Duration = Duration::from_millis(30);

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

pub fn axon(node: SocketAddr, arguments: &[&str]) -> Check<Command> {
    let mut command = Command::new(binary(None, "axon")?);
    clear_settings(command.as_std_mut());
    command.args(["-e", &node.to_string()]).args(arguments).kill_on_drop(true);
    Ok(command)
}

/// Waits until `doctor` reports a problem with `expected`; or none at all, if that is empty.
async fn reports(node: SocketAddr, arguments: &[&str], expected: &str) -> Check {
    try_until(&format!("doctor reports {expected:?}"), WAIT_MAX, async || {
        // A node measures its disk when it writes.
        axon(node, arguments)?
            .args(["put", "k", "v", "--timeout=1s"])
            .output()
            .await
            .map_err(text)?;
        let output = axon(node, arguments)?.arg("doctor").output().await.map_err(text)?;
        let printed = [output.stdout, output.stderr].concat();
        let printed = String::from_utf8_lossy(&printed);
        let is_found =
            printed.lines().any(|line| line.starts_with("problem") && line.contains(expected));
        let is_expected = if expected.is_empty() {
            output.status.success()
        } else {
            is_found && output.status.code() == Some(1)
        };
        ensure!(is_expected, "it prints:\n{printed}");
        Ok(Some(()))
    })
    .await
}

pub async fn doctor(run: &Run) -> Check<String> {
    let library = clocks::library().ok_or(format!("{SKIPPED}libfaketime is not installed"))?;
    let setup = Setup {
        clocks: Some(library),
        small_disk: true,
        round_trip: Some(Duration::ZERO),
        ..Setup::default()
    };
    run.on(setup, async |cluster| provoke(run, cluster).await).await?;
    alone(run).await?;
    Ok("found a skewed clock, distance, a slow disk, low space, mixed versions, a dead member, no quorum, no \
        redundancy, an expiring certificate, and a list of members that differs"
        .into())
}

async fn provoke(run: &Run, cluster: &mut Cluster) -> Check {
    let first = cluster.nodes[0].address();
    let reports = async |expected: &str| reports(first, &[], expected).await;
    reports("").await?;
    clocks::set(cluster.root(), "node2", 100)?;
    reports("clocks: the clock of node2 is").await?;
    clocks::set(cluster.root(), "node2", 0)?;
    cluster.set_round_trip(Duration::from_millis(80));
    reports("distance: a round trip").await?;
    cluster.set_round_trip(Duration::ZERO);
    let strace = disks::tamper(cluster, 1, "delay_exit=200000", Path::new("/dev/null")).await?;
    reports("disk latency: node2").await?;
    drop(strace);

    // The same program with other digits.
    let (mut program, version) = (fs::read(&run.server).map_err(text)?, env!("CARGO_PKG_VERSION"));
    let other = version.replace(|it: char| it.is_ascii_digit(), "9");
    for at in 0..program.len() - version.len() {
        if program[at..].starts_with(version.as_bytes()) {
            program[at..][..version.len()].copy_from_slice(other.as_bytes());
        }
    }
    let path = cluster.root().join("other-server");
    fs::write(&path, program)
        .and_then(|()| fs::set_permissions(&path, fs::Permissions::from_mode(0o755)))
        .map_err(text)?;
    cluster.kill(1).await?;
    reports("members: node2 (id 2) is down").await?;
    reports("no further voter may fail").await?;
    cluster.nodes[1].binary = path;
    cluster.start_node(1)?;
    reports(&format!("node2 runs {other}")).await?;

    let disk = cluster.small_disk.as_ref().ok_or("no small disk")?;
    disk.fill()?;
    reports(&format!("disk space: node{}", SMALL_DISK + 1)).await?;
    reports(&format!("readiness: node{} is not ready: ", SMALL_DISK + 1)).await?;
    reports(&format!("node{} cannot keep up", SMALL_DISK + 1)).await?;
    disk.free()?;
    cluster.kill(1).await?;
    cluster.kill(2).await?;
    reports("redundancy: no quorum").await?;
    cluster.start_all()?;
    cluster.until_ready().await
}

/// Writes a certificate for one more day and its key, and returns their paths.
pub fn expiring_certificate(root: &Path) -> Check<[String; 2]> {
    let key = rcgen::KeyPair::generate().map_err(text)?;
    let mut certificate = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).map_err(text)?;
    certificate.not_after = (SystemTime::now() + Duration::from_hours(24)).into();
    let certificate = certificate.self_signed(&key).map_err(text)?;
    let [ca, key_file] = ["certificate", "key"].map(|name| root.join(name).display().to_string());
    for (path, pem) in [(&ca, certificate.pem()), (&key_file, key.serialize_pem())] {
        fs::write(path, pem)
            .and_then(|()| fs::set_permissions(path, fs::Permissions::from_mode(0o600)))
            .map_err(text)?;
    }
    Ok([ca, key_file])
}

/// A single node, with a certificate for one more day and a list of two members.
async fn alone(run: &Run) -> Check {
    let (root, mut nodes) = run.nodes(2)?;
    let [ca, key_file] = expiring_certificate(root.path())?;
    let members = format!("{},{}", nodes[0].peer_address(), nodes[1].peer_address());
    let node = &mut nodes[0];
    node.init().await?;
    node.args
        .extend(["--tls-cert", &ca, "--tls-key", &key_file, "--members", &members].map(Into::into));
    node.start(&[])?;
    for expected in [
        "no redundancy",
        "certificates: the certificate of node1",
        "is listed, but is not a member",
    ] {
        reports(node.address(), &["--ca", &ca], expected).await?;
    }
    node.end(Signal::TERM).await
}

pub async fn scale(run: &Run) -> Check<String> {
    const BATCH: usize = 500;
    let keys = run.count(1_000_000) / BATCH * BATCH;
    run.on(Setup::default(), async |cluster| {
        let node = cluster.nodes[0].address();
        let store = Store::connect([node.to_string()]).timeout(WAIT_MAX).await.map_err(text)?;
        let put = |first| store.txn().then((first..first + BATCH).map(|key| Op::put(format!("key{key:09}"), "value"))).commit();
        let puts = stream::iter((0..keys).step_by(BATCH)).map(put).buffer_unordered(4);
        puts.try_for_each(async |_| Ok(())).await.map_err(text)?;

        let (begun, mut ls) = (Instant::now(), axon(node, &["ls", "-l"])?.stdout(Stdio::piped()).spawn().map_err(text)?);
        let status = format!("/proc/{}/status", ls.id().ok_or("ls has ended")?);
        let (mut lines, mut listed, mut peak) = (BufReader::new(ls.stdout.take().ok_or("no output")?).lines(), 0, 0.0);
        while lines.next_line().await.map_err(text)?.is_some() {
            listed += 1;
            if listed % 5_000 == 1 {
                let status = fs::read_to_string(&status).unwrap_or_default();
                let kib = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next()?.parse().ok());
                peak = kib.map_or(peak, |kib: f64| kib / 1_024.0);
            }
        }
        let seconds = begun.elapsed().as_secs_f64();
        ensure!(listed == keys && 0.0 < peak && peak < LS_MIB_MAX, "ls listed {listed} keys in {peak:.1} MiB");

        let mut times = Vec::new();
        for _ in 0..21 {
            let (begun, output) = (Instant::now(), axon(node, &["get", "key000000007"])?.output().await.map_err(text)?);
            times.push(begun.elapsed());
            ensure!(output.stdout == b"value", "get has failed: {output:?}");
        }
        times.sort();
        ensure!(times[10] < GET_MAX, "get takes {:?}", times[10]);
        Ok(format!("ls -l of {keys} keys in {seconds:.1} s and {peak:.1} MiB; get in {:.1?}, at most {:.1?}", times[10], times[20]))
    })
    .await
}
