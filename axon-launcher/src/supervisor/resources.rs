//! The age and the resources of a running process, from `/proc`. Unknown on systems other than Linux, and for a
//! process that has exited.

use std::fs;
use std::time::{Duration, SystemTime};

/// The resources that a process uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    /// Processor time since its start.
    pub cpu: Duration,
    /// Resident memory, in bytes.
    pub rss: u64,
}

/// Returns the resources of a process; `None` when it has exited.
pub fn usage(pid: u32) -> Option<Usage> {
    let stat = Stat::of(pid)?;
    let statm = fs::read_to_string(format!("/proc/{pid}/statm")).ok()?;
    let pages: u64 = statm.split(' ').nth(1)?.parse().ok()?;
    let cpu = ticks(stat.field(14)?.checked_add(stat.field(15)?)?);
    Some(Usage { cpu, rss: pages.checked_mul(rustix::param::page_size() as u64)? })
}

/// Returns when a process was started, by the present wall clock; `None` when it has exited.
pub fn started(pid: u32) -> Option<SystemTime> {
    let since_boot = ticks(Stat::of(pid)?.field(22)?);
    let uptime = fs::read_to_string("/proc/uptime").ok()?;
    let uptime: f64 = uptime.split(' ').next()?.parse().ok()?;
    let age = Duration::try_from_secs_f64(uptime).ok()?.saturating_sub(since_boot);
    SystemTime::now().checked_sub(age)
}

fn ticks(ticks: u64) -> Duration {
    Duration::from_secs_f64(ticks as f64 / rustix::param::clock_ticks_per_second().max(1) as f64)
}

struct Stat(String);

impl Stat {
    fn of(pid: u32) -> Option<Self> {
        fs::read_to_string(format!("/proc/{pid}/stat")).ok().map(Self)
    }

    /// Returns a field by its number in the manual, from 3 on.
    fn field(&self, number: usize) -> Option<u64> {
        // The second field is the program's name in parentheses, and may hold any text.
        let (_, rest) = self.0.rsplit_once(") ")?;
        rest.split(' ').nth(number.checked_sub(3)?)?.parse().ok()
    }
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
