//! Locks a time-critical process into memory with mlockall(2), so that paging cannot stall it. The event
//! loop and the supervisor use it.

use std::io;

use rustix::io::Errno;
use rustix::mm::MlockAllFlags;
use rustix::process::{Resource, getrlimit};

use super::kernel;

/// Headroom for the main thread's stack, whose growth counts against the lock limit.
const STACK_HEADROOM_BYTES: u64 = 8 << 20;

/// Locks each page once it is faulted in. Otherwise another user's memory pressure could evict our code,
/// and the process would wait for the root disk. `lock_future` also covers future mappings.
///
/// That is ignored if `RLIMIT_MEMLOCK` applies: the kernel would fail allocations beyond the limit, and a
/// voter allocates most just when it takes over.
pub fn lock_memory(lock_future: bool) -> io::Result<()> {
    let flags = flags(lock_future, binding_limit(), mapped_bytes).ok_or(Errno::NOMEM)?;
    Ok(rustix::mm::mlockall(flags)?)
}

fn flags(lock_future: bool, limit: Option<u64>, mapped: impl Fn() -> Option<u64>) -> Option<MlockAllFlags> {
    let present = MlockAllFlags::CURRENT | MlockAllFlags::ONFAULT;
    match limit {
        Some(limit) => (mapped()? + STACK_HEADROOM_BYTES <= limit).then_some(present),
        None if lock_future => Some(present | MlockAllFlags::FUTURE),
        None => Some(present),
    }
}

/// `RLIMIT_MEMLOCK`, unless this process may exceed it. That has to be tested, because `CAP_IPC_LOCK` has
/// no effect in a user namespace.
fn binding_limit() -> Option<u64> {
    let limit = getrlimit(Resource::Memlock).current?;
    let beyond = usize::try_from(limit.saturating_add(1 << 20));
    (!beyond.is_ok_and(kernel::may_lock)).then_some(limit)
}

fn mapped_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let size = status.lines().find_map(|line| line.strip_prefix("VmSize:"))?;
    Some(size.split_whitespace().next()?.parse::<u64>().ok()? << 10)
}

#[cfg(test)]
mod tests {
    use rustix::thread::{CapabilitySet, capabilities, set_capabilities};

    use super::*;

    #[test]
    fn locks_future_memory_only_without_memlock_limit() {
        let locks_later =
            |limit| flags(true, limit, || Some(100 << 20)).map(|flags| flags.contains(MlockAllFlags::FUTURE));
        let limits = [None, Some(1 << 30), Some(101 << 20)];
        assert_eq!(limits.map(locks_later), [Some(true), Some(false), None]);
        assert!(mapped_bytes().unwrap() > 1 << 20);
    }

    #[test]
    fn memlock_limit_applies_without_capability() {
        let without = std::thread::spawn(|| {
            let mut sets = capabilities(None).unwrap();
            sets.effective.remove(CapabilitySet::IPC_LOCK);
            set_capabilities(None, sets).unwrap();
            binding_limit()
        });
        assert_eq!(without.join().unwrap(), getrlimit(Resource::Memlock).current);
    }
}
