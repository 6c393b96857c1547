//! How much memory the process may use, and returning what it no longer needs.

use std::fs::read_to_string;
use std::path::Path;
use std::sync::LazyLock;

/// Returns the memory of the machine or the limit of a control group, whichever is less, in bytes. `None` where Linux's
/// files do not exist. It is read once.
pub fn memory_limit() -> Option<usize> {
    static LIMIT: LazyLock<Option<usize>> = LazyLock::new(|| limit_below(Path::new("/")));
    *LIMIT
}

/// Returns free memory to the operating system. glibc's allocator keeps it otherwise. Takes some milliseconds.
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

fn limit_below(root: &Path) -> Option<usize> {
    let machine = read_to_string(root.join("proc/meminfo")).ok().and_then(|text| {
        let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
        total.trim_end_matches("kB").trim().parse::<usize>().ok().map(|kib| kib << 10)
    });
    let groups = read_to_string(root.join("proc/self/cgroup")).unwrap_or_default();
    let own = groups.lines().find_map(|line| line.strip_prefix("0::/")).unwrap_or_default();
    // The limit of each enclosing group applies. A group without one has the word `max`.
    let files = Path::new(own).ancestors().map(|group| group.join("memory.max"));
    let files = files.chain(["memory/memory.limit_in_bytes".into()]);
    let limits = files.filter_map(|file| {
        read_to_string(root.join("sys/fs/cgroup").join(file)).ok()?.trim().parse().ok()
    });
    limits.chain(machine).min()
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
