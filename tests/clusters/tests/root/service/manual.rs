//! The commands of the README, of the store's trial and of the tutorial, run as they are printed.

use std::fs::{self, File};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;

use ostrakon_harness::cargo::binary_under_test;
use ostrakon_harness::cluster::Cluster;
use ostrakon_harness::lan::Lan;
use ostrakon_harness::loop_device::LoopDevice;
use ostrakon_harness::processes::{is_installed, output};
use ostrakon_harness::site::NODES;
use ostrakon_harness::skipped;

const README: &str = include_str!("../../../../../README.md");
const STORE: &str = include_str!("../../../../../docs/store.md");
const TUTORIAL: &str = include_str!("../../../../../docs/two-hosts.md");

/// Gives a host its own name, `/srv` and `/etc/ostrakon`, and stand-ins for what would change this machine.
const OWN_HOST: &str = r#"
hostname "${PWD##*/}"
mkdir -p etc/ostrakon
mount --bind srv /srv
mount -t overlay -o "lowerdir=$PWD/etc:/etc" none /etc
mount --bind etc/ostrakon /etc/ostrakon
apt-get() { :; }
systemctl() { if [ "$1" = enable ]; then ostrakon run "${3#ostrakon-run@}" >>../log 2>&1 & fi; }
"#;

/// An agent that knows the BMCs of the tutorial, and switches nothing.
const BMC: &str = r#"#!/bin/sh
asked=$(cat)
for pair in action=status 'ip=10.1.0.[12]' username=fence password=SECRET; do
    echo "$asked" | grep -qx "$pair" || exit 1
done
echo 'Status: ON'
"#;

/// Stands in for the time that a reader takes between two steps.
const AWAIT_BOTH: &str = "until ostrakon status pg >seen && grep -q 'may take over' seen; do sleep 0.2; done";

fn commands(text: &str) -> impl Iterator<Item = &str> {
    text.split("\n```").filter_map(|block| block.strip_prefix("sh\n"))
}

/// Runs a script in a directory below that of the test, and returns what it has printed.
fn run_script(dir: &Path, script: &str, within: impl Fn(Command) -> Command) -> String {
    let top = dir.parent().unwrap();
    let built = binary_under_test().parent().unwrap();
    let path = format!(
        "{}:{}:{}",
        top.display(),
        built.display(),
        std::env::var("PATH").unwrap()
    );
    // Without a terminal, initdb reads its password from the input.
    fs::write(dir.join("keys"), "secret\nsecret\n").unwrap();
    let mut shell = Command::new("setsid");
    shell.args(["--wait", "timeout", "120", "bash", "-ec"]);
    shell.arg(format!("exec <keys >said 2>&1\n{script}"));
    let ended = within(shell)
        .current_dir(dir)
        .env("PATH", path)
        .envs(["OSTRAKON_RUNTIME_DIR", "OSTRAKON_STATE_DIR"].map(|name| (name, dir)))
        .status();
    let [printed, log] =
        ["said", "../log"].map(|name| fs::read_to_string(dir.join(name)).unwrap_or_default());
    assert!(ended.unwrap().success(), "{script}\n{printed}\n{log}");
    printed
}

fn scratch() -> Cluster {
    let scratch = Cluster::unformatted(binary_under_test(), &std::env::temp_dir(), "manual").unwrap();
    for node in NODES {
        fs::create_dir_all(scratch.dir().join(node).join("srv")).unwrap();
    }
    scratch
}

#[test]
#[ignore = "needs root"]
fn store_tutorial_works_as_written() {
    let scratch = scratch();
    let script = commands(STORE).next().unwrap();
    let script = script.replace("127.0.0.1:4790", &scratch.free_addr().unwrap().to_string());
    let script = format!("trap 'jobs -p | xargs -r kill -9' EXIT\n{script}\nkill $!\nwait $!");
    let printed = run_script(&scratch.dir().join(NODES[0]), &script, |shell| shell);
    assert!(printed.contains("Delphi"), "{printed}");
}

#[test]
#[ignore = "needs root"]
fn tutorial_contains_all_readme_service_commands() {
    let service = commands(README)
        .find(|block| block.contains("systemctl"))
        .unwrap();
    for line in service.lines() {
        let command = line.split('#').next().unwrap().trim();
        assert!(
            commands(TUTORIAL).any(|block| block.contains(command)),
            "{command}"
        );
    }
}

/// The hosts of the tutorial. Their processes end before their disks and directories go.
struct Hosts {
    lan: Lan,
    _disks: Vec<LoopDevice>,
    scratch: Cluster,
}

impl Hosts {
    fn new() -> Result<Self, Box<dyn std::error::Error>> {
        output(Command::new("/usr/lib/postgresql/15/bin/postgres").arg("--version"))?;
        output(Command::new("mkfs.xfs").arg("-V"))?;
        let known = fs::read_to_string("/proc/filesystems")?;
        if !known.contains("\txfs") || !known.contains("\toverlay") || !is_installed("unshare") {
            return Err("it needs XFS, overlayfs and unshare".into());
        }
        let lan = Lan::new(2)?;
        let scratch = scratch();
        let mut disks = Vec::new();
        for (name, mib) in [("VOTES", 2), ("DATA", 512)] {
            let image = scratch.dir().join(name);
            File::create(&image)?.set_len(mib << 20)?;
            for node in NODES {
                let disk = LoopDevice::attach(&image, &[])?;
                symlink(&disk.path, scratch.dir().join(node).join("srv").join(name))?;
                disks.push(disk);
            }
        }
        let agent = scratch.dir().join("fence_ipmilan");
        fs::write(&agent, BMC)?;
        fs::set_permissions(agent, fs::Permissions::from_mode(0o755))?;
        Ok(Self {
            lan,
            _disks: disks,
            scratch,
        })
    }

    /// Types commands on a host. Only the network and the directory of the devices are changed.
    fn run(&self, host: usize, script: &str) -> String {
        let script = script
            .replace("10.0.0.1:", &format!("{}:", self.lan.addr(host).ip()))
            .replace("10.0.0.", "10.77.0.")
            .replace("/dev/disk/by-id", "/srv");
        let dir = self.scratch.dir().join(NODES[host]);
        run_script(&dir, &format!("{OWN_HOST}{script}"), |shell| {
            let mut apart = Command::new("unshare");
            apart
                .args(["--uts", "--mount"])
                .arg(shell.get_program())
                .args(shell.get_args());
            self.lan.within(host, &apart)
        })
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for host in 0..NODES.len() {
            let _ = self.lan.kill(host);
        }
    }
}

#[test]
#[ignore = "needs root"]
fn tutorial_produces_database_that_fails_over() {
    let hosts = match Hosts::new() {
        Ok(hosts) => hosts,
        Err(why) => return skipped::note("the walk-through", &why.to_string()),
    };
    for step in TUTORIAL.split("\n## ") {
        let on_both = step.lines().next().unwrap().ends_with("on both hosts");
        for script in commands(step) {
            for host in 0..=usize::from(on_both) {
                hosts.run(host, script);
            }
            if script.contains("enable --now") {
                hosts.run(0, AWAIT_BOTH);
            }
        }
    }
    let query = "PGPASSWORD=secret psql -h 10.0.0.100 -U postgres -Atc 'select 6 * 7'";
    assert!(hosts.run(0, query).ends_with("42\n"));
    let log = hosts.run(0, "cat ../log");
    assert!(
        log.contains("handing_over") && !log.contains("not_fenceable"),
        "{log}"
    );
}
