//! Both sides of an exchange between two monitors: the query, and the report in response.
//!
//! Each side also sends its incidents and alert settings if the other side lacks them.

use super::Monitor;
use super::last_known::Exchanged;
use crate::events::reported::MemberEvents;
use crate::metrics::work::MetricsSample;
use crate::report::{self, Report, ReportQuery};
use axon_core::wire::counters::Counters;
use std::sync::Arc;
use tokio::time::Instant;

impl Monitor {
    /// Asks the member `name` for its report, and stores it. Returns the member's new events, or
    /// `None` if it does not respond.
    pub(super) async fn exchange(&self, name: String) -> Option<MemberEvents> {
        let (query, our_revision) = self.query_for(&name);
        let asked = Instant::now();
        let report = self.source.ask(&name, query).await;

        let mut memory = self.memory.lock();
        let Some(report) = report else {
            memory.samples.remove(&name);
            return None;
        };

        let mut incidents = self.incidents.lock();
        if let Some(shared) = report.shared {
            incidents.merge(shared);
        }
        incidents.availability.merge(report.availability);
        drop(incidents);

        let exchanged = Exchanged { ours: our_revision, theirs: report.revision };
        memory.exchanged.insert(name.clone(), exchanged);

        let boot = report.replica.boot;
        let replica = Arc::new(report.replica);
        let sample = MetricsSample { at: Instant::now(), round_trip: asked.elapsed(), replica };
        memory.samples.insert(name.clone(), sample);

        Some(MemberEvents { name, boot, events: report.events })
    }

    /// Returns the next query for the member `name`, and the revision of this monitor's incidents
    /// and alert settings. The query contains those only if the member lacks that revision.
    fn query_for(&self, name: &str) -> (ReportQuery, u64) {
        let previous = self.memory.lock().exchanged.get(name).copied();

        let incidents = self.incidents.lock();
        let our_revision = incidents.revision();
        let is_sent = previous.is_some_and(|previous| previous.ours == our_revision);
        let shared = if is_sent { None } else { Some(incidents.for_others()) };
        drop(incidents);

        let query = ReportQuery {
            position: self.events.position(name),
            revision: previous.map(|previous| previous.theirs),
            shared,
        };
        (query, our_revision)
    }

    /// Responds to the `query` of a monitor with the report of the replica `cluster`. `counters`
    /// are the request counters of its server.
    ///
    /// # Errors
    /// If the replica is joining, or has stopped.
    pub fn report(
        &self,
        cluster: &axon_core::Cluster,
        counters: Counters,
        query: ReportQuery,
    ) -> Result<Report, axon_core::Error> {
        let (replica, events) = report::read(cluster, counters, query.position)?;
        let mut incidents = self.incidents.lock();

        // A sender whose state has changed gets ours again, even if it has this revision. It may
        // have just opened an incident that was ongoing here before. It ignored our record of that
        // then, and would not learn that the alert was already sent.
        let is_known = query.shared.is_none() && query.revision == Some(incidents.revision());
        if let Some(shared) = query.shared {
            incidents.merge(shared);
        }
        let shared = if is_known { None } else { Some(incidents.for_others()) };

        let availability = incidents.availability.clone();
        Ok(Report { replica, events, revision: incidents.revision(), shared, availability })
    }
}
