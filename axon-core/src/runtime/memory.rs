//! How much memory the process may use, and returning what it no longer needs.

use std::fs::read_to_string;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

/// Returns the memory of the machine or the limit of its control group, whichever is less, in
/// bytes. Returns `None` on systems other than Linux. The limit is read once.
pub fn memory_limit() -> Option<usize> {
    static LIMIT: LazyLock<Option<usize>> = LazyLock::new(|| limit_below(Path::new("/")));
    *LIMIT
}

/// Returns free memory to the operating system. Takes some milliseconds.
///
/// glibc otherwise keeps the memory of dropped memtables after a burst of writes. A library cannot
/// avoid glibc's allocator, since the host chooses it.
pub(crate) fn trim() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        #[allow(unsafe_code, reason = "malloc_trim(3) is thread safe, and has no preconditions")]
        unsafe extern "C" {
            safe fn malloc_trim(pad: usize) -> std::ffi::c_int;
        }
        malloc_trim(0);
    }
}

/// Reads the limit from a file system that begins at `root`.
fn limit_below(root: &Path) -> Option<usize> {
    [machine_bytes(root), cgroup_limit(root)].into_iter().flatten().min()
}

fn machine_bytes(root: &Path) -> Option<usize> {
    let meminfo = read_to_string(root.join("proc/meminfo")).ok()?;
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: usize = total.trim_end_matches("kB").trim().parse().ok()?;
    Some(kib << 10)
}

fn cgroup_limit(root: &Path) -> Option<usize> {
    let groups = read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();

    // The line for cgroup v2 is `0::/` and the path of the group.
    let own_group = groups.lines().find_map(|line| line.strip_prefix("0::/")).unwrap_or_default();

    // With cgroup v2, the limit of each enclosing group applies.
    let v2_files = Path::new(own_group).ancestors().map(|group| group.join("memory.max"));
    let v1_file = PathBuf::from("memory/memory.limit_in_bytes");

    // A group without a limit has the word `max`, which does not parse.
    let read_limit = |file: PathBuf| {
        let text = read_to_string(root.join("sys/fs/cgroup").join(file)).ok()?;
        text.trim().parse::<usize>().ok()
    };
    v2_files.chain([v1_file]).filter_map(read_limit).min()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn the_lowest_limit_applies() {
        let root = tempfile::tempdir().unwrap();
        assert_eq!(limit_below(root.path()), None);
        for (file, text, limit) in [
            ("proc/meminfo", "MemTotal:    4096 kB\nMemFree: 1 kB\n", 4 << 20),
            ("proc/self/cgroup", "0::/slice/axon\n", 4 << 20),
            ("sys/fs/cgroup/slice/axon/memory.max", "max\n", 4 << 20),
            ("sys/fs/cgroup/slice/memory.max", "2000\n", 2000),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "1000\n", 1000),
        ] {
            let file = root.path().join(file);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, text).unwrap();
            assert_eq!(limit_below(root.path()), Some(limit));
        }
    }
}
