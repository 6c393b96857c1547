//! CPU time, memory and limits of processes, and writes to disks, from `/proc` and `/sys`.

use super::Check;
use crate::ensure;
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// `TMPFS_MAGIC` of statfs(2).
const TMPFS: u64 = 0x0102_1994;

/// The unit of the statistics of a block device, whatever its own sector size.
const SECTOR_BYTES: u64 = 512;

/// Returns the CPU time, user and system, of all threads of a process.
pub fn cpu(pid: u32) -> Check<Duration> {
    let path = format!("/proc/{pid}/stat");
    let stat = fs::read_to_string(&path).map_err(|error| format!("{path}: {error}"))?;
    cpu_of(&stat, rustix::param::clock_ticks_per_second())
        .ok_or_else(|| format!("{path}: not in the format of proc(5)"))
}

/// Adds `utime` and `stime`, fields 14 and 15. Fields are counted from the last parenthesis,
/// because the second field, the program's name in parentheses, may contain anything.
fn cpu_of(stat: &str, ticks_per_second: u64) -> Option<Duration> {
    let (_, rest) = stat.rsplit_once(')')?;
    let mut fields = rest.split_whitespace().skip(11);
    let mut ticks = || fields.next()?.parse::<u64>().ok();
    let sum = ticks()? + ticks()?;
    Some(Duration::from_secs(sum) / u32::try_from(ticks_per_second).ok()?)
}

/// Returns the resident memory of a process in MiB.
pub fn memory_mib(pid: u32) -> Check<f64> {
    status_mib(pid, "VmRSS:")
}

/// Returns the peak resident memory of a process in MiB, since its start or since
/// [`reset_peak_memory`].
pub fn peak_memory_mib(pid: u32) -> Check<f64> {
    status_mib(pid, "VmHWM:")
}

/// Sets the peak resident memory of a process to its current one.
pub fn reset_peak_memory(pid: u32) -> Check {
    // See proc_pid_clear_refs(5).
    let path = format!("/proc/{pid}/clear_refs");
    fs::write(&path, "5").map_err(|error| format!("{path}: {error}"))
}

fn status_mib(pid: u32, label: &str) -> Check<f64> {
    let path = format!("/proc/{pid}/status");
    let status = fs::read_to_string(&path).map_err(|error| format!("{path}: {error}"))?;
    memory_of(&status, label).ok_or_else(|| format!("{path}: no {label} the process has exited"))
}

fn memory_of(status: &str, label: &str) -> Option<f64> {
    let line = status.lines().find_map(|line| line.strip_prefix(label))?;
    Some(line.trim().strip_suffix("kB")?.trim().parse::<f64>().ok()? / 1024.0)
}

/// Counts the open files of a process, without the connections that clients hold to its IPv4
/// `port`. A connection that only the client has closed counts.
pub fn open_files_without_clients(pid: u32, port: u16) -> Check<usize> {
    // Clients connect and disconnect during the count, so list them before and after it.
    let mut clients = client_sockets(pid, port)?;
    let path = format!("/proc/{pid}/fd");
    let descriptors = fs::read_dir(&path).map_err(|error| format!("{path}: {error}"))?;
    let files: Vec<_> = descriptors.flatten().flat_map(|fd| fs::read_link(fd.path())).collect();
    clients.extend(client_sockets(pid, port)?);

    Ok(files.iter().filter(|file| !clients.contains(*file)).count())
}

/// Returns the established connections to the local `port`, as `/proc/PID/fd` names them.
fn client_sockets(pid: u32, port: u16) -> Check<BTreeSet<PathBuf>> {
    let path = format!("/proc/{pid}/net/tcp");
    let table = fs::read_to_string(&path).map_err(|error| format!("{path}: {error}"))?;
    Ok(client_sockets_of(&table, port))
}

/// Parses the table of the kernel's `Documentation/networking/proc_net_tcp.rst`.
fn client_sockets_of(table: &str, port: u16) -> BTreeSet<PathBuf> {
    const ESTABLISHED: &str = "01";
    let port = format!(":{port:04X}");

    let mut sockets = BTreeSet::new();
    for line in table.lines() {
        let fields: Vec<&str> = line.split_whitespace().collect();
        if let [_, local, _, ESTABLISHED, _, _, _, _, _, inode, ..] = fields[..]
            && local.ends_with(&port)
        {
            sockets.insert(format!("socket:[{inode}]").into());
        }
    }
    sockets
}

/// Returns the bytes that all processes have written to the block device that holds `path`, if it
/// is on one. A process's own counter is too high, because it counts whole folios.
pub fn device_written_bytes(path: &Path) -> Option<u64> {
    let device = fs::metadata(path).ok()?.dev();
    let major = rustix::fs::major(device);
    let minor = rustix::fs::minor(device);

    let stat = fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat")).ok()?;
    written_bytes_of(&stat)
}

/// Reads the sectors written, field 7 in the kernel's `Documentation/block/stat.rst`.
fn written_bytes_of(stat: &str) -> Option<u64> {
    let sectors: u64 = stat.split_whitespace().nth(6)?.parse().ok()?;
    Some(sectors * SECTOR_BYTES)
}

/// Returns the size of the state in a data directory, in MiB.
pub fn state_mib(directory: &Path) -> f64 {
    disk_mib(&directory.join("state.redb")) + disk_mib(&directory.join("values"))
}

/// Returns the size of a file, or of all files in a directory, in MiB. A file that disappears
/// meanwhile counts as empty.
pub fn disk_mib(path: &Path) -> f64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| disk_mib(&entry.path())).sum(),
        Err(_) => fs::metadata(path).map_or(0.0, |file| file.len() as f64 / f64::from(1 << 20)),
    }
}

/// Raises the limit of open files of this process and its children to the maximum: ten thousand
/// connections need more than a shell's usual limit.
pub fn raise_open_files() {
    use rustix::process::{Resource, getrlimit, setrlimit};

    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    // On failure the connections beyond the limit count as errors.
    let _ = setrlimit(Resource::Nofile, limit);
}

/// Returns the load average of the last minute.
pub fn load_average() -> f64 {
    let text = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split_whitespace().next().and_then(|word| word.parse().ok()).unwrap_or(f64::NAN)
}

/// Rejects a directory in memory, where a sync costs nothing.
pub fn check_disk(directory: &Path) -> Check {
    let stat = rustix::fs::statfs(directory);
    let stat = stat.map_err(|error| format!("{}: {error}", directory.display()))?;

    // The type's width differs between architectures.
    #[allow(clippy::unnecessary_cast, reason = "u64 on some architectures, not on all")]
    let in_memory = stat.f_type as u64 == TMPFS;
    ensure!(!in_memory, "{} is in memory: choose a disk with --dir", directory.display());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_is_the_sum_of_user_and_system_ticks() {
        let stat = "42 (a b) c) S 1 42 42 0 -1 4194560 91 0 0 0 250 50 0 0 20 0 1 0 100 2 3";
        assert_eq!(cpu_of(stat, 100), Some(Duration::from_secs(3)));
        assert_eq!(cpu_of("42 (axon) S 1 2 3", 100), None);
    }

    #[test]
    fn memory_is_in_mib() {
        assert_eq!(memory_of("Name:\taxon\nVmRSS:\t    2048 kB\n", "VmRSS:"), Some(2.0));
        assert_eq!(memory_of("Name:\taxon\n", "VmRSS:"), None);
    }

    #[test]
    fn only_established_connections_to_the_port_are_clients() {
        let table = "sl local_address rem_address st
            0: 0100007F:2328 00000000:0000 0A 0:0 0:0 0 0 0 11 1
            1: 0100007F:2328 0100007F:9C40 01 0:0 0:0 0 0 0 12 1
            2: 0100007F:2328 0100007F:9C41 08 0:0 0:0 0 0 0 13 1
            3: 0100007F:9C40 0100007F:2328 01 0:0 0:0 0 0 0 14 1";
        assert_eq!(client_sockets_of(table, 9000), ["socket:[12]".into()].into());
    }

    #[test]
    fn a_device_counts_written_sectors() {
        assert_eq!(written_bytes_of("  10 20 30 40  50 60 70 80 0 90 100"), Some(70 * 512));
        assert_eq!(written_bytes_of("10 20"), None);
    }
}
