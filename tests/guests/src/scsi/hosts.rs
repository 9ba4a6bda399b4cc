//! Two hosts without systemd, on one iSCSI target.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use ostrakon_harness::cargo::target_dir;
use ostrakon_harness::failure::{During, Result};
use ostrakon_harness::processes::output;

use super::Lab;
use super::target::{DISK_BYTES, Target};
use crate::lab::{Machine, Node, Scratch, Setup, source};

/// The programs of both hosts. Those that would need `unsafe` are in C, and are compiled in `dir`.
pub(super) fn files(dir: &Path, ostrakon: &Path) -> Result<Vec<(PathBuf, String)>> {
    let mut files = vec![(ostrakon.to_owned(), "/usr/local/bin/ostrakon".to_owned())];
    for entry in fs::read_dir(source("scsi/guest_files")).during("listing the guests' files")? {
        let mut path = entry.during("listing the guests' files")?.path();
        let name = path.file_stem().unwrap_or_default().display().to_string();
        if path.extension().is_some_and(|extension| extension == "c") {
            output(Command::new("cc").arg("-o").arg(dir.join(&name)).arg(path))?;
            path = dir.join(&name);
        }
        files.push((path, format!("/usr/local/bin/{name}")));
    }
    Ok(files)
}

/// Boots both hosts, and formats the volume.
pub(super) fn start(setup: &Setup, scenario: &str) -> Result<Lab> {
    let scratch = Scratch::create(&target_dir(), "scsi")?;
    let target = Target::start(&scratch, DISK_BYTES)?;
    let machines = machines(&scratch, [target.port; 2], "")?;
    let mut lab = Lab::power_on(setup, scenario, scratch, machines, target)?;
    lab.wait_until_ready(&Node::HOSTS)?;
    lab.guests[0].run_ok("ostrakon format /dev/sda --quorum-count 1")?;
    Ok(lab)
}

/// Each host reaches the target at its port in `portals`. The `variables` are for the script `init`.
pub(super) fn machines(scratch: &Scratch, portals: [u16; 2], variables: &str) -> Result<[Machine; 2]> {
    let mut machines = [Machine::new(Node::A)?, Machine::new(Node::B)?];
    let fences = format!("{},{}", machines[0].monitor, machines[1].monitor);
    // Frames are datagrams, so neither host has to start first.
    let cable = [scratch.sandbox.free_addr()?, scratch.sandbox.free_addr()?];
    for (index, machine) in machines.iter_mut().enumerate() {
        machine.name = (index + 1).to_string();
        machine.kernel_arguments = format!(
            "init=/usr/local/bin/init loglevel=0 HOST={} PORT={} FENCES={fences} {variables}",
            machine.name, portals[index]
        );
        // A path to each disk, so that one of them can be cut.
        machine.links = vec![
            (
                "cable",
                format!("socket,udp={},localaddr={}", cable[1 - index], cable[index]),
            ),
            ("volume", "user,net=10.0.2.0/24".to_owned()),
            ("data", "user,net=10.0.3.0/24".to_owned()),
        ];
        machine.chipset = "-device i6300esb";
        machine.stateless = true;
    }
    Ok(machines)
}
