//! The faults, and the finding of each. The first node is the leader when a fault begins.

use crate::cli::axon;
use crate::{SKIPPED, disks};
use axon_testkit::harness::cluster::{Cluster, NODES, SMALL_DISK_MIB, Setup, write_private};
use axon_testkit::harness::network::Network;
use axon_testkit::harness::process::Process;
use axon_testkit::harness::{Check, WAIT_MAX, clocks, command, v1};
use axon_testkit::{copy_directory, ensure, try_until};
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use rand::RngExt;
use rustix::process::Signal;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

pub struct FaultCase {
    pub name: &'static str,
    pub needs: Prerequisites,
    pub cause: for<'a> fn(&'a mut FaultTarget<'_>) -> LocalBoxFuture<'a, Check>,
    /// The kind of its finding.
    pub finding: &'static str,
    /// Whether the cluster still takes writes.
    pub is_writable: bool,
}

pub const FAULTS: &[FaultCase] = &[
    FaultCase {
        name: "a follower is killed",
        needs: Prerequisites::Nothing,
        cause: |target| target.cluster.kill(1).boxed_local(),
        finding: "member_unreachable",
        is_writable: true,
    },
    FaultCase {
        name: "a follower is paused",
        needs: Prerequisites::Nothing,
        cause: |target| target.pause_follower().boxed_local(),
        finding: "member_unreachable",
        is_writable: true,
    },
    FaultCase {
        name: "both followers are killed",
        needs: Prerequisites::Nothing,
        cause: |target| target.kill_followers().boxed_local(),
        finding: "no_quorum",
        is_writable: false,
    },
    FaultCase {
        name: "a follower keeps crashing",
        needs: Prerequisites::Nothing,
        cause: |target| target.crash_repeatedly().boxed_local(),
        finding: "repeated_restarts",
        is_writable: true,
    },
    FaultCase {
        name: "leaders keep failing",
        needs: Prerequisites::Nothing,
        cause: |target| target.pause_leaders().boxed_local(),
        finding: "repeated_elections",
        is_writable: true,
    },
    FaultCase {
        name: "a follower is rolled back",
        needs: Prerequisites::Nothing,
        cause: |target| target.roll_back().boxed_local(),
        finding: "rolled_back",
        is_writable: true,
    },
    FaultCase {
        name: "a follower has a flipped bit",
        needs: Prerequisites::Nothing,
        cause: |target| target.corrupt_state().boxed_local(),
        finding: "member_unreachable",
        is_writable: true,
    },
    FaultCase {
        name: "one list of members has two clusters",
        needs: Prerequisites::Nothing,
        cause: |target| target.split().boxed_local(),
        finding: "other_cluster",
        is_writable: false,
    },
    FaultCase {
        name: "a certificate is about to expire",
        needs: Prerequisites::Nothing,
        cause: |target| target.use_expiring_certificate().boxed_local(),
        finding: "certificate_expiring",
        is_writable: true,
    },
    FaultCase {
        name: "a quota is nearly full",
        needs: Prerequisites::Nothing,
        cause: |target| target.fill_quota().boxed_local(),
        finding: "quota_nearly_full",
        is_writable: true,
    },
    FaultCase {
        name: "one disk is full",
        needs: Prerequisites::SmallDisks,
        cause: |target| target.fill_disks(1).boxed_local(),
        finding: "disk_full",
        is_writable: true,
    },
    FaultCase {
        name: "all disks are full",
        needs: Prerequisites::SmallDisks,
        cause: |target| target.fill_disks(NODES).boxed_local(),
        finding: "read_only",
        is_writable: false,
    },
    FaultCase {
        name: "a disk is slow",
        needs: Prerequisites::Nothing,
        cause: |target| target.delay_syncs(Duration::from_millis(700)).boxed_local(),
        finding: "slow_disk",
        is_writable: true,
    },
    FaultCase {
        name: "a disk hangs",
        needs: Prerequisites::Nothing,
        cause: |target| target.delay_syncs(Duration::from_mins(5)).boxed_local(),
        finding: "disk_stalled",
        is_writable: true,
    },
    FaultCase {
        name: "the leader's state file hangs",
        needs: Prerequisites::Nothing,
        cause: |target| target.stall_state().boxed_local(),
        finding: "disk_stalled",
        is_writable: true,
    },
    FaultCase {
        name: "a clock is wrong",
        needs: Prerequisites::Clocks,
        cause: |target| target.skew_clock().boxed_local(),
        finding: "clock_skew",
        is_writable: true,
    },
    FaultCase {
        name: "the voters are far apart",
        needs: Prerequisites::Relays,
        cause: |target| target.move_apart().boxed_local(),
        finding: "distant_voter",
        is_writable: true,
    },
    FaultCase {
        name: "the followers do not reach each other",
        needs: Prerequisites::Network,
        cause: |target| target.cut_followers().boxed_local(),
        finding: "partial_partition",
        is_writable: true,
    },
    FaultCase {
        name: "the leader's peer port is blocked",
        needs: Prerequisites::Network,
        cause: |target| target.block_leader().boxed_local(),
        finding: "member_unreachable",
        is_writable: true,
    },
    FaultCase {
        name: "the leader's large packets are lost",
        needs: Prerequisites::Network,
        cause: |target| target.lower_mtu().boxed_local(),
        finding: "member_behind",
        is_writable: true,
    },
    FaultCase {
        name: "a node has no archive",
        needs: Prerequisites::Archive,
        cause: |target| target.drop_archive_setting().boxed_local(),
        finding: "archive_missing",
        is_writable: true,
    },
    FaultCase {
        name: "the archive cannot be written",
        needs: Prerequisites::Archive,
        cause: |target| target.break_archive().boxed_local(),
        finding: "archive_error",
        is_writable: true,
    },
    FaultCase {
        name: "the archive loses objects",
        needs: Prerequisites::Archive,
        cause: |target| target.delete_archived_parts().boxed_local(),
        finding: "archive_unverified",
        is_writable: true,
    },
];

/// What a cluster needs, so that a fault can be caused in it.
pub enum Prerequisites {
    Nothing,
    SmallDisks,
    Clocks,
    Relays,
    Network,
    Archive,
}

impl Prerequisites {
    pub fn setup(&self, archive: &Path) -> Check<Setup> {
        let mut setup = Setup::default();
        match self {
            Self::Nothing => {}
            Self::SmallDisks => setup.disk_mib = Some(SMALL_DISK_MIB),
            Self::Clocks => {
                let missing = format!("{SKIPPED}libfaketime is not installed");
                setup.clocks = Some(clocks::library().ok_or(missing)?);
            }
            Self::Relays => setup.round_trip = Some(Duration::ZERO),
            Self::Network => setup.network = Some(rand::rng().random_range(1..250)),
            Self::Archive => {
                setup = Setup::with_args(&[
                    &format!("--archive={}", archive.display()),
                    "--archive-plaintext",
                    "--archive-local",
                    "--archive-interval=200ms",
                    "--archive-base-backup-interval=5s",
                ]);
            }
        }
        Ok(setup)
    }
}

/// What a fault acts on.
pub struct FaultTarget<'a> {
    pub cluster: &'a mut Cluster,
    pub archive: &'a Path,
    /// Delays the syncs of a node while it runs.
    pub strace: Option<Process>,
}

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

#[allow(clippy::unused_async, reason = "all causes have one type")]
impl FaultTarget<'_> {
    async fn pause_follower(&self) -> Check {
        self.cluster.nodes[1].process()?.signal(Signal::STOP)
    }

    async fn kill_followers(&mut self) -> Check {
        self.cluster.kill(1).await?;
        self.cluster.kill(2).await
    }

    async fn crash_repeatedly(&mut self) -> Check {
        for _ in 0..4 {
            self.cluster.kill(1).await?;
            self.cluster.start_node(1)?;
            self.cluster.until_ready().await?;

            // The others count only the runs that a ping has reached.
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        Ok(())
    }

    async fn pause_leaders(&self) -> Check {
        for _ in 0..2 * NODES {
            let leader = self.cluster.until_leader().await?;
            let leader = self.cluster.nodes[leader].process()?;

            leader.signal(Signal::STOP)?;
            self.cluster.until_leader().await?;
            leader.signal(Signal::CONT)?;
            self.cluster.until_ready().await?;
        }
        Ok(())
    }

    async fn roll_back(&mut self) -> Check {
        let id = self.cluster.status_number(1, "node_id").await?;
        let directory = self.cluster.nodes[1].directory.display().to_string();
        let copy = format!("{directory}.copy");

        self.cluster.kill(1).await?;
        copy_directory(directory.as_ref(), copy.as_ref());
        self.cluster.start_node(1)?;
        self.put("lost", "value").await?;
        self.cluster.until_ready().await?;
        self.cluster.until_caught_up().await?;

        self.cluster.kill(1).await?;
        fs::remove_dir_all(&directory).map_err(text)?;
        fs::rename(copy, directory).map_err(text)?;
        self.start_follower_without_repair(id)
    }

    /// Restarts a node with a flipped bit that it cannot repair.
    async fn corrupt_state(&mut self) -> Check {
        let id = self.cluster.status_number(1, "node_id").await?;
        self.flip_bit().await?;
        self.start_follower_without_repair(id)
    }

    /// Stops the second node, and damages a value that only its scrub reads.
    pub async fn flip_bit(&mut self) -> Check {
        const VALUE: &str = "a value that will be damaged";
        self.put("damaged", VALUE).await?;
        self.cluster.until_caught_up().await?;
        self.cluster.nodes[1].end(Signal::TERM).await?;

        let path = self.cluster.nodes[1].directory.join("state.redb");
        let damaged = replaced(&path, VALUE, &VALUE.replacen('a', "c", 1))?;
        fs::write(path, damaged).map_err(text)?;

        self.cluster.nodes[1].args.push("--scrub-bytes-max=0".into());
        Ok(())
    }

    /// Starts a damaged follower whose repair fails, so that it exits. A successful repair would
    /// clear the finding before every observer has seen it.
    fn start_follower_without_repair(&mut self, id: u64) -> Check {
        // The node needs a directory with this name for its old files.
        let obstacle = self.cluster.nodes[1].directory.join(format!("quarantined-{id}"));
        fs::write(obstacle, "").map_err(text)?;
        self.cluster.start_node(1)
    }

    /// Makes each follower a cluster of its own, and gives all nodes the same list of members.
    async fn split(&mut self) -> Check {
        let nodes = self.cluster.nodes.iter();
        let members: Vec<_> = nodes.map(|node| node.peer_address().to_string()).collect();
        for node in &mut self.cluster.nodes {
            node.end(Signal::TERM).await?;
            node.args.push(format!("--members={}", members.join(",")).into());
        }

        // The first one would stop the others before they have begun.
        for at in 1..NODES {
            self.cluster.wipe(at)?;
            let node = &mut self.cluster.nodes[at];
            node.init().await?;
            node.start(&[])?;

            let has_begun = async || self.cluster.status(at).await.map(Some);
            try_until("the new cluster runs", WAIT_MAX, has_begun).await?;
        }
        self.cluster.nodes[0].start(&[])
    }

    async fn use_expiring_certificate(&mut self) -> Check {
        let key = rcgen::KeyPair::generate().map_err(text)?;
        let mut certificate = rcgen::CertificateParams::new(["127.0.0.1".into()]).map_err(text)?;
        certificate.not_after = (SystemTime::now() + Duration::from_hours(24)).into();
        let certificate = certificate.self_signed(&key).map_err(text)?;

        let certificate_file = self.cluster.root().join("certificate");
        let key_file = self.cluster.root().join("key");
        write_private(&certificate_file, &certificate.pem())?;
        write_private(&key_file, &key.serialize_pem())?;

        let certificate_flag = format!("--tls-cert={}", certificate_file.display());
        self.restart_follower(&[certificate_flag, format!("--tls-key={}", key_file.display())])
            .await
    }

    async fn fill_quota(&self) -> Check {
        self.put("team/key", "value").await?;

        let node = self.cluster.nodes[0].address();
        let output = axon(node, &["quota", "set", "team/", "--keys=1"])?.output().await;
        let output = output.map_err(text)?;
        ensure!(output.status.success(), "the quota is not set: {output:?}");
        Ok(())
    }

    /// Fills the disks of the last `count` nodes.
    async fn fill_disks(&self, count: usize) -> Check {
        for disk in &self.cluster.disks[NODES - count..] {
            disk.fill()?;
        }
        Ok(())
    }

    async fn delay_syncs(&mut self, delay: Duration) -> Check {
        let action = format!("delay_exit={}", delay.as_micros());
        self.strace = Some(disks::tamper(self.cluster, 1, &action, Path::new("/dev/null")).await?);
        Ok(())
    }

    /// Delays only the syncs of the leader's state, and writes until apply waits for them.
    async fn stall_state(&mut self) -> Check {
        let leader = &self.cluster.nodes[0];
        let pid = leader.pid().ok_or("the leader does not run")?.to_string();

        let mut strace = Command::new("strace");
        strace.args(["-f", "-qq", "-o", "/dev/null", "-e", "trace=fdatasync,fsync", "-p", &pid]);
        strace.args(["-e", "inject=fdatasync,fsync:delay_exit=300s", "-P"]);
        strace.arg(leader.directory.join("state.redb"));
        let output = self.cluster.root().join("strace.log");
        self.strace = Some(Process::spawn("strace", &mut strace, &output)?);

        for key in 0..1_000 {
            let put = v1::put(&key.to_string(), vec![b'x'; 1 << 20]);
            if self.cluster.http.write(leader.address(), &put).await.is_err() {
                return Ok(());
            }
        }
        Err("a gigabyte was written without a checkpoint".into())
    }

    async fn skew_clock(&self) -> Check {
        clocks::set(self.cluster.root(), "node2", 100)
    }

    async fn move_apart(&self) -> Check {
        self.cluster.set_round_trip(Duration::from_millis(80));
        Ok(())
    }

    async fn cut_followers(&self) -> Check {
        let network = self.network()?;
        network.cut(&network.links(|from, to| from != 0 && to != 0))
    }

    async fn block_leader(&self) -> Check {
        self.network()?.block_port(0, self.cluster.nodes[0].peer_address().port())
    }

    async fn lower_mtu(&self) -> Check {
        let network = self.network()?;
        network.drop_large_packets(&network.links(|from, to| from == 0 || to == 0))
    }

    async fn drop_archive_setting(&mut self) -> Check {
        self.cluster.nodes[1].args.clear();
        self.restart_follower(&[]).await
    }

    async fn break_archive(&self) -> Check {
        let script =
            r#"cd "$0"/* && ln -s /dev/null null && until mv -T null log; do rm -rf log; done"#;
        command("sh", &["-c", script, &self.archive.to_string_lossy()])
    }

    async fn delete_archived_parts(&self) -> Check {
        let script = r#"until rm "$0"/*/part/*; do sleep 0.1; done"#;
        command("timeout", &["30", "sh", "-c", script, &self.archive.to_string_lossy()])
    }

    async fn restart_follower(&mut self, further_args: &[String]) -> Check {
        self.cluster.kill(1).await?;
        self.cluster.nodes[1].args.extend(further_args.iter().map(Into::into));
        self.cluster.start_node(1)
    }

    async fn put(&self, key: &str, value: &'static str) -> Check {
        let leader = self.cluster.nodes[0].address();
        self.cluster.http.write(leader, &v1::put(key, value)).await.map(drop)
    }

    fn network(&self) -> Check<&Network> {
        self.cluster.network.as_ref().ok_or_else(|| "no network".into())
    }
}

/// Returns the content of a file, with each `old` replaced by `new` of the same length.
fn replaced(path: &Path, old: &str, new: &str) -> Check<Vec<u8>> {
    let mut bytes = fs::read(path).map_err(text)?;
    for at in 0..bytes.len() {
        if bytes[at..].starts_with(old.as_bytes()) {
            bytes[at..at + new.len()].copy_from_slice(new.as_bytes());
        }
    }
    Ok(bytes)
}
