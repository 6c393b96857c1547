//! The supervised nodes by name.

use super::node::Node;
use super::view::View;
use crate::error::ControlError;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

/// The supervised nodes. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Nodes(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    nodes: RwLock<BTreeMap<String, Node>>,
    closing: AtomicBool,
}

impl Nodes {
    /// Returns all nodes, sorted by name.
    pub fn all(&self) -> Vec<Node> {
        let nodes = self.0.nodes.read().unwrap_or_else(PoisonError::into_inner);
        nodes.values().cloned().collect()
    }

    /// Returns the state of each node by its name.
    pub fn views(&self) -> BTreeMap<String, View> {
        self.all().iter().map(|node| (node.name().to_string(), node.view())).collect()
    }

    /// Finds a node.
    ///
    /// # Errors
    /// [`ControlError::UnknownNode`].
    pub fn find(&self, name: &str) -> Result<Node, ControlError> {
        let nodes = self.0.nodes.read().unwrap_or_else(PoisonError::into_inner);
        nodes.get(name).cloned().ok_or_else(|| ControlError::UnknownNode(name.to_owned()))
    }

    /// Adds a node.
    pub fn insert(&self, node: Node) {
        let mut nodes = self.0.nodes.write().unwrap_or_else(PoisonError::into_inner);
        nodes.insert(node.name().to_string(), node);
    }

    /// Removes a node. Its task ends with the last handle.
    pub fn remove(&self, name: &str) {
        self.0.nodes.write().unwrap_or_else(PoisonError::into_inner).remove(name);
    }

    /// Notes that the launcher is stopping its nodes.
    pub fn close(&self) {
        self.0.closing.store(true, Ordering::SeqCst);
    }

    /// Checks that the launcher is not stopping its nodes.
    ///
    /// # Errors
    /// [`ControlError::Unavailable`].
    pub fn check_open(&self) -> Result<(), ControlError> {
        if self.0.closing.load(Ordering::SeqCst) {
            return Err(ControlError::Unavailable("the launcher is stopping".to_owned()));
        }
        Ok(())
    }
}
