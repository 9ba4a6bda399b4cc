//! Finds how much memory this process can use, to size the store's cache. Supports cgroup v1 and v2.

use std::path::Path;

use super::root::Root;

/// The host's RAM, or the lowest limit of this process's control groups if that is less.
pub fn usable_bytes(root: &Root) -> Option<u64> {
    let info = root.text("/proc/meminfo");
    let total = info.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let total_kib: u64 = total.split_whitespace().next()?.parse().ok()?;

    let mut bytes = total_kib << 10;
    for line in root.text("/proc/self/cgroup").lines() {
        let (mount, files, group) = match line.split_once(':').and_then(|(_, rest)| rest.split_once(":/")) {
            // Above `memory.high` the kernel throttles the process, because it cannot reclaim locked memory.
            Some(("", group)) => ("/sys/fs/cgroup", &["memory.max", "memory.high"][..], group),
            Some(("memory", group)) => ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"][..], group),
            _ => continue,
        };

        for group in Path::new(group).ancestors() {
            for file in files {
                let limit = root.text(Path::new(mount).join(group).join(file));
                bytes = bytes.min(limit.trim().parse().unwrap_or(u64::MAX));
            }
        }
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn lowest_hard_or_soft_limit_of_any_ancestor_counts() {
        let folder = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = folder.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
            usable_bytes(&Root::at(folder.path()))
        };
        write("proc/self/cgroup", "0::/slice/unit\n");
        assert_eq!(write("proc/meminfo", "MemTotal: 4 kB\n"), Some(4096));
        assert_eq!(write("sys/fs/cgroup/slice/unit/memory.high", "max\n"), Some(4096));
        assert_eq!(write("sys/fs/cgroup/slice/unit/memory.max", "3000\n"), Some(3000));
        assert_eq!(write("sys/fs/cgroup/slice/memory.high", "2000\n"), Some(2000));
    }
}
