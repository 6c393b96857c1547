//! Polls the members, and turns their reports into metrics.

use super::{Monitor, now};
use crate::events::reported::collect;
use crate::metrics::work::{Samples, work};
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::sleep;

/// Milliseconds between polls while the stream has subscribers, and while it has none.
const POLL_EVERY: u64 = 250;
const POLL_EVERY_UNWATCHED: u64 = 1_000;

impl Monitor {
    /// Polls the members, and adds a tick to the metrics once a second.
    pub(super) async fn poll(&self) -> Infallible {
        let mut ticked_samples = Samples::new();
        let mut ticked_second = 0;

        loop {
            let second = now() / 1_000;
            let mut names = self.names_to_poll();
            let is_resting = self.is_resting(&self.memory.lock());
            if is_resting {
                names.retain(|name| Some(name.as_str()) == self.source.name());
                ticked_samples.clear();
            }

            self.refresh_nodes(names).await;
            if second != ticked_second && !is_resting {
                ticked_second = second;
                ticked_samples = self.add_tick(&ticked_samples);
            }
            self.update();

            // Wake up just after a multiple of the interval, so that each second has a tick.
            let interval = if self.is_watched() { POLL_EVERY } else { POLL_EVERY_UNWATCHED };
            sleep(Duration::from_millis(interval + 1 - now() % interval)).await;
        }
    }

    /// Asks all members for their reports, concurrently. Cancel safe.
    pub async fn refresh(&self) {
        self.refresh_nodes(self.names_to_poll()).await;
    }

    /// Asks the nodes `names` for their reports, and forgets the reports of all others.
    async fn refresh_nodes(&self, names: BTreeSet<String>) {
        self.memory.lock().samples.retain(|name, _| names.contains(name));
        let lists = join_all(names.into_iter().map(|name| self.exchange(name))).await;

        // The lock ensures that concurrent refreshes record an event only once.
        let _memory = self.memory.lock();
        collect(&self.events, lists.into_iter().flatten().collect());
    }

    /// Returns the names of the launcher's nodes, this node and all members. Forgets the exchanges
    /// with any other node.
    fn names_to_poll(&self) -> BTreeSet<String> {
        let processes = self.source.processes();
        let mut names: BTreeSet<String> = processes.into_iter().map(|node| node.id).collect();
        names.extend(self.source.name().map(str::to_owned));

        let mut memory = self.memory.lock();
        names.extend(memory.most_recent.members.iter().map(|(_, member)| member.name.clone()));

        memory.exchanged.retain(|name, _| names.contains(name));
        names
    }

    /// Adds the work since the `last` samples to the metrics, and returns the current ones.
    fn add_tick(&self, last: &Samples) -> Samples {
        let mut memory = self.memory.lock();
        let nodes = memory.assess(&*self.source).nodes;

        let mut work = work(now(), last, &memory.samples);
        for tick in &mut work.tick.nodes {
            let Some(node) = nodes.iter().find(|node| node.id == tick.id) else { continue };
            tick.lag = node.lag;
            tick.disk = node.disk;
            tick.rss = node.rss;
            tick.sync_p99_ms = node.sync_p99_ms;
            tick.probe_rtt_ms = node.probe_rtt_ms;
        }
        memory.last_ticks.clone_from(&work.tick.nodes);

        // A tick covers a second, so the rate of errors is also their number.
        let failed_requests = work.tick.errors.unwrap_or_default().round() as u64;
        self.incidents.lock().count_failures(failed_requests);

        let tick = self.metrics.lock().add(work);
        self.ring.send_tick(&tick);
        memory.samples.clone()
    }
}
