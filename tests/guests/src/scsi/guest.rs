//! A Linux guest under QEMU, with a shell on its serial line.

use std::net::{SocketAddr, TcpStream};
use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::process::Command;

use ostrakon_harness::cluster::reaper::Reaper;
use ostrakon_harness::cluster::sandbox::Sandbox;
use ostrakon_harness::failure::{During, Result};

use super::target::Target;
use crate::console::{Console, TEST_TIMEOUT};
use ostrakon_harness::monitor;

/// What the guests boot, and what stays when a guest ends.
pub(super) struct World {
    pub(super) kernel: PathBuf,
    pub(super) initrd: PathBuf,
    pub(super) target: Target,
    /// Ports of 127.0.0.1 at which each guest reaches the target.
    pub(super) portals: [u16; 2],
    /// QEMU's arguments for the chipset and its watchdog.
    pub(super) machine: &'static str,
    /// More variables for the script `init`.
    pub(super) variables: String,
    /// Ports of both machines' monitors on 127.0.0.1.
    pub(super) monitors: [u16; 2],
    /// Both ends of the cable between the guests. Frames are datagrams, so neither guest has to
    /// start first.
    pub(super) cable: [SocketAddr; 2],
    pub(super) verbose: bool,
    pub(super) reaper: Reaper,
    pub(super) sandbox: Sandbox,
}

pub(super) struct Guest {
    number: usize,
    monitor: u16,
    console: Console,
}

impl Guest {
    pub(super) fn boot(world: &World, index: usize) -> Result<Self> {
        let (number, monitor, verbose) = (index + 1, world.monitors[index], world.verbose);
        let (here, there) = (world.cable[index], world.cable[1 - index]);
        let mut command = Command::new("qemu-system-x86_64");
        command
            .args(["-accel", "tcg", "-cpu", "max", "-m", "512", "-nodefaults"])
            .args(["-display", "none", "-no-reboot", "-serial", "stdio"])
            .args(world.machine.split(' '))
            .arg("-monitor")
            .arg(format!("tcp:127.0.0.1:{monitor},server=on,wait=off"))
            .arg("-kernel")
            .arg(&world.kernel)
            .arg("-initrd")
            .arg(&world.initrd)
            .arg("-append")
            .arg(format!(
                "console=ttyS0 loglevel=0 panic=-1 HOST={number} PORT={} FENCES={},{} {}",
                world.portals[index], world.monitors[0], world.monitors[1], world.variables
            ));
        // A path to each disk, so that one of them can be cut.
        for (slot, (name, options)) in [
            ("cable", format!("socket,udp={there},localaddr={here}")),
            ("volume", "user,net=10.0.2.0/24".to_owned()),
            ("data", "user,net=10.0.3.0/24".to_owned()),
        ]
        .into_iter()
        .enumerate()
        {
            command
                .args(["-netdev", &format!("{options},id={name}")])
                .arg("-device")
                .arg(format!(
                    "virtio-net-pci,romfile=,netdev={name},mac=52:54:00:00:0{slot}:0{number}"
                ));
        }
        let console: Console = Console::spawn(number.to_string(), command, &world.reaper, verbose)?;
        Ok(Self {
            number,
            monitor,
            console,
        })
    }

    /// Starts `ostrakon` in the background, as a voter with the guest's address.
    pub(super) fn start(&mut self, arguments: &str) -> Result<()> {
        let (command, rest) = arguments.split_once(' ').unwrap_or((arguments, ""));
        self.console.send_line(&format!(
            "ostrakon {command} --server-addr 10.0.0.{}:7000 {rest} &",
            self.number
        ))
    }

    /// Sends a QEMU monitor command: `stop` freezes the machine, `cont` resumes it, `quit` switches it off,
    /// and `set_link DISK off` cuts the path to a disk.
    pub(super) fn send_command(&self, command: &str) -> Result<()> {
        let ordered = TcpStream::connect(("127.0.0.1", self.monitor)).and_then(|stream| {
            stream.set_read_timeout(Some(TEST_TIMEOUT))?;
            monitor::send_command(stream, command)
        });
        ordered.during(format!(
            "sending to the monitor of guest {}: {command}",
            self.number
        ))
    }
}

impl Deref for Guest {
    type Target = Console;

    fn deref(&self) -> &Console {
        &self.console
    }
}

impl DerefMut for Guest {
    fn deref_mut(&mut self) -> &mut Console {
        &mut self.console
    }
}
