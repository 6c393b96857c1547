//! What the nodes did in the last second, from their counters. Pure.
//!
//! A rate is the difference of two samples, divided by the time between them. An unknown rate is
//! `None`, never 0: a node may not respond, or have only one sample so far.

use crate::report::ReplicaReport;
use crate::wire::{NodeTick, Tick};
use axon_core::wire::counters::{Latencies, WriteTimes};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The state of a replica at one moment.
#[derive(Debug, Clone)]
pub(crate) struct MetricsSample {
    pub(crate) at: Instant,
    /// How long it took to respond.
    pub(crate) round_trip: Duration,
    pub(crate) replica: Arc<ReplicaReport>,
}

/// The samples of the members that respond, by name.
pub(crate) type Samples = BTreeMap<String, MetricsSample>;

/// What the nodes did between two samples.
#[derive(Debug, Clone, Default)]
pub(crate) struct Work {
    /// The rates and resources. The history fills in the percentiles.
    pub(crate) tick: Tick,
    pub(crate) reads: Latencies,
    pub(crate) writes: Latencies,
    pub(crate) write_times: WriteTimes,
}

/// Returns what the nodes did since the `last` samples; `t` is the time of the new ones.
pub(crate) fn work(t: u64, last: &Samples, samples: &Samples) -> Work {
    let mut work = Work { tick: Tick { t, ..Tick::default() }, ..Work::default() };

    for (name, sample) in samples {
        let mut node = NodeTick {
            id: name.clone(),
            log_bytes: Some(sample.replica.counters.log_bytes),
            ..NodeTick::default()
        };

        if let Some(earlier) = last.get(name)
            && earlier.at < sample.at
        {
            let seconds = (sample.at - earlier.at).as_secs_f64();
            node.cpu = cpu_usage(&earlier.replica, &sample.replica, seconds);
            work.add_requests(&earlier.replica, &sample.replica, seconds);
            work.add_commits(&earlier.replica, &sample.replica, seconds);
        }
        work.tick.nodes.push(node);
    }

    work.set_write_averages();
    work
}

impl Work {
    /// Adds the requests that a node has served between two samples that are `seconds` apart.
    fn add_requests(&mut self, before: &ReplicaReport, after: &ReplicaReport, seconds: f64) {
        // `since` detects a restart between the samples, and then counts from zero.
        let reads = after.counters.reads.since(&before.counters.reads);
        let writes = after.counters.writes.since(&before.counters.writes);
        let errors = after.counters.errors.since(&before.counters.errors);

        let add_rate = |total: &mut Option<f64>, requests: &Latencies| {
            let rate = requests.count() as f64 / seconds;
            *total = Some(to_thousandths(total.unwrap_or_default() + rate));
        };
        add_rate(&mut self.tick.reads, &reads);
        add_rate(&mut self.tick.writes, &writes);
        add_rate(&mut self.tick.errors, &errors);

        self.reads.add(&reads);
        self.writes.add(&writes);

        if after.boot == before.boot {
            self.write_times.merge(after.counters.write_times.since(before.counters.write_times));
        }
    }

    /// Fills in where the average write has spent its time, if there was any write.
    pub(crate) fn set_write_averages(&mut self) {
        let times = self.write_times;
        if times.writes == 0 {
            return;
        }

        let average = |micros| Some(to_thousandths(micros as f64 / 1e3 / times.writes as f64));
        self.tick.write_queue_ms = average(times.queue_micros);
        self.tick.write_disk_ms = average(times.disk_micros);
        self.tick.write_quorum_ms = average(times.quorum_micros);
        self.tick.write_apply_ms = average(times.apply_micros);
    }

    /// Raises the commit rate to that of a node. All nodes commit the same entries, so the highest
    /// rate counts, not the sum.
    fn add_commits(&mut self, before: &ReplicaReport, after: &ReplicaReport, seconds: f64) {
        // A node that has restarted first learns what was committed earlier. That jump of its
        // commit index would look like a burst of commits.
        if !before.ready || !after.ready {
            return;
        }

        let first = before.status.committed_index.0;
        let Some(commits) = after.status.committed_index.0.checked_sub(first) else { return };

        let rate = to_thousandths(commits as f64 / seconds);
        self.tick.commits = Some(rate.max(self.tick.commits.unwrap_or_default()));
    }
}

/// Returns the fraction of a core that a node has used between two samples; `None` if it has
/// restarted in between.
fn cpu_usage(before: &ReplicaReport, after: &ReplicaReport, seconds: f64) -> Option<f64> {
    if after.boot != before.boot {
        return None;
    }
    let used_ms = after.cpu_ms?.saturating_sub(before.cpu_ms?);
    Some(to_thousandths(used_ms as f64 / 1e3 / seconds))
}

/// Rounds to three decimals. That keeps the JSON short: a snapshot has 15 minutes of ticks.
pub(crate) fn to_thousandths(number: f64) -> f64 {
    (number * 1e3).round() / 1e3
}

#[cfg(test)]
mod tests {
    use super::*;
    use axon_core::wire::counters::{Counters, UNBOUNDED};

    /// The nodes with these reads, writes and errors, all of which took 1 to 2.5 ms. They have used
    /// as many milliseconds of CPU time as they have written, and committed a tenth as many
    /// entries.
    fn samples(at: Instant, boot: u64, nodes: &[[u64; 3]]) -> Samples {
        let sample = |counts: &[u64; 3]| {
            let [reads, writes, errors] = counts
                .map(|count| Latencies([(1_000, 0), (2_500, count), (UNBOUNDED, count)].into()));
            let write_times = WriteTimes {
                writes: counts[1],
                disk_micros: 1_500 * counts[1],
                ..WriteTimes::default()
            };
            let counters = Counters { reads, writes, errors, log_bytes: 8, write_times };
            let cpu_ms = Some(counts[1]);

            let mut replica =
                ReplicaReport { boot, ready: true, cpu_ms, counters, ..ReplicaReport::default() };
            replica.status.committed_index = (counts[1] / 10).into();
            MetricsSample { at, round_trip: Duration::ZERO, replica: replica.into() }
        };
        (1..).map(|number| format!("node{number}")).zip(nodes.iter().map(sample)).collect()
    }

    fn rates(tick: &Tick) -> [Option<f64>; 4] {
        [tick.reads, tick.writes, tick.errors, tick.commits]
    }

    #[test]
    fn rates_are_differences_over_time_and_the_first_sample_is_a_gap() {
        let begun = Instant::now();
        let first = samples(begun, 1, &[[10, 100, 0], [0, 100, 0]]);
        let tick = work(0, &Samples::new(), &first).tick;
        assert_eq!((rates(&tick), tick.nodes[0].log_bytes), ([None; 4], Some(8)));

        let second = samples(begun + Duration::from_secs(2), 1, &[[16, 300, 1], [2, 200, 0]]);
        let Work { tick, reads, writes, .. } = work(1, &first, &second);
        assert_eq!((tick.write_disk_ms, tick.write_queue_ms), (Some(1.5), Some(0.0)));
        assert_eq!(rates(&tick), [4.0, 150.0, 0.5, 10.0].map(Some));
        assert_eq!(
            (reads.count(), writes.quantile(0.5), tick.nodes[0].cpu),
            (8, Some(1.75), Some(0.1))
        );
        assert_eq!(rates(&work(2, &second, &Samples::new()).tick), [None; 4], "none responds");
    }

    #[test]
    fn counters_of_a_restarted_node_count_from_0() {
        let begun = Instant::now();
        let restarted = samples(begun + Duration::from_secs(1), 2, &[[7, 3, 0]]);
        let tick = work(1, &samples(begun, 1, &[[500; 3]]), &restarted).tick;
        assert_eq!(
            (rates(&tick), tick.nodes[0].cpu),
            ([Some(7.0), Some(3.0), Some(0.0), None], None)
        );
    }
}
