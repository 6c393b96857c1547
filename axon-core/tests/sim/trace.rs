//! The trace of a run: lines for people to read, and a hash to verify a replay.
//!
//! The hash covers every line and the bytes of every frame between replicas, each with its time. So
//! two runs with the same hash did the same at the same moments. `SIM_FRAMES=1` also writes a line
//! for each frame, to find out where two runs diverge.

use axon_core::internals::runtime;
use std::borrow::Cow;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::time::Instant;

/// The number of lines printed when a run fails; the file has all of them.
const TAIL_LINES: usize = 120;

/// The trace of one run. Cheap to clone.
#[derive(Clone)]
pub struct SimTrace(Arc<Mutex<TraceState>>);

struct TraceState {
    started: Instant,
    lines: Vec<String>,
    hash: DefaultHasher,
    /// Whether each frame gets a line.
    lists_frames: bool,
    /// The last result of [`SimTrace::moment`], in microseconds.
    last_moment: u64,
    root: String,
}

impl SimTrace {
    /// Creates a trace. `root` is the run's directory, which is removed from lines and frames
    /// because it differs between runs.
    pub fn new(root: &str) -> Self {
        Self(Arc::new(Mutex::new(TraceState {
            started: runtime::now(),
            lines: Vec::new(),
            hash: DefaultHasher::new(),
            lists_frames: std::env::var("SIM_FRAMES").is_ok_and(|value| value == "1"),
            last_moment: 0,
            root: root.to_owned(),
        })))
    }

    fn inner(&self) -> MutexGuard<'_, TraceState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records an event.
    pub fn note(&self, event: impl AsRef<str>) {
        let mut inner = self.inner();
        let micros = inner.elapsed_micros();
        let event = event.as_ref().replace(&inner.root, "");

        (micros, &event).hash(&mut inner.hash);
        inner.push_line(micros, &event);
    }

    /// Records a sent frame.
    pub fn frame(&self, direction: &str, bytes: &[u8]) {
        let mut inner = self.inner();
        let micros = inner.elapsed_micros();
        let bytes = &*mask_root(bytes, inner.root.as_bytes());
        (micros, direction, bytes).hash(&mut inner.hash);

        if inner.lists_frames {
            let mut hasher = DefaultHasher::new();
            bytes.hash(&mut hasher);
            let line =
                format!("  frame {direction} {} bytes {:016x}", bytes.len(), hasher.finish());
            inner.push_line(micros, &line);
        }
    }

    /// Returns a strictly increasing timestamp, in microseconds.
    ///
    /// The simulated clock stands still between many events. A run has one thread, so the order of
    /// these calls is the order of the events.
    pub fn moment(&self) -> u64 {
        let mut inner = self.inner();
        inner.last_moment = inner.elapsed_micros().max(inner.last_moment + 1);
        inner.last_moment
    }

    /// Returns the hash of everything so far.
    pub fn hash(&self) -> u64 {
        self.inner().hash.finish()
    }

    /// Returns all lines.
    pub fn text(&self) -> String {
        self.inner().lines.join("\n")
    }

    /// Returns the last lines.
    pub fn tail(&self) -> String {
        let inner = self.inner();
        let lines = &inner.lines;
        let from = lines.len().saturating_sub(TAIL_LINES);
        lines[from..].join("\n")
    }
}

/// Overwrites `root` in `bytes` with zeros. A frame may carry the cause of a halt, with a path.
fn mask_root<'a>(bytes: &'a [u8], root: &[u8]) -> Cow<'a, [u8]> {
    let mut bytes = Cow::Borrowed(bytes);
    while let Some(at) = bytes.windows(root.len()).position(|window| window == root) {
        bytes.to_mut()[at..at + root.len()].fill(0);
    }
    bytes
}

impl TraceState {
    fn elapsed_micros(&self) -> u64 {
        self.started.elapsed().as_micros() as u64
    }

    fn push_line(&mut self, micros: u64, text: &str) {
        let seconds = micros / 1_000_000;
        let millis = micros / 1_000 % 1_000;
        self.lines.push(format!("{seconds:>5}.{millis:03} s  {text}"));
    }
}
