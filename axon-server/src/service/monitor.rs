//! The dashboard's monitor of a node.

use super::members::Question;
use super::{Node, Options};
use axon_core::Cluster;
use axon_dashboard::report::{Query, Report};
use axon_dashboard::{Monitor, Source};
use futures_util::future::BoxFuture;
use std::sync::{Arc, Weak};

/// Opens the monitor of `node`, unless the dashboard is disabled.
pub(super) fn open(cluster: &Cluster, options: &Options, node: Weak<Node>) -> Option<Arc<Monitor>> {
    let config = cluster.config();
    let directory =
        config.data_dir.as_ref().filter(|_| !config.in_memory).map(|path| path.join("dashboard"));
    options.dashboard.then(|| {
        let events = Monitor::open_events(directory.as_deref());
        Arc::new(Monitor::new(Members { name: config.name.clone(), node }, events, directory))
    })
}

/// The members, as the node `name` reaches them.
struct Members {
    name: String,
    node: Weak<Node>,
}

impl Source for Members {
    fn name(&self) -> Option<&str> {
        Some(&self.name)
    }

    fn ask<'a>(&'a self, name: &'a str, query: Query) -> BoxFuture<'a, Option<Report>> {
        Box::pin(async move {
            let report = self.node.upgrade()?.ask(Some(name), Question::Report(query.into())).await;
            serde_json::from_slice(&report.ok()?).ok()
        })
    }
}
