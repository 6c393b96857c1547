//! `axon-launcher recover`: creates a new cluster from a survivor of one that has lost its majority
//! permanently.
//!
//! `axon-server recover` changes the replica, and this module changes the launcher's files. Each
//! step is idempotent, and is durable before the next one begins:
//!
//! ```text
//! 1 recovery.json           names the lost cluster and the survivor; the launcher refuses to start
//! 2 axon-server recover     creates a new cluster from the survivor, unless that is done
//! 3 before-recovery-N/NAME  the directories of the other nodes, moved there unchanged
//! 4 the survivor's marker   names the new cluster
//! 5 cluster.json            the new cluster with the same nodes; those without data will join
//! 6 recovery.json is deleted
//! ```
//!
//! The launcher's lock is held throughout, and the server rejects a directory whose node is still
//! running.

use crate::data_dir::LauncherDir;
use crate::data_dir::manifest::{Desired, Manifest, NodeName};
use crate::error::{StartError, at};
use axon_core::serve::Names;
use axon_core::{ClusterId, NodeId};
use axon_dashboard::files::{if_exists, replace_file, sync_directory};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

/// A recovery that is in progress.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RecoveryPlan {
    #[serde(with = "axon_server::wire::cluster_id")]
    lost: ClusterId,
    survivor: NodeName,
    /// The directory for the other nodes, below the data root.
    keep: String,
}

/// The cluster that a recovery has created.
#[derive(Debug, Clone, Copy)]
struct RecoveredCluster {
    id: ClusterId,
    /// The survivor's id in it.
    survivor_id: NodeId,
}

/// Checks that no recovery was interrupted.
pub fn check_finished(data: &LauncherDir) -> Result<(), StartError> {
    let Some(plan) = read_plan(data)? else { return Ok(()) };

    let root = data.root().display();
    let lost = plan.lost;
    let launcher = Names::current().launcher;
    Err(format!(
        "a recovery was interrupted in {root}; finish it with: {launcher} recover --data-dir \
         {root} --yes {lost}"
    )
    .into())
}

/// Shows what is left of the cluster in `root`. With the id of the lost cluster as `confirmation`,
/// creates a new cluster from it instead. Starts no node.
pub fn run(root: &Path, server: &Path, confirmation: Option<&str>) -> Result<ExitCode, StartError> {
    if !root.join("cluster.json").is_file() {
        let root = root.display();
        return Err(format!("there is no cluster in {root}: choose another --data-dir").into());
    }

    let data = LauncherDir::open(root)?;
    let manifest = Manifest::load(&data.manifest())?.ok_or("cluster.json is missing")?;
    let plan = read_plan(&data)?;

    let Some(confirmation) = confirmation else {
        show(&data, server, &survivors(&data, &manifest, plan.as_ref())?)?;
        return Ok(ExitCode::SUCCESS);
    };
    let confirmation =
        confirmation.parse::<ClusterId>().map_err(|error| format!("--yes: {error}"))?;

    // An interrupted recovery continues with its saved plan.
    let plan = match plan {
        Some(plan) => plan,
        None => create_plan(&data, server, &manifest, confirmation)?,
    };
    if plan.lost != confirmation {
        return Err(format!("the lost cluster is {}, not {confirmation}", plan.lost).into());
    }

    let cluster = create_cluster(&data, server, &plan)?;
    update_files(&data, manifest, &plan, cluster)?;

    let launcher = Names::current().launcher;
    print(&format!(
        "Done: {} is the first member of the new cluster {}, with id {}. The directories of the \
         other nodes are in {}.\n\
         Start {launcher} as usual: the other nodes join with empty directories.\n",
        plan.survivor,
        cluster.id,
        cluster.survivor_id,
        data.root().join(&plan.keep).display()
    ))?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the directories of the replicas that are left.
fn survivors(
    data: &LauncherDir,
    manifest: &Manifest,
    plan: Option<&RecoveryPlan>,
) -> Result<Vec<PathBuf>, String> {
    if let Some(plan) = plan {
        return Ok(vec![data.replica(&plan.survivor)]);
    }

    let nodes = manifest.nodes.iter().filter(|node| data.holds_replica(&node.name));
    let survivors: Vec<PathBuf> = nodes.map(|node| data.replica(&node.name)).collect();
    if survivors.is_empty() {
        return Err("all node directories are missing: restore a backup".into());
    }
    Ok(survivors)
}

/// Prints the server's findings about `directories`, and how to recover if that is needed.
fn show(data: &LauncherDir, server: &Path, directories: &[PathBuf]) -> Result<(), StartError> {
    // The server's text ends with its own command for the next step, which does not apply here.
    let text = run_server(server, directories, &[])?;
    let (findings, _) = text.split_once("\nNothing was changed.").unwrap_or((&text, ""));

    let report = run_server_json(server, directories, &[])?;
    let id = text_field(&report, "cluster_id")?;
    print(findings)?;

    // `majority`: the directories hold a quorum. `unfinished`: a recovery of one was interrupted.
    let is_intact = report["majority"] == true && report["unfinished"] != true;
    if is_intact {
        return Ok(());
    }

    let root = data.root().display();
    let launcher = Names::current().launcher;
    print(&format!(
        "\nNothing was changed. To create a new cluster from it:\n\n  \
         {launcher} recover --data-dir {root} --yes {id}\n"
    ))?;
    Ok(())
}

/// Step 1: selects the survivor and saves the plan.
fn create_plan(
    data: &LauncherDir,
    server: &Path,
    manifest: &Manifest,
    confirmation: ClusterId,
) -> Result<RecoveryPlan, StartError> {
    if confirmation != manifest.cluster_id {
        return Err(format!(
            "cluster id mismatch: the data directory has {}, not {confirmation}",
            manifest.cluster_id
        )
        .into());
    }

    let report = run_server_json(server, &survivors(data, manifest, None)?, &[])?;
    if report["majority"] == true {
        return Err(
            "a majority of the cluster is intact: start the launcher; no data is lost".into()
        );
    }

    let best =
        text_field(&report, "best").map_err(|_| "no usable node directory: restore a backup")?;
    let survivor = manifest.nodes.iter().find(|node| data.replica(&node.name) == Path::new(best));
    let survivor = survivor.ok_or_else(|| format!("{best} does not belong to any node"))?;

    let mut names = (1_u32..).map(|number| format!("before-recovery-{number}"));
    let keep = names.find(|name| !data.root().join(name).exists()).expect("the range is unbounded");

    let plan = RecoveryPlan { lost: confirmation, survivor: survivor.name.clone(), keep };
    let bytes = serde_json::to_vec_pretty(&plan).expect("a plan has only string keys");
    let path = plan_path(data);
    replace_file(&path, &bytes).map_err(at(&path))?;
    Ok(plan)
}

/// Step 2: creates the new cluster, unless an interrupted recovery has already done so.
fn create_cluster(
    data: &LauncherDir,
    server: &Path,
    plan: &RecoveryPlan,
) -> Result<RecoveredCluster, StartError> {
    let directory = [data.replica(&plan.survivor)];
    let lost = plan.lost.to_string();

    // If the survivor is no longer in the lost cluster, it is already in the new one.
    let report = run_server_json(server, &directory, &[])?;
    if text_field(&report, "cluster_id")? != lost {
        return RecoveredCluster::parse(&report, &report["replicas"][0]);
    }

    // `--force` is safe: `create_plan` has checked all directories, and found no majority.
    let report = run_server_json(server, &directory, &["--force", "--yes", &lost])?;
    RecoveredCluster::parse(&report["recovered"], &report["recovered"])
}

impl RecoveredCluster {
    /// Reads the ids from the objects in the server's output that describe the `cluster` and the
    /// `survivor`.
    fn parse(cluster: &Value, survivor: &Value) -> Result<Self, StartError> {
        let node_id =
            survivor["id"].as_u64().ok_or("axon-server recover did not return a new id")?;
        let id = text_field(cluster, "cluster_id")?.parse()?;
        Ok(Self { id, survivor_id: NodeId(node_id) })
    }
}

/// Steps 3 to 6: updates the launcher's files to the new cluster.
fn update_files(
    data: &LauncherDir,
    mut manifest: Manifest,
    plan: &RecoveryPlan,
    cluster: RecoveredCluster,
) -> Result<(), StartError> {
    for node in manifest.nodes.iter().filter(|node| node.name != plan.survivor) {
        data.set_aside(&node.name, plan.lost, &plan.keep)?;
    }
    data.update_marker(&plan.survivor, plan.lost, cluster.id)?;

    // No other node is a member of the new cluster. So one that was being decommissioned needs no
    // removal any more, and is just dropped.
    manifest.nodes.retain(|node| node.name == plan.survivor || node.decommission.is_none());
    for node in &mut manifest.nodes {
        node.decommission = None;
        if node.name == plan.survivor {
            node.node_id = Some(cluster.survivor_id);
            node.desired = Desired::Running;
        } else {
            node.node_id = None;
        }
    }
    manifest.cluster_id = cluster.id;
    manifest.save(&data.manifest())?;

    fs::remove_file(plan_path(data))?;
    Ok(sync_directory(data.root())?)
}

fn plan_path(data: &LauncherDir) -> PathBuf {
    data.root().join("recovery.json")
}

fn read_plan(data: &LauncherDir) -> Result<Option<RecoveryPlan>, StartError> {
    let path = plan_path(data);
    let Some(bytes) = if_exists(fs::read(&path)).map_err(at(&path))? else { return Ok(None) };
    let plan = serde_json::from_slice(&bytes);
    Ok(Some(plan.map_err(|error| format!("{}: {error}", path.display()))?))
}

/// Runs `axon-server recover --json`, and returns its report of what it found and did.
fn run_server_json(
    server: &Path,
    directories: &[PathBuf],
    flags: &[&str],
) -> Result<Value, String> {
    let text = run_server(server, directories, &[&["--json"], flags].concat())?;
    serde_json::from_str(&text).map_err(|error| format!("axon-server recover: {error}"))
}

/// Runs `axon-server recover` on `directories`, and returns its output or its error message.
fn run_server(server: &Path, directories: &[PathBuf], flags: &[&str]) -> Result<String, String> {
    let mut command = Command::new(server);
    command.arg("recover");
    for directory in directories {
        command.arg("--data-dir").arg(directory);
    }
    command.args(flags);
    let output = command.output().map_err(|error| format!("{}: {error}", server.display()))?;

    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() {
        return Ok(text(&output.stdout));
    }
    let error = text(&output.stderr);
    let prefix = format!("{}: ", Names::current().server);
    Err(error.strip_prefix(&prefix).unwrap_or(&error).to_owned())
}

fn text_field<'a>(object: &'a Value, name: &str) -> Result<&'a str, String> {
    object[name].as_str().ok_or_else(|| format!("axon-server recover did not return {name}"))
}

fn print(text: &str) -> io::Result<()> {
    let mut out = io::stdout();
    out.write_all(text.as_bytes())?;
    out.flush()
}
