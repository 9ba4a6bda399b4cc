//! A guest's virtual hardware, and the command that boots it on each hypervisor.

use std::fmt;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use ostrakon_harness::failure::{During, Result};
use rustix::thread::{CpuSet, sched_getaffinity};

use super::network::Node;

#[derive(Clone, Copy, Debug, PartialEq, clap::ValueEnum)]
pub(crate) enum Hypervisor {
    /// User-Mode Linux
    Uml,
    /// QEMU with KVM
    Kvm,
    /// QEMU with software emulation
    Tcg,
}

impl Hypervisor {
    /// The guest's device for its shell, which is the hypervisor's stdin and stdout. The console is stderr.
    pub(crate) const fn terminal(self) -> &'static str {
        match self {
            Self::Uml => "/dev/tty1",
            Self::Kvm | Self::Tcg => "/dev/ttyS1",
        }
    }
}

impl fmt::Display for Hypervisor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Uml => "User-Mode Linux",
            Self::Kvm => "QEMU with KVM",
            Self::Tcg => "QEMU with software emulation",
        })
    }
}

pub(crate) struct Machine {
    pub(crate) node: Node,
    pub(crate) name: String,
    pub(crate) kernel_arguments: String,
    /// Paths and contents of the files that only this machine has.
    pub(crate) files: Vec<(&'static str, String)>,
    /// Whether it has a port on the switch of [`super::enter_private_network`].
    pub(crate) on_switch: bool,
    /// Further network cards, each with its name and QEMU's backend.
    pub(crate) links: Vec<(&'static str, String)>,
    /// QEMU's arguments for the chipset and its watchdog.
    pub(crate) chipset: &'static str,
    /// Whether QEMU discards the changes to the root disk at each power-off.
    pub(crate) stateless: bool,
    /// The port of QEMU's monitor on 127.0.0.1.
    pub(crate) monitor: u16,
}

impl Machine {
    pub(crate) fn new(node: Node) -> Result<Self> {
        Ok(Self {
            node,
            name: node.to_string(),
            kernel_arguments: String::new(),
            files: Vec::new(),
            on_switch: false,
            links: Vec::new(),
            chipset: "",
            stateless: false,
            monitor: free_port()?,
        })
    }

    pub(super) fn disk(&self, dir: &Path) -> PathBuf {
        dir.join(format!("{}.img", self.node))
    }

    /// The command that boots a kernel from `image`, with this machine's disk in `dir`.
    pub(super) fn command(&self, hypervisor: Hypervisor, image: &Path, dir: &Path) -> Result<Command> {
        let terminal = hypervisor.terminal();
        let arguments = format!("net.ifnames=0 TERMINAL={terminal} {}", self.kernel_arguments);
        let mut command = match hypervisor {
            Hypervisor::Uml => self.uml(image, dir, &arguments)?,
            Hypervisor::Kvm => self.qemu("kvm", image, dir, &arguments),
            Hypervisor::Tcg => self.qemu("tcg", image, dir, &arguments),
        };
        // Both hypervisors create large temporary files.
        command.env("TMPDIR", dir);
        Ok(command)
    }

    fn uml(&self, image: &Path, dir: &Path, arguments: &str) -> Result<Command> {
        let mut command = Command::new("taskset");
        command
            .args(["--cpu-list", &next_cpu()?.to_string()])
            // A kernel panic would dump core.
            .args(["prlimit", "--core=0"])
            // User-Mode Linux is many processes. With a PID namespace, one signal kills them all.
            // The shell stays as its init, whose signals have special rules.
            .args(["unshare", "--pid", "--kill-child"])
            .args(["sh", "-c", "\"$@\"; exit", "sh"])
            .arg(image.join("linux.uml"))
            .args("mem=512M root=/dev/ubda rw con=null ssl=null con0=null,fd:2 con1=fd:0,fd:1".split(' '))
            .args(arguments.split_whitespace())
            .arg(format!("ubd0={}", self.disk(dir).display()))
            .arg(format!("uml_dir={}", dir.display()));
        if self.on_switch {
            command.arg(format!("eth0=tuntap,{},{}", self.node.tap(), self.mac(0)));
        }
        Ok(command)
    }

    fn qemu(&self, accelerator: &str, image: &Path, dir: &Path, arguments: &str) -> Command {
        let disk = self.disk(dir);
        let snapshot = if self.stateless { "on" } else { "off" };
        let mut command = Command::new("qemu-system-x86_64");
        command
            .args(["-accel", accelerator, "-cpu", "max", "-m", "512", "-nodefaults"])
            .args(["-display", "none", "-no-reboot"])
            .args(["-serial", "file:/dev/stderr", "-serial", "stdio"])
            .args(self.chipset.split_whitespace())
            .arg("-monitor")
            .arg(format!("tcp:127.0.0.1:{},server=on,wait=off", self.monitor))
            .arg("-kernel")
            .arg(image.join("vmlinuz"))
            .arg("-initrd")
            .arg(image.join("initrd"))
            .args(["-append", &format!("console=ttyS0 panic=-1 {arguments}")])
            .arg("-drive")
            .arg(format!(
                "file={},format=raw,if=virtio,snapshot={snapshot}",
                disk.display()
            ));
        let mut links = self.links.clone();
        if self.on_switch {
            let backend = format!("tap,ifname={},script=no,downscript=no", self.node.tap());
            links.insert(0, ("switch", backend));
        }
        for (slot, (name, backend)) in links.iter().enumerate() {
            let card = format!("virtio-net-pci,romfile=,netdev={name},mac={}", self.mac(slot));
            command.args(["-netdev", &format!("{backend},id={name}"), "-device", &card]);
        }
        command
    }

    fn mac(&self, slot: usize) -> String {
        format!("52:54:00:00:0{slot}:0{}", self.node as u8)
    }
}

/// A port of 127.0.0.1, the only address of this machine that QEMU's user network reaches.
pub(crate) fn free_port() -> Result<u16> {
    let bound = TcpListener::bind(("127.0.0.1", 0)).and_then(|listener| listener.local_addr());
    Ok(bound.during("looking for a free port")?.port())
}

/// Each system call in User-Mode Linux switches between two processes, which is much faster on one core.
fn next_cpu() -> Result<usize> {
    static BOOTS: AtomicUsize = AtomicUsize::new(0);
    let allowed = sched_getaffinity(None).during("reading the CPU affinity")?;
    let cpus: Vec<usize> = (0..CpuSet::MAX_CPU).filter(|&cpu| allowed.is_set(cpu)).collect();
    Ok(cpus[BOOTS.fetch_add(1, Ordering::Relaxed) % cpus.len()])
}
