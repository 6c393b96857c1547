//! `axon-launcher recover`: creates a new cluster from the survivor of one that lost its majority permanently.
//!
//! `axon-server recover` changes the replica. This module changes the launcher's files. Each step is durable before the
//! next one, and is idempotent:
//!
//! ```text
//! 1 recovery.json             the lost cluster and the survivor; from here on the launcher refuses to start
//! 2 axon-server recover       creates a new cluster from the survivor, unless that is done
//! 3 before-recovery-N/NAME    the directories of the other nodes, moved there unchanged
//! 4 the survivor's marker     names the new cluster
//! 5 cluster.json              the new cluster with the same nodes; those without a directory will join
//! 6 recovery.json is deleted
//! ```
//!
//! The launcher's lock is held throughout, and the server rejects a directory whose node still runs.

use crate::data_dir::DataDir;
use crate::data_dir::manifest::{Desired, Manifest, NodeName};
use crate::error::{StartError, at};
use axon_core::{ClusterId, NodeId};
use axon_dashboard::files::{if_exists, replace_file, sync_directory};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::ffi::OsString;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

/// A recovery that is in progress.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Plan {
    #[serde(with = "axon_server::wire::cluster_id")]
    lost: ClusterId,
    survivor: NodeName,
    /// The directory for the other nodes, below the data root.
    keep: String,
}

/// Checks that no recovery was interrupted.
pub fn check_finished(data: &DataDir) -> Result<(), StartError> {
    let Some(plan) = read_plan(data)? else { return Ok(()) };
    let (root, lost) = (data.root().display(), plan.lost);
    Err(format!(
        "a recovery was interrupted in {root}; finish it with: axon-launcher recover --data-dir {root} --yes {lost}"
    )
    .into())
}

/// Shows what is left of the cluster in `root`. With the id of the lost cluster as `confirmation`, creates a new
/// cluster from it. Starts nothing.
pub fn run(root: &Path, server: &Path, confirmation: Option<&str>) -> Result<ExitCode, StartError> {
    if !root.join("cluster.json").is_file() {
        let root = root.display();
        return Err(format!("there is no cluster in {root}: choose another --data-dir").into());
    }
    let data = DataDir::open(root)?;
    let manifest = Manifest::load(&data.manifest())?.ok_or("cluster.json is missing")?;
    let plan = read_plan(&data)?;
    let Some(confirmation) = confirmation else {
        show(&data, server, &survivors(&data, &manifest, plan.as_ref())?)?;
        return Ok(ExitCode::SUCCESS);
    };
    let confirmation =
        confirmation.parse::<ClusterId>().map_err(|error| format!("--yes: {error}"))?;
    let plan = match plan {
        Some(plan) => plan,
        None => create_plan(&data, server, &manifest, confirmation)?,
    };
    if plan.lost != confirmation {
        return Err(format!("the lost cluster is {}, not {confirmation}", plan.lost).into());
    }
    let (cluster, id) = create_cluster(&data, server, &plan)?;
    update_files(&data, manifest, &plan, cluster, id)?;
    print(&format!(
        "Done: {} is the first member of the new cluster {cluster}, with the id {id}. The directories of the \
         other nodes are in {}.\nStart axon-launcher as usual: the other nodes join with empty directories.\n",
        plan.survivor,
        data.root().join(&plan.keep).display()
    ))?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the directories of the replicas that are left.
fn survivors(
    data: &DataDir,
    manifest: &Manifest,
    plan: Option<&Plan>,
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

fn show(data: &DataDir, server: &Path, directories: &[PathBuf]) -> Result<(), StartError> {
    let text = run_server(server, directories, &[])?;
    // The next step is another one than without a launcher.
    let (text, _) = text.split_once("\nNothing was changed.").unwrap_or((&text, ""));
    let document = survey(server, directories, &[])?;
    let id = text_field(&document, "cluster_id")?;
    print(text)?;
    if document["majority"] == true && document["unfinished"] != true {
        return Ok(());
    }
    let root = data.root().display();
    print(&format!(
        "\nNothing was changed. To create a new cluster from it:\n\n  axon-launcher recover --data-dir {root} --yes {id}\n"
    ))?;
    Ok(())
}

/// Selects the survivor and saves the plan.
fn create_plan(
    data: &DataDir,
    server: &Path,
    manifest: &Manifest,
    confirmation: ClusterId,
) -> Result<Plan, StartError> {
    if confirmation != manifest.cluster_id {
        return Err(format!(
            "cluster id mismatch: the data directory has {}, not {confirmation}",
            manifest.cluster_id
        )
        .into());
    }
    let document = survey(server, &survivors(data, manifest, None)?, &[])?;
    if document["majority"] == true {
        return Err(
            "a majority of the cluster is intact: start axon-launcher; no data is lost".into()
        );
    }
    let best =
        text_field(&document, "best").map_err(|_| "no usable node directory: restore a backup")?;
    let mut nodes = manifest.nodes.iter();
    let survivor = nodes.find(|node| data.replica(&node.name) == Path::new(best));
    let survivor = survivor.ok_or_else(|| format!("{best} belongs to no node"))?.name.clone();
    let names = (1_u32..).map(|number| format!("before-recovery-{number}"));
    let mut free = names.filter(|name| !data.root().join(name).exists());
    let keep = free.next().expect("the range is unbounded");
    let plan = Plan { lost: confirmation, survivor, keep };
    let bytes = serde_json::to_vec_pretty(&plan).expect("a plan has only string keys");
    let path = plan_path(data);
    replace_file(&path, &bytes).map_err(at(&path))?;
    Ok(plan)
}

/// Creates the new cluster, unless it exists. Returns its id and the survivor's.
fn create_cluster(
    data: &DataDir,
    server: &Path,
    plan: &Plan,
) -> Result<(ClusterId, NodeId), StartError> {
    let directory = [data.replica(&plan.survivor)];
    let mut document = survey(server, &directory, &[])?;
    let lost = plan.lost.to_string();
    let recovered = if text_field(&document, "cluster_id")? == lost {
        // Before the plan was saved, it was checked that there is no majority.
        document = survey(server, &directory, &["--force", "--yes", &lost])?;
        &document["recovered"]
    } else {
        document["replicas"][0]["cluster_id"] = document["cluster_id"].clone();
        &document["replicas"][0]
    };
    let id = recovered["id"].as_u64().ok_or("axon-server recover returned no new id")?;
    Ok((text_field(recovered, "cluster_id")?.parse()?, NodeId(id)))
}

/// Updates the launcher's files to the new cluster.
fn update_files(
    data: &DataDir,
    mut manifest: Manifest,
    plan: &Plan,
    cluster: ClusterId,
    id: NodeId,
) -> Result<(), StartError> {
    for node in manifest.nodes.iter().filter(|node| node.name != plan.survivor) {
        data.set_aside(&node.name, plan.lost, &plan.keep)?;
    }
    data.update_marker(&plan.survivor, plan.lost, cluster)?;
    // Interrupted decommissions are done.
    manifest.nodes.retain(|node| node.name == plan.survivor || node.decommission.is_none());
    for node in &mut manifest.nodes {
        let survives = node.name == plan.survivor;
        node.node_id = survives.then_some(id);
        node.decommission = None;
        if survives {
            node.desired = Desired::Running;
        }
    }
    manifest.cluster_id = cluster;
    manifest.save(&data.manifest())?;
    fs::remove_file(plan_path(data))?;
    Ok(sync_directory(data.root())?)
}

fn plan_path(data: &DataDir) -> PathBuf {
    data.root().join("recovery.json")
}

fn read_plan(data: &DataDir) -> Result<Option<Plan>, StartError> {
    let path = plan_path(data);
    let Some(bytes) = if_exists(fs::read(&path)).map_err(at(&path))? else { return Ok(None) };
    let plan = serde_json::from_slice(&bytes);
    Ok(Some(plan.map_err(|error| format!("{}: {error}", path.display()))?))
}

/// Runs `axon-server recover`, and returns what it found and did.
fn survey(server: &Path, directories: &[PathBuf], confirmation: &[&str]) -> Result<Value, String> {
    let text = run_server(server, directories, &[&["--json"], confirmation].concat())?;
    serde_json::from_str(&text).map_err(|error| format!("axon-server recover: {error}"))
}

fn run_server(server: &Path, directories: &[PathBuf], more: &[&str]) -> Result<String, String> {
    let named = directories.iter().flat_map(|path| [OsString::from("--data-dir"), path.into()]);
    let mut command = Command::new(server);
    let output = command.arg("recover").args(named).args(more).output();
    let output = output.map_err(|error| format!("{}: {error}", server.display()))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() {
        return Ok(text(&output.stdout));
    }
    let error = text(&output.stderr);
    Err(error.strip_prefix("axon-server: ").unwrap_or(&error).to_owned())
}

fn text_field<'a>(document: &'a Value, name: &str) -> Result<&'a str, String> {
    document[name].as_str().ok_or_else(|| format!("axon-server recover returned no {name}"))
}

fn print(text: &str) -> io::Result<()> {
    let mut out = io::stdout();
    out.write_all(text.as_bytes())?;
    out.flush()
}
