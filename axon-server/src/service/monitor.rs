//! Opens the dashboard's monitor for a node, and gives it the reports of the members.

use super::members::Question;
use super::{Node, Options};
use axon_core::status::EventKind;
use axon_core::{Cluster, Error};
use axon_dashboard::report::{Report, ReportQuery};
use axon_dashboard::{Monitor, ReportSource};
use futures_util::future::BoxFuture;
use std::sync::{Arc, Weak};

/// Opens the monitor of `node`, unless the dashboard is disabled.
pub(super) fn open(cluster: &Cluster, options: &Options, node: Weak<Node>) -> Option<Arc<Monitor>> {
    if !options.dashboard {
        return None;
    }

    let config = cluster.config();
    let directory = match &config.data_dir {
        Some(data_dir) if !config.in_memory => Some(data_dir.join("dashboard")),
        _ => None,
    };

    let events = Monitor::open_events(directory.as_deref());
    let members = MemberSource { name: config.name.clone(), node };
    Some(Arc::new(Monitor::new(members, events, directory)))
}

/// The members, as the node `name` reaches them.
struct MemberSource {
    name: String,
    /// Weak, because the node owns the monitor.
    node: Weak<Node>,
}

impl ReportSource for MemberSource {
    fn name(&self) -> Option<&str> {
        Some(&self.name)
    }

    fn report_event(&self, kind: EventKind, text: &str) -> bool {
        self.node.upgrade().is_some_and(|node| node.cluster.record_event(kind, text).is_ok())
    }

    fn unready_reason(&self) -> Option<String> {
        match self.node.upgrade()?.cluster.readiness().err()? {
            Error::NotReady { reason, .. } => Some(reason),
            _ => None,
        }
    }

    fn ask<'a>(&'a self, name: &'a str, query: ReportQuery) -> BoxFuture<'a, Option<Report>> {
        Box::pin(async move {
            let node = self.node.upgrade()?;
            let report = node.ask_member(Some(name), Question::Report(query.into())).await.ok()?;
            serde_json::from_slice(&report).ok()
        })
    }
}
