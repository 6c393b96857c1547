//! What each node did in the last second, from its counters. Pure, except [`size`].
//!
//! A rate is the difference of two samples over the time between them. A gap is `None`, never 0: the first sample of a
//! node, or a node that does not respond.

use crate::supervisor::resources;
use crate::wire::Tick;
use axon_server::wire::counters::{Counters, Latencies};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Instant;

/// The counters of a node at one moment.
#[derive(Debug, Clone)]
pub struct Sample {
    pub at: Instant,
    pub pid: Option<u32>,
    /// Its metrics, if it responded.
    pub counters: Option<Counters>,
    /// The resources that its process has used, if known.
    pub used: Option<resources::Usage>,
}

/// What the nodes did between two samples.
#[derive(Debug, Clone, Default)]
pub struct Work {
    /// The rates and resources; its percentiles are left out.
    pub tick: Tick,
    pub reads: Latencies,
    pub writes: Latencies,
}

/// Returns what the nodes did since the `last` samples; `t` is the time of the new ones.
pub fn work(t: u64, last: &BTreeMap<String, Sample>, samples: &BTreeMap<String, Sample>) -> Work {
    let mut work = Work { tick: Tick { t, ..Tick::default() }, ..Work::default() };
    let tick = &mut work.tick;
    for (name, sample) in samples {
        let last = last.get(name);
        let node = tick.nodes.entry(name.clone()).or_default();
        node.rss = sample.used.map(|used| used.rss);
        node.cpu = last.and_then(|last| share(last, sample));
        let Some(counters) = &sample.counters else { continue };
        node.log_bytes = Some(counters.log_bytes);
        let Some(last) = last else { continue };
        let Some(before) = &last.counters else { continue };
        let reads = counters.reads.since(&before.reads);
        let writes = counters.writes.since(&before.writes);
        let errors = counters.errors.since(&before.errors);
        let seconds = (sample.at - last.at).as_secs_f64().max(0.001);
        for (sum, requests) in
            [(&mut tick.reads, &reads), (&mut tick.writes, &writes), (&mut tick.errors, &errors)]
        {
            *sum = Some(sum.unwrap_or_default() + requests.count() as f64 / seconds);
        }
        work.reads.add(&reads);
        work.writes.add(&writes);
    }
    for sum in [&mut tick.reads, &mut tick.writes, &mut tick.errors] {
        *sum = sum.map(to_thousandths);
    }
    work
}

/// Rounds: the stream carries 15 minutes of ticks.
pub fn to_thousandths(number: f64) -> f64 {
    (number * 1e3).round() / 1e3
}

/// Returns the CPU usage, as a fraction of one core, between two samples of the same process.
fn share(last: &Sample, now: &Sample) -> Option<f64> {
    if last.pid != now.pid {
        return None;
    }
    let used = now.used?.cpu.checked_sub(last.used?.cpu)?;
    let elapsed = now.at.checked_duration_since(last.at).filter(|time| !time.is_zero())?;
    Some(to_thousandths(used.as_secs_f64() / elapsed.as_secs_f64()))
}

/// Returns the size of everything below `directory`; `None` when it does not exist. May block.
pub fn size(directory: &Path) -> Option<u64> {
    use std::os::unix::fs::MetadataExt;
    let mut bytes = 0;
    let mut pending = vec![std::fs::read_dir(directory).ok()?];
    while let Some(entries) = pending.pop() {
        for entry in entries.flatten() {
            // A file that is deleted meanwhile counts as empty. Links are not followed.
            let Ok(found) = entry.metadata() else { continue };
            if found.is_dir() {
                pending.extend(std::fs::read_dir(entry.path()));
            } else {
                bytes += found.blocks() * 512;
            }
        }
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use axon_server::wire::counters::UNBOUNDED;
    use std::time::Duration;

    /// The last samples.
    #[derive(Default)]
    struct Collector(BTreeMap<String, Sample>);

    impl Collector {
        fn collect(&mut self, t: u64, samples: BTreeMap<String, Sample>) -> Tick {
            self.work(t, samples).tick
        }

        fn work(&mut self, t: u64, samples: BTreeMap<String, Sample>) -> Work {
            let work = work(t, &self.0, &samples);
            self.0 = samples;
            work
        }
    }

    /// All requests took 1 to 2.5 ms.
    fn counters(reads: u64, writes: u64, errors: u64) -> Counters {
        let [reads, writes, errors] = [reads, writes, errors]
            .map(|count| Latencies([(1_000, 0), (2_500, count), (UNBOUNDED, count)].into()));
        Counters { reads, writes, errors, log_bytes: 8_388_608 }
    }

    fn sample(at: Instant, counters: Option<&Counters>) -> Sample {
        Sample { at, pid: Some(1), counters: counters.cloned(), used: None }
    }

    fn samples(sample: Sample) -> BTreeMap<String, Sample> {
        BTreeMap::from([("node1".to_owned(), sample)])
    }

    #[test]
    fn rates_are_differences_over_time_and_the_first_sample_is_a_gap() {
        let (begun, second) = (Instant::now(), Duration::from_secs(1));
        let mut collector = Collector::default();
        let tick = collector.collect(0, samples(sample(begun, Some(&counters(10, 100, 0)))));
        assert_eq!((tick.reads, tick.writes), (None, None));
        assert_eq!(tick.nodes["node1"].log_bytes, Some(8_388_608));
        let work =
            collector.work(1, samples(sample(begun + second * 2, Some(&counters(16, 300, 1)))));
        let tick = &work.tick;
        assert_eq!((tick.reads, tick.writes, tick.errors), (Some(3.0), Some(100.0), Some(0.5)));
        assert_eq!((work.reads.count(), work.writes.count()), (6, 200));
        assert_eq!(work.writes.quantile(0.5), Some(1.75));
        let tick = collector.collect(2, samples(sample(begun + second * 3, None)));
        assert_eq!((tick.reads, tick.nodes["node1"].log_bytes), (None, None), "it did not answer");
    }

    #[test]
    fn counters_of_a_restarted_node_count_from_0() {
        let (begun, second) = (Instant::now(), Duration::from_secs(1));
        let mut collector = Collector::default();
        collector.collect(0, samples(sample(begun, Some(&counters(500, 500, 500)))));
        let tick = collector.collect(1, samples(sample(begun + second, Some(&counters(7, 3, 0)))));
        assert_eq!((tick.reads, tick.writes, tick.errors), (Some(7.0), Some(3.0), Some(0.0)));
    }

    #[test]
    fn nodes_are_summed_and_a_removed_one_is_forgotten() {
        let (begun, second) = (Instant::now(), Duration::from_secs(1));
        let both = |at, one: &Counters, other: &Counters| {
            let mut both = samples(sample(at, Some(one)));
            both.insert("node2".to_owned(), sample(at, Some(other)));
            both
        };
        let mut collector = Collector::default();
        collector.collect(0, both(begun, &counters(0, 0, 0), &counters(0, 0, 0)));
        let tick =
            collector.collect(1, both(begun + second, &counters(2, 4, 0), &counters(3, 4, 1)));
        assert_eq!((tick.reads, tick.writes, tick.errors), (Some(5.0), Some(8.0), Some(1.0)));
        let tick = collector.collect(2, samples(sample(begun + second * 2, None)));
        assert_eq!(tick.nodes.len(), 1);
    }

    #[test]
    fn processor_time_is_a_share_of_one_process_only() {
        let begun = Instant::now();
        let at = |millis: u64, pid| Sample {
            at: begun + Duration::from_millis(millis),
            pid: Some(pid),
            counters: None,
            used: Some(resources::Usage { cpu: Duration::from_millis(millis / 4), rss: 9 }),
        };
        assert_eq!(share(&at(0, 1), &at(2_000, 1)), Some(0.25));
        assert_eq!(share(&at(0, 1), &at(2_000, 2)), None, "another process");
    }

    #[test]
    fn the_size_of_a_directory_is_that_of_its_files() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("data/log");
        std::fs::create_dir_all(&path).unwrap();
        std::fs::write(path.join("segment"), vec![7; 100_000]).unwrap();
        assert!(size(&directory.path().join("data")).unwrap() >= 100_000);
        assert_eq!(size(&directory.path().join("nowhere")), None);
    }
}
