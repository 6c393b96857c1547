//! Flipped bits, old copies and deleted directories, whoever finds them. The files are real, time
//! is simulated, and nobody restarts a replica that has halted.

use axon_core::access::{Edit, PasswordChange, Permission};
use axon_core::config::Promotion;
use axon_core::internals::transport::memory::MemNetwork;
use axon_core::{Builder, Cluster, Expiry, NodeId, Op, Revision, backup};
use axon_testkit::{DEADLINE, replicas, simulate, until};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::sleep;

const SCRUB_INTERVAL: Duration = Duration::from_secs(90);

/// Returns a value that is large enough for a value file, and easy to find there.
fn large(word: &str) -> String {
    word.repeat(200)
}

/// A cluster whose keys `small` and `large` were overwritten and checkpointed.
struct DamageCluster {
    replicas: Vec<Cluster>,
    /// The revision at which both keys had their old values.
    old: Revision,
    network: MemNetwork,
    root: TempDir,
}

impl DamageCluster {
    async fn start(count: u64) -> Self {
        crate::capture_log();
        let root = tempfile::tempdir().unwrap();
        let network = MemNetwork::new();
        let mut nodes = Self { replicas: Vec::new(), old: Revision(0), network, root };
        nodes.replicas = replicas::start(count, |number| nodes.describe(number as usize - 1)).await;

        let store = nodes.replicas[0].store();
        store.put("small", "former").await.unwrap();
        nodes.old = store.put("large", large("older")).await.unwrap().revision;
        store.put("small", "current").await.unwrap();
        store.put("large", large("newer")).await.unwrap();

        replicas::converge(&nodes.replicas).await;
        for replica in &nodes.replicas {
            replica.checkpoint().await.unwrap();
        }
        nodes
    }

    fn directory(&self, index: usize) -> PathBuf {
        self.root.path().join(index.to_string())
    }

    fn describe(&self, index: usize) -> Builder {
        let builder = replicas::in_memory(&self.network, index as u64 + 1);
        builder.data_dir(self.directory(index)).configure(|config| {
            config.in_memory = false;
            config.disk_reserve_bytes = 0;
            config.log_cache_bytes = 0;
            config.scrub_interval = SCRUB_INTERVAL;
        })
    }

    async fn stop(&self, index: usize) {
        self.replicas[index].shutdown().await.unwrap();
    }

    async fn restart(&mut self, index: usize) {
        self.replicas[index] = self.describe(index).start().await.unwrap();
    }

    async fn add(&mut self, promotion: Promotion) {
        let builder = self.describe(self.replicas.len()).join(["n1"]);
        let joined =
            builder.configure(|config| config.promotion = promotion).start().await.unwrap();
        joined.wait_ready(DEADLINE).await.unwrap();
        if promotion == Promotion::Auto {
            joined.promote(joined.status().unwrap().node_id).await.unwrap();
        }
        self.replicas.push(joined);
    }

    /// Flips a bit of `text` in the file or directory `name` of a replica.
    fn flip(&self, index: usize, name: &str, text: &str) {
        let mut has_flipped = false;
        for path in files(&self.directory(index).join(name)) {
            let mut bytes = fs::read(&path).unwrap();
            for offset in 0..bytes.len() {
                if bytes[offset] == text.as_bytes()[0]
                    && bytes[offset..].starts_with(text.as_bytes())
                {
                    bytes[offset] ^= 1;
                    has_flipped = true;
                }
            }
            fs::write(&path, bytes).unwrap();
        }
        assert!(has_flipped, "{name} has no {text}");
    }

    fn id(&self, index: usize) -> Option<NodeId> {
        Some(self.replicas[index].status().ok()?.node_id)
    }

    async fn until_replaced(&self, index: usize) {
        let is_new = |id: &NodeId| id.0 != index as u64 + 1;
        until("the replica has rejoined", async || self.id(index).filter(is_new)).await;
    }

    /// Checks that all replicas vote, have the current values, take writes and give a backup.
    async fn check_whole(&self) {
        replicas::until_all_vote(&self.replicas).await;
        for replica in &self.replicas {
            replica.wait_ready(DEADLINE).await.unwrap();
            check_serves(replica).await;
            download(replica.backup().await.unwrap()).await.unwrap();
        }
        replicas::converge(&self.replicas).await;
    }
}

fn files(path: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(path) else { return vec![path.to_owned()] };
    entries.flat_map(|entry| files(&entry.unwrap().path())).collect()
}

async fn check_serves(replica: &Cluster) {
    let store = replica.store();
    assert_eq!(store.get("small").await.unwrap().unwrap().value, "current");
    assert_eq!(store.get("large").await.unwrap().unwrap().value, large("newer"));
    store.put("other", "v").await.unwrap();
}

async fn download(mut parts: backup::Backup) -> Result<Vec<u8>, axon_core::Error> {
    let mut file = Vec::new();
    while let Some(part) = parts.next().await? {
        file.extend(part);
    }
    Ok(file)
}

/// What comes across the damaged old value on the first replica.
#[derive(Debug, Clone, Copy)]
enum Finder {
    Start,
    Read,
    Scrub,
    Backup,
    Snapshot,
    Compaction,
}

async fn find_damaged_history(nodes: &mut DamageCluster, finder: Finder) {
    nodes.flip(0, "values", &large("older"));
    let replica = nodes.replicas[0].clone();

    match finder {
        Finder::Start => {
            nodes.stop(0).await;
            nodes.restart(0).await;
        }
        Finder::Read => {
            let past = replica.store().snapshot_at(nodes.old).await.unwrap();
            past.get("large").await.unwrap_err();
        }
        Finder::Scrub => sleep(SCRUB_INTERVAL).await,
        Finder::Backup => drop(download(replica.backup().await.unwrap()).await.unwrap_err()),
        Finder::Snapshot => {
            nodes.flip(0, "log", "former");
            nodes.add(Promotion::Auto).await;
        }
        Finder::Compaction => {
            // Compaction reads no value, and a restart empties the cache of pages.
            nodes.stop(0).await;
            nodes.flip(0, "state.redb", "former");
            let unverified = nodes.describe(0).configure(|config| config.scrub_bytes_max = 0);
            nodes.replicas[0] = unverified.start().await.unwrap();
            nodes.replicas[0].store().compact(nodes.old.next().next()).await.unwrap();
        }
    }
}

#[test]
#[ignore = "expensive"]
fn a_replica_with_healthy_peers_repairs_itself_whoever_finds_the_damage() {
    use Finder::{Backup, Compaction, Read, Scrub, Snapshot, Start};

    for finder in [Start, Read, Scrub, Backup, Snapshot, Compaction] {
        println!("{finder:?}");
        simulate(1, async {
            let mut nodes = DamageCluster::start(3).await;
            find_damaged_history(&mut nodes, finder).await;
            nodes.until_replaced(0).await;
            nodes.check_whole().await;

            let past = nodes.replicas[0].store().snapshot_at(nodes.old).await;
            if !matches!(finder, Compaction) {
                assert_eq!(
                    past.unwrap().get("large").await.unwrap().unwrap().value,
                    large("older")
                );
            }
        });
    }
}

#[test]
fn a_single_replica_drops_its_damaged_history_and_keeps_its_keys() {
    for finder in [Finder::Start, Finder::Read, Finder::Scrub, Finder::Backup, Finder::Compaction] {
        println!("{finder:?}");
        simulate(1, async {
            let mut nodes = DamageCluster::start(1).await;
            let before = nodes.replicas[0].store().put("last", "v").await.unwrap().revision;
            find_damaged_history(&mut nodes, finder).await;
            sleep(Duration::from_secs(10)).await;

            let last = nodes.replicas[0].store().get("last").await.unwrap().unwrap();
            assert_eq!(last.mod_revision, before);
            nodes.add(Promotion::Auto).await;
            nodes.check_whole().await;
        });
    }
}

#[test]
fn damaged_log_before_the_checkpoint_is_dropped() {
    for (count, restarts) in [(1, true), (3, true), (3, false)] {
        simulate(1, async {
            let mut nodes = DamageCluster::start(count).await;
            nodes.flip(0, "log", "former");
            if restarts {
                nodes.stop(0).await;
                nodes.restart(0).await;
            }

            nodes.add(Promotion::Auto).await;
            nodes.check_whole().await;
            assert_eq!(nodes.id(0), Some(NodeId(1)));
        });
    }
}

#[test]
fn a_replica_that_cannot_start_from_its_files_repairs_itself() {
    for (name, text) in [("state.redb", "current"), ("state.redb", "redb"), ("identity", "node1")] {
        simulate(1, async {
            let mut nodes = DamageCluster::start(3).await;
            nodes.stop(0).await;
            nodes.flip(0, name, text);
            let foreign = nodes.directory(0).join("notes.txt");
            fs::write(&foreign, "").unwrap();

            nodes.restart(0).await;
            nodes.check_whole().await;
            assert!(foreign.exists());
        });
    }
}

#[test]
fn a_damaged_key_is_not_taken_for_an_absent_one() {
    // The flips make the first key smaller, and the second one larger.
    for (key, lists) in [("small", false), ("small", true), ("large", false), ("large", true)] {
        simulate(1, async {
            let mut nodes = DamageCluster::start(3).await;
            nodes.stop(0).await;
            nodes.flip(0, "state.redb", key);
            let unverified = nodes.describe(0).configure(|config| config.scrub_bytes_max = 0);
            nodes.replicas[0] = unverified.start().await.unwrap();

            let store = nodes.replicas[0].store();
            let error = if lists {
                store.prefix(key).page().await.unwrap_err()
            } else {
                store.get(key).await.unwrap_err()
            };
            assert!(error.is_retryable(), "{error}");

            nodes.until_replaced(0).await;
            nodes.check_whole().await;
        });
    }
}

#[test]
fn a_damaged_idempotency_key_is_not_taken_for_an_unused_one() {
    // The flips make the first key smaller, and the second one larger.
    for key in ["some payment", "payment 7"] {
        simulate(1, async {
            let mut nodes = DamageCluster::start(1).await;
            let pay = async |replica: &Cluster| {
                replica.store().with_idempotency_key(key).unwrap().add("paid", 1).await
            };
            pay(&nodes.replicas[0]).await.unwrap();
            nodes.stop(0).await;

            // Only the row with the outcome: a start would notice damage in that of the queue.
            let row_key = [&[0xff, 0, key.len() as u8], key.as_bytes()].concat();
            let path = nodes.directory(0).join("state.redb");
            let mut bytes = fs::read(&path).unwrap();
            while let Some(at) = bytes.windows(row_key.len()).position(|found| found == row_key) {
                bytes[at + 3] ^= 1;
            }
            fs::write(&path, bytes).unwrap();

            let unverified = nodes.describe(0).configure(|config| config.scrub_bytes_max = 0);
            nodes.replicas[0] = unverified.start().await.unwrap();
            let repeated = pay(&nodes.replicas[0]).await;
            assert!(repeated.is_err(), "{repeated:?}");
        });
    }
}

#[test]
fn a_repair_does_not_undo_a_removal() {
    simulate(1, async {
        let mut nodes = DamageCluster::start(3).await;
        nodes.stop(0).await;
        nodes.replicas[1].remove(NodeId(1)).await.unwrap();
        nodes.flip(0, "state.redb", "redb");
        nodes.restart(0).await;

        let refusal = nodes.replicas[0].wait_ready(Duration::from_secs(10)).await.unwrap_err();
        assert!(refusal.to_string().contains("was removed"), "{refusal}");
    });
}

#[test]
#[ignore = "expensive"]
fn a_repair_waits_while_the_quorum_needs_the_replica() {
    simulate(1, async {
        let mut nodes = DamageCluster::start(3).await;
        nodes.stop(2).await;
        find_damaged_history(&mut nodes, Finder::Scrub).await;
        sleep(Duration::from_secs(30)).await;

        check_serves(&nodes.replicas[0]).await;
        assert!(nodes.replicas[1].health().unwrap().finding("state_corrupt").is_some());

        nodes.restart(2).await;
        nodes.until_replaced(0).await;
        nodes.check_whole().await;
    });
}

#[test]
fn a_replica_that_waits_to_rejoin_is_reported_as_corrupt() {
    simulate(1, async {
        let mut nodes = DamageCluster::start(2).await;
        nodes.stop(0).await;
        nodes.flip(0, "state.redb", "current");
        nodes.restart(0).await;
        sleep(Duration::from_secs(30)).await;

        let health = nodes.replicas[1].health().unwrap();
        let finding = health.finding("state_corrupt").unwrap();
        assert!(finding.text.contains("checksum"), "{finding:?}");
    });
}

/// A read replica postpones the repair, as a lack of disk space does.
#[test]
fn compaction_does_not_stop_the_only_voter_while_its_repair_has_to_wait() {
    simulate(1, async {
        let mut nodes = DamageCluster::start(1).await;
        nodes.add(Promotion::Never).await;
        find_damaged_history(&mut nodes, Finder::Compaction).await;
        sleep(Duration::from_secs(30)).await;

        check_serves(&nodes.replicas[0]).await;
        assert!(nodes.replicas[0].health().unwrap().finding("state_corrupt").is_some());
    });
}

#[test]
fn empty_listed_replicas_join_an_expected_cluster_that_they_do_not_list() {
    let mut nodes = simulate(1, async {
        let nodes = DamageCluster::start(3).await;
        for index in 0..3 {
            nodes.stop(index).await;
        }
        nodes
    });

    let survey = Cluster::builder().survey(&[nodes.directory(2)]).unwrap();
    let cluster_id = survey.cluster_id();
    let recovering = survey.recover(cluster_id, false);
    let recovered = tokio::runtime::Runtime::new().unwrap().block_on(recovering).unwrap();

    simulate(1, async {
        nodes.network = MemNetwork::new();
        nodes.replicas[2] = nodes.describe(2).join(["n2"]).start().await.unwrap();
        for index in 0..2 {
            fs::remove_dir_all(nodes.directory(index)).unwrap();
            let listed = nodes.describe(index).members(["n1", "n2"]);
            let listed = listed.expected_cluster_id(recovered.cluster_id);
            nodes.replicas[index] = listed.start().await.unwrap();
        }
        nodes.check_whole().await;
    });
}

#[test]
#[ignore = "expensive"]
fn two_damaged_replicas_repair_themselves_one_after_the_other() {
    simulate(1, async {
        let mut nodes = DamageCluster::start(3).await;
        nodes.flip(1, "values", &large("older"));
        find_damaged_history(&mut nodes, Finder::Scrub).await;

        nodes.until_replaced(0).await;
        nodes.until_replaced(1).await;
        nodes.check_whole().await;
    });
}

#[test]
fn recovery_saves_the_readable_keys_of_the_last_copy() {
    for (name, text, lost, kept) in [
        ("values", large("newer"), "large", "small"),
        ("state.redb", "current".into(), "small", "large"),
    ] {
        let nodes = simulate(1, async {
            let nodes = DamageCluster::start(1).await;
            nodes.stop(0).await;
            nodes.flip(0, name, &text);

            let refusal = nodes.describe(0).start().await.unwrap_err().to_string();
            assert!(refusal.contains("recover") && !refusal.contains("empty"), "{refusal}");
            nodes
        });

        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let survey = Cluster::builder().survey(&[nodes.directory(0)]).unwrap();
            let cluster_id = survey.cluster_id();
            assert_eq!(survey.best().unwrap().damage().unwrap().lost_key_names, [lost]);
            survey.recover(cluster_id, false).await.unwrap();

            let store = Cluster::open(nodes.directory(0)).await.unwrap().store();
            assert_eq!(store.get(lost).await, Ok(None));
            assert!(store.get(kept).await.unwrap().is_some());
        });
    }
}

#[tokio::test]
async fn a_recovery_that_loses_the_only_user_still_requires_authentication() {
    for damaged in ["the hash of a password", "administrator-ada"] {
        let nodes = DamageCluster::start(1).await;
        nodes.stop(0).await;

        // Without peers, users need no secret.
        let alone = Cluster::open(nodes.directory(0)).await.unwrap();
        let password = PasswordChange::Replace(Some("the hash of a password".into()));
        let roles = Some(["all".to_owned()].into());
        for edit in [
            Edit::SetRole { name: "all".into(), permissions: vec![Permission::Admin] },
            Edit::SetUser { name: "administrator-ada".into(), password, roles },
        ] {
            alone.edit_access(edit).await.unwrap();
        }
        alone.shutdown().await.unwrap();
        nodes.flip(0, "state.redb", damaged);

        let survey = Cluster::builder().survey(&[nodes.directory(0)]).unwrap();
        let cluster_id = survey.cluster_id();
        survey.recover(cluster_id, false).await.unwrap();

        let access = Cluster::open(nodes.directory(0)).await.unwrap().access().unwrap();
        assert!(!access.users.contains_key("administrator-ada"));
        assert!(access.is_enforced());
    }
}

#[tokio::test]
async fn recovery_reads_around_wiped_pages_and_keeps_leases_consistent() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Cluster::open(directory.path()).await.unwrap();
    let lease = cluster.store().leases().grant(None, DEADLINE).await.unwrap();
    let put = |number| {
        let value = format!("value {number:03}.").repeat(20);
        Op::put_expiring(format!("key/{number:03}"), value, Expiry::Lease(lease))
    };
    cluster.store().txn().then((0..500).map(put)).commit().await.unwrap();
    cluster.shutdown().await.unwrap();

    let path = directory.path().join("state.redb");
    let mut bytes = fs::read(&path).unwrap();
    for page in bytes.chunks_mut(4096) {
        if page.windows(9).any(|text| text == b"value 150" || text == b"value 350") {
            page.fill(0);
        }
    }
    fs::write(path, bytes).unwrap();

    let survey = Cluster::builder().survey(&[directory.path().into()]).unwrap();
    let lost = survey.best().unwrap().damage().unwrap().lost_keys;
    assert!((2..=40).contains(&lost), "{lost} keys");
    let cluster_id = survey.cluster_id();
    survey.recover(cluster_id, false).await.unwrap();

    let store = Cluster::open(directory.path()).await.unwrap().store();
    assert_eq!(store.leases().revoke(lease).await.unwrap().deleted, 500 - lost);
}

#[test]
fn voters_that_were_all_rolled_back_keep_their_files() {
    let nodes = simulate(1, async {
        let mut nodes = DamageCluster::start(3).await;
        nodes.add(Promotion::Never).await;
        let paths = (0..3).flat_map(|index| files(&nodes.directory(index)));
        let copies: Vec<_> = paths.map(|path| (fs::read(&path).unwrap(), path)).collect();

        for _ in 0..20 {
            check_serves(&nodes.replicas[0]).await;
        }
        sleep(Duration::from_secs(1)).await;
        for index in 0..3 {
            nodes.stop(index).await;
        }
        for (bytes, path) in copies {
            fs::write(path, bytes).unwrap();
        }

        // They learn of the rollback during the first run, and ask to rejoin in the second.
        for _ in 0..2 {
            for index in 0..3 {
                nodes.restart(index).await;
            }
            sleep(Duration::from_secs(20)).await;
            for index in 0..3 {
                nodes.replicas[index].readiness().unwrap_err();
                nodes.stop(index).await;
            }
        }
        nodes
    });

    let survey = Cluster::builder().survey(&[0, 1, 2].map(|index| nodes.directory(index))).unwrap();
    assert!(survey.best().is_some() && !survey.has_majority());
}

#[test]
fn replicas_whose_directories_were_deleted_acknowledge_nothing_and_give_a_backup() {
    simulate(1, async {
        let nodes = DamageCluster::start(3).await;
        let replica = &nodes.replicas[0];
        replica.store().put("not checkpointed", large("fresh")).await.unwrap();
        for index in 0..3 {
            fs::remove_dir_all(nodes.directory(index)).unwrap();
        }

        replica.store().put("refused", "v").await.unwrap_err();
        sleep(Duration::from_secs(30)).await;
        let health = replica.health().unwrap();
        assert!(!health.writable && health.finding("directory_deleted").is_some(), "{health:?}");

        let file = download(replica.local_backup().await.unwrap()).await.unwrap();
        assert_eq!(backup::inspect(&file[..]).unwrap().keys, 3);
    });
}

#[test]
fn a_replica_whose_state_file_was_deleted_acknowledges_nothing_and_gives_a_backup() {
    simulate(1, async {
        let nodes = DamageCluster::start(1).await;
        let replica = &nodes.replicas[0];
        fs::remove_file(nodes.directory(0).join("state.redb")).unwrap();
        sleep(Duration::from_secs(30)).await;

        replica.store().put("refused", "v").await.unwrap_err();
        assert!(replica.health().unwrap().finding("directory_deleted").is_some());
        let file = download(replica.local_backup().await.unwrap()).await.unwrap();
        assert_eq!(backup::inspect(&file[..]).unwrap().keys, 2);
    });
}
