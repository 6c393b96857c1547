//! The log of Axon's programs: filtered lines on standard error, as text or JSON.
//!
//! Logging never blocks and never fails. Lines wait in a buffer for a thread that writes them. A
//! line is dropped and counted if the buffer is full, because the reader hangs, or if it cannot be
//! written, because the reader is gone.
//!
//! `tracing-appender` is not used: it does not count failed writes, and it prints to standard
//! output when its reader hangs.

use crate::cli::args::LogFormat;
use crate::service::metrics::DROPPED_LOG_LINES;
use parking_lot::{Condvar, Mutex};
use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, IsTerminal, Write};
use std::sync::LazyLock;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;
use tracing_subscriber::filter::{EnvFilter, LevelFilter};

/// The size of the buffer. As many bytes again may be in the hands of the writer thread.
const BUFFER_BYTES_MAX: usize = 1 << 20;
/// How long [`flush`] waits for the reader.
const FLUSH_DEADLINE: Duration = Duration::from_millis(250);
/// The crates that log only if the filter names them. openraft dumps its state at each step and
/// warns of each heartbeat to an unreachable peer, while Axon logs faults itself. h2 warns of
/// frames that any client can send, and `object_store` logs each retry.
const NOISY_CRATES: [&str; 3] = ["openraft", "h2", "object_store"];

static BUFFER: Mutex<LogBuffer> = Mutex::new(LogBuffer { lines: Vec::new(), is_writing: false });
/// Notified when lines were added to the buffer, or written.
static CHANGED: Condvar = Condvar::new();
/// Starts the writer thread at its first use, and tells whether that has succeeded.
static HAS_WRITER: LazyLock<bool> =
    LazyLock::new(|| thread::Builder::new().name("log".into()).spawn(write_lines).is_ok());

struct LogBuffer {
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

/// The loop of the writer thread.
fn write_lines() {
    loop {
        let mut buffer = BUFFER.lock();
        buffer.is_writing = false;
        CHANGED.notify_all();

        CHANGED.wait_while(&mut buffer, |buffer| buffer.lines.is_empty());
        let lines = std::mem::take(&mut buffer.lines);
        buffer.is_writing = true;
        drop(buffer);

        // One write for each line, so that processes that share a pipe do not mix their lines.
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
    let is_busy = |buffer: &mut LogBuffer| buffer.is_writing || !buffer.lines.is_empty();
    CHANGED.wait_while_for(&mut BUFFER.lock(), is_busy, FLUSH_DEADLINE);
}

/// Logs a panic. The default hook would write to standard error itself, and wait for its reader.
fn log_panic(panic: &std::panic::PanicHookInfo<'_>) {
    let backtrace = Backtrace::capture();
    let is_captured = backtrace.status() == BacktraceStatus::Captured;
    let backtrace = if is_captured { Some(tracing::field::display(backtrace)) } else { None };

    tracing::error!(thread = thread::current().name(), backtrace, "{panic}");
    flush();
}

/// Starts the log with the filter `log`. Must be called once.
///
/// # Errors
/// One line, if `log` is not a valid filter, or if no thread can be started.
pub fn start(log: &str, format: LogFormat) -> Result<(), String> {
    let filter = parse_filter(log).map_err(|reason| {
        format!(
            "--log: {log:?} is not a valid filter: {reason}; use a value such as warn or \
             info,axon_core=debug"
        )
    })?;
    if !*HAS_WRITER {
        return Err("cannot start the thread that writes the log".into());
    }

    std::panic::set_hook(Box::new(log_panic));
    let subscriber = tracing_subscriber::fmt().with_env_filter(filter).with_writer(|| Buffered);

    // A service that offers Axon's commands may have started a log of its own.
    let _ = match format {
        LogFormat::Text => subscriber.with_ansi(io::stderr().is_terminal()).try_init(),
        LogFormat::Json => subscriber.json().try_init(),
    };
    Ok(())
}

fn parse_filter(log: &str) -> Result<EnvFilter, String> {
    // `EnvFilter` takes a misspelt level for the name of a module, and logs nothing else.
    for level in log.split(',').filter(|directive| !directive.contains('=')) {
        if level.parse::<LevelFilter>().is_err() {
            return Err(format!("{level:?} is not a level"));
        }
    }

    let mut filter = EnvFilter::try_new(log).map_err(|error| error.to_string())?;
    for name in NOISY_CRATES {
        if !log.contains(name) {
            let off = format!("{name}=off").parse().expect("the directive is valid");
            filter = filter.add_directive(off);
        }
    }
    Ok(filter)
}
