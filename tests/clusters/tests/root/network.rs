//! An attacker in the network does not know the key, but can impersonate another host.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::Duration;

use ostrakon_harness::fixture::{Fixture, Node};
use ostrakon_harness::skipped;

/// Network namespaces of this test. They are removed at its end.
struct Hosts([String; 3]);

impl Hosts {
    /// A leader and a voter with a link, and an attacker. The attacker has a link to the voter, and
    /// also the leader's address.
    fn link() -> Result<Self, String> {
        let hosts = Self(["leader", "voter", "forger"].map(|name| format!("{name}-{}", std::process::id())));
        let [leader, voter, forger] = &hosts.0;
        for name in &hosts.0 {
            ip(&format!("netns add {name}"))?;
            ip(&format!("-n {name} link set dev lo up"))?;
        }
        for (one, other, nic) in [(leader, voter, "hosts"), (forger, voter, "forged")] {
            ip(&format!(
                "link add {nic} netns {one} type veth peer name {nic} netns {other}"
            ))?;
            ip(&format!("-n {one} link set dev {nic} up"))?;
            ip(&format!("-n {other} link set dev {nic} up"))?;
        }
        for (host, address) in [
            (leader, "10.0.0.1/24 dev hosts"),
            (voter, "10.0.0.2/24 dev hosts"),
            (voter, "10.9.9.1/24 dev forged"),
            (forger, "10.9.9.2/24 dev forged"),
            (forger, "10.0.0.1/32 dev lo"),
        ] {
            ip(&format!("-n {host} address add {address}"))?;
        }
        ip(&format!("-n {forger} route add 10.0.0.2/32 via 10.9.9.1"))?;
        Ok(hosts)
    }

    fn mount(&self, fixture: &Fixture, host: usize) -> Node {
        let addr = format!("10.0.0.{}:340", host + 1);
        let agent = format!("script:{}", fixture.image().with_file_name("agent").display());
        let mount = fixture.command(&[
            "mount",
            "IMAGE",
            "--json",
            "--server-addr",
            &addr,
            "--fence",
            &agent,
        ]);
        let runtime = fixture.image().with_file_name(host.to_string());
        fs::create_dir_all(&runtime).unwrap();
        let mut within = Command::new("ip");
        within
            .args(["netns", "exec", &self.0[host]])
            .arg(mount.get_program())
            .args(mount.get_args());
        within.env("OSTRAKON_RUNTIME_DIR", runtime);
        Node::start(within)
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for name in &self.0 {
            let _ = ip(&format!("netns delete {name}"));
        }
    }
}

fn ip(arguments: &str) -> Result<(), String> {
    let ended = Command::new("ip").args(arguments.split(' ')).output();
    let ended = ended.map_err(|error| error.to_string())?;
    let printed = String::from_utf8_lossy(&ended.stderr);
    ended
        .status
        .success()
        .then_some(())
        .ok_or(format!("ip {arguments}: {printed}"))
}

/// The voter sees a reset, and for a while also that the leader's port refuses, as if its process had
/// died.
#[test]
#[ignore = "needs root"]
fn forged_resets_and_refusals_lead_to_no_election_and_no_fence() {
    let hosts = match Hosts::link() {
        Ok(hosts) => hosts,
        Err(why) => return skipped::note("forged refusals", &format!("no network namespaces: {why}")),
    };
    let fixture = Fixture::on_disk().with_image("1");
    let agent = fixture.image().with_file_name("agent");
    fs::write(&agent, "#!/bin/sh\nexit 0\n").unwrap();
    fs::set_permissions(&agent, fs::Permissions::from_mode(0o755)).unwrap();
    let mut leader = hosts.mount(&fixture, 0);
    leader.wait("connected");
    let mut voter = hosts.mount(&fixture, 1);
    let term = voter.wait("connected")["term"].clone();
    for lasts in [Duration::ZERO, Duration::from_secs(8)] {
        let forged = |what| {
            ip(&format!(
                "-n {} route {what} 10.0.0.1/32 via 10.9.9.2",
                hosts.0[1]
            ))
        };
        forged("add").unwrap();
        voter.wait("disconnected");
        std::thread::sleep(lasts);
        forged("delete").unwrap();
        assert_eq!(voter.wait("connected")["term"], term, "after {lasts:?}");
    }
}
