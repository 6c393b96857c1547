//! Finds out whether a node that keeps a call waiting is silent, or only slow.
//!
//! A call that takes much longer than usual makes the client probe its node. One call at a time
//! probes for all. A node that answers keeps its calls, so a busy cluster gets no duplicates.

use super::http::{ConnectionPool, HttpRequest};
use super::link::Link;
use crate::runtime;
use bytes::Bytes;
use hyper::Method;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// How long a call waits before its node is probed, besides [`USUAL_CALLS`].
const PROBE_AFTER: Duration = Duration::from_millis(10);
/// How many times the usual time of a call is added to that.
const USUAL_CALLS: u32 = 4;
/// The usual time is a moving average of about this many calls.
const AVERAGED_CALLS: u64 = 8;
/// The shortest time between two probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(50);
/// A node that answers even later was down, which says nothing about its usual round trips.
const PROBE_DEADLINE: Duration = Duration::from_secs(1);

/// Probes one node.
#[derive(Debug, Default)]
pub(super) struct Prober {
    usual_call_micros: AtomicU64,
    /// Locked by the call that probes.
    last: Mutex<Option<LastProbe>>,
}

#[derive(Debug, Clone, Copy)]
enum LastProbe {
    /// The last probe was sent at this time, and was answered or abandoned.
    SentAt(Instant),
    /// The node was found silent at this time.
    SilentAt(Instant),
}

impl Prober {
    /// Records that the node has answered a call after `took`.
    pub(super) fn record_call(&self, took: Duration) {
        // An update that is lost to a concurrent one does no harm.
        let usual = self.usual_call_micros.load(Ordering::Relaxed);
        let sum = usual * (AVERAGED_CALLS - 1) + took.as_micros() as u64;
        self.usual_call_micros.store(sum / AVERAGED_CALLS, Ordering::Relaxed);
    }

    /// Completes when the node is silent, for a call that begins now. Calls `on_late` as soon as a
    /// probe is late.
    pub(super) async fn until_silent(
        &self,
        link: &Arc<Link>,
        connections: &Arc<ConnectionPool>,
        on_late: impl Fn(),
    ) {
        let begun = runtime::now();
        let usual = Duration::from_micros(self.usual_call_micros.load(Ordering::Relaxed));
        sleep(PROBE_AFTER + USUAL_CALLS * usual).await;

        let mut last = self.last.lock().await;
        loop {
            match *last {
                Some(LastProbe::SilentAt(at)) if at >= begun => return,
                Some(LastProbe::SentAt(at)) => sleep_until(at + PROBE_INTERVAL).await,
                _ => {}
            }

            *last = Some(LastProbe::SentAt(runtime::now()));
            let answer = runtime::spawn(probe(link.clone(), connections.clone()));
            if link.silence.is_silent(answer, &on_late).await {
                *last = Some(LastProbe::SilentAt(runtime::now()));
            }
        }
    }
}

/// Sends the cheapest request, and records how long the response takes, even if it is late.
async fn probe(link: Arc<Link>, connections: Arc<ConnectionPool>) {
    let request = HttpRequest::to(Method::GET, "/livez", Bytes::new());
    let asking = async { link.send(&connections, &request).await?.bytes().await };

    let sent = runtime::now();
    if let Ok(Ok(_)) = timeout(PROBE_DEADLINE, asking).await {
        link.silence.record(sent.elapsed());
    }
}
