//! The log of Axon's programs: filtered lines on standard error, as text or JSON.
//!
//! Logging never blocks and never fails. Lines wait in a buffer for a thread that writes them. A line is dropped and
//! counted if the buffer is full, because the reader hangs, or if it cannot be written, because the reader is gone.

use crate::cli::args::LogFormat;
use crate::service::metrics::DROPPED_LOG_LINES;
use parking_lot::{Condvar, Mutex};
use std::backtrace::{Backtrace, BacktraceStatus};
use std::fmt::Display;
use std::io::{self, IsTerminal, Write};
use std::sync::LazyLock;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;
use tracing_subscriber::filter::{EnvFilter, LevelFilter};

/// The lines that may wait, besides as many that are being written.
const BUFFER_BYTES_MAX: usize = 1 << 20;
/// How long [`flush`] waits for the reader.
const FLUSH_DEADLINE: Duration = Duration::from_millis(250);

static BUFFER: Mutex<Buffer> = Mutex::new(Buffer { lines: Vec::new(), is_writing: false });
/// Notified when lines were added to the buffer, or written.
static CHANGED: Condvar = Condvar::new();
/// Whether the thread that writes could be started.
static HAS_WRITER: LazyLock<bool> =
    LazyLock::new(|| thread::Builder::new().name("log".into()).spawn(write_lines).is_ok());

struct Buffer {
    lines: Vec<u8>,
    is_writing: bool,
}

/// Adds each write to the buffer as a whole, or drops it.
struct Buffered;

impl Write for Buffered {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut buffer = BUFFER.lock();
        if buffer.lines.len() + line.len() <= BUFFER_BYTES_MAX {
            buffer.lines.extend_from_slice(line);
            CHANGED.notify_all();
        } else {
            DROPPED_LOG_LINES.fetch_add(1, Ordering::Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn write_lines() {
    loop {
        let mut buffer = BUFFER.lock();
        buffer.is_writing = false;
        CHANGED.notify_all();
        CHANGED.wait_while(&mut buffer, |buffer| buffer.lines.is_empty());
        let lines = std::mem::take(&mut buffer.lines);
        buffer.is_writing = true;
        drop(buffer);
        // One at a time, so that the lines of processes that share a pipe do not mix.
        for line in lines.split_inclusive(|byte| *byte == b'\n') {
            if io::stderr().write_all(line).is_err() {
                DROPPED_LOG_LINES.fetch_add(1, Ordering::Relaxed);
            }
        }
    }
}

/// Logs `line` as it is, regardless of the filter, and then [flushes](flush).
pub fn print(line: &str) {
    let line = format!("{line}\n");
    let _ = if *HAS_WRITER {
        Buffered.write_all(line.as_bytes())
    } else {
        io::stderr().write_all(line.as_bytes())
    };
    flush();
}

/// Waits a moment until all lines are written. Call it before the process exits.
pub fn flush() {
    let is_busy = |buffer: &mut Buffer| buffer.is_writing || !buffer.lines.is_empty();
    CHANGED.wait_while_for(&mut BUFFER.lock(), is_busy, FLUSH_DEADLINE);
}

/// Logs a panic. The default hook would write to standard error itself, and wait for its reader.
fn log_panic(panic: &std::panic::PanicHookInfo<'_>) {
    let backtrace =
        Some(Backtrace::capture()).filter(|it| it.status() == BacktraceStatus::Captured);
    let backtrace = backtrace.map(tracing::field::display);
    tracing::error!(thread = thread::current().name(), backtrace, "{panic}");
    flush();
}

/// Starts the log with the filter `log`. Must be called once.
///
/// # Errors
/// One line, if `log` is not a valid filter, or if no thread can be started.
pub fn start(log: &str, format: LogFormat) -> Result<(), String> {
    let invalid = |reason: &dyn Display| {
        format!(
            "--log: {log:?} is not a valid filter: {reason}; use for example warn, or info,axon_core=debug"
        )
    };
    // Any other word would be the name of a module, and turn off the rest of the log.
    for level in log.split(',').filter(|directive| !directive.contains('=')) {
        level.parse::<LevelFilter>().map_err(|_| invalid(&format!("{level:?} is not a level")))?;
    }
    let mut filter = EnvFilter::try_new(log).map_err(|error| invalid(&error))?;
    // Unless they are named. openraft dumps its state at each step and warns of each heartbeat to an unreachable
    // peer; Axon logs faults itself. h2 warns of frames that any client can send, and `object_store` logs each retry.
    for name in ["openraft", "h2", "object_store"].into_iter().filter(|name| !log.contains(name)) {
        filter =
            filter.add_directive(format!("{name}=off").parse().expect("the directive is valid"));
    }
    if !*HAS_WRITER {
        return Err("cannot start the thread that writes the log".into());
    }
    std::panic::set_hook(Box::new(log_panic));
    let subscriber = tracing_subscriber::fmt().with_env_filter(filter).with_writer(|| Buffered);
    match format {
        LogFormat::Text => subscriber.with_ansi(io::stderr().is_terminal()).init(),
        LogFormat::Json => subscriber.json().init(),
    }
    Ok(())
}
