//! The saved manifest and the only way to change it.

use super::manifest::{Desired, Manifest, NodeName, NodeSpec};
use crate::error::ControlError;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::{Mutex, watch};

/// The manifest as it was last saved. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ManifestStore {
    path: PathBuf,
    saved: Arc<watch::Sender<Manifest>>,
    /// Serializes edits, without blocking readers while the file is written.
    editing: Arc<Mutex<()>>,
}

impl ManifestStore {
    /// Holds `manifest`, which is saved at `path`.
    pub fn new(path: PathBuf, manifest: Manifest) -> Self {
        Self { path, saved: Arc::new(watch::channel(manifest).0), editing: Arc::default() }
    }

    pub fn get(&self) -> Manifest {
        self.saved.borrow().clone()
    }

    /// Changes the manifest and saves it before the change is visible.
    ///
    /// # Errors
    /// The error of `change`, or that the manifest cannot be saved; then nothing has changed.
    pub async fn edit<T>(
        &self,
        change: impl FnOnce(&mut Manifest) -> Result<T, ControlError>,
    ) -> Result<T, ControlError> {
        let _editing = self.editing.lock().await;
        let before = self.get();
        let mut manifest = before.clone();
        let result = change(&mut manifest)?;

        if manifest != before {
            let path = self.path.clone();
            let saving =
                tokio::task::spawn_blocking(move || manifest.save(&path).map(|()| manifest));
            self.saved.send_replace(saving.await??);
        }
        Ok(result)
    }

    /// Like [`edit`](Self::edit), for a change that cannot fail.
    pub async fn update(&self, change: impl FnOnce(&mut Manifest)) -> Result<(), ControlError> {
        self.edit(|manifest| {
            change(manifest);
            Ok(())
        })
        .await
    }

    /// Like [`update`](Self::update), for the entry of a node.
    ///
    /// # Errors
    /// If there is no such node, or the manifest cannot be saved.
    pub async fn update_node(
        &self,
        name: &NodeName,
        change: impl FnOnce(&mut NodeSpec),
    ) -> Result<(), ControlError> {
        let unknown = || ControlError::UnknownNode(name.to_string());
        self.edit(|manifest| manifest.node_mut(name).map(change).ok_or_else(unknown)).await
    }

    /// Saves whether a node should run. The caller holds the node's request lock.
    ///
    /// # Errors
    /// If there is no such node, or it is being decommissioned.
    pub async fn set_desired(&self, name: &NodeName, desired: Desired) -> Result<(), ControlError> {
        if self.get().node(name).is_some_and(|node| node.decommission.is_some()) {
            return Err(ControlError::Rejected(format!("{name} is being deleted")));
        }
        self.update_node(name, |node| node.desired = desired).await
    }
}
