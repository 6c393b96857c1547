//! Gives each node a wall clock that can jump, with libfaketime. The monotonic clock is unchanged.

use super::Check;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// Where distributions install the library. The star stands for the architecture.
const PLACES: [&str; 3] = ["/usr/lib/*/faketime", "/usr/lib/faketime", "/usr/local/lib/faketime"];
const LIBRARY: &str = "libfaketimeMT.so.1";

/// Finds the library, if it is installed.
pub fn library() -> Option<PathBuf> {
    let architecture = format!("{}-linux-gnu", std::env::consts::ARCH);
    let places = PLACES.iter().map(|place| place.replace('*', &architecture));
    places.map(|place| Path::new(&place).join(LIBRARY)).find(|path| path.is_file())
}

/// Writes a wrapper script for `server` into `directory`, and returns its path. The script runs
/// the server with the clock of the node that `--name` names.
pub fn wrap(library: &Path, server: &Path, directory: &Path) -> Check<PathBuf> {
    let script = format!(
        "#!/bin/sh\n\
         for word; do [ \"$before\" = --name ] && name=$word; before=$word; done\n\
         export LD_PRELOAD='{}' FAKETIME_TIMESTAMP_FILE=\"{}/clock-$name\"\n\
         export FAKETIME_DONT_FAKE_MONOTONIC=1 DONT_FAKE_MONOTONIC=1 FAKETIME_CACHE_DURATION=1\n\
         exec '{}' \"$@\"\n",
        library.display(),
        directory.display(),
        server.display(),
    );

    let path = directory.join("server-with-a-clock");
    let written = fs::write(&path, script)
        .and_then(|()| fs::set_permissions(&path, fs::Permissions::from_mode(0o755)));
    written.map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(path)
}

/// Sets the clock of a node to the system's time plus `offset_seconds`.
pub fn set(directory: &Path, node: &str, offset_seconds: i64) -> Check {
    let path = directory.join(format!("clock-{node}"));
    // The file is replaced atomically, so that the library never reads half an offset.
    let fresh = directory.join(format!("clock-{node}.new"));
    fs::write(&fresh, format!("{offset_seconds:+}\n"))
        .and_then(|()| fs::rename(&fresh, &path))
        .map_err(|error| format!("{}: {error}", path.display()))
}

/// Returns by how many seconds a `Date` header is ahead of the system's time.
pub fn offset(date: &str) -> Check<i64> {
    let output = std::process::Command::new("date").args(["-u", "+%s", "-d", date]).output();
    let printed = output.ok().and_then(|output| String::from_utf8(output.stdout).ok());
    let Some(theirs) = printed.and_then(|text| text.trim().parse::<i64>().ok()) else {
        return Err(format!("the Date of an answer is {date:?}"));
    };

    let ours = std::time::UNIX_EPOCH.elapsed().expect("the system's time is after 1970");
    Ok(theirs - ours.as_secs().cast_signed())
}
