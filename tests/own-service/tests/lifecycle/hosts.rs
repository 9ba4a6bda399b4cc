//! Fenced clients on hosts with their own addresses, boot IDs and runtime directories.

use std::path::PathBuf;

use ostrakon_harness::fixture::namespace::within;
use ostrakon_harness::lan::Lan;
use ostrakon_harness::loop_device::LoopDevice;
use ostrakon_harness::{processes, skipped};

use super::*;

/// Only procfs counts as the source of a boot ID, so a writable file of it takes that place.
const ENTER_BOOT: &str = r#"echo "$0" >/proc/sys/kernel/domainname &&
    mount --bind /proc/sys/kernel/domainname /proc/sys/kernel/random/boot_id &&
    mount --bind machine-id /etc/machine-id && exec "$@""#;

/// Three hosts with one machine ID. Their fence records the victim's plug, and then waits for the test.
struct Site {
    fixture: Fixture,
    lan: Lan,
    boots: [u128; 3],
    options: Vec<String>,
}

impl Site {
    fn new() -> Option<Self> {
        let Ok(lan) = Lan::new(3) else {
            skipped::note("fenced clients on several hosts", "no network namespaces");
            return None;
        };
        let fixture = Fixture::formatted("1");
        write_file(&fixture, "machine-id", &format!("{:032x}\n", 7));

        let line = |host: usize| format!("client {} plug={host}\n", lan.addr(host).ip());
        let map = write_file(&fixture, "map", &(0..3).map(line).collect::<String>());
        let script = "#!/bin/sh\ncd \"${0%/*}\"; : >fence-$OSTRAKON_MAP_PLUG\n\
                      until [ -e off-$OSTRAKON_MAP_PLUG ]; do sleep 0.05; done\n";
        let fence = format!("script:{}", write_file(&fixture, "switch", script));
        let options = [&QUICK[..], &["--json", "--fence", &fence, "--fence-map", &map]].concat();
        Some(Self {
            options: options.into_iter().map(str::to_owned).collect(),
            fixture,
            lan,
            boots: [1, 2, 3],
        })
    }

    fn path(&self, name: String) -> PathBuf {
        self.fixture.image().with_file_name(name)
    }

    fn command(&self, host: usize, role: &str) -> Command {
        let address = self.lan.addr(host).ip().to_string();
        let mut command = trial(&self.fixture, "client", &[("ADDRESS", &address)], &[]);
        if role != "client" {
            let program = match role {
                "mount" => binary_under_test().to_str().unwrap().to_owned(),
                _ => env!("CARGO_BIN_EXE_trial").to_owned(),
            };
            command = super::command(&self.fixture, &program);
            command
                .env("ADDRESS", &address)
                .arg(role)
                .arg(self.fixture.image());
            command.args(["--server-addr", &self.lan.addr(host).to_string()]);
            command.args(&self.options);
        }
        let runtime = self.path(format!("run-{host}-{}", self.boots[host]));
        command
            .env("OSTRAKON_RUNTIME_DIR", &runtime)
            .env("OSTRAKON_STATE_DIR", &runtime);
        command
    }

    fn start(&self, host: usize, command: &Command) -> Process {
        let boot = format!("{:032x}", self.boots[host]);
        let in_boot = within(
            &["unshare", "--mount", "--uts", "sh", "-c", ENTER_BOOT, &boot],
            command,
        );
        let mut on_host = self.lan.within(host, &in_boot);
        on_host.current_dir(self.fixture.image().with_file_name(""));
        Process::start(on_host)
    }

    fn voter(&self, host: usize) -> Process {
        let mut voter = self.start(host, &self.command(host, "voter"));
        voter.wait("connected");
        voter
    }

    fn holder(&self, host: usize, lock: &str) -> Process {
        let mut client = self.start(host, &self.command(host, "client"));
        assert_eq!(client.call(lock), "granted");
        client
    }

    fn is_fence_requested(&self, host: usize) -> bool {
        self.path(format!("fence-{host}")).exists()
    }

    /// Also completes a fence of this host.
    fn power_off(&mut self, host: usize) {
        self.lan.kill(host).unwrap();
        self.boots[host] += 16;
        fs::write(self.path(format!("off-{host}")), "").unwrap();
    }

    fn await_status(&self, host: usize, part: &str) {
        wait::until(part, || {
            let status = self.fixture.command(&["status", "IMAGE"]);
            let output = self.lan.within(host, &status).output().unwrap();
            String::from_utf8(output.stdout).unwrap().contains(part)
        });
    }
}

#[test]
#[ignore = "needs root"]
fn reboot_of_a_clone_does_not_free_a_frozen_client() {
    let Some(mut site) = Site::new() else { return };
    site.boots[2] = site.boots[0];
    let leader = site.voter(0);
    let mut survivor = site.voter(1);
    let frozen = site.holder(2, "0");
    let mut next = site.holder(1, "1");

    frozen.freeze();
    leader.freeze();
    wait::until("the leader's fence", || site.is_fence_requested(0));
    site.power_off(0);
    let _rebooted = site.voter(0);

    survivor.wait("client_quarantined");
    wait::until("the client's fence", || {
        assert_eq!(next.call("0"), "busy");
        site.is_fence_requested(2)
    });
    site.power_off(2);
    wait::until("the fenced client's lock", || next.call("0") == "granted");
}

#[test]
#[ignore = "needs root"]
fn client_host_that_boots_late_and_gets_its_address_late_is_not_fenced() {
    let Some(mut site) = Site::new() else { return };
    let mut voters = [site.voter(0), site.voter(1)];
    let _lost = site.holder(2, "0");
    site.power_off(2);
    stop_all(&mut voters);

    let _voters = [site.voter(0), site.voter(1)];
    let mut next = site.holder(1, "1");
    site.await_status(1, "its host gets 5 minutes to boot");
    // Without the allowance, the fence would be due within one recovery time.
    std::thread::sleep(std::time::Duration::from_secs(4));
    assert_eq!(next.call("0"), "busy");

    // A client with a second address starts first.
    let namespace = site.lan.namespace(2);
    let change_address = |verb: &str, address: &str| {
        let address = format!("{address}/24");
        processes::run(
            "ip",
            &["-n", &namespace, "address", verb, &address, "dev", "eth0"],
        )
        .unwrap();
    };
    let late_address = site.lan.addr(2).ip().to_string();
    change_address("delete", &late_address);
    change_address("add", "10.77.0.9");
    let map = site.path("map".to_owned());
    fs::write(
        &map,
        fs::read_to_string(&map).unwrap() + "client 10.77.0.9 plug=9\n",
    )
    .unwrap();
    let mut command = site.command(2, "client");
    command.env("ADDRESS", "10.77.0.9");
    let _early = wait::find("the new line of the fence map", || {
        let mut early = site.start(2, &command);
        let _ = writeln!(early.input.as_ref().unwrap(), "2");
        (early.result() == "granted").then_some(early)
    });
    assert_eq!(next.call("0"), "busy");

    change_address("add", &late_address);
    wait::until("the rebooted host's report", || next.call("0") == "granted");
    assert!(!site.is_fence_requested(2));
}

#[test]
#[ignore = "needs root"]
fn successor_waits_while_its_own_host_may_be_fenced_for_a_client() {
    check_that_successor_waits("voter");
}

#[test]
#[ignore = "needs root"]
fn successor_without_the_application_waits_too() {
    check_that_successor_waits("mount");
}

fn check_that_successor_waits(role: &str) {
    let Some(site) = Site::new() else { return };
    let leader = site.voter(0);
    let mut successor = site.start(1, &site.command(1, role));
    successor.wait("connected");
    let frozen = site.holder(1, "0");

    frozen.freeze();
    wait::until("the client's fence", || site.is_fence_requested(1));
    leader.kill();

    let waiting = wait::find("the reason", || {
        Some(successor.wait("waiting")).filter(|event| event["for"] == "client_fence")
    });
    assert!(waiting.to_string().contains("quarantined client"), "{waiting}");
    assert!(!site.is_fence_requested(0));
    site.lan.kill(0).unwrap();
}

#[test]
#[ignore = "needs root"]
fn reclaim_waits_for_the_writes_to_a_clients_slower_disk() {
    let Some(site) = Site::new() else { return };
    let data = site.path("fabric".to_owned());
    fs::File::create(&data).unwrap().set_len(1 << 20).unwrap();
    let disk = LoopDevice::attach(&data, &[]).unwrap();

    // A mock sysfs shows the disk on NVMe over Fabrics, where a write can land for over 12 s.
    let on_fabric = r#"number=$(cat /sys/class/block/${DISK#/dev/}/dev) && mkdir -p nvme0n1/device nvme0n1/queue &&
        echo tcp >nvme0n1/device/transport && echo 5 >nvme0n1/device/kato && echo 1000 >nvme0n1/queue/io_timeout &&
        for list in /sys/dev/block /sys/class/block; do mount -t tmpfs mock $list; done &&
        ln -s "$PWD/nvme0n1" /sys/dev/block/$number && ln -s "$PWD/nvme0n1" /sys/class/block/ && exec "$@""#;
    let mut command = site.command(2, "client");
    command.env("DISK", &disk.path);

    let _voters = [site.voter(0), site.voter(1)];
    let mut slow = site.start(2, &within(&["sh", "-c", on_fabric, "sh"], &command));
    assert_eq!(slow.call("0"), "granted");
    let mut next = site.holder(1, "1");

    let closed_at = std::time::Instant::now();
    slow.close();
    wait::until("the reclaim", || next.call("0") == "granted");
    assert!(closed_at.elapsed().as_secs() >= 12, "{:?}", closed_at.elapsed());
}
