//! What the nodes did in the last second, from their counters. Pure.
//!
//! A rate is the difference of two samples over the time between them. A gap is `None`, never 0: the first sample of a
//! node, or a node that does not respond.

use crate::report::Replica;
use crate::wire::{NodeTick, Tick};
use axon_core::wire::counters::Latencies;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The state of a replica at one moment.
#[derive(Debug, Clone)]
pub(crate) struct Sample {
    pub(crate) at: Instant,
    /// How long it took to respond.
    pub(crate) round_trip: Duration,
    pub(crate) replica: Arc<Replica>,
}

/// The samples of the members that respond, by name.
pub(crate) type Samples = BTreeMap<String, Sample>;

/// What the nodes did between two samples.
#[derive(Debug, Clone, Default)]
pub(crate) struct Work {
    /// The rates and resources; its percentiles are left out.
    pub(crate) tick: Tick,
    pub(crate) reads: Latencies,
    pub(crate) writes: Latencies,
}

/// Returns what the nodes did since the `last` samples; `t` is the time of the new ones.
pub(crate) fn work(t: u64, last: &Samples, samples: &Samples) -> Work {
    let mut work = Work { tick: Tick { t, ..Tick::default() }, ..Work::default() };
    let tick = &mut work.tick;
    for (name, Sample { at, replica, .. }) in samples {
        let log_bytes = Some(replica.counters.log_bytes);
        let node =
            tick.nodes.push_mut(NodeTick { id: name.clone(), log_bytes, ..NodeTick::default() });
        let Some(last) = last.get(name).filter(|last| last.at < *at) else { continue };
        let (before, seconds) = (&last.replica, (*at - last.at).as_secs_f64());
        let used = replica.cpu_ms.zip(before.cpu_ms).filter(|_| replica.boot == before.boot);
        node.cpu =
            used.map(|(now, then)| to_thousandths(now.saturating_sub(then) as f64 / 1e3 / seconds));
        let reads = replica.counters.reads.since(&before.counters.reads);
        let writes = replica.counters.writes.since(&before.counters.writes);
        let errors = replica.counters.errors.since(&before.counters.errors);
        for (sum, requests) in
            [(&mut tick.reads, &reads), (&mut tick.writes, &writes), (&mut tick.errors, &errors)]
        {
            *sum =
                Some(to_thousandths(sum.unwrap_or_default() + requests.count() as f64 / seconds));
        }
        work.reads.add(&reads);
        work.writes.add(&writes);
        // That of the node that commits most; one that has restarted only learns what was committed before.
        let commits = replica.status.committed_index.0.checked_sub(before.status.committed_index.0);
        if let Some(commits) = commits.filter(|_| replica.ready && before.ready) {
            let rate = to_thousandths(commits as f64 / seconds);
            tick.commits = Some(rate.max(tick.commits.unwrap_or_default()));
        }
    }
    work
}

/// Rounds: the stream carries 15 minutes of ticks.
pub(crate) fn to_thousandths(number: f64) -> f64 {
    (number * 1e3).round() / 1e3
}

#[cfg(test)]
mod tests {
    use super::*;
    use axon_core::wire::counters::{Counters, UNBOUNDED};

    /// The nodes with these reads, writes and errors, all of which took 1 to 2.5 ms. They have used as many milliseconds of
    /// CPU time as they have written, and committed a tenth as many entries.
    fn samples(at: Instant, boot: u64, nodes: &[[u64; 3]]) -> Samples {
        let sample = |counts: &[u64; 3]| {
            let [reads, writes, errors] = counts
                .map(|count| Latencies([(1_000, 0), (2_500, count), (UNBOUNDED, count)].into()));
            let counters = Counters { reads, writes, errors, log_bytes: 8 };
            let cpu_ms = Some(counts[1]);

            let mut replica = Replica { boot, ready: true, cpu_ms, counters, ..Replica::default() };
            replica.status.committed_index = (counts[1] / 10).into();
            Sample { at, round_trip: Duration::ZERO, replica: replica.into() }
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
        let Work { tick, reads, writes } = work(1, &first, &second);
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
