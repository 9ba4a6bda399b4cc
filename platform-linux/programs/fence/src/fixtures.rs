//! Fixtures shared by the fence unit tests: a host to fence (the *victim*), and the configuration of the
//! host that fences it.

use std::fs::File;
use std::os::fd::{AsFd, AsRawFd};
use std::path::Path;
use std::time::Duration;

use ostrakon_core::{Ballot, BootId, FenceParam, HostId, LogEntry, Rid, Term, VolumeId};
use ostrakon_sys::runtime::{MountLock, RuntimeDir};

use super::{FenceAgent, FenceConfig};

/// A victim with this address and published fence parameter, which is not validated.
pub(super) fn victim(addr: &str, param: &str) -> LogEntry {
    let mut fence_param = FenceParam::default();
    fence_param.0[..param.len()].copy_from_slice(param.as_bytes());
    LogEntry {
        ballot: Ballot {
            term: Term(3),
            rid: Rid::new(0x1f).unwrap(),
        },
        host: HostId(1),
        boot: BootId([2; 16]),
        addr: addr.parse().unwrap(),
        quiet_ms: 0,
        fence_confirmed: false,
        fence_param,
    }
}

/// The fence configuration of the host at 10.0.0.1.
pub(super) fn config(agents: &[&str], runtime: &Path) -> FenceConfig {
    let own = LogEntry {
        host: HostId(3),
        boot: BootId([3; 16]),
        ..victim("10.0.0.1:7", "")
    };
    FenceConfig {
        agents: agents
            .iter()
            .map(|line| FenceAgent::parse(line).unwrap())
            .collect(),
        reservation: None,
        map: None,
        time_max: Duration::from_secs(10),
        write_time_max: Duration::from_millis(150),
        own,
        // It must exist, or a dead process's queued writes cannot be ruled out.
        device: runtime.to_owned(),
        volume: VolumeId([1; 16]),
        runtime: RuntimeDir::at(runtime),
        on_deposed: None,
        disks: ostrakon_sys::leftovers::Disks::All,
    }
}

/// Drops a node's lock, and waits until it is free. A child of another test has it until its `exec`.
pub(super) fn release(lock: MountLock) {
    let file = File::open(format!("/proc/self/fd/{}", lock.as_fd().as_raw_fd())).unwrap();
    drop(lock);
    file.lock_shared().unwrap();
}
