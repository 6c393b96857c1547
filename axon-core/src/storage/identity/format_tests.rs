//! Pins the files that a healthy replica doesn't have, and that the release fixtures therefore
//! lack. Every later version must read these bytes, so never change them.

#![allow(clippy::unwrap_used, reason = "tests")]

use super::quarantine::{Cause, Quarantine, Resolution};
use super::{DataDir, FileSwap};
use crate::types::{ClusterId, NodeId, Revision};
use std::collections::BTreeSet;
use std::fs;

const JOINING: &[u8] = b"AXONJOIN\x0c\0\0\0\x01\x0b\x81\xe8\xe2\x73";
const CLUSTERS: &[u8] = b"AXONCLUS\x0c\0\0\0\x01\x01\x09host:9001\xf1\x84\xe4\xf5";
const RECOVERY: &[u8] =
    b"AXONRECO\x0c\0\0\0\x01\x06\x07\x03\x02n3\x09\x04\x03old\x01\x03log\x01\xa5\x05\x91\x55";
const REJOIN: &[u8] =
    b"AXONQUAR\x0c\0\0\0\x01\x07\x03\x01\x03why\0\x01\x09host:9001\x01\x37\x9f\x14\xad";
const MANUAL: &[u8] = b"AXONQUAR\x0c\0\0\0\x01\x07\x03\0\x03why\x01\x76\xc3\x9e\xce";
const DROP_HISTORY: &[u8] = b"AXONQUAR\x0c\0\0\0\x01\x07\x03\0\x03why\x02\x82\x30\xce\xdd";

#[test]
fn reads_the_files_of_version_0_1_0() {
    let dir = tempfile::tempdir().unwrap();
    let data = DataDir::lock(dir.path()).unwrap();
    for (name, bytes) in [("joining", JOINING), ("clusters", CLUSTERS), ("recovery", RECOVERY)] {
        fs::write(dir.path().join(name), bytes).unwrap();
    }

    assert_eq!(data.nonce_or_store(0).unwrap(), 11);
    assert_eq!(data.other_clusters().unwrap(), BTreeSet::from(["host:9001".to_owned()]));
    let swap = FileSwap {
        lost: ClusterId(6),
        cluster_id: ClusterId(7),
        node_id: NodeId(3),
        name: "n3".into(),
        revision: Revision(9),
        keys: 4,
        keep: "old".into(),
        engine_files: vec!["log".into()],
        old_files_moved: true,
    };
    assert_eq!(data.swap().unwrap(), Some(swap));

    let rejoin = Resolution::Rejoin { addresses: vec!["host:9001".into()], cleared: true };
    for (bytes, cause, resolution) in [
        (REJOIN, Cause::Forgotten, rejoin),
        (MANUAL, Cause::Damaged, Resolution::Manual),
        (DROP_HISTORY, Cause::Damaged, Resolution::DropHistory),
    ] {
        fs::write(dir.path().join("quarantine"), bytes).unwrap();
        let expected = Quarantine {
            cluster_id: ClusterId(7),
            node_id: NodeId(3),
            cause,
            reason: "why".into(),
            resolution,
        };
        assert_eq!(data.quarantine().unwrap(), Some(expected));
    }
}
