//! Two guests on one iSCSI target.

use std::net::TcpListener;
use std::path::{Path, PathBuf};

use ostrakon_harness::cargo::target_dir;
use ostrakon_harness::cluster::reaper::Reaper;
use ostrakon_harness::cluster::sandbox::Sandbox;
use ostrakon_harness::failure::{During, Result, ensure};

use super::guest::{Guest, World};
use super::image::{self, Kernel};
use super::records;
use super::target::{DISK_BYTES, Target};
use crate::console::Line;

pub(super) struct Lab {
    pub(super) guests: [Guest; 2],
    world: World,
    /// The guests' output from earlier boots.
    printed: Vec<Line>,
}

impl Lab {
    /// Boots both guests, and formats the volume.
    pub(super) fn start(kernel: &Kernel, ostrakon: &Path, verbose: bool) -> Result<Self> {
        let world = world(kernel, ostrakon, DISK_BYTES, verbose)?;
        let mut guests = [Guest::boot(&world, 0)?, Guest::boot(&world, 1)?];
        for guest in &mut guests {
            guest.wait("READY")?;
        }
        let formatted = guests[0].run("ostrakon format /dev/sda --quorum-count 1")?;
        ensure(formatted == 0, || format!("formatting exited with {formatted}"))?;
        let printed = Vec::new();
        Ok(Self {
            guests,
            world,
            printed,
        })
    }

    /// Boots a guest again that is off.
    pub(super) fn boot_again(&mut self, index: usize) -> Result<()> {
        self.printed.extend_from_slice(self.guests[index].output_lines());
        self.guests[index] = Guest::boot(&self.world, index)?;
        self.guests[index].wait("READY").map(drop)
    }

    /// Boots a guest on another kind of machine.
    pub(super) fn replace_machine(&mut self, index: usize, machine: &'static str) -> Result<()> {
        self.guests[index].send_command("quit")?;
        self.world.machine = machine;
        self.boot_again(index)
    }

    /// Offers the data disk by NBD too, and returns the port.
    pub(super) fn export_by_nbd(&mut self) -> Result<u16> {
        let port = free_port()?;
        self.world.target.export_by_nbd(port).map(|()| port)
    }

    /// Starts an NFS server, and returns its port.
    pub(super) fn serve_nfs(&mut self) -> Result<u16> {
        let port = free_port()?;
        self.world.target.serve_nfs(port).map(|()| port)
    }

    pub(super) const fn target(&self) -> &Target {
        &self.world.target
    }

    /// The file behind a disk.
    pub(super) fn disk(&self, name: &str) -> PathBuf {
        self.world.target.disk(name)
    }

    /// Checks the records of all programs on a disk, and returns how many were durable.
    pub(super) fn check_records(&mut self, disk: &str) -> Result<usize> {
        let mut printed = self.printed.clone();
        for guest in &mut self.guests {
            printed.extend_from_slice(guest.output_lines());
        }
        // The programs are still running, so read their output first and the disk afterwards.
        let disk = std::fs::read(self.world.target.disk(disk)).during("reading a disk")?;
        records::check(&printed, &disk)
    }
}

/// Starts the target with a data disk of this size, and packs what the guests boot.
pub(super) fn world(kernel: &Kernel, ostrakon: &Path, data_bytes: u64, verbose: bool) -> Result<World> {
    let sandbox = Sandbox::create(&target_dir(), "scsi")?;
    let reaper = Reaper::start(sandbox.dir())?;
    let port = free_port()?;
    Ok(World {
        kernel: kernel.image.clone(),
        initrd: image::initrd(kernel, ostrakon, sandbox.dir())?,
        target: Target::start(sandbox.dir(), port, data_bytes, &reaper)?,
        portals: [port; 2],
        machine: "-device i6300esb",
        variables: String::new(),
        monitors: [free_port()?, free_port()?],
        cable: [sandbox.free_addr()?, sandbox.free_addr()?],
        verbose,
        reaper,
        sandbox,
    })
}

/// A port of 127.0.0.1, the only address of this machine that guests reach.
fn free_port() -> Result<u16> {
    let bound = TcpListener::bind(("127.0.0.1", 0)).and_then(|listener| listener.local_addr());
    Ok(bound.during("looking for a free port")?.port())
}
