//! Hosts as network namespaces on one bridge. One host can be cut off, or killed with all its
//! processes.

use std::fs::File;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::AsFd;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::cluster::TEST_TIMEOUT;
use crate::failure::{During, Result, ensure};
use crate::processes::{Wrapper, has_exited, run};

const PORT: u16 = 7000;

/// A bridge in its own namespace, and one namespace for each host. All are deleted when this value
/// is dropped.
#[derive(Debug)]
pub struct Lan {
    prefix: String,
    hosts: usize,
}

impl Lan {
    /// Makes the namespaces. This needs root, and the command `ip` of iproute2.
    pub fn new(hosts: usize) -> Result<Self> {
        static MADE: AtomicU32 = AtomicU32::new(0);
        let number = MADE.fetch_add(1, Ordering::Relaxed);
        let prefix = format!("ostrakon-{}-{number}-", std::process::id());
        // If a later step fails, dropping this value deletes what was made.
        let lan = Self { prefix, hosts };
        lan.ip(&["netns", "add", &lan.hub()])?;
        lan.in_hub(&["link", "add", "bridge", "type", "bridge"])?;
        lan.in_hub(&["link", "set", "bridge", "up"])?;
        for host in 0..hosts {
            lan.add(host)?;
        }
        Ok(lan)
    }

    fn add(&self, host: usize) -> Result<()> {
        let name = self.namespace(host);
        let port = port_name(host);
        self.ip(&["netns", "add", &name])?;
        let hub = self.hub();
        self.ip(&[
            "link", "add", &port, "netns", &hub, "type", "veth", "peer", "name", "eth0", "netns", &name,
        ])?;
        let address = format!("{}/24", self.addr(host).ip());
        self.ip(&["-n", &name, "address", "add", &address, "dev", "eth0"])?;
        for link in ["lo", "eth0"] {
            self.ip(&["-n", &name, "link", "set", link, "up"])?;
        }
        self.in_hub(&["link", "set", &port, "master", "bridge", "up"])
    }

    /// The namespace of a host.
    pub fn namespace(&self, host: usize) -> String {
        format!("{}{host}", self.prefix)
    }

    fn hub(&self) -> String {
        format!("{}hub", self.prefix)
    }

    /// Server address of a host.
    pub fn addr(&self, host: usize) -> SocketAddr {
        let last = u8::try_from(host + 1).unwrap_or(u8::MAX);
        SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 77, 0, last)), PORT)
    }

    /// Cuts a host off from the network.
    pub fn disconnect(&self, host: usize) -> Result<()> {
        self.in_hub(&["link", "set", &port_name(host), "down"])
    }

    /// Cuts a host off, and leaves its link up.
    pub fn isolate(&self, host: usize) -> Result<()> {
        self.in_hub(&["link", "set", &port_name(host), "nomaster"])
    }

    /// Ends [`isolate`](Self::isolate).
    pub fn rejoin(&self, host: usize) -> Result<()> {
        self.in_hub(&["link", "set", &port_name(host), "master", "bridge"])
    }

    /// Connects a host to the network again.
    pub fn reconnect(&self, host: usize) -> Result<()> {
        self.in_hub(&["link", "set", &port_name(host), "up"])
    }

    /// The same command, run on a host. Keeps program, arguments and environment.
    pub fn within(&self, host: usize, command: &Command) -> Command {
        let mut inside = Command::new("ip");
        inside
            .args(["netns", "exec", &self.namespace(host)])
            .wrap(command);
        inside
    }

    /// Moves the calling thread to this host. Its new connections start there.
    pub fn enter(&self, host: usize) -> Result<()> {
        let path = Path::new("/run/netns").join(self.namespace(host));
        let namespace = File::open(&path).during(format!("opening {}", path.display()))?;
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
            .during(format!("entering {}", path.display()))
    }

    /// Kills all processes of this host. A thread that entered the host is not killed.
    pub fn kill(&self, host: usize) -> Result<()> {
        let started_at = Instant::now();
        let mut killed: Vec<Pid> = Vec::new();

        loop {
            // A dying process leaves its namespace before it closes its ports and devices.
            let pids = self.pids(host)?;
            killed.extend(&pids);
            killed.retain(|&pid| !has_exited(pid));
            if pids.is_empty() && killed.is_empty() {
                return Ok(());
            }

            signal(&pids, Signal::KILL)?;
            ensure(started_at.elapsed() < TEST_TIMEOUT, || {
                format!("processes of host {host} were killed but do not exit")
            })?;
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// The processes of this host.
    pub fn pids(&self, host: usize) -> Result<Vec<Pid>> {
        let pids = self.ip(&["netns", "pids", &self.namespace(host)])?;
        let pids = pids.split_whitespace().filter_map(|pid| pid.parse().ok());
        Ok(pids.filter_map(Pid::from_raw).collect())
    }

    fn in_hub(&self, arguments: &[&str]) -> Result<()> {
        self.ip(&[&["-n", &self.hub()], arguments].concat()).map(drop)
    }

    /// Runs `ip` and returns its output.
    fn ip(&self, arguments: &[&str]) -> Result<String> {
        run("ip", arguments).during("using iproute2")
    }
}

/// Signals processes. They may have ended meanwhile.
pub fn signal(pids: &[Pid], signal: Signal) -> Result<()> {
    for &pid in pids {
        match kill_process(pid, signal) {
            Ok(()) | Err(Errno::SRCH) => {}
            Err(error) => return Err(error).during(format!("sending {signal:?} to {pid:?}")),
        }
    }
    Ok(())
}

fn port_name(host: usize) -> String {
    format!("host{host}")
}

impl Drop for Lan {
    fn drop(&mut self) {
        let hosts = (0..self.hosts).map(|host| self.namespace(host));
        for namespace in hosts.chain([self.hub()]) {
            // Fails for a namespace that was never made.
            let _ = self.ip(&["netns", "delete", &namespace]);
        }
    }
}
