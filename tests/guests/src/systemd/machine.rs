//! The three machines of a lab, and their network.

use std::fmt;
use std::fs::File;
use std::io::Read as _;
use std::net::Ipv4Addr;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};

use ostrakon_harness::failure::{During, Result};
use ostrakon_harness::processes::output;
use rustix::thread::{CpuSet, LinkNameSpaceType, move_into_link_name_space, sched_getaffinity};

/// The kernel and the journal write to stderr, and the shell has stdin and stdout.
const KERNEL_ARGUMENTS: &str = "mem=512M root=/dev/ubda rw con=null ssl=null con0=null,fd:2 con1=fd:0,fd:1 \
loglevel=7 printk.time=1 printk.devkmsg=on audit=0 net.ifnames=0 systemd.show_status=0 \
systemd.wants=lab-shell.service systemd.wants=lab-gateway.socket";

/// The discriminant is the last byte of the address, and a host's seat.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Node {
    A = 1,
    B = 2,
    /// The NFS server or iSCSI target.
    Nas = 3,
}

impl Node {
    pub(super) const ALL: [Self; 3] = [Self::A, Self::B, Self::Nas];
    pub(super) const HOSTS: [Self; 2] = [Self::A, Self::B];

    pub(super) const fn ip(self) -> Ipv4Addr {
        Ipv4Addr::new(10, 0, 0, self as u8)
    }

    /// The other host.
    pub(super) fn peer(self) -> Self {
        if self == Self::A { Self::B } else { Self::A }
    }

    pub(super) fn disk(self, dir: &Path) -> PathBuf {
        dir.join(format!("{self}.img"))
    }

    /// The command that boots this machine from its disk in `dir`.
    pub(super) fn command(self, kernel: &Path, dir: &Path) -> Result<Command> {
        let mut command: Command = Command::new("taskset");
        command
            .args(["--cpu-list", &next_cpu()?.to_string()])
            // User-Mode Linux is many processes. With a PID namespace, one signal kills them all.
            // The shell stays as its init, whose signals have special rules.
            .args([
                "unshare",
                "--pid",
                "--kill-child",
                "sh",
                "-c",
                "\"$@\"; exit",
                "sh",
            ])
            .arg(kernel)
            .args(KERNEL_ARGUMENTS.split(' '))
            .arg(format!("ubd0={}", self.disk(dir).display()))
            .arg(format!("uml_dir={}", dir.display()))
            .arg(format!("eth0=tuntap,tap-{self},52:54:00:00:00:0{}", self as u8))
            // The guest's memory is a file there.
            .env("TMPDIR", dir);
        Ok(command)
    }

    /// Drops all its frames, and leaves its link up.
    pub(super) fn disconnect(self) -> Result<()> {
        ip(&format!("link set tap-{self} nomaster"))
    }

    pub(super) fn connect(self) -> Result<()> {
        ip(&format!("link set tap-{self} master switch up"))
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

/// Each system call in a guest switches between two processes, which is much faster on one core.
fn next_cpu() -> Result<usize> {
    static BOOTS: AtomicUsize = AtomicUsize::new(0);
    let allowed: CpuSet = sched_getaffinity(None).during("reading the CPU affinity")?;
    let cpus: Vec<usize> = (0..CpuSet::MAX_CPU).filter(|&cpu| allowed.is_set(cpu)).collect();
    Ok(cpus[BOOTS.fetch_add(1, Ordering::Relaxed) % cpus.len()])
}

/// Moves this thread, and all that it starts later, to a new network that has only the three machines.
/// The namespace has no name, so it cannot outlive them.
pub(super) fn enter_private_network() -> Result<()> {
    // A child creates the namespace, because the system call would need `unsafe`.
    let mut holder: Child = Command::new("unshare")
        .args(["--net", "sh", "-c", "echo; read -r line"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .during("starting unshare")?;
    let ready = holder.stdout.take().expect("a pipe").read_exact(&mut [0]);
    let namespace = ready.and_then(|()| File::open(format!("/proc/{}/ns/net", holder.id())));
    holder.wait().during("waiting for unshare")?;
    let namespace: File = namespace.during("creating a network namespace")?;
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
        .during("entering the network namespace")?;
    // Without an address of its own, a bridge changes it when a port leaves.
    ip("link add switch address 52:54:00:00:00:ff up type bridge")?;
    ip("address add 10.0.0.254/24 dev switch")?;
    ip("link set lo up")?;
    Node::ALL.into_iter().try_for_each(|node| {
        ip(&format!("tuntap add tap-{node} mode tap"))?;
        node.connect()
    })
}

fn ip(arguments: &str) -> Result<()> {
    output(Command::new("ip").args(arguments.split(' '))).map(drop)
}
