//! Data directories of earlier versions.

use axon_core::{Cluster, Revision};
use std::process::Command;

/// Written with vocabulary 6: one command in each entry, and all superseded versions in `history`. Revision N stored N
/// under `even` or `odd`. The state has 20 revisions, and the log 10 more.
const VOCABULARY_6: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/data-6.tar.gz");

#[tokio::test]
async fn a_directory_of_vocabulary_6_keeps_its_history_and_continues_it() {
    let dir = tempfile::tempdir().unwrap();
    let unpacked = Command::new("tar").args(["-xzf", VOCABULARY_6, "-C"]).arg(dir.path()).status();
    assert!(unpacked.unwrap().success());
    let key = |revision: u64| if revision.is_multiple_of(2) { "even" } else { "odd" };
    for known in [30, 60] {
        let cluster = Cluster::open(dir.path()).await.unwrap();
        let store = cluster.store();
        for revision in known + 1..=known + 30 {
            store.put(key(revision), revision.to_string()).await.unwrap();
        }
        for revision in 1..=known + 30 {
            let snapshot = store.snapshot_at(Revision(revision)).await.unwrap();
            assert_eq!(snapshot.get(key(revision)).unwrap().unwrap().value, revision.to_string());
        }
        assert_eq!(cluster.members().unwrap()[0].member.vocabulary, axon_core::VOCABULARY);
        cluster.shutdown().await.unwrap();
    }
}
