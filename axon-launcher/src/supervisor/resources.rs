//! The start time and the resource usage of a process, from `/proc`. Unknown on systems other than Linux, and for a
//! process that has exited.

use procfs_core::process::Stat;
use procfs_core::{FromRead, Uptime};
use rustix::param::{clock_ticks_per_second, page_size};
use std::time::{Duration, SystemTime};

/// The resource usage of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    /// CPU time since its start.
    pub cpu: Duration,
    /// Resident memory, in bytes.
    pub rss: u64,
}

/// Returns the resource usage of a process; `None` when it has exited.
pub fn usage(pid: u32) -> Option<Usage> {
    let stat = stat(pid)?;
    Some(Usage { cpu: ticks(stat.utime + stat.stime), rss: stat.rss * page_size() as u64 })
}

/// Returns when a process was started, by the current wall clock; `None` when it has exited.
pub fn started(pid: u32) -> Option<SystemTime> {
    let uptime = Uptime::from_file("/proc/uptime").ok()?.uptime_duration();
    SystemTime::now().checked_sub(uptime.saturating_sub(ticks(stat(pid)?.starttime)))
}

fn stat(pid: u32) -> Option<Stat> {
    Stat::from_file(format!("/proc/{pid}/stat")).ok()
}

fn ticks(ticks: u64) -> Duration {
    Duration::from_secs_f64(ticks as f64 / clock_ticks_per_second().max(1) as f64)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn only_a_running_process_has_an_age_and_resources() {
        let own = usage(std::process::id()).unwrap();
        assert!(own.rss > 100_000, "{own:?}");
        let mut child = std::process::Command::new("/bin/sleep").arg("60").spawn().unwrap();
        let age = started(child.id()).unwrap().elapsed().unwrap_or_default();
        assert!(age < Duration::from_secs(30), "{age:?}");
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!((usage(child.id()), started(child.id())), (None, None));
    }
}
