//! A directory and a loopback address for one cluster.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process;
use std::sync::atomic::{AtomicU16, AtomicU32, Ordering};

use rustix::net::Shutdown;

use crate::failure::{During, Result};
use crate::processes::reset_child_signals;

/// Number of clusters that this process has started.
static CLUSTERS: AtomicU32 = AtomicU32::new(0);
/// The ports that clusters hand out. Linux takes ports from 32768 on for outgoing connections.
const PORTS: std::ops::Range<u16> = 10_000..32_000;

/// A directory that is removed when this value is dropped, and an address of 127.0.0.0/8 that no other
/// cluster uses.
pub struct Sandbox {
    dir: PathBuf,
    ip: Ipv4Addr,
    next_port: AtomicU16,
    keep: bool,
}

impl Sandbox {
    /// Makes the directory. Its name contains the pid, which identifies directories left behind by a power
    /// cut.
    pub fn create(parent: &Path, name: &str) -> Result<Self> {
        reset_child_signals();
        let pid = process::id();
        let number = CLUSTERS.fetch_add(1, Ordering::Relaxed);
        let dir = parent.join(format!("{name}-{pid}-{number}"));
        std::fs::create_dir_all(dir.join("run")).during(format!("creating {}", dir.display()))?;
        // A free port alone is not enough: another process could take it before we listen there.
        let high = u8_of(pid / 250);
        let low = u8_of(pid % 250);
        Ok(Self {
            dir,
            ip: Ipv4Addr::new(127, 1 + high % 250, 1 + low, u8_of(2 + number % 250)),
            next_port: AtomicU16::new(PORTS.start),
            keep: false,
        })
    }

    /// The directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Where mounts keep their lock files.
    pub fn runtime_dir(&self) -> PathBuf {
        self.dir.join("run")
    }

    /// The cluster's own address.
    pub fn ip(&self) -> IpAddr {
        IpAddr::V4(self.ip)
    }

    /// An address with an unused port. Each call returns a different one, because a host may bind its address
    /// much later.
    pub fn free_addr(&self) -> Result<SocketAddr> {
        loop {
            let port = self.next_port.fetch_add(1, Ordering::Relaxed);
            let addr = SocketAddr::from((self.ip, port));
            match TcpListener::bind(addr) {
                Err(error) if error.kind() == ErrorKind::AddrInUse && PORTS.contains(&port) => {}
                bound => {
                    // Another test's new child may have the socket until its exec.
                    return bound
                        .and_then(|listener| Ok(rustix::net::shutdown(listener, Shutdown::Read)?))
                        .map(|()| addr)
                        .during(format!("looking for a free port at {addr}"));
                }
            }
        }
    }

    /// Keeps the directory.
    pub fn keep(&mut self) {
        self.keep = true;
    }
}

/// The low byte. Callers pass numbers below 256.
fn u8_of(number: u32) -> u8 {
    number.to_le_bytes()[0]
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        if self.keep {
            return;
        }
        // The reaper may have removed the directory before.
        if let Err(error) = std::fs::remove_dir_all(&self.dir)
            && error.kind() != ErrorKind::NotFound
        {
            eprintln!("cannot remove {}: {error}", self.dir.display());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn two_hosts_never_get_the_same_address() {
        let sandbox = Sandbox::create(&std::env::temp_dir(), "addresses").unwrap();
        let given: HashSet<_> = (0..2000).map(|_| sandbox.free_addr().unwrap()).collect();
        assert_eq!(given.len(), 2000);
    }
}
