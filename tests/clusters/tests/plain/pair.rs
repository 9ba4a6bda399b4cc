//! Two hosts of one service: what they learn of each other, and the commands that reach both.

use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

use ostrakon_harness::skipped;
use ostrakon_harness::wait::until;
use rustix::process::Signal;
use serde_json::json;

use ostrakon_harness::fixture::{Fixture, Node, free_addr};

/// Kills the process whose number is in the file of the plug.
const AGENT: &str = r#"#!/bin/sh
input=$(cat)
echo "$input" | grep -qx action=off || exit 0
kill -9 "$(cat "$0.$(echo "$input" | sed -n 's/^plug=//p')")"
exit 0
"#;

/// The hosts a and b share only the image.
pub(crate) struct Pair(Fixture);

/// On a slow machine, the leader first reports that it has none.
fn await_successors(leader: &mut Node) -> serde_json::Value {
    let mut events = (0..2).map(|_| leader.wait("successors")["nodes"].clone());
    events.find(|nodes| *nodes != json!([])).unwrap()
}

impl Pair {
    /// Each host gets one more line in its file.
    pub(crate) fn new(lines: [&str; 2]) -> Self {
        let pair = Self(Fixture::formatted("1"));
        let mut map = String::new();
        pair.write("agent", AGENT);
        let dir = pair.path("").display().to_string();
        for (node, line) in ["a", "b"].into_iter().zip(lines) {
            let addr = free_addr();
            map += &format!("{} plug={node}\n", addr.split(':').next().unwrap());
            fs::create_dir(pair.path(node)).unwrap();
            let common = format!(
                "device = {:?}\nfence = 'agent:{dir}agent'\nfence-map = '{dir}map'\ndisk = ['none']\n\
                 json = true\nevents = '/dev/stdout'\n[program]\nexec = ['sleep', '300']\n",
                pair.0.image()
            );
            pair.write(&format!("{node}/s.toml"), &common);
            let own =
                format!("node = '{node}'\nserver-addr = '{addr}'\nmetrics-file = '{dir}{node}.prom'\n{line}");
            pair.write(&format!("{node}/s.host.toml"), &own);
        }
        pair.write("map", &map);
        pair
    }

    pub(crate) fn image(&self) -> PathBuf {
        self.0.image()
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.image().with_file_name(name)
    }

    pub(crate) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).unwrap();
        fs::set_permissions(self.path(name), fs::Permissions::from_mode(0o700)).unwrap();
    }

    pub(crate) fn command(&self, node: &str, verb: &str) -> Command {
        let mut command = self.0.command(&[verb]);
        let dir = self.path(node);
        command
            .arg(dir.join("s.toml"))
            .env("OSTRAKON_RUNTIME_DIR", &dir)
            .env("OSTRAKON_STATE_DIR", &dir);
        command
    }

    /// Host a leads.
    pub(crate) fn start(&self) -> [Node; 2] {
        [("a", "program_started"), ("b", "connected")].map(|(node, event)| {
            let mut host = Node::start(self.command(node, "run"));
            host.wait(event);
            host
        })
    }

    /// Runs a command on a host, and expects this exit code and these words.
    #[track_caller]
    pub(crate) fn expect(&self, node: &str, arguments: &[&str], code: i32, expected: &str) {
        let output = self
            .command(node, arguments[0])
            .args(&arguments[1..])
            .output()
            .unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(
            output.status.code() == Some(code) && printed.contains(expected),
            "{}: {printed}",
            output.status
        );
    }

    #[track_caller]
    fn await_gauge(&self, name: &str, value: &str) {
        until("the hosts to agree", || {
            self.read("a.prom")
                .lines()
                .any(|line| line.starts_with(name) && line.ends_with(value))
        });
    }
}

#[test]
fn successor_honors_longer_io_timeout_of_fenced_leader_after_restart() {
    let pair = Pair::new(["io-timeout = '4s'", "io-timeout = '1s'"]);
    let [mut a, mut b] = pair.start();
    assert_eq!(b.wait("io_timeout")["longest_ms"], 4_000);
    await_successors(&mut a);
    pair.expect("a", &["status"], 0, "same io-timeout, but a has 4s, b has 1s");
    let dirs = || {
        fs::read_dir(pair.path("b/ostrakon"))
            .into_iter()
            .flatten()
            .flatten()
    };
    until("the hosts to agree", || {
        dirs().any(|dir| dir.path().join("io-timeout-ms").exists())
    });
    drop([b, a]);
    let mut b = Node::start(pair.command("b", "run"));
    let [fencing, started] =
        ["fencing", "program_started"].map(|event| b.wait(event)["at_ms"].as_u64().unwrap());
    // The fence event is emitted shortly after the fence begins.
    assert!(started - fencing > 3_000, "{} ms", started - fencing);
}

#[test]
fn handover_keeps_longer_io_timeout_of_successor() {
    let pair = Pair::new(["io-timeout = '2s'", "io-timeout = '3s'"]);
    let [mut a, _b] = pair.start();
    a.wait("io_timeout");
    pair.expect("a", &["move", "b"], 0, "on b for");
    pair.await_gauge("ostrakon_leads", " 0");
    pair.await_gauge("ostrakon_connected", " 1");
    assert!(
        pair.read("a.prom").contains("event=\"io_timeout\"} 1\n"),
        "{}",
        pair.read("a.prom")
    );
}

#[test]
fn standby_command_applies_to_remote_host() {
    let pair = Pair::new(["", ""]);
    let [mut a, _b] = pair.start();
    await_successors(&mut a);
    pair.expect("b", &["standby", "--node", "a"], 0, "on b for");
    pair.expect("b", &["status", "--require-successor"], 6, "No host is known");
    pair.expect(
        "b",
        &["standby", "--node", "a", "--off"],
        0,
        "standby  may take over",
    );
    pair.expect("b", &["standby", "--node", "c"], 1, "saved on this host only");
}

#[test]
fn all_hosts_learn_that_a_standby_cannot_fence_the_leader() {
    let pair = Pair::new(["", ""]);
    let map = pair.read("map");
    let [mut a, mut b] = pair.start();
    assert_eq!(await_successors(&mut a), json!(["b"]));
    pair.await_gauge("ostrakon_service_healthy", " 1");
    for (map, event, count, code, expected) in [
        (
            map.lines().nth(1).unwrap(),
            "unfit",
            " 0",
            6,
            "standby  cannot take over",
        ),
        (&map, "fit", " 1", 0, "standby  may take over"),
    ] {
        pair.write("map", map);
        pair.expect("a", &["cleanup"], 0, "");
        b.wait(event);
        pair.await_gauge("ostrakon_successors", count);
        pair.expect("a", &["status", "--require-successor"], code, expected);
        pair.expect("a", &["status"], 0, expected);
        pair.expect(
            "a",
            &["status"],
            0,
            if code == 0 {
                "toml: healthy\n"
            } else {
                "toml: degraded\n"
            },
        );
    }
    assert!(pair.0.expect(0, &["status", "IMAGE"]).0.contains(": leads"));
}

#[test]
fn warning_degrades_health_but_allows_takeover() {
    let pair = Pair::new(["", "on-connected = '/no/such'"]);
    let [mut a, _b] = pair.start();
    await_successors(&mut a);
    until("the finding", || {
        String::from_utf8_lossy(&pair.command("a", "status").output().unwrap().stdout)
            .contains("- b: --on-connected: /no/such is not an executable program")
    });
    pair.expect("a", &["status", "--require-successor"], 0, "toml: degraded\n");
}

#[test]
fn lease_only_host_cannot_succeed_leader_without_lease() {
    let pair = Pair::new(["", "fence = 'lease'\nfence-map = []"]);
    let [_a, mut b] = pair.start();
    b.wait("unfit");
    pair.expect("a", &["status", "--require-successor"], 6, "it has no lease");
}

#[test]
fn move_is_rejected_while_its_target_lacks_the_program() {
    let pair = Pair::new(["", ""]);
    let install = || pair.write("served", "#!/bin/sh\nexec sleep 300");
    install();
    let own = format!(
        "{}[program]\nexec = [{:?}]",
        pair.read("b/s.host.toml"),
        pair.path("served")
    );
    pair.write("b/s.host.toml", &own);
    let [mut a, _b] = pair.start();
    await_successors(&mut a);
    pair.await_gauge("ostrakon_service_info", "service=\"s\"} 1");
    fs::remove_file(pair.path("served")).unwrap();
    pair.expect("a", &["cleanup"], 0, "");
    until("the hosts to agree", || {
        String::from_utf8_lossy(&pair.command("a", "status").output().unwrap().stdout)
            .contains("no such program")
    });
    pair.expect("a", &["move", "b"], 3, "b cannot run the service");
    install();
    pair.expect("a", &["cleanup"], 0, "");
    pair.await_gauge("ostrakon_successors", " 1");
    pair.expect("a", &["move", "b"], 0, "on b for");
}

#[test]
fn check_reports_config_errors_as_json() {
    let pair = Pair::new(["io_timeot = '1s'", "fence = ['no_kind']"]);
    for node in ["a", "b"] {
        pair.expect(node, &["check", "--json"], 2, r#""ok":false"#);
    }
}

#[test]
fn drill_visits_each_host_and_fences_only_with_consent() {
    let pair = Pair::new(["", ""]);
    let [mut a, mut b] = pair.start();
    await_successors(&mut a);
    pair.expect("a", &["drill"], 0, "is back on a");
    b.wait("program_started");
    pair.write("agent.a", &a.pid().as_raw_pid().to_string());
    pair.expect("b", &["drill", "--fence", "a"], 3, "drill was not confirmed");
    pair.expect("a", &["drill", "--fence", "a", "--yes"], 3, "is this host");
    pair.expect(
        "b",
        &["drill", "--fence", "a", "--yes"],
        0,
        "a has stopped responding",
    );
    assert_eq!(a.wait_exit().code(), None);
}

#[test]
fn drill_fails_if_the_service_exits_after_its_start() {
    let pair = Pair::new(["", ""]);
    pair.write("b/s.toml", &pair.read("b/s.toml").replace("'300'", "'1'"));
    let [mut a, _b] = pair.start();
    await_successors(&mut a);
    pair.expect("a", &["drill"], 1, "the drill has failed on b");
}

#[test]
fn leader_without_the_service_hands_over() {
    let pair = Pair::new(["", ""]);
    let mut plain = pair.0.voter(&[]);
    plain.wait("serving");
    let mut a = Node::start(pair.command("a", "run"));
    plain.wait("handing_over");
    a.wait("program_started");
}

#[test]
fn drill_detects_wrong_plug() {
    let pair = Pair::new(["", ""]);
    let [mut a, _b] = pair.start();
    await_successors(&mut a);
    pair.expect(
        "a",
        &["drill", "--fence", "b", "--yes"],
        1,
        "confirmed, but b still responds",
    );
    pair.write("map", pair.read("map").lines().nth(1).unwrap());
    pair.expect("b", &["drill", "--fence", "a", "--yes"], 3, "no line for");
    pair.expect("b", &["status"], 0, "on a for");
}

#[test]
fn full_stderr_does_not_prevent_clean_stop() {
    let lines = r#"on-deposed = "echo deposed >&2"
        [program]
        exec = ["sh", "-c", "trap 'echo ends >&2; exit' TERM; touch traps; while :; do sleep 0.1; done"]"#;
    let pair = Pair::new([lines, ""]);
    let (_unread, mut stderr) = std::io::pipe().unwrap();
    let bytes = rustix::pipe::fcntl_getpipe_size(&stderr).unwrap();
    stderr.write_all(&vec![0; bytes]).unwrap();
    let mut run = pair.command("a", "run");
    run.stderr(stderr).current_dir(pair.path("a"));
    let mut a = Node::start(run);
    until("the hosts to agree", || pair.path("a/traps").exists());
    a.signal(Signal::TERM);
    assert_eq!(a.wait("program_gone")["in_time"], true);
    assert_eq!(a.wait("stopped_serving")["clean"], true);
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn alert_rules_use_real_metrics_and_pass_their_tests() {
        let packaging = concat!(env!("CARGO_MANIFEST_DIR"), "/../../platform-linux/packaging");
        let pair = Pair::new(["", ""]);
        let _a = Node::start(pair.command("a", "run"));
        pair.await_gauge("ostrakon_service_ready", " 1");
        let rules = fs::read_to_string(format!("{packaging}/alerts.yml")).unwrap();
        let expected = rules.split(|letter: char| !letter.is_alphanumeric() && !"_:".contains(letter));
        let is_ours = |word: &&str| word.starts_with("ostrakon_") && !crate::mirror::GAUGES.contains(word);
        for metric in expected.filter(is_ours) {
            assert!(
                pair.read("a.prom").contains(&format!("# TYPE {metric} ")),
                "{metric}"
            );
        }
        for arguments in [&["check", "metrics"][..], &["test", "rules", "alerts.test.yml"]] {
            let metrics = fs::File::open(pair.path("a.prom")).unwrap();
            match Command::new("promtool")
                .args(arguments)
                .current_dir(packaging)
                .stdin(metrics)
                .output()
            {
                Ok(output) => assert!(output.status.success(), "{output:?}"),
                Err(error) => return skipped::note("alert rules", &format!("promtool: {error}")),
            }
        }
    }
}
