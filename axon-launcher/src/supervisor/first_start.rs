//! Creates the cluster, exactly once, also when the first start is interrupted.
//!
//! ```text
//!   step                                       if killed after it, the next start ...
//! 1 lock the data directory                    starts again: there is nothing
//! 2 save the manifest: new id, formed=false    continues with 3 under that id
//!   create the cluster's secret                keeps it, or creates it
//! 3 create the first node's directory, marker  finds it, continues with 4
//! 4 `axon-server init --cluster-id ID`         runs it again, which fails: see below
//! 5 save the manifest: formed=true             continues with 6; never runs `init` again
//! 6 `run` the first node, then the others      adopts those that run, starts the others
//! ```
//!
//! When `init` fails, the replica may have been created by a start that was killed before step 5,
//! or it may belong to another cluster. To find out, the first node runs alone, without `--join`,
//! so that it can neither create nor join a cluster. If it reports our cluster id and its name, the
//! cluster exists. Otherwise the launcher says so and changes nothing.
//!
//! Steps 2 and 5 are durable before the next one begins. So node directories without a manifest
//! mean that the manifest was lost. That is an error, and so is a formed cluster without any node
//! directory: a new cluster under the old names would hide the loss of the data.

use super::Supervisor;
use super::process::{ExitReason, run_to_end};
use super::view::NodeView;
use crate::data_dir::LauncherDir;
use crate::data_dir::manifest::{Desired, Manifest};
use crate::error::StartError;
use std::time::Duration;

/// How long `axon-server init` may take.
const INIT_TIMEOUT: Duration = Duration::from_secs(30);

/// How long the other nodes wait for the first node to be the leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval between warnings that the first node has not reported its cluster id.
const WARN_EVERY: Duration = Duration::from_mins(1);

/// What is known about the cluster after [`init`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Formation {
    /// The cluster exists, and the manifest says so.
    Formed,
    /// The first node has a process or a replica, whose cluster is not known yet.
    Unconfirmed,
}

/// Steps 3 to 5: runs `axon-server init` for the first node.
pub async fn init(supervisor: &Supervisor) -> Result<Formation, StartError> {
    let manifest = supervisor.manifest.get();
    let first = manifest.nodes[0].name.clone();

    // An earlier launcher may have left a process in this directory.
    if supervisor.nodes.find(first.as_str()).is_ok_and(|node| node.view().pid.is_some()) {
        return Ok(Formation::Unconfirmed);
    }

    supervisor.data.prepare(&first, manifest.cluster_id)?;
    let mut launch = supervisor.init_launch(&first);
    launch.option("--cluster-id", manifest.cluster_id.to_string());
    let (exit, stderr) = run_to_end(&launch, INIT_TIMEOUT)
        .await
        .map_err(|error| format!("axon-server init: {error}; the next start retries"))?;

    if exit == ExitReason::Code(0) {
        supervisor.manifest.update(|manifest| manifest.formed = true).await?;
        return Ok(Formation::Formed);
    }
    if supervisor.data.holds_replica(&first) {
        tracing::warn!(
            node = %first,
            %stderr,
            "axon-server init {exit}; checking the existing replica's cluster id"
        );
        return Ok(Formation::Unconfirmed);
    }

    let error = format!("{first} could not create the cluster; the next start retries");
    Err(format!("{error}. axon-server {exit}: {stderr}").into())
}

/// Step 6: starts the first node, and then the others.
pub async fn start_nodes(supervisor: Supervisor, formation: Formation) {
    let first = supervisor.manifest.get().nodes[0].clone();
    let Ok(node) = supervisor.nodes.find(first.name.as_str()) else { return };
    if first.desired == Desired::Running {
        node.start().await;
    }

    match formation {
        Formation::Formed => {
            // Join requests to a cluster without a leader would fail, and be repeated only after a
            // pause. So waiting is faster, but not required.
            node.until(LEADER_TIMEOUT, |view| view.observed.ready()).await;
        }
        Formation::Unconfirmed => {
            // A probe only yields a status if the name and the cluster id are the expected ones.
            let is_confirmed = |view: &NodeView| view.observed.status().is_some();
            while !node.until(WARN_EVERY, is_confirmed).await {
                tracing::warn!(node = %first.name, "still waiting for the node to report its cluster id");
            }

            if let Err(error) = supervisor.manifest.update(|manifest| manifest.formed = true).await
            {
                tracing::error!(%error, "cannot mark the cluster as formed; the next start will check again");
                return;
            }
        }
    }

    supervisor.start_desired().await;
}

/// Step 2: loads the manifest, or saves a new one if the data directory is empty.
pub fn load_or_create(
    data: &LauncherDir,
    base_port: u16,
    nodes: u8,
) -> Result<Manifest, StartError> {
    let root = data.root().display();
    let path = data.manifest();
    let directories = data.found_nodes()?;

    let Some(manifest) = Manifest::load(&path)? else {
        if !directories.is_empty() {
            return Err(format!(
                "{root} has node directories ({}) but no cluster.json. Nothing was changed. \
                 Restore cluster.json from a backup, or choose another --data-dir for a new cluster",
                directories.join(", ")
            )
            .into());
        }

        let new = Manifest::new(base_port, nodes)?;
        new.save(&path)?;
        tracing::info!(cluster = %new.cluster_id, "creating a cluster of {nodes} nodes in {root}");
        return Ok(new);
    };

    if manifest.formed && directories.is_empty() {
        return Err(format!(
            "{root} describes cluster {}, but all node directories are missing. Nothing was \
             changed. Restore the directories in nodes/, or choose another --data-dir for a new \
             cluster",
            manifest.cluster_id
        )
        .into());
    }

    if manifest.nodes.len() != usize::from(nodes) || manifest.base_port != base_port {
        tracing::info!(
            "resuming a cluster of {} nodes with base port {}; --nodes and --base-port apply only \
             to the first start",
            manifest.nodes.len(),
            manifest.base_port
        );
    }

    let is_known = |name: &String| manifest.nodes.iter().any(|node| node.name.as_str() == name);
    for unknown in directories.iter().filter(|name| !is_known(name)) {
        tracing::warn!("ignoring nodes/{unknown}: no such node in this cluster");
    }
    Ok(manifest)
}
