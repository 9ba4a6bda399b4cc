//! The commands of the READMEs, of the store's trial and of the tutorial, run as they are printed.

use std::fs::{self, File};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;

use ostrakon_harness::cargo::binary_under_test;
use ostrakon_harness::cluster::Cluster;
use ostrakon_harness::fixture::free_addr;
use ostrakon_harness::lan::Lan;
use ostrakon_harness::loop_device::LoopDevice;
use ostrakon_harness::processes::{is_installed, output};
use ostrakon_harness::site::NODES;
use ostrakon_harness::skipped;

const README: &str = include_str!("../../../../../README.md");
const CRATE_README: &str = include_str!("../../../../../platform-linux/README.md");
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

/// Ends the nodes of a script that fails or times out.
const KILL_JOBS: &str = "trap 'jobs -p | xargs -r kill -9' EXIT";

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
    let script = format!("{KILL_JOBS}\n{script}\nkill $!\nwait $!");
    let printed = run_script(&scratch.dir().join(NODES[0]), &script, |shell| shell);
    assert!(printed.contains("Delphi"), "{printed}");
}

/// The README's examples for Linux: the failover and etcd. A third would need its own test.
fn linux_examples() -> [&'static str; 2] {
    let section = README.split("\n## ").find(|text| text.starts_with("On Linux"));
    let blocks: Vec<_> = commands(section.unwrap()).collect();
    blocks.try_into().expect("two examples")
}

/// Runs an example on free loopback addresses, and checks that it leaves no node behind.
fn run_example(scratch: &Cluster, example: &str) -> String {
    let mut script = example.to_owned();
    for port in [2379, 4790, 4791, 4792, 4793] {
        script = script.replace(&format!("127.0.0.1:{port}"), &free_addr());
    }
    let script = format!("{KILL_JOBS}\n{script}\ntest -z \"$(jobs -pr)\"");
    run_script(&scratch.dir().join(NODES[0]), &script, |shell| shell)
}

/// A line of output without the words that change between runs: times, addresses, terms and rids.
fn stable_words(line: &str) -> Vec<&str> {
    line.split_whitespace()
        .filter(|word| !word.contains(|letter: char| letter.is_ascii_digit() || letter == '…'))
        .collect()
}

#[test]
#[ignore = "needs root"]
fn readme_failover_fences_the_frozen_leader() {
    let [failover, _] = linux_examples();
    assert!(!failover.contains("--seat"), "{failover}");
    let scratch = scratch();
    let printed = run_example(&scratch, failover);

    let shown = README
        .split("\n```")
        .find_map(|block| block.strip_prefix("text\n"));
    let mut lines = printed.lines();
    for line in shown.unwrap().lines() {
        let is_printed = lines.any(|found| stable_words(found) == stable_words(line));
        assert!(is_printed, "{line}\nis missing or out of order in\n{printed}");
    }

    let leaders: Vec<_> = printed
        .lines()
        .filter_map(|line| line.strip_prefix("Cluster: ")?.split(' ').next())
        .collect();
    assert_ne!(leaders[0], leaders[1]);
    let log = |addr| fs::read_to_string(scratch.dir().join(NODES[0]).join(format!("{addr}.log"))).unwrap();
    let old_log = log(leaders[0]);
    let old_rid = old_log
        .split_whitespace()
        .skip_while(|word| *word != "node")
        .nth(1);
    let new_log = log(leaders[1]);
    let confirmation = format!("{}: confirmed by ostrakon fence-kill", old_rid.unwrap());
    let (before_serving, _) = new_log.split_once("Z serving").unwrap();
    assert!(before_serving.contains(&confirmation), "{old_log}\n{new_log}");
    assert!(new_log.contains("cleanly"), "{new_log}");
}

#[test]
#[ignore = "needs root"]
fn readme_store_serves_etcdctl() {
    if !is_installed("etcdctl") {
        return skipped::note("the README's etcd example", "it needs etcdctl");
    }
    let [_, etcd] = linux_examples();
    // etcdctl's default endpoint is replaced like the other addresses. Its timeouts suit a busy machine.
    let settings = "ETCDCTL_ENDPOINTS=127.0.0.1:2379 ETCDCTL_DIAL_TIMEOUT=60s ETCDCTL_COMMAND_TIMEOUT=60s";
    let printed = run_example(&scratch(), &format!("export {settings}\n{etcd}"));
    assert!(printed.contains("town\nDelphi\n"), "{printed}");
}

#[test]
#[ignore = "needs root"]
fn crate_readme_works_as_written() {
    let printed = run_example(&scratch(), commands(CRATE_README).next().unwrap());
    assert!(printed.contains("Delphi"), "{printed}");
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
