//! Checks that the new build restores the archive and a backup to what the cluster contained.

use super::{access_flags, archive_flags};
use crate::TestRun;
use crate::archive::until_archived;
use crate::limits::text;
use axon_testkit::ensure;
use axon_testkit::harness::cluster::Cluster;
use axon_testkit::harness::http::{Call, HttpPool};
use axon_testkit::harness::{Check, WAIT_MAX, command, v1};
use hyper::Method;
use rustix::process::Signal;
use serde_json::Value;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// The contents of a cluster at a revision that is both archived and backed up.
pub struct SavedState {
    revision: u64,
    items: Vec<Value>,
    backup: PathBuf,
}

impl SavedState {
    /// Saves the state of an idle cluster, and writes its backup to the file `backup`.
    pub async fn take(cluster: &Cluster, backup: PathBuf) -> Check<Self> {
        let http = &cluster.http;
        let node = cluster.nodes[0].address();

        // Changes to users and quotas have no revision, so create one that follows all of them.
        let revision = v1::revision(&http.write(node, &v1::put("saved", "")).await?)?;
        until_archived(cluster).await?;

        std::fs::write(&backup, http.get(node, "/v1/backup").await?.body).map_err(text)?;
        Ok(Self { revision, items: read_items(http, node).await?, backup })
    }

    /// Restores this state from the archive in `home`, and again from the backup. The new build
    /// restores, and `server` then runs on the restored directory.
    pub async fn check_restores(
        &self,
        run: &TestRun,
        server: &Path,
        home: &Path,
        http: &HttpPool,
    ) -> Check {
        let mut archive = archive_flags(home).to_vec();
        archive.extend([format!("--at={}", self.revision), "--users=then".to_owned()]);
        let backup = vec![format!("--from={}", self.backup.display()), "--users=then".into()];

        for source in [archive, backup] {
            let (_root, mut nodes) = run.nodes(1)?;
            let node = &mut nodes[0];
            let directory = format!("--data-dir={}", node.directory.display());
            let mut args = vec!["restore", "--name", node.name.as_str(), directory.as_str()];
            args.extend(source.iter().map(String::as_str));
            command(&run.server.to_string_lossy(), &args)?;

            node.args = access_flags(home).iter().map(Into::into).collect();
            server.clone_into(&mut node.binary);
            node.start(&[])?;
            http.until_ready(node.address()).await?;
            let restored = read_items(http, node.address()).await?;
            node.end(Signal::TERM).await?;

            self.compare(&restored).map_err(|error| format!("restoring {source:?}: {error}"))?;
        }
        Ok(())
    }

    fn compare(&self, restored: &[Value]) -> Check {
        let count = self.items.len();
        ensure!(restored.len() == count, "there are {} items, not {count}", restored.len());

        // A newer build may add fields to a response, so only the saved fields are compared.
        for (saved, found) in self.items.iter().zip(restored) {
            for (field, value) in saved.as_object().ok_or("an item is not an object")? {
                ensure!(found[field] == *value, "`{field}` differs in {:.200}", saved.to_string());
            }
        }
        Ok(())
    }
}

/// Returns every key with its metadata, followed by the users, roles and quotas.
async fn read_items(http: &HttpPool, node: SocketAddr) -> Check<Vec<Value>> {
    let list = Call::new(Method::GET, "/v1/kv?prefix=").header("accept", "application/x-ndjson");
    let keys = http.send(node, list.wait_max(WAIT_MAX)).await?;
    ensure!(keys.is_success(), "listing the keys: {}", keys.brief());

    let mut items: Vec<Value> = Vec::new();
    for line in keys.text().lines() {
        items.push(serde_json::from_str(line).map_err(text)?);
    }
    for kind in ["users", "roles", "quotas"] {
        let body = http.get_json(node, &format!("/v1/{kind}")).await?;
        let listed = body[kind].as_array().ok_or_else(|| format!("no {kind} in {body}"))?;
        items.extend_from_slice(listed);
    }
    Ok(items)
}
