//! Two hosts and a NAS that boot with systemd, and the package under test.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use ostrakon_harness::cargo::workspace;
use ostrakon_harness::failure::{During, Failure, Result};
use ostrakon_harness::processes::output;
use ostrakon_harness::scratch;

use super::Lab;
use crate::lab::{Machine, Node, Scratch, Setup, enter_private_network, source};

const KERNEL_ARGUMENTS: &str = "loglevel=7 printk.time=1 printk.devkmsg=on audit=0 systemd.show_status=0 \
systemd.wants=lab-shell.service systemd.wants=lab-gateway.socket";

/// The package's path in each guest.
const PACKAGE: &str = "/root/ostrakon.deb";

/// Packages `ostrakon` in `dir`, and returns the files that all guests need.
pub(super) fn files(dir: &Path, ostrakon: &Path) -> Result<Vec<(PathBuf, String)>> {
    let sources = source("systemd/guest_files");
    let mut files = vec![
        (build_package(dir, ostrakon)?, PACKAGE.to_owned()),
        (sources.join("app"), "/usr/local/bin/app".to_owned()),
    ];
    for unit in ["lab-gateway.socket", "lab-gateway.service"] {
        files.push((sources.join(unit), format!("/etc/systemd/system/{unit}")));
    }
    Ok(files)
}

/// Boots all machines, and installs the package on the hosts. The calling thread stays in their network.
pub(super) fn start(setup: &Setup, scenario: &str) -> Result<Lab> {
    enter_private_network()?;
    let scratch = Scratch::create(&scratch::dir(), "ostrakon-guests")?;
    let [a, b, nas] = Node::ALL.map(|node| machine(setup, node));
    let mut lab = Lab::power_on(setup, scenario, scratch, [a?, b?, nas?], ())?;
    lab.wait_until_ready(&Node::ALL)?;
    for host in Node::HOSTS {
        lab.run_ok(host, &format!("dpkg --install {PACKAGE}"))?;
    }
    Ok(lab)
}

fn machine(setup: &Setup, node: Node) -> Result<Machine> {
    let names = Node::ALL.map(|node| format!("\n{} {node}", node.ip())).concat();
    let interface = format!("auto eth0\niface eth0 inet static\naddress {}/24", node.ip());
    let shell =
        include_str!("guest_files/lab-shell.service").replace("TERMINAL", setup.hypervisor.terminal());
    let files = vec![
        ("/etc/systemd/system/lab-shell.service", shell),
        ("/etc/hostname", node.to_string()),
        ("/etc/hosts", format!("127.0.0.1 localhost{names}")),
        ("/etc/network/interfaces.d/eth0", interface),
        (
            "/etc/iscsi/initiatorname.iscsi",
            format!("InitiatorName=iqn.2026-01.ostrakon:{node}"),
        ),
        (
            "/etc/systemd/journald.conf",
            "[Journal]\nStorage=volatile\nForwardToConsole=yes".to_owned(),
        ),
    ];
    Ok(Machine {
        kernel_arguments: KERNEL_ARGUMENTS.to_owned(),
        files,
        on_switch: true,
        ..Machine::new(node)?
    })
}

fn build_package(dir: &Path, ostrakon: &Path) -> Result<PathBuf> {
    let mut build = Command::new("sh");
    build.arg(workspace().join("platform-linux/packaging/build-deb.sh"));
    // Each guest would spend seconds on decompression.
    output(
        build
            .arg(dir)
            .arg(ostrakon)
            .env("DPKG_DEB_COMPRESSOR_TYPE", "none"),
    )?;
    let entries = fs::read_dir(dir).during("looking for the package")?.flatten();
    entries
        .map(|entry| entry.path())
        .find(|path| path.extension().is_some_and(|extension| extension == "deb"))
        .ok_or_else(|| Failure::new("build-deb.sh has built no package"))
}
