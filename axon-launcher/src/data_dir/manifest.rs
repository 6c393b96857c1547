//! The manifest `cluster.json`: the cluster in a data directory, its nodes, and whether they should
//! run.
//!
//! The manifest owns the names, the ports, the desired state and the cluster id. Node ids and the
//! membership belong to the cluster. The ids are only copied here so that a node that is down can
//! be removed.
//!
//! * [`Manifest::save`] replaces the file atomically and durably.
//! * `formed` changes from false to true once, so a cluster is never created twice.
//! * Names and ports are unique. A manifest that contradicts itself is rejected, not repaired.
//! * A manifest of a newer format is rejected: saving it would drop unknown fields.

use crate::error::{FileError, at};
use axon_core::settings::Settings;
use axon_core::{ClusterId, NodeId};
use axon_dashboard::files::{if_exists, replace_file};
use rand::RngExt;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::fs;
use std::path::Path;
use std::str::FromStr;

/// The format that this launcher writes.
pub const FORMAT: u64 = 1;

/// The distance between the ports of two nodes.
const PORT_STRIDE: u16 = 10;

/// The maximum number of nodes.
pub const NODES_MAX: usize = 32;

/// The name of a node: `[a-z0-9][a-z0-9-]{0,31}`, safe as a file name and in a URL.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct NodeName(String);

impl NodeName {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for NodeName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
        let is_valid = (1..=32).contains(&text.len())
            && !text.starts_with('-')
            && text.bytes().all(is_allowed);

        if !is_valid {
            let error = "invalid node name: expected 1 to 32 lowercase letters, digits and \
                         hyphens, starting with a letter or digit";
            return Err(error.to_owned());
        }
        Ok(Self(text.to_owned()))
    }
}

impl TryFrom<String> for NodeName {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Returns a new cluster id.
pub fn random_cluster_id() -> ClusterId {
    ClusterId(rand::rng().random())
}

/// Whether a node should run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Desired {
    /// The node is restarted whenever it exits.
    Running,
    /// The node stays stopped, also across restarts of the launcher.
    Stopped,
}

/// The removal intent of a node. The steps after each state are idempotent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Decommission {
    /// It is being removed from the membership. If the cluster rejects that, the intent is cleared.
    Removing,
    /// It is no member and has no process. Its directory is deleted next, then this entry.
    Removed,
}

/// The desired state of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeSpec {
    pub name: NodeName,
    pub api_port: u16,
    pub peer_port: u16,
    /// The id that the cluster gave it, as it last reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_id: Option<NodeId>,
    /// Whether it stays a learner until it is promoted on request.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub learner: bool,
    pub desired: Desired,
    /// The progress of its decommissioning, if that is in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub decommission: Option<Decommission>,
}

/// A rolling restart that is in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RollingRestart {
    pub actor: String,
}

/// The desired state of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    /// The format of this file, [`FORMAT`].
    #[serde(rename = "manifest_format")]
    pub format: u64,
    /// The cluster. The id is chosen before anything else is created.
    #[serde(with = "axon_server::wire::cluster_id")]
    pub cluster_id: ClusterId,
    /// Whether the first node is known to hold the cluster. `axon-server init` runs only before
    /// that.
    pub formed: bool,
    /// The API port of the first slot.
    pub base_port: u16,
    /// The rolling restart that is in progress. If set at startup, it was interrupted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rolling_restart: Option<RollingRestart>,
    /// The nodes, in the order they were added. The first one creates the cluster.
    pub nodes: Vec<NodeSpec>,
}

impl Manifest {
    /// Describes a new cluster of `count` nodes that does not exist yet.
    pub fn new(base_port: u16, count: u8) -> Result<Self, String> {
        let mut manifest = Self {
            format: FORMAT,
            cluster_id: random_cluster_id(),
            formed: false,
            base_port,
            rolling_restart: None,
            nodes: Vec::new(),
        };

        for number in 1..=count {
            let name = NodeName(format!("node{number}"));
            let port = manifest
                .free_slot(|_| true)
                .ok_or_else(|| format!("base port {base_port} is too high for {count} nodes"))?;
            manifest.nodes.push(NodeSpec::new(name, port));
        }
        Ok(manifest)
    }

    /// Returns the number of voters with which all nodes vote, except those added as learners.
    pub fn voters(&self) -> usize {
        // With a higher setting, the second of two nodes would remain a standby.
        match self.nodes.iter().filter(|node| !node.learner).count() {
            2 => 2,
            count => count.max(Settings::VOTERS_DEFAULT),
        }
    }

    pub fn node(&self, name: &NodeName) -> Option<&NodeSpec> {
        self.nodes.iter().find(|node| node.name == *name)
    }

    pub fn node_mut(&mut self, name: &NodeName) -> Option<&mut NodeSpec> {
        self.nodes.iter_mut().find(|node| node.name == *name)
    }

    /// Returns the API port of the first slot that no node has and that `usable` accepts.
    ///
    /// A slot is an API port and the peer port after it. Slots are [`PORT_STRIDE`] apart.
    pub fn free_slot(&self, usable: impl Fn(u16) -> bool) -> Option<u16> {
        // The range excludes the highest port, which has no peer port after it.
        let slots = (self.base_port..u16::MAX).step_by(PORT_STRIDE.into());
        let is_assigned = |port| self.nodes.iter().any(|node| node.api_port == port);

        // The search covers more slots than there can be nodes, because some may be unusable.
        slots.take(NODES_MAX * 2).find(|port| !is_assigned(*port) && usable(*port))
    }

    /// Reads the manifest at `path`; `None` when there is none.
    pub fn load(path: &Path) -> Result<Option<Self>, FileError> {
        let Some(bytes) = if_exists(fs::read(path)).map_err(at(path))? else { return Ok(None) };
        Self::parse(path, &bytes).map(Some)
    }

    /// Parses the content of the file at `path`.
    fn parse(path: &Path, bytes: &[u8]) -> Result<Self, FileError> {
        let malformed = |reason: String| FileError::Malformed { path: path.to_path_buf(), reason };
        let value: serde_json::Value =
            serde_json::from_slice(bytes).map_err(|error| malformed(error.to_string()))?;

        // Builds before format 1 named the field `format`.
        if value.get("format").is_some() {
            return Err(FileError::EarlierBuild { path: path.to_path_buf() });
        }

        // Check the format first: the rest of a newer manifest may have any structure.
        if let Some(found) = value["manifest_format"].as_u64().filter(|found| *found > FORMAT) {
            return Err(FileError::Newer { path: path.to_path_buf(), found, supported: FORMAT });
        }

        let manifest: Self =
            serde_json::from_value(value).map_err(|error| malformed(error.to_string()))?;
        manifest.check().map_err(malformed)?;
        Ok(manifest)
    }

    /// Saves the manifest at `path`, durably and atomically.
    pub fn save(&self, path: &Path) -> Result<(), FileError> {
        let bytes = serde_json::to_vec_pretty(self).expect("a manifest has only string keys");
        replace_file(path, &bytes).map_err(at(path))
    }

    /// Checks that there are nodes, and that their names and ports are unique.
    fn check(&self) -> Result<(), String> {
        if self.nodes.is_empty() {
            return Err("the node list is empty".to_owned());
        }
        let mut names = BTreeSet::new();
        let mut ports = BTreeSet::new();

        for node in &self.nodes {
            if !names.insert(&node.name) {
                return Err(format!("duplicate node name {}", node.name));
            }
            for port in [node.api_port, node.peer_port] {
                if port == 0 || !ports.insert(port) {
                    return Err(format!("{} has an invalid or duplicate port {port}", node.name));
                }
            }
        }
        Ok(())
    }
}

impl NodeSpec {
    /// Describes a new node that should run.
    pub fn new(name: NodeName, api_port: u16) -> Self {
        Self {
            name,
            api_port,
            peer_port: api_port + 1,
            node_id: None,
            learner: false,
            desired: Desired::Running,
            decommission: None,
        }
    }

    /// Returns whether the node should run, and is not being decommissioned.
    pub fn should_run(&self) -> bool {
        self.desired == Desired::Running && self.decommission.is_none()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use proptest::prelude::*;
    use std::os::unix::fs::PermissionsExt;
    use std::path::PathBuf;

    fn path() -> (tempfile::TempDir, PathBuf) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("cluster.json");
        (directory, path)
    }

    #[test]
    fn a_saved_manifest_is_loaded_unchanged_and_is_private() {
        let (_directory, path) = path();
        assert_eq!(Manifest::load(&path).unwrap(), None);
        let mut manifest = Manifest::new(9000, 3).unwrap();
        manifest.nodes[1].decommission = Some(Decommission::Removing);
        manifest.nodes[2].desired = Desired::Stopped;
        manifest.nodes[2].node_id = Some(NodeId(7));
        manifest.save(&path).unwrap();
        assert_eq!(Manifest::load(&path).unwrap(), Some(manifest.clone()));
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        manifest.formed = true;
        manifest.save(&path).unwrap();
        assert_eq!(Manifest::load(&path).unwrap(), Some(manifest));
    }

    #[test]
    fn nodes_get_ports_a_stride_apart_and_an_added_node_the_first_free_slot() {
        let mut manifest = Manifest::new(9000, 3).unwrap();
        let ports: Vec<_> = manifest.nodes.iter().map(|n| (n.api_port, n.peer_port)).collect();
        assert_eq!(ports, [(9000, 9001), (9010, 9011), (9020, 9021)]);
        assert_eq!(manifest.free_slot(|_| true), Some(9030));
        assert_eq!(manifest.free_slot(|port| port != 9030), Some(9040));
        manifest.nodes.remove(1);
        assert_eq!(manifest.free_slot(|_| true), Some(9010));
        assert!(Manifest::new(65_000, 32).is_ok());
        assert!(Manifest::new(65_530, 2).is_err());
    }

    #[test]
    fn a_truncated_manifest_is_rejected_at_any_length() {
        let (_directory, path) = path();
        Manifest::new(9000, 2).unwrap().save(&path).unwrap();
        let whole = std::fs::read(&path).unwrap();
        for length in 0..whole.len() {
            std::fs::write(&path, &whole[..length]).unwrap();
            let error = Manifest::load(&path).unwrap_err();
            assert!(matches!(error, FileError::Malformed { .. }), "cut at {length}: {error}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn any_file_is_a_manifest_or_malformed(
            bytes in prop::collection::vec(any::<u8>(), 0..200),
            at in any::<prop::sample::Index>(),
            length in 0..20_usize,
        ) {
            let path = Path::new("cluster.json");
            prop_assert!(Manifest::parse(path, &bytes).is_err(), "random bytes are no manifest");
            let mut damaged = serde_json::to_vec(&Manifest::new(9000, 2).unwrap()).unwrap();
            let from = at.index(damaged.len());
            let to = (from + length).min(damaged.len());
            damaged.splice(from..to, bytes);
            // It may still be valid.
            if let Ok(manifest) = Manifest::parse(path, &damaged) {
                prop_assert_eq!(manifest.check(), Ok(()));
            }
        }

        #[test]
        fn any_text_is_a_name_or_rejected(text in any::<String>()) {
            if let Ok(name) = text.parse::<NodeName>() {
                prop_assert!(name.as_str() == text && !text.contains(['/', '.', '\0']));
                prop_assert!((1..=32).contains(&text.len()));
            }
        }
    }

    #[test]
    fn a_newer_manifest_is_rejected_whatever_else_it_holds() {
        let (_directory, path) = path();
        std::fs::write(&path, r#"{"manifest_format":2,"shards":[]}"#).unwrap();
        let error = Manifest::load(&path).unwrap_err();
        assert!(matches!(error, FileError::Newer { found: 2, .. }), "{error}");
    }

    #[test]
    fn a_manifest_that_contradicts_itself_is_rejected() {
        let (_directory, path) = path();
        let good = Manifest::new(9000, 2).unwrap();
        let change = |change: &dyn Fn(&mut serde_json::Value)| {
            let mut value = serde_json::to_value(&good).unwrap();
            change(&mut value);
            std::fs::write(&path, value.to_string()).unwrap();
            Manifest::load(&path)
        };

        assert!(change(&|_| {}).is_ok());
        let bad: [&dyn Fn(&mut serde_json::Value); 7] = [
            &|v| v["nodes"][1]["name"] = "node1".into(),
            &|v| v["nodes"][1]["name"] = "../node1".into(),
            &|v| v["nodes"][1]["api_port"] = 9001.into(),
            &|v| v["nodes"] = serde_json::json!([]),
            &|v| v["cluster_id"] = "short".into(),
            &|v| v["manifest_format"] = "1".into(),
            &|v| v["unheard_of"] = true.into(),
        ];
        for bad in bad {
            assert!(matches!(change(bad), Err(FileError::Malformed { .. })));
        }
    }

    #[test]
    fn names_are_safe_as_file_names() {
        for good in ["a", "node1", "0", "a-b-", &"x".repeat(32)] {
            assert!(good.parse::<NodeName>().is_ok(), "{good}");
        }
        for bad in ["", "-a", "A", "a_b", "a.b", "..", "a/b", "a b", "é", "a\0", &"x".repeat(33)] {
            assert!(bad.parse::<NodeName>().is_err(), "{bad:?}");
        }
    }
}
