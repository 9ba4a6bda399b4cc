//! Finds how much memory this process can use, to size the store's cache. Supports cgroup v1 and v2.

use std::path::Path;

use super::root::Root;

/// The host's RAM, or the lowest limit of this process's control groups if that is less.
pub(crate) fn usable_bytes(root: &Root) -> Option<u64> {
    let info = root.text("/proc/meminfo");
    let total = info.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let total_kib: u64 = total.split_whitespace().next()?.parse().ok()?;
    let mut bytes = total_kib << 10;
    for line in root.text("/proc/self/cgroup").lines() {
        let (mount, file, group) = match line.split_once(':').and_then(|(_, rest)| rest.split_once(":/")) {
            Some(("", group)) => ("/sys/fs/cgroup", "memory.max", group),
            Some(("memory", group)) => ("/sys/fs/cgroup/memory", "memory.limit_in_bytes", group),
            _ => continue,
        };
        let limit = |group: &Path| {
            root.text(Path::new(mount).join(group).join(file))
                .trim()
                .parse()
                .ok()
        };
        bytes = Path::new(group)
            .ancestors()
            .filter_map(limit)
            .fold(bytes, u64::min);
    }
    Some(bytes)
}
