//! The addresses of the guests, and a switch that connects them to this thread.

use std::fmt;
use std::fs::File;
use std::io::Read as _;
use std::net::Ipv4Addr;
use std::os::fd::AsFd as _;
use std::process::{Command, Stdio};

use ostrakon_harness::failure::{During, Result};
use ostrakon_harness::processes::output;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

/// The discriminant is the last byte of the address, and a host's seat.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Node {
    A = 1,
    B = 2,
    /// The NFS server or iSCSI target.
    Nas = 3,
}

impl Node {
    pub(crate) const ALL: [Self; 3] = [Self::A, Self::B, Self::Nas];
    pub(crate) const HOSTS: [Self; 2] = [Self::A, Self::B];

    pub(crate) const fn ip(self) -> Ipv4Addr {
        Ipv4Addr::new(10, 0, 0, self as u8)
    }

    /// The other host.
    pub(crate) fn peer(self) -> Self {
        if self == Self::A { Self::B } else { Self::A }
    }

    /// Its place in a lab's guests.
    pub(super) const fn index(self) -> usize {
        self as usize - 1
    }

    pub(super) fn tap(self) -> String {
        format!("tap-{self}")
    }

    /// Drops all its frames, and leaves its link up.
    pub(crate) fn disconnect(self) -> Result<()> {
        ip(&format!("link set {} nomaster", self.tap()))
    }

    pub(crate) fn connect(self) -> Result<()> {
        ip(&format!("link set {} master switch up", self.tap()))
    }
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::A => "a",
            Self::B => "b",
            Self::Nas => "nas",
        })
    }
}

/// Moves this thread, and all that it starts later, to a new network that has only the three machines.
/// The namespace has no name, so it cannot outlive them.
pub(crate) fn enter_private_network() -> Result<()> {
    // A child creates the namespace, because the system call would need `unsafe`.
    let mut holder = Command::new("unshare")
        .args(["--net", "sh", "-c", "echo; read -r line"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .during("starting unshare")?;
    let ready = holder.stdout.take().expect("a pipe").read_exact(&mut [0]);
    let namespace = ready.and_then(|()| File::open(format!("/proc/{}/ns/net", holder.id())));
    holder.wait().during("waiting for unshare")?;
    let namespace = namespace.during("creating a network namespace")?;
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
        .during("entering the network namespace")?;
    // Without an address of its own, a bridge changes it when a port leaves.
    ip("link add switch address 52:54:00:00:00:ff up type bridge")?;
    ip("address add 10.0.0.254/24 dev switch")?;
    ip("link set lo up")?;
    for node in Node::ALL {
        ip(&format!("tuntap add {} mode tap", node.tap()))?;
        node.connect()?;
    }
    Ok(())
}

fn ip(arguments: &str) -> Result<()> {
    output(Command::new("ip").args(arguments.split(' '))).map(drop)
}
