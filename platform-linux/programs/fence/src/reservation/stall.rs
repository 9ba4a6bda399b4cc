//! Checks that a stalled NVMe over Fabrics write ends within `--io-timeout-ms`, which fencing relies on.
//!
//! A target may check the reservation when a command arrives, and receive its data much later. A preempt
//! need not abort that write, so only the connection's timeouts bound it.

use std::time::Duration;

use ostrakon_sys::block_device::BlockDevice;
use ostrakon_sys::problem::Problem;

/// A Linux timer may fire late by one part in this many.
const TIMER_ERROR_PARTS: u32 = 8;

/// Allowance for the target to apply the write once it has the data.
const WRITE_TIME: Duration = Duration::from_secs(2);

/// Refuses a disk on which a write may stall for longer than `limit`.
pub fn check(disk: &BlockDevice, limit: Duration) -> Result<(), Problem> {
    // The transport is read again, because the path may just be vanishing.
    if let Some(path) = fabric_paths(disk).find(|path| stall_time(path).is_none() && path.is_on_fabric()) {
        return Err(Problem::new(
            format!(
                "{} shows no keep-alive timeout, so a fenced host's write may land at any time",
                path.name()
            ),
            "Connect with --keep-alive-tmo, on Linux 5.13 or later",
        ));
    }

    let longest = longest_stall(disk);
    if longest.as_millis() <= limit.as_millis() {
        return Ok(());
    }

    let disk = disk.name();
    let found = longest.as_millis();
    let limit = limit.as_millis();
    Err(Problem::new(
        format!("{disk} may apply a write {found} ms after its host was fenced; expected at most {limit} ms"),
        format!("Set --io-timeout-ms {found} on all hosts, or see docs/reservations.md#nvme-over-fabrics"),
    ))
}

/// The longest stall of all paths that show their timeouts. Zero unless the disk is on a fabric.
pub fn longest_stall(disk: &BlockDevice) -> Duration {
    let times = fabric_paths(disk).filter_map(|path| stall_time(&path));
    times.max().unwrap_or_default()
}

/// Whether a path has its keep-alive turned off, so that nothing bounds a stall.
pub fn lacks_keep_alive(disk: &BlockDevice) -> bool {
    fabric_paths(disk).any(|path| path.attribute_is("device/kato", "0"))
}

fn fabric_paths(disk: &BlockDevice) -> impl Iterator<Item = BlockDevice> {
    let paths = disk.nvme_paths().into_iter().chain([disk.to_owned()]);
    paths.filter(BlockDevice::is_on_fabric)
}

/// The longest stall: the host drops the connection when a command times out, and the target needs up to
/// two keep-alive periods to notice.
fn stall_time(path: &BlockDevice) -> Option<Duration> {
    let read = |file| path.text(file)?.parse::<u32>().ok().map(u64::from);
    let keep_alive = Duration::from_secs(read("device/kato").filter(|&seconds| seconds > 0)?);
    let timers = Duration::from_millis(read("queue/io_timeout")?) + 2 * keep_alive;
    Some(timers + timers / TIMER_ERROR_PARTS + WRITE_TIME)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The directories are a fake sysfs, with and without NVMe's own multipath.
    #[test]
    fn connection_timeout_must_fit_write_timeout() {
        for path in ["", "device/nvme1/nvme0c1n1"] {
            for (transport, keep_alive, limit, refusal) in [
                ("tcp", "5", 47, None),
                ("tcp", "5", 46, Some("--io-timeout-ms 47000")),
                ("rdma", "0", 999, Some("no keep-alive")),
                ("pcie", "0", 1, None),
            ] {
                let sys = tempfile::tempdir().unwrap();
                let disk = sys.path().join("nvme0n1");
                for (file, value) in [
                    ("device/transport", transport),
                    ("device/kato", keep_alive),
                    ("queue/io_timeout", "30000"),
                ] {
                    let file = disk.join(path).join(file);
                    std::fs::create_dir_all(file.parent().unwrap()).unwrap();
                    std::fs::write(file, value).unwrap();
                }
                let result = check(&BlockDevice::at(&disk), Duration::from_secs(limit));
                match refusal {
                    None => result.unwrap(),
                    Some(words) => assert!(result.unwrap_err().to_string().contains(words)),
                }
            }
        }
    }
}
