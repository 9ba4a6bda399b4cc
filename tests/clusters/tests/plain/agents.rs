//! Tests of fence agents and scripts that are slow, refuse, lie or do not exist, and of a
//! distribution-packaged agent.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::platform::checksum;
use ostrakon_harness::fixture::{Fixture, Node, free_addr};
use ostrakon_harness::processes::Wrapper;
use ostrakon_harness::skipped;
use rustix::process::Signal;
use serde_json::{Value, json};

/// A voter that has another runtime directory than its neighbour. So it sees no locks of the other,
/// and must ask an agent.
pub(crate) fn voter(fixture: &Fixture, runtime: &str, options: &[&str]) -> Node {
    let addr = free_addr();
    let own = ["mount", "IMAGE", "--json", "--server-addr", &addr];
    let mut command = fixture.command(&[&own, options].concat());
    let dir = fixture.image().with_file_name(runtime);
    fs::create_dir_all(&dir).unwrap();
    command.env("OSTRAKON_RUNTIME_DIR", dir);
    Node::start(command)
}

/// Kills a first leader. The second voter, which has these options, must fence it.
pub(crate) fn second_after_crash(fixture: &Fixture, options: &[&str]) -> (Node, Value) {
    let mut first = voter(
        fixture,
        "one",
        &["--fence", "agent:true", "--fence-param", "node-1"],
    );
    let serving = first.wait("serving");
    let mut second = voter(fixture, "two", options);
    second.wait("connected");
    first.signal(Signal::KILL);
    first.wait_exit();
    (second, serving)
}

/// A map that only this user can read.
pub(crate) fn write_map(fixture: &Fixture, text: &str) -> PathBuf {
    let path = fixture.image().with_file_name("map");
    fs::write(&path, text).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    path
}

pub(crate) fn script(fixture: &Fixture, body: &str) -> (PathBuf, String) {
    let path = fixture.image().with_file_name("agent");
    fs::write(
        &path,
        format!("#!/bin/sh\ncd {}\n{body}\n", path.parent().unwrap().display()),
    )
    .unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    let line = path.display().to_string();
    (path, line)
}

#[test]
fn script_finds_the_victim_and_the_map_in_its_environment() {
    let fixture = Fixture::formatted("1");
    let (_, line) = script(&fixture, "env | grep OSTRAKON_ | sort >told");
    let map = write_map(&fixture, "10.9.9.9 plug=8\nparam:node-1 plug=3 login-name=x\n");
    let options = [
        "--fence",
        &format!("script:{line}"),
        "--fence-map",
        map.to_str().unwrap(),
    ];
    let (mut second, serving) = second_after_crash(&fixture, &options);
    assert_eq!(second.wait("fenced")["victim_rid"], serving["rid"]);
    let reported = fs::read_to_string(map.with_file_name("told")).unwrap();
    let addr = serving["server_addr"].as_str().unwrap();
    let (ip, _port) = addr.rsplit_once(':').unwrap();
    for (key, value) in [
        ("VICTIM_RID", serving["rid"].as_str().unwrap()),
        ("VICTIM_ADDR", addr),
        ("VICTIM_IP", ip),
        ("VICTIM_TERM", "1"),
        ("VICTIM_PARAM", "node-1"),
        ("MAP_PLUG", "3"),
        ("MAP_LOGIN_NAME", "x"),
    ] {
        assert!(
            reported.contains(&format!("OSTRAKON_{key}={value}\n")),
            "{key}: {reported}"
        );
    }
}

/// The second host fences the first, and has hooks. Returns it, and when its fence began.
fn settling(fixture: &Fixture) -> (Node, u64) {
    let fence = ["--fence", "agent:true", "--fence-param", "node-2"];
    let hooks = ["--on-elected", "true", "--on-deposed", "true", "--disk=none"];
    let options = [&fence[..], &hooks, &["--io-timeout-ms", "1000"]].concat();
    let (mut second, _) = second_after_crash(fixture, &options);
    // The event `fenced` is dated after the wait has begun.
    let fenced = second.wait("fencing")["at_ms"].as_u64().unwrap();
    second.wait("fenced");
    second.wait("settling");
    (second, fenced)
}

#[test]
fn failed_fence_blocks_successor_until_confirmed() {
    let fixture = Fixture::formatted("1");
    let (path, line) = script(
        &fixture,
        "test -e mended || { echo no power switch >&2; exit 1; }",
    );
    let (mut second, first) = second_after_crash(&fixture, &["--fence", &format!("script:{line}")]);
    second.wait("fence_failed");
    let report = second.wait("fence_report");
    assert!(
        report["failures"][0]
            .as_str()
            .unwrap()
            .contains("no power switch"),
        "{report}"
    );
    assert_eq!(fixture.status()["server"]["term"], json!(1), "nobody serves");
    let victim = format!("{}  term 1, at", first["rid"].as_str().unwrap());
    let entry = || {
        let (text, _) = fixture.expect(0, &["status", "IMAGE"]);
        text.lines()
            .find(|line| line.contains(&victim) && !line.contains("write"))
            .map(str::to_owned)
    };
    assert!(
        entry().is_some_and(|line| line.ends_with(": not fenced")),
        "{:?}",
        entry()
    );
    fs::write(path.with_file_name("mended"), "").unwrap();
    second.wait("fenced");
    second.wait("serving");
    assert_eq!(entry(), None, "the server's claim covers it");
}

#[test]
fn unmapped_victim_is_fenced_only_after_map_is_fixed() {
    let fixture = Fixture::formatted("1");
    let map = write_map(&fixture, "10.9.9.9 plug=8\n");
    let options = ["--fence", "agent:true", "--fence-map", map.to_str().unwrap()];
    let (mut second, _) = second_after_crash(&fixture, &options);
    let report = second.wait("fence_report");
    assert!(
        report["failures"][0]
            .as_str()
            .unwrap()
            .contains("no line for the host"),
        "{report}"
    );
    fs::write(&map, "* username=fence\n").unwrap();
    second.wait("serving");
}

#[test]
fn warns_at_startup_if_host_is_missing_from_map() {
    let fixture = Fixture::formatted("1");
    let map = write_map(&fixture, "* username=fence\n10.9.9.9 plug=8\n");
    let options = ["--fence", "agent:true", "--fence-map", map.to_str().unwrap()];
    let reported = voter(&fixture, "one", &options).wait("not_in_map");
    let line = reported["message"].as_str().unwrap();
    assert!(line.contains("add the line \"127."), "{line}");
}

/// A wrong address or plug in the map must be found before it switches off the wrong host.
#[test]
fn warns_at_startup_if_agent_reports_host_off() {
    let fixture = Fixture::formatted("1");
    let (agent, _) = script(&fixture, "cat >asked; exit 2");
    let named = agent.with_file_name("fence_test");
    fs::rename(agent, &named).unwrap();
    let map = write_map(&fixture, "* ip=10.1.0.9 action=reboot\n");
    let fence = format!("agent:{}", named.display());
    let options = ["--fence", &fence, "--fence-map", map.to_str().unwrap()];
    let reported = voter(&fixture, "one", &options).wait("not_fenceable");
    assert!(
        reported["message"]
            .as_str()
            .unwrap()
            .contains("reports that this host is off"),
        "{reported}"
    );
    let asked = fs::read_to_string(named.with_file_name("asked")).unwrap();
    let actions: Vec<_> = asked.lines().filter(|line| line.starts_with("action=")).collect();
    assert_eq!(actions, ["action=status"], "{asked}");
    assert!(asked.contains("ip=10.1.0.9\n"), "{asked}");
}

#[test]
fn reports_agent_missing_at_fence_time() {
    let fixture = Fixture::formatted("1");
    let (path, line) = script(&fixture, "exit 0");
    let mut first = voter(&fixture, "one", &["--fence", "agent:true"]);
    first.wait("serving");
    let mut second = voter(&fixture, "two", &["--fence", &format!("agent:{line}")]);
    second.wait("connected");
    fs::remove_file(path).unwrap();
    first.signal(Signal::KILL);
    let report = second.wait("fence_report");
    assert!(
        report["failures"][0].as_str().unwrap().contains("cannot be run"),
        "{report}"
    );
}

#[test]
fn deposed_leader_stops_after_false_fence_confirmation() {
    let fixture = Fixture::formatted("1");
    let mut first = voter(&fixture, "one", &["--fence", "agent:true"]);
    first.wait("serving");
    let mut second = voter(&fixture, "two", &["--fence", "agent:true"]);
    second.wait("connected");
    first.signal(Signal::STOP);
    let serving = second.wait("serving");
    first.signal(Signal::CONT);
    // The old leader may have written meanwhile. The table of failures warns of that.
    first.wait("superseded");
    first.wait("stopped_serving");
    assert_eq!(fixture.status()["server"]["term"], serving["term"]);
}

#[test]
fn distribution_fence_agent_works_unmodified() {
    if !Path::new("/usr/sbin/fence_dummy").exists() {
        return skipped::note(
            "an agent of the distribution",
            "/usr/sbin/fence_dummy is not installed; the package fence-agents provides it",
        );
    }
    let fixture = Fixture::formatted("1");
    let state = fixture.image().with_file_name("state");
    fs::write(&state, "on").unwrap();
    let agent = format!(
        "agent:/usr/sbin/fence_dummy,type=file,status_file={}",
        state.display()
    );
    let (mut second, _) = second_after_crash(&fixture, &["--fence", &agent]);
    let report = second.wait("fence_report");
    assert_eq!(report["done"], json!(true), "{report}");
    second.wait("serving");
    assert_eq!(fs::read_to_string(state).unwrap().trim(), "off");
}

#[test]
fn operator_can_fence_by_hand() {
    let fixture = Fixture::formatted("1");
    let (mut second, serving) = second_after_crash(&fixture, &["--fence", "agent:false"]);
    second.wait("fence_failed");
    let rid = serving["rid"].as_str().unwrap();
    let by_hand = |code: i32, more: &[&str]| {
        let mut command = fixture.command(&[&["fence", "IMAGE", rid], more].concat());
        command.env("OSTRAKON_RUNTIME_DIR", fixture.image().with_file_name("two"));
        let output = command.output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    by_hand(2, &[]);
    let refused = by_hand(1, &["--fence", "agent:false"]);
    assert!(
        refused.contains("is not fenced") && refused.contains("exit code 1"),
        "{refused}"
    );
    assert_eq!(
        fixture.status()["server"]["term"],
        json!(1),
        "a refusal confirms nothing"
    );
    let printed = by_hand(0, &["--confirmed"]);
    assert!(
        printed.contains("confirmed by the operator") && printed.contains(rid),
        "{printed}"
    );
    let mut report = second.wait("fence_report");
    while report["done"] != json!(true) {
        report = second.wait("fence_report");
    }
    assert_eq!(report["how"], json!("confirmed by the operator"), "{report}");
    second.wait("fenced");
    second.wait("serving");
    assert!(
        by_hand(3, &["--confirmed"]).contains("is not in the election log"),
        "it is gone from the log"
    );
}

/// The same command with another boot id. ostrakon trusts only a file in `/proc`.
fn on_another_boot(command: &Command) -> Command {
    with_boot_id_in("/proc/sys/kernel/domainname".as_ref(), command)
}

/// The same command, which finds another boot id in this file.
fn with_boot_id_in(file: &Path, command: &Command) -> Command {
    let script = "echo 01234567-89ab-cdef-0123-456789abcdef >\"$0\" && \
                  mount --bind \"$0\" /proc/sys/kernel/random/boot_id && exec \"$@\"";
    let mut other = Command::new("unshare");
    other.args(["--mount", "--uts", "sh", "-c", script]).arg(file);
    other.wrap(command);
    other
}

/// A voter at this address. Its agent writes a note, and confirms everything.
fn traced_voter(fixture: &Fixture, addr: &str, more: &[&str]) -> Command {
    let (_, line) = script(fixture, "cat >>asked");
    let agent = format!("agent:{line}");
    let own = [
        "mount",
        "IMAGE",
        "--json",
        "--server-addr",
        addr,
        "--fence",
        &agent,
    ];
    fixture.command(&[&own, more].concat())
}

#[test]
fn restarted_leader_does_not_power_off_its_own_host() {
    let fixture = Fixture::formatted("1");
    let addr = free_addr();
    let options = ["--io-timeout-ms", "1500"];
    for _ in 0..2 {
        let mut leader = Node::start(traced_voter(&fixture, &addr, &options));
        leader.wait("serving");
        leader.signal(Signal::KILL);
        leader.wait_exit();
    }
    let mut last = Node::start(traced_voter(&fixture, &addr, &options));
    let report = last.wait("fence_report");
    assert_eq!(
        report["how"],
        json!("a process of this host that is gone"),
        "{report}"
    );
    last.wait("serving");
    assert!(
        !fixture.image().with_file_name("asked").exists(),
        "an agent was asked"
    );
}

#[test]
fn earlier_boot_that_no_longer_writes_is_fenced_without_agent() {
    let fixture = Fixture::formatted("1");
    let addr = free_addr();
    let options = ["--io-timeout-ms", "1500"];
    let mut tried = on_another_boot(&Command::new("true"));
    if !tried.status().is_ok_and(|status| status.success()) {
        return skipped::note(
            "an earlier boot of this host",
            "no mount namespace, which takes root",
        );
    }
    let mut first = Node::start(on_another_boot(&traced_voter(&fixture, &addr, &options)));
    first.wait("serving");
    first.signal(Signal::KILL);
    first.wait_exit();
    let mut second = Node::start(traced_voter(&fixture, &addr, &options));
    let started_at = second.wait("fencing")["at_ms"].as_u64().unwrap();
    let report = second.wait("fence_report");
    let how = report["how"].as_str().unwrap_or_default();
    assert!(how.starts_with("an earlier boot of this host"), "{report}");
    assert!(
        report["at_ms"].as_u64().unwrap() > started_at + 2_600,
        "1.2 s, and W"
    );
    second.wait("serving");
    assert!(
        !fixture.image().with_file_name("asked").exists(),
        "an agent was asked"
    );
}

/// The kernel may still have a write of the container's last start.
#[test]
fn container_boot_id_change_is_not_a_reboot() {
    let fixture = Fixture::formatted("1");
    let addr = free_addr();
    let contained = |command: &Command| with_boot_id_in(&fixture.image().with_file_name("id"), command);
    let tried = contained(&Command::new("true")).status();
    if !tried.is_ok_and(|status| status.success()) {
        return skipped::note("a container's boot id", "no mount namespace, which takes root");
    }
    let mut first = Node::start(contained(&traced_voter(&fixture, &addr, &[])));
    first.wait("serving");
    first.signal(Signal::KILL);
    first.wait_exit();
    let mut second = Node::start(traced_voter(&fixture, &addr, &[]));
    let report = second.wait("fence_report");
    assert_eq!(report["done"], json!(false), "{report}");
}

#[test]
fn rejects_forbidden_fence_param() {
    let fixture = Fixture::formatted("1");
    let publish = |param: &str| {
        let own = [
            "mount",
            "IMAGE",
            "--server-addr",
            "127.0.0.1:7",
            "--fence",
            "agent:true",
            "--fence-param",
            param,
        ];
        fixture.expect(2, &own).1
    };
    for param in ["ip=10.0.1.1", "plug=1,ssl_insecure=1", "debug=/x", "a b", "a\nb"] {
        let error = publish(param);
        assert!(error.contains("--fence-map"), "{param:?}: {error}");
    }
}

#[test]
fn rejects_world_readable_fence_map() {
    let fixture = Fixture::formatted("1");
    let map = write_map(&fixture, "* passwd=x");
    fs::set_permissions(&map, fs::Permissions::from_mode(0o644)).unwrap();
    let own = [
        "mount",
        "IMAGE",
        "--server-addr",
        "127.0.0.1:7",
        "--fence",
        "agent:true",
        "--fence-map",
    ];
    let (_, error) = fixture.expect(1, &[&own[..], &[map.to_str().unwrap()]].concat());
    assert!(error.contains("chmod 600"), "{error}");
}

#[test]
fn porting_guide_script_kills_only_intended_process() {
    let fixture = Fixture::empty();
    let guide = include_str!("../../../../core/c/examples/README.md");
    let (_, rest) = guide.split_once("#!/bin/sh\n").unwrap();
    let (_, end) = script(&fixture, rest.split_once("```").unwrap().0);
    let mut victim = Command::new("sleep").arg("60").spawn().unwrap();
    let stat = fs::read_to_string(format!("/proc/{}/stat", victim.id())).unwrap();
    let start: u64 = stat.split(' ').nth(21).unwrap().parse().unwrap();
    let confirms = |param: &str| {
        let mut command = Command::new(&end);
        command
            .env("OSTRAKON_VICTIM_PARAM", param)
            .status()
            .unwrap()
            .success()
    };
    assert!(
        confirms(&format!("{}.{}", victim.id(), start - 1)),
        "that one is gone"
    );
    assert_eq!(victim.try_wait().unwrap(), None);
    assert!(!confirms("") && !confirms("1.5"));
    // The process stays a zombie until this test reaps it.
    assert!(confirms(&format!("{}.{start}", victim.id())));
    assert!(!victim.wait().unwrap().success());
}

/// A host that can write to the device says more of itself than its plug.
#[test]
fn victim_can_supply_only_plug_to_agent() {
    let fixture = Fixture::formatted("1");
    let mut first = voter(
        &fixture,
        "one",
        &["--fence", "agent:true", "--fence-param", "node-1"],
    );
    first.wait("serving");
    first.signal(Signal::KILL);
    first.wait_exit();
    let hostile = b"port=7,ip=6.6.6.6,debug=/x\nssl=0,\x1b[2J";
    let mut image = fs::read(fixture.image()).unwrap();
    for block in image.as_chunks_mut::<BLOCK_BYTES>().0 {
        while let Some(at) = block.windows(6).position(|text| text == b"node-1") {
            block[at..at + hostile.len()].copy_from_slice(hostile);
            let crc = checksum::portable(&block[4..]);
            block[..4].copy_from_slice(&crc.to_le_bytes());
        }
    }
    fs::write(fixture.image(), image).unwrap();
    let (shown, _) = fixture.expect(0, &["dump", "IMAGE", "quorum"]);
    assert!(shown.contains("6.6.6.6") && !shown.contains('\x1b'), "{shown}");
    let (path, agent) = script(&fixture, "cat >>told");
    let mut second = voter(&fixture, "two", &["--fence", &format!("agent:{agent}")]);
    second.wait("serving");
    let reported = fs::read_to_string(path.with_file_name("told")).unwrap();
    assert!(reported.lines().any(|line| line == "port=7"), "{reported}");
    let others = ["ip=", "debug=", "ssl=", "6.6.6.6"];
    assert!(!others.iter().any(|word| reported.contains(word)), "{reported}");
}

/// In these tests, a step must end within a second.
mod timed {
    use super::*;

    #[test]
    #[ignore = "needs an idle machine"]
    fn slow_agent_is_killed_and_next_is_tried() {
        let fixture = Fixture::formatted("1");
        let options = [
            "--fence",
            "agent:sleep 100",
            "--fence",
            "agent:true",
            "--fence-timeout-ms",
            "1000",
        ];
        let (mut second, _) = second_after_crash(&fixture, &options);
        let report = second.wait("fence_report");
        assert_eq!(report["how"], json!("confirmed by true"));
        second.wait("fenced");
        second.wait("serving");
    }

    #[test]
    #[ignore = "needs an idle machine"]
    fn earlier_boot_that_still_writes_is_not_considered_fenced() {
        let fixture = Fixture::formatted("1");
        let addr = free_addr();
        let mut tried = on_another_boot(&Command::new("true"));
        if !tried.status().is_ok_and(|status| status.success()) {
            return skipped::note("a copy of this machine", "no mount namespace, which takes root");
        }
        // The copy keeps acting as leader while its second command runs.
        let acts = ["--on-elected", "true", "--on-deposed", "exec sleep 60"];
        let mut copy = Node::start(on_another_boot(&traced_voter(&fixture, &addr, &acts)));
        copy.wait("hook");
        copy.signal(Signal::STOP);
        // The frozen copy still holds its port. On another machine it would be no problem.
        let (ip, _) = addr.rsplit_once(':').unwrap();
        let beside = free_addr();
        let (_, port) = beside.rsplit_once(':').unwrap();
        let mut second = Node::start(traced_voter(&fixture, &format!("{ip}:{port}"), &[]));
        second.wait("fencing");
        // The copy writes once when it wakes. By then the fencer must have read its last write before that.
        std::thread::sleep(Duration::from_secs(1));
        copy.signal(Signal::CONT);
        let report = second.wait("fence_report");
        assert_eq!(report["done"], json!(false), "{report}");
        assert!(
            report["failures"][0]
                .as_str()
                .unwrap()
                .contains("has written since this boot"),
            "{report}"
        );
        // The copy writes no block any more, but nobody has undone its first command.
        copy.signal(Signal::KILL);
        for _ in 0..2 {
            assert_eq!(second.wait("fence_report")["done"], json!(false));
        }
        fixture.expect(0, &["fence", "IMAGE", &copy.rid(), "--confirmed"]);
        second.wait("serving");
        assert!(
            !fixture.image().with_file_name("asked").exists(),
            "an agent was asked"
        );
    }

    /// Its successor would start its program at once.
    #[test]
    #[ignore = "needs an idle machine"]
    fn clean_stop_waits_for_late_writes_of_fenced_leader() {
        let (mut second, fenced) = settling(&Fixture::formatted("1"));
        second.signal(Signal::TERM);
        let stopped = second.wait("stopped_serving")["at_ms"].as_u64().unwrap();
        assert!(stopped >= fenced + 1000, "stopped after {} ms", stopped - fenced);
        assert_eq!(second.wait_exit().code(), Some(0));
    }

    #[test]
    #[ignore = "needs an idle machine"]
    fn hooks_wait_for_late_writes_of_fenced_leader() {
        let (mut second, fenced) = settling(&Fixture::formatted("1"));
        let started = second.wait("hook")["at_ms"].as_u64().unwrap();
        assert!(started >= fenced + 1000, "started after {} ms", started - fenced);
    }
}
