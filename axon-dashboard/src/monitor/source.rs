//! What a monitor needs from the program that runs it: a node or the launcher.

use crate::report::{Report, ReportQuery};
use crate::wire::{Node, Operation};
use axon_core::status::EventKind;
use futures_util::future::BoxFuture;

/// How a [`Monitor`](super::Monitor) reaches the cluster.
pub trait ReportSource: Send + Sync {
    /// Returns the name of the member that the monitor runs on; `None` in the launcher.
    fn name(&self) -> Option<&str>;

    /// Requests the report of the member `name`, which
    /// [`Monitor::report`](super::Monitor::report) returns there.
    ///
    /// Returns `None` if no report arrives within about a second.
    fn ask<'a>(&'a self, name: &'a str, query: ReportQuery) -> BoxFuture<'a, Option<Report>>;

    /// Adds an event to the list of the member that the monitor runs on, which all monitors read.
    /// Returns false if there is no such member.
    fn report_event(&self, _kind: EventKind, _text: &str) -> bool {
        false
    }

    /// Returns the id of the cluster, if that is known without a report.
    fn cluster_id(&self) -> Option<String> {
        None
    }

    /// Returns why the member that the monitor runs on is not ready, if it is not.
    fn unready_reason(&self) -> Option<String> {
        None
    }

    /// Returns the nodes that the launcher runs, with what it knows of their processes.
    fn processes(&self) -> Vec<Node> {
        Vec::new()
    }

    /// Returns the launcher's operations, newest first.
    fn operations(&self) -> Vec<Operation> {
        Vec::new()
    }

    /// Returns whether the launcher is stopping all nodes, so that a lost quorum is expected.
    fn is_stopping(&self) -> bool {
        false
    }
}
