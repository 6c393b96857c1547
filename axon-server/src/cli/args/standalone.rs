//! The standalone node that `axon-server` runs when it is given no settings.
//!
//! A standalone node creates its store whenever its directory is empty. If a cluster member did
//! that after losing its disk, it would create a second cluster. Two rules keep them apart:
//!
//! - A standalone node has no peer port, so no other node can join it.
//! - A process that looks like a member with missing settings is refused.

use super::sources::{Environment, variable};
use super::table::SETTINGS;
use super::values::ArgValues;
use super::{ArgsError, ServerSettings, access};
use std::ffi::OsStr;

/// The data directory, relative to the working directory. The launcher uses `axon-data`.
const DATA_DIR: &str = "axon-standalone";

/// The settings that a standalone node accepts.
const FLAGS: &[&str] = &["listen", "log", "log-format"];

/// Returns the settings of a standalone node, for `values` without a name or a data directory.
pub(super) fn settings(
    mut values: ArgValues,
    environment: Environment<'_>,
) -> Result<ServerSettings, ArgsError> {
    if let Some(reason) = reason_to_refuse(&values, environment) {
        return Err(ArgsError::Usage(format!(
            "--name and --data-dir are required because {reason}: pass them, or set AXON_NAME and \
             AXON_DATA_DIR"
        )));
    }

    // Only a replica with the library's default name can be renamed when it grows into a cluster.
    values.name = Some(values.config.name.clone());
    values.config.data_dir = Some(DATA_DIR.into());
    ServerSettings::for_standalone(&values)
}

/// Returns the first sign that this process is meant to be a cluster member.
fn reason_to_refuse(values: &ArgValues, environment: Environment<'_>) -> Option<String> {
    let is_set = |name: &str| environment.contains_key(OsStr::new(name));

    for setting in SETTINGS.iter().filter(|setting| !FLAGS.contains(&setting.flag)) {
        // An empty variable counts too: it may come from a template whose value is missing.
        let name = variable(setting.flag);
        if is_set(&name) {
            return Some(format!("{name} is set"));
        }
        if values.given.contains(setting.flag) {
            return Some(format!("--{} is set", setting.flag));
        }
    }

    if is_set(access::TOKEN_VARIABLE) {
        return Some(format!("{} is set", access::TOKEN_VARIABLE));
    }
    if !values.listen.is_loopback() {
        return Some(format!("{} is not a loopback address", values.listen));
    }
    if is_service(environment) {
        return Some("the node runs as a service or in a container".into());
    }
    None
}

/// Reports whether systemd or a container runtime started this process. Such a node may get all of
/// its settings from an environment file, and has none if that file is missing.
fn is_service(environment: Environment<'_>) -> bool {
    let pid = std::process::id();

    // A desktop terminal inherits this variable, so it only counts if it names this process.
    let unit_pid = environment.get(OsStr::new("SYSTEMD_EXEC_PID")).and_then(|text| text.to_str());
    let is_unit = unit_pid.is_some_and(|text| text.parse::<u32>() == Ok(pid));

    let must_notify = environment.contains_key(OsStr::new("NOTIFY_SOCKET"));
    let is_container_entrypoint = pid == 1;
    is_unit || must_notify || is_container_entrypoint
}
