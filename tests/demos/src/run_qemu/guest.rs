//! Starts bare-metal machines under QEMU and Linux processes as nodes of one cluster.
//!
//! A machine's control line is QEMU's standard input and output, and its log is QEMU's stderr.

use std::io::{BufRead, BufReader, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::Duration;

use ostrakon_harness::cluster::event::Event;
use ostrakon_harness::cluster::log::Log;
use ostrakon_harness::cluster::{Cluster, Fence, NodeId, Options};
use ostrakon_harness::failure::{During, Result};
use ostrakon_harness::processes::succeed;
use serde_json::json;

use super::switch::Switch;
use crate::scenario::{Host, Machine};
use ostrakon_harness::monitor;

/// Exit statuses of the machines: twice the code in platform-qemu/devices/src/exit.rs, plus one.
pub(crate) const EXIT_LEFT: i32 = 3;
pub(super) const EXIT_COMMAND_LINE: i32 = 7;
pub(super) const EXIT_NO_DEVICE: i32 = 9;
pub(super) const EXIT_DISK_LOST: i32 = 11;
pub(super) const EXIT_NETWORK_LOST: i32 = 13;
pub(super) const EXIT_PANIC: i32 = 15;
pub(super) const EXIT_NOT_CONFORMING: i32 = 19;

/// Half the defaults, so that frozen leaders and the records of dead nodes are removed quickly. A leader
/// without network ends before it has evicted all nodes that it does not hear.
const TIMES: &str =
    "silence-ms=2000 recovery-ms=4000 fence-timeout-ms=10000 io-timeout-ms=2000 network-cut-ms=3000";

/// The same for a Linux node.
const LINUX_TIMES: [&str; 6] = [
    "--silence-ms",
    "2000",
    "--recovery-ms",
    "4000",
    "--io-timeout-ms",
    "2000",
];

/// What the machines of a cluster share.
pub(crate) struct Qemu {
    /// The x86_64 image, and the program of the RISC-V boards.
    pub(super) image: PathBuf,
    pub(super) board: PathBuf,
    /// Whether voters have a lease and a watchdog, instead of the power switch.
    pub(super) lease: bool,
    /// Whether the two boards have a serial line between them, in place of network cards.
    pub(super) serial: bool,
    pub(super) switch: Switch,
}

impl Qemu {
    /// Switches a host on.
    pub(crate) fn start(
        &self,
        cluster: &mut Cluster,
        number: usize,
        host: &mut Host,
        name: &str,
    ) -> Result<NodeId> {
        let mut options = Options {
            server_addr: host.addr,
            ..Options::default()
        };
        let id = if host.machine == Machine::Linux {
            if host.addr.is_some() && self.lease {
                options.fence = Some(Fence::Lease);
                options = options.with(&["--lease-ms", "1500"]);
            } else if host.addr.is_some() {
                let [agent, map] = self.switch.agent(cluster.dir());
                options.fence = Some(Fence::Other(agent));
                options = options.with(&["--fence-map", &map]);
            }
            let options = options.with(&LINUX_TIMES);
            let mut command = cluster.tool().mount_command(&options);
            // Each node is a separate host: it must not see the locks of others.
            command.env("OSTRAKON_RUNTIME_DIR", cluster.dir().join(&host.name));
            cluster.start(name, options, command)?
        } else {
            let (ours, theirs) = UnixStream::pair().during("creating a control line")?;
            let other = theirs.try_clone().during("sharing a control line")?;
            let mut command = self.command(cluster, number, host, name);
            command.stdin(OwnedFd::from(theirs)).stdout(OwnedFd::from(other));
            let id = cluster.start(name, options, command)?;
            let line = ours.try_clone().during("sharing a control line")?;
            let log = cluster.log().clone();
            let switch = self.switch.clone();
            thread::spawn(move || follow(&line, id, &log, &switch));
            host.line = Some(ours);
            id
        };
        self.switch.plug_in(id, cluster.get(id).pid())?;
        Ok(id)
    }

    /// Sends a command to a machine's QEMU monitor.
    pub(crate) fn monitor(cluster: &Cluster, id: NodeId, command: &str) -> Result<()> {
        let path = cluster.dir().join(format!("{}.monitor", cluster.name(id)));
        let stream = UnixStream::connect(&path).during(format!("connecting to {}", path.display()))?;
        stream
            .set_read_timeout(Some(Duration::from_secs(5)))
            .during("setting up a socket")?;
        monitor::send_command(stream, command).during(format!("sending to the QEMU monitor: {command}"))
    }

    /// The QEMU command of a machine: its board, its program and its devices.
    fn command(&self, cluster: &Cluster, number: usize, host: &Host, name: &str) -> Command {
        let times = if host.machine == Machine::Elector {
            super::pair::TIMES
        } else {
            TIMES
        };
        let mut words = format!("name={} {times}", host.name);
        if let Some(addr) = host.addr {
            words += &format!(" server={addr}");
        }
        let watchdog = self.lease && host.addr.is_some();
        let mut command = if host.machine != Machine::Image {
            board_machine(&self.board)
        } else {
            // The identity of this machine stays the same at each start.
            words += &format!(
                " host={:x}",
                u64::from(std::process::id()) << 16 | (number as u64 + 1)
            );
            words += match host.addr {
                // The watchdog resets the machine before its lease ends.
                Some(_) if watchdog => " fence=lease lease-ms=1500 watchdog-ms=1200",
                Some(_) => " fence=line",
                None => "",
            };
            let mut command = image_machine(&self.image, watchdog);
            command.args(["-device", "isa-serial,chardev=control,iobase=0x2f8,irq=3"]);
            command
        };
        command
            .args(["-append", &words, "-chardev", "stdio,id=control,signal=off"])
            .args(["-device", "virtio-rng-device", "-monitor"])
            .arg(format!(
                "unix:{}/{name}.monitor,server=on,wait=off",
                cluster.dir().display()
            ));
        if self.serial {
            let end = cluster.dir().join(format!("line{number}"));
            command
                .args(["-chardev", &format!("pipe,id=line,path={}", end.display())])
                .args(["-device", "pci-serial,chardev=line,addr=1"]);
        } else if host.machine != Machine::Elector {
            add_network_card(&mut command, number, host);
        }
        attach(&mut command, &[cluster.image()]);
        command
    }
}

/// Makes the serial line between hosts 0 and 1. QEMU reads `PATH.in` and writes `PATH.out`. The
/// pipes outlive a machine, as a cable does.
pub(super) fn create_serial_line(dir: &Path) -> Result<()> {
    for (from, to) in [(0, 1), (1, 0)] {
        let pipe = dir.join(format!("line{from}.out"));
        succeed(Command::new("mkfifo").arg(&pipe))?;
        std::fs::hard_link(&pipe, dir.join(format!("line{to}.in"))).during("creating a serial line")?;
    }
    Ok(())
}

fn add_network_card(command: &mut Command, number: usize, host: &Host) {
    let mut network = "user,id=net0".to_owned();
    if let Some(addr) = host.addr {
        network += &format!(",hostfwd=tcp:{addr}-:{}", addr.port());
    }
    let card = format!(
        "virtio-net-device,netdev=net0,mac=52:54:00:6f:73:{:02x}",
        number & 0xff
    );
    command.args(["-netdev", &network, "-device", &card]);
}

/// Adds disks, of which several machines may have the same.
pub(super) fn attach(command: &mut Command, disks: &[&Path]) {
    for (number, path) in disks.iter().enumerate() {
        let path = path.display();
        command
            .args([
                "-drive",
                &format!("file={path},format=raw,if=none,id=disk{number},cache=none"),
            ])
            .args([
                "-device",
                &format!("virtio-blk-device,drive=disk{number},share-rw=on"),
            ]);
    }
}

/// The RISC-V board. Its first serial port is the control line.
fn board_machine(firmware: &Path) -> Command {
    let mut command = Command::new(super::BOARD.qemu);
    command
        .args(["-M", "virt", "-bios", "none", "-accel", "tcg", "-m", "64"])
        .args(["-nodefaults", "-no-user-config", "-display", "none"])
        .args([
            "-global",
            "virtio-mmio.force-legacy=false",
            "-serial",
            "chardev:control",
            "-kernel",
        ])
        .arg(firmware);
    command
}

/// The board of the settings application in this slot.
pub(super) fn settings_board(firmware: &Path, slot: &str) -> Command {
    let mut command = board_machine(firmware);
    command
        .args(["-append", slot, "-chardev", "stdio,id=control,signal=off"])
        .args(["-chardev", &format!("pipe,id=line,path={slot}")])
        .args(["-device", "pci-serial,chardev=line,addr=1"])
        .args(["-device", "virtio-rng-device"]);
    attach(&mut command, &[Path::new("shared.img")]);
    command
}

/// The board of the FRAM example in this slot.
pub(super) fn fram_board(firmware: &Path, slot: &str) -> Command {
    let mut command = board_machine(firmware);
    command
        .args(["-append", slot, "-chardev", "stdio,id=control,signal=off"])
        .args(["-semihosting", "-device", "virtio-rng-device"]);
    command
}

/// The board that the image supports. A watchdog needs ACPI.
pub(super) fn image_machine(image: &Path, watchdog: bool) -> Command {
    let mut command = Command::new(super::IMAGE.qemu);
    let bus = if watchdog {
        "acpi=on,pcie=on,ioapic2=off"
    } else {
        "acpi=off"
    };
    command
        .args(["-M", &format!("microvm,{bus},isa-serial=on,rtc=on,pit=on,pic=on")])
        // Always emulated, so that the result does not depend on virtualization.
        .args(["-accel", "tcg", "-cpu", "max", "-m", "16"])
        .args(["-nodefaults", "-no-user-config", "-display", "none"])
        .args(["-global", "virtio-mmio.force-legacy=false"])
        .args(["-device", "isa-debug-exit,iobase=0x501,iosize=4"])
        .args(["-chardev", "file,id=log,path=/dev/stderr,append=on"])
        .args(["-device", "isa-debugcon,iobase=0xe9,chardev=log", "-kernel"])
        .arg(image);
    if watchdog {
        command.args(["-device", "i6300esb", "-action", "watchdog=reset"]);
    }
    command
}

/// Reads a machine's control line until it ends. Adds its events to the log, and answers its
/// requests for a fence.
fn follow(mut line: &UnixStream, id: NodeId, log: &Log, switch: &Switch) {
    let mut rid = String::new();
    for text in BufReader::new(line).lines().map_while(std::io::Result::ok) {
        let words: Vec<&str> = text.split(' ').collect();
        let event = match words[..] {
            ["hello", new, _] => {
                new.clone_into(&mut rid);
                event(&rid, "started", &[])
            }
            // The greeting has said so.
            ["event", "started"] => continue,
            ["event", name, ref rest @ ..] => event(&rid, name, rest),
            ["fence", term, victim, ..] => {
                let verb = if switch.silence(victim) { "done" } else { "failed" };
                // The machine that asked may be gone.
                let _ = line.write_all(format!("{verb} {term} {victim}\n").as_bytes());
                continue;
            }
            _ => event(&rid, "error", &[&text]),
        };
        match event {
            Ok(event) => log.add(id, event),
            Err(failure) => eprintln!("{text:?}: {failure}"),
        }
    }
}

/// An event of a bare machine, as `ostrakon mount --json` would print it.
fn event(rid: &str, name: &str, words: &[&str]) -> Result<Event> {
    // The message is the rest of the line.
    let message = words.join(" ");
    let (fields, words): (&[&str], &[&str]) = match name {
        "error" | "store" => (&["message"], &[&message]),
        "connected" => (&["term", "server_rid", "server_addr"], words),
        "disconnected" | "following" => (&["term", "server_rid"], words),
        "serving" => (&["term", "server_addr"], words),
        "fencing" | "silenced" | "fence_failed" => (&["victim_term", "victim_rid", "how"], words),
        "superseded" => (&["term", "by_term", "by_rid"], words),
        "client_evicted" => (&["client"], words),
        "asking" | "waiting_for_quorum" => (&["votes", "needed"], words),
        "elected" | "sealed" | "gave_up" | "leading" | "stopped_serving" => (&["term"], words),
        _ => (&[], words),
    };
    let name = if words.get(2) == Some(&"Fenced") {
        "fenced"
    } else {
        name
    };
    let mut object = json!({ "event": name, "rid": rid });
    for (&field, &word) in fields.iter().zip(words).filter(|(_, word)| **word != "itself") {
        object[field] = match word.parse::<u64>() {
            Ok(number) if field.ends_with("term") || ["votes", "needed"].contains(&field) => number.into(),
            _ => word.into(),
        };
    }
    Event::parse(&object.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guest_output_parses_into_linux_events() {
        let connected =
            event("0a", "connected", &["3", "0000000000000007", "127.0.0.1:7"]).expect("an event");
        assert_eq!((connected.term, connected.rid.as_deref()), (Some(3), Some("0a")));
        assert_eq!(connected.text("server_rid"), Some("0000000000000007"));
        event("0a", "connected", &["3", "0a", "itself"]).expect("a server's own connection");
        let fenced = event("0a", "silenced", &["2", "0b", "Fenced"]).expect("an event");
        assert_eq!(
            (fenced.text("event"), fenced.text("victim_rid")),
            (Some("fenced"), Some("0b"))
        );
        let asking = event("0a", "asking", &["1", "2"]).expect("an event");
        assert_eq!((asking.term, asking.object["needed"].as_u64()), (None, Some(2)));
        let error = event("0a", "error", &["disk", "Fenced", "Fenced"]).expect("an event");
        assert_eq!(error.text("message"), Some("disk Fenced Fenced"));
    }

    #[test]
    fn exit_statuses_match_guest_image() {
        let text = include_str!("../../../../platform-qemu/devices/src/exit.rs");
        for (name, status) in [
            ("Left", EXIT_LEFT),
            ("CommandLine", EXIT_COMMAND_LINE),
            ("NoDevice", EXIT_NO_DEVICE),
            ("DiskLost", EXIT_DISK_LOST),
            ("NetworkLost", EXIT_NETWORK_LOST),
            ("Panic", EXIT_PANIC),
            ("NotConforming", EXIT_NOT_CONFORMING),
        ] {
            assert!(text.contains(&format!(" {name} = {},", status >> 1)), "{name}");
        }
        assert!(
            text.contains("(self as u32) << 1 | 1"),
            "exit.rs computes the status in another way"
        );
    }
}
