//! A service with a filesystem, an address and checks, and the commands that control it.

mod addresses;
mod config_errors;
mod manual;
mod ocf;
mod program;
mod start;

use std::fs;
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use ostrakon_harness::cargo::binary_under_test;
use ostrakon_harness::failure::ensure;
use ostrakon_harness::processes::run;
use ostrakon_harness::site::{CLIENT, NODES, Site};
use ostrakon_harness::{skipped, wait};
use serde_json::{Value, json};

const PARTS: &str = r#"
device = "/dev/disk/by-id/VOTES"
io-timeout = "1s"
preferred-nodes = ["b", "a"]
[[filesystem]]
device = "/dev/disk/by-id/DATA"
directory = "/srv/test"
[[address]]
ip = "10.0.0.100/24"
nic = "eth0"
"#;

/// Records on the shared disk where it ran. Fails unless it has the address at its start and its end. Its
/// check passes only after that record, also after a move.
const PROGRAM: &str = r#"
[program]
exec = ["sh", "-c", """
    note() { ip address | grep -q 10.0.0.100 && echo $1 $NODE >>/srv/test/notes || exit 9; }
    trap 'note ends; rm -f $SITE/runs; exit' TERM; note starts; touch $SITE/runs
    while test -e $SITE/runs; do sleep 0.05; done"""]
[check]
exec = "test -e $SITE/runs -a ! -e $SITE/sick"
interval = "50ms"
fall = 2
"#;

/// `None` if this machine cannot make the hosts. The reason is noted.
fn site(head: &str, program: &str) -> Option<Site> {
    site_of(&format!("{head}{PARTS}{program}"))
}

fn site_of(file: &str) -> Option<Site> {
    let site = Site::new(binary_under_test(), &std::env::temp_dir(), "test");
    let site = site
        .map_err(|why| skipped::note("a service", &why.to_string()))
        .ok()?;
    site.install(file).unwrap();
    Some(site)
}

#[track_caller]
fn eventually(site: &Site, what: &str, holds: impl Fn() -> bool) {
    let waited = wait::retry(what, || ensure(holds(), || "not yet".to_owned()));
    assert!(waited.is_ok(), "{}", site.failed(what));
}

fn mentions(status: &Value, expected: &str) -> bool {
    status["summary"]
        .as_str()
        .is_some_and(|summary| summary.contains(expected))
}

fn refusal(site: &Site, verb: &str, more: &[&str]) -> (Option<i32>, String) {
    let output = site.try_admin(0, verb, more).unwrap();
    (
        output.status.code(),
        String::from_utf8_lossy(&output.stderr).into_owned(),
    )
}

/// Gives a host a fence agent that always fails.
fn break_fence(site: &Site, host: usize) {
    let own = site.dir().join(NODES[host]).join("test.host.toml");
    let text = fs::read_to_string(&own).unwrap();
    fs::write(&own, text.replace("ostrakon fence-kill", "false")).unwrap();
}

#[test]
#[ignore = "needs root"]
fn service_starts_on_preferred_host_and_moves_with_resources() {
    // The kill at the end may drop what is not on the disk.
    let program = PROGRAM.replace("note starts;", "note starts; sync /srv/test/notes;");
    let Some(mut site) = site("", &program) else {
        return;
    };
    let was_b_late = start::a_first(&mut site);
    assert!(site.admin(0, "move", &[]).unwrap().contains("on a for "));
    assert!(site.has_address(0).unwrap() && !site.has_address(1).unwrap());
    assert!(!site.disks[1].is_in_use());
    let (code, why) = refusal(&site, "move", &["c"]);
    assert!(code == Some(3) && why.contains("no host c"), "{why}");
    site.admin(0, "move", &["b"]).unwrap();
    assert!(!site.log(0).contains("fencing") && !site.log(1).contains("fencing"));
    site.check_filesystem().unwrap();
    let notes = site.on_disk("cat notes").unwrap();
    let before = if was_b_late { "starts a\nends a\n" } else { "" };
    let expected = "starts b\nends b\nstarts a\nends a\nstarts b";
    assert_eq!(notes, format!("{before}{expected}"));
}

#[test]
#[ignore = "needs root"]
fn address_is_renewed_while_running_and_expires_on_freeze() {
    let Some(mut site) = site("", PROGRAM) else { return };
    site.start(1).unwrap();
    site.await_service(1).unwrap();
    std::thread::sleep(Duration::from_secs(3));
    assert!(site.has_address(1).unwrap());
    site.freeze(1).unwrap();
    eventually(&site, "the address stays", || !site.has_address(1).unwrap());
}

/// The client's entries for the addresses would stay valid for minutes.
#[test]
#[ignore = "needs root"]
fn address_move_updates_client_neighbor_cache() {
    let more = "[[address]]\nip = \"fd77::100/64\"\nnic = \"eth0\"\n";
    let Some(mut site) = site("", &format!("{more}{PROGRAM}")) else {
        return;
    };
    let ip = |site: &Site, host, expected: &str| {
        run(
            "ip",
            &[
                &["-n", &site.lan.namespace(host)],
                &expected.split(' ').collect::<Vec<_>>()[..],
            ]
            .concat(),
        )
    };
    if let Err(why) = ip(&site, CLIENT, "address add fd77::3/64 dev eth0 nodad") {
        return skipped::note("an IPv6 address", &why.to_string());
    }
    let from = site.start_both().unwrap();
    for address in ["10.77.0.100:9", "[fd77::100]:9"] {
        let tried = site.as_client(|| TcpStream::connect(address)).unwrap();
        assert_eq!(tried.unwrap_err().kind(), std::io::ErrorKind::ConnectionRefused);
    }
    site.admin(from, "move", &[]).unwrap();
    let link = ip(&site, 1 - from, "-brief link show eth0").unwrap();
    let mac = link.split_whitespace().nth(2).unwrap();
    for address in ["10.77.0.100", "fd77::100"] {
        let entry = || ip(&site, CLIENT, &format!("neighbour show {address}")).unwrap();
        eventually(&site, address, || entry().contains(mac));
    }
}

#[test]
#[ignore = "needs root"]
fn service_failing_on_all_hosts_is_down_and_returns_by_itself() {
    let Some(mut site) = site("failure-limit = 1", PROGRAM) else {
        return;
    };
    start::b_first(&mut site);
    site.settled().unwrap();
    // The first host fails its checks. The second has a broken filesystem.
    let link = site.dir().join("a/DATA");
    fs::remove_file(&link).unwrap();
    fs::write(site.dir().join("sick"), "").unwrap();
    let status = site.await_status(0, |status| {
        mentions(status, "no host is eligible to run it") && status["hosts"][1].is_object()
    });
    let hosts = status.unwrap()["hosts"].to_string();
    assert!(
        hosts.contains("the check ended with") && hosts.contains("cannot be mounted"),
        "{hosts}"
    );
    assert_eq!(site.try_admin(0, "status", &[]).unwrap().status.code(), Some(6));
    eventually(&site, "a floating IP is left", || {
        !site.has_address(0).unwrap() && !site.has_address(1).unwrap()
    });

    // Only the first host is repaired. Whichever leads, that one must get its turn.
    fs::remove_file(site.dir().join("sick")).unwrap();
    // The pause before an attempt takes half of one timeout.
    site.await_service(1).or_else(|_| site.await_service(1)).unwrap();

    std::os::unix::fs::symlink(&site.disks[0].path, link).unwrap();
    site.admin(1, "cleanup", &[]).unwrap();
    site.settled().unwrap();
}

#[test]
#[ignore = "needs root"]
fn status_reports_failing_fence_and_remedy() {
    let Some(mut site) = site("fence-timeout = \"1s\"", PROGRAM) else {
        return;
    };
    break_fence(&site, 0);
    start::b_first(&mut site);
    assert_eq!(site.settled().unwrap(), 1);
    site.freeze(1).unwrap();
    let status = site
        .await_status(0, |status| mentions(status, "cannot fence"))
        .unwrap();
    assert!(mentions(&status, "10.77.0.2:7000: false"), "{status}");
    let mut expected = status["summary"]
        .as_str()
        .unwrap()
        .split('`')
        .nth_back(1)
        .unwrap()
        .rsplit(' ');
    let ballot = expected.nth(1).unwrap();
    let (_, why) = refusal(&site, "fence", &[&format!("9{ballot}"), "--confirmed"]);
    assert!(why.contains("It may be alive"), "{why}");
    site.admin(0, "fence", &[ballot, "--confirmed"]).unwrap();
    // After an earlier kill, the host would need no confirmation.
    site.lan.kill(1).unwrap();
    site.await_service(0).unwrap();
}

#[test]
#[ignore = "needs root"]
fn service_is_retried_after_readiness_timeout() {
    let program = "[program]\nexec = [\"sleep\", \"99\"]\nready = \"notify\"\nready-timeout = \"200ms\"";
    let Some(mut site) = site("failure-limit = 1\nfailure-timeout = \"2s\"", program) else {
        return;
    };
    site.start(1).unwrap();
    eventually(&site, "no second try", || {
        site.log(1).matches("has not sent READY=1").count() > 2
    });
    let log = site.log(1);
    let events = log.lines().filter_map(|line| line.split(' ').nth(1));
    let events = events.filter(|event| ["program_started", "ineligible", "eligible"].contains(event));
    assert_eq!(
        events.into_iter().collect::<Vec<_>>()[..4],
        ["program_started", "ineligible", "eligible", "program_started"]
    );
}

#[test]
#[ignore = "needs root"]
fn slow_starts_count_toward_failure_limit() {
    let program = "[program]\nexec = [\"sleep\", \"99\"]\nready = \"notify\"\nready-timeout = \"3s\"\non-exit = \"restart\"";
    let Some(mut site) = site("failure-limit = 2\nfailure-timeout = \"2s\"", program) else {
        return;
    };
    site.start(1).unwrap();
    eventually(&site, "no limit", || site.log(1).contains("ineligible"));
}

#[test]
#[ignore = "needs root"]
fn status_warns_of_host_that_cannot_be_fenced_and_of_changed_file() {
    let Some(mut site) = site("", PROGRAM) else { return };
    fs::write(site.dir().join("fences"), "10.77.0.1 plug=a\n").unwrap();
    site.start(1).unwrap();
    site.await_service(1).unwrap();
    let file = site.dir().join("b/test.toml");
    let status = || site.admin(1, "status", &[]).unwrap();
    assert!(status().contains("found that it cannot be fenced"));
    let text = fs::read_to_string(&file).unwrap();
    fs::write(&file, format!("# A comment.\n{text}")).unwrap();
    assert!(!status().contains("service file that differs"));
    fs::write(&file, text.replace("fall = 2", "fall = 3")).unwrap();
    assert!(status().contains("service file that differs"));
    let (_, why) = refusal(&site, "check", &["--server-addr", "10.77.0.2:7000"]);
    assert!(why.contains("no such address"), "{why}");
}

#[test]
#[ignore = "needs root"]
fn status_warns_if_remaining_hosts_lack_quorum() {
    let Some(mut site) = site("", PROGRAM) else { return };
    let binary = binary_under_test().to_str().unwrap();
    let votes = site.dir().join("a/VOTES");
    run(binary, &["set-quorum-count", votes.to_str().unwrap(), "2"]).unwrap();
    site.start_both().unwrap();
    assert!(
        site.admin(0, "status", &[])
            .unwrap()
            .contains("a failover would elect no leader")
    );
}

#[test]
#[ignore = "needs root"]
fn standby_mode_survives_restart_and_can_stop_last_host() {
    let Some(mut site) = site("", PROGRAM) else { return };
    site.start_both().unwrap();
    assert!(site.admin(1, "standby", &[]).unwrap().contains("on a for "));
    site.lan.kill(1).unwrap();
    site.start(1).unwrap();
    let on_standby =
        |status: &Value| status["hosts"].to_string().contains("standby") && status["hosts"][2].is_null();
    site.await_status(0, on_standby).unwrap();
    assert_eq!(refusal(&site, "move", &[]).0, Some(3));
    assert_eq!(refusal(&site, "standby", &["--node", "c"]).0, Some(1));
    assert!(
        site.admin(0, "standby", &[])
            .unwrap()
            .contains("no host is eligible to run it")
    );
    assert!(!site.disks[0].is_in_use() && !site.has_address(0).unwrap());
    assert!(
        site.admin(1, "standby", &["--off"])
            .unwrap()
            .contains("on b for ")
    );
}

/// The leader keeps its term during the repair, and a pipe holds an old page of its disk.
#[test]
#[ignore = "needs root"]
fn service_sees_remote_disk_repair_after_standby() {
    let file = "device = \"/dev/disk/by-id/VOTES\"\ndisk = [\"/dev/disk/by-id/DATA\"]\n\
                [program]\nexec = [\"sleep\", \"300\"]\n";
    let Some(mut site) = site_of(file) else { return };
    site.start(0).unwrap();
    site.await_service(0).unwrap();
    site.admin(0, "standby", &[]).unwrap();
    let backup = fs::File::open(&site.disks[0].path).unwrap();
    let (_reader, pipe) = std::io::pipe().unwrap();
    rustix::fs::sendfile(&pipe, &backup, None, 4096).unwrap();
    let repair = format!("echo repaired | dd of={} conv=fsync", site.disks[1].path);
    run("sh", &["-c", &repair]).unwrap();
    site.admin(0, "standby", &["--off"]).unwrap();
    site.await_service(0).unwrap();
    let seen = run("head", &["-c", "8", &site.disks[0].path]).unwrap();
    assert_eq!(seen, "repaired");
}

#[test]
#[ignore = "needs root"]
fn service_is_not_reported_as_stopped_while_its_hook_runs() {
    let hooks = "on-elected = \"true\"\non-deposed = \"touch $SITE/hook; while test -e $SITE/hook; do sleep 0.05; done\"";
    let Some(mut site) = site(hooks, PROGRAM) else {
        return;
    };
    site.start(1).unwrap();
    site.await_service(1).unwrap();
    let standby = site.try_admin(1, "standby", &["--wait-ms", "1500"]).unwrap();
    assert!(!standby.status.success(), "{standby:?}");
    eventually(&site, "no hook", || site.dir().join("hook").exists());
    assert!(mentions(&site.await_status(1, |_| true).unwrap(), "stopping"));
    fs::remove_file(site.dir().join("hook")).unwrap();
    site.await_status(1, |status| {
        mentions(status, "stopped, because no host is eligible")
    })
    .unwrap();
}

#[test]
#[ignore = "needs root"]
fn maintenance_freezes_service_state_across_restarts() {
    let Some(mut site) = site("", PROGRAM) else { return };
    let host = site.start_both().unwrap();
    site.admin(0, "maintenance", &[]).unwrap();
    fs::write(site.dir().join("sick"), "").unwrap();
    eventually(&site, "no checks", || {
        site.log(host).matches("check_failed").count() > 5
    });
    assert!(!site.log(host).contains("program_stopping"));
    fs::remove_file(site.dir().join("sick")).unwrap();
    site.await_service(host).unwrap();

    fs::remove_file(site.dir().join("runs")).unwrap();
    let is_stopped = |status: &Value| mentions(status, "stopped; in maintenance");
    let status = site.await_status(0, is_stopped).unwrap();
    assert_eq!(status["hosts"][0]["failures"], json!(0));
    site.check_filesystem().unwrap();
    site.start(1).unwrap();
    site.await_status(1, is_stopped).unwrap();
    std::thread::sleep(Duration::from_millis(500));
    assert!(!site.dir().join("runs").exists());
    site.admin(1, "maintenance", &["--off"]).unwrap();
    site.await_service(1).unwrap();
}

#[test]
#[ignore = "needs root"]
fn host_without_link_hands_over_and_stops_campaigning() {
    let Some(mut site) = site("", PROGRAM) else { return };
    let host = site.start_both().unwrap();
    site.lan.disconnect(host).unwrap();
    site.await_service(1 - host).unwrap();
    // Longer than any pause of a voter that has resigned.
    std::thread::sleep(Duration::from_secs(4));
    let log = site.log(host);
    let (_, later) = log.split_once("handing_over").unwrap();
    assert!(!later.contains("asking"), "{}", site.failed(""));
    assert!(!site.log(1 - host).contains("fencing"));
}

/// A second mount would share the first, which outlives the service.
#[test]
#[ignore = "needs root"]
fn refuses_filesystem_mounted_in_another_namespace() {
    let Some(mut site) = site("", PROGRAM) else { return };
    let mut holder = Command::new("unshare");
    holder.args([
        "--mount",
        "sh",
        "-c",
        "mount $0 /mnt && touch held && exec sleep 60",
        &site.disks[1].path,
    ]);
    let mut holder = holder.current_dir(site.dir()).spawn().unwrap();
    // `is_in_use` claims the disk for a moment, and the mount would then fail.
    eventually(&site, "not mounted", || site.dir().join("held").exists());
    site.start(1).unwrap();
    eventually(&site, "no start", || {
        ["program_ready", "service_failed"]
            .iter()
            .any(|event| site.log(1).contains(event))
    });
    let log = site.log(1);
    holder.kill().unwrap();
    holder.wait().unwrap();
    assert!(
        log.contains("is still in use") && !log.contains("program_ready"),
        "{log}"
    );
}

/// The program would write to the disk of its host, and the next host would lack that data.
#[test]
#[ignore = "needs root"]
fn program_runs_only_while_its_filesystem_is_mounted() {
    let Some(mut site) = site("", PROGRAM) else { return };
    let file = site.dir().join("a/test.toml");
    let text = fs::read_to_string(&file).unwrap();
    fs::write(
        &file,
        text.replace("directory =", "options = \"nofail\"\ndirectory ="),
    )
    .unwrap();
    start::b_first(&mut site);
    site.settled().unwrap();
    // The disk vanishes right after an examination, so the move is not refused.
    site.admin(0, "cleanup", &[]).unwrap();
    site.admin(0, "status", &["--require-successor"]).unwrap();
    fs::remove_file(site.dir().join("a/DATA")).unwrap();
    assert_eq!(refusal(&site, "move", &[]).0, Some(1));
    assert!(site.log(0).contains("cannot be mounted"), "{}", site.failed(""));

    site.await_service(1).unwrap();
    in_mount_namespace(&site, 1, "mv /srv/test /srv/old && mkdir /srv/test");
    eventually(&site, "no failure", || {
        site.log(1).contains("is no longer mounted")
    });
}

/// ostrakon may be frozen while the filesystem is mounted, and so never hear of the mount.
#[test]
#[ignore = "needs root"]
fn filesystem_with_unconfirmed_mount_is_checked_after_node_is_killed() {
    let parts = PARTS.replace("directory =", "type = \"unknown\"\ndirectory =");
    let program = "[program]\nexec = [\"true\"]\non-exit = \"restart\"";
    let Some(mut site) = site_of(&format!("{parts}{program}")) else {
        return;
    };
    break_fence(&site, 1);
    site.start(1).unwrap();
    eventually(&site, "no try", || site.log(1).contains("cannot be mounted"));
    site.lan.kill(1).unwrap();
    let flags = rustix::fs::OFlags::EXCL;
    let _holder = rustix::fs::open(&site.disks[1].path, flags, rustix::fs::Mode::empty()).unwrap();
    site.start(1).unwrap();
    eventually(&site, "no report", || site.log(1).contains("fence_report"));
    assert!(site.log(1).contains("is still in use"), "{}", site.failed(""));
}

/// Runs a script with the mounts that ostrakon sees on this host.
fn in_mount_namespace(site: &Site, host: usize, script: &str) {
    let pid = site.ostrakon(host).unwrap().as_raw_pid().to_string();
    run("nsenter", &["--mount", "--target", &pid, "sh", "-c", script]).unwrap();
}

#[test]
#[ignore = "needs root"]
fn operator_mount_on_other_host_blocks_service() {
    let Some(mut site) = site("", PROGRAM) else { return };
    site.start_both().unwrap();
    for host in [0, 1] {
        site.admin(host, "standby", &[]).unwrap();
    }
    in_mount_namespace(&site, 0, &format!("mount {} /srv/test", site.disks[0].path));
    site.await_status(1, |status| mentions(status, "a has mounted"))
        .unwrap();
    let printed = site.admin(1, "standby", &["--off"]).unwrap();
    assert!(printed.contains("stopped; a has mounted"), "{printed}");
    assert!(refusal(&site, "move", &[]).1.contains("unmount it"));
    assert_eq!(
        site.log(1).matches("program_started").count(),
        1,
        "{}",
        site.failed("")
    );
    in_mount_namespace(&site, 0, "umount /srv/test");
    site.await_service(1).unwrap();
}

#[test]
#[ignore = "needs root"]
fn admin_added_address_is_not_blamed_on_unprivileged_program() {
    let Some(mut site) = site("", "[program]\nexec = [\"sleep\", \"99\"]\nuser = \"nobody\"") else {
        return;
    };
    let host = site.start_both().unwrap();
    run(
        "ip",
        &[
            "-n",
            &site.lan.namespace(host),
            "address",
            "add",
            "10.77.0.77/24",
            "dev",
            "eth0",
        ],
    )
    .unwrap();
    site.admin(host, "move", &[]).unwrap();
    assert!(!site.log(1 - host).contains("fencing"), "{}", site.failed(""));
}

/// The first host keeps its link, and keeps asking for votes. Nobody reaches the second.
#[test]
#[ignore = "needs root"]
fn partitioned_host_does_not_take_back_healthy_service() {
    let program = "[program]\nexec = [\"sleep\", \"99\"]\n[check]\nexec = \"test ! -e $SITE/cut-$NODE\"\ninterval = \"50ms\"";
    let Some(mut site) = site("", program) else { return };
    let host = site.start_both().unwrap();
    site.lan.isolate(host).unwrap();
    fs::write(site.dir().join(format!("cut-{}", NODES[host])), "").unwrap();
    // A command would count as a client that has reached the second host.
    eventually(&site, "no take-over", || {
        site.log(1 - host).contains("program_ready")
    });
    // Longer than a leader that nobody reaches waits before it yields.
    std::thread::sleep(Duration::from_secs(9));
    assert!(
        !site.log(1 - host).contains("program_stopping"),
        "{}",
        site.failed("")
    );
}
