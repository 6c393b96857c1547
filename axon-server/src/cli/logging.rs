//! The log of Axon's programs: filtered lines on standard error, as text or JSON.

use crate::cli::args::LogFormat;
use std::fmt::Display;
use std::io::{self, IsTerminal};
use tracing_subscriber::filter::{EnvFilter, LevelFilter};

/// Starts the log with the filter `log`. Must be called once.
///
/// # Errors
/// One line, if `log` is not a valid filter.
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
    // peer; Axon logs faults itself. h2 warns of frames that any client can send.
    for name in ["openraft", "h2"].into_iter().filter(|name| !log.contains(name)) {
        filter =
            filter.add_directive(format!("{name}=off").parse().expect("the directive is valid"));
    }
    let subscriber = tracing_subscriber::fmt().with_env_filter(filter).with_writer(io::stderr);
    match format {
        LogFormat::Text => subscriber.with_ansi(io::stderr().is_terminal()).init(),
        LogFormat::Json => subscriber.json().init(),
    }
    Ok(())
}
