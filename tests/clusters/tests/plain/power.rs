//! Tests of power fencing: the real `fence_ipmilan` on a simulated BMC, and agents whose node ends.

use std::fs;
use std::net::UdpSocket;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use ostrakon_harness::fixture::{Fixture, Node, free_addr};
use ostrakon_harness::skipped;
use ostrakon_harness::wait::{find, until};
use rustix::process::Signal;
use serde_json::json;

use crate::agents::{script, second_after_crash, voter, write_map};

fn find_program(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    let directories = std::env::split_paths(&path).chain(["/usr/sbin".into()]);
    directories
        .map(|directory| directory.join(name))
        .find(|file| file.is_file())
}

/// Starts OpenIPMI's BMC simulator for the host that is this node. Returns it, and its line in a fence map.
fn start_bmc(fixture: &Fixture, host: &Node, simulator: PathBuf) -> (Node, String) {
    let file = |name| fixture.image().with_file_name(name);
    let (_, control) = script(
        fixture,
        &format!(
            "case $* in 'get power') echo power:$(cat power) ;; 'set power 0') kill -9 {}; echo 0 >power ;; esac",
            host.pid().as_raw_nonzero()
        ),
    );
    fs::write(file("power"), "1").unwrap();
    let addr = UdpSocket::bind(free_addr()).unwrap().local_addr().unwrap();
    let lan = format!(
        "name \"bmc\"\nset_working_mc 0x20\nstartlan 1\naddr {} {}\npriv_limit admin\nallowed_auths_admin md5\n\
         guid {:032}\nendlan\nchassis_control \"{control}\"\nuser 2 true \"fence\" \"SECRET\" admin 10 md5\n",
        addr.ip(),
        addr.port(),
        1
    );
    fs::write(file("lan.conf"), lan).unwrap();
    let controller =
        "mc_setbmc 0x20\nmc_add 0x20 0 no-device-sdrs 0x23 9 8 0x9f 0x1291 0xf02\nmc_enable 0x20\n";
    fs::write(file("bmc.emu"), controller).unwrap();
    let mut command = Command::new("sh");
    command
        .args(["-c", "exec \"$0\" -n -c lan.conf -f bmc.emu -s . >&2"])
        .arg(simulator)
        .current_dir(file(""))
        .stdin(Stdio::null());
    let line = format!("ip={} ipport={}", addr.ip(), addr.port());
    (Node::start(command), line)
}

#[test]
fn failover_through_fence_ipmilan() {
    let [Some(agent), Some(tool), Some(simulator)] =
        ["fence_ipmilan", "ipmitool", "ipmi_sim"].map(find_program)
    else {
        return skipped::note(
            "a failover through IPMI",
            "it needs the packages fence-agents, ipmitool and openipmi",
        );
    };
    let fixture = Fixture::formatted("1");
    let mut first = voter(
        &fixture,
        "one",
        &["--fence", "agent:false", "--fence-param", "node-1"],
    );
    first.wait("serving");
    let (_bmc, line) = start_bmc(&fixture, &first, simulator);
    let login = "username=fence password=SECRET lanplus=1 cipher=3 power_wait=0";
    let map = write_map(
        &fixture,
        &format!("param:node-1 {line} {login} ipmitool_path={}\n", tool.display()),
    );
    let agent = format!("agent:{}", agent.display());
    let mut second = voter(
        &fixture,
        "two",
        &["--fence", &agent, "--fence-map", map.to_str().unwrap()],
    );
    second.wait("connected");
    first.freeze();
    second.wait("fenced");
    assert_eq!(fs::read_to_string(map.with_file_name("power")).unwrap(), "0\n");
    first.wait_exit();
    second.wait("serving");
}

#[test]
fn leaving_node_does_not_start_delayed_agent() {
    let fixture = Fixture::formatted("1");
    let (path, line) = script(&fixture, "touch asked");
    let agent = format!("agent:{line},delay=25");
    let (mut second, _) = second_after_crash(&fixture, &["--fence", &agent, "--unmount-timeout-ms", "1000"]);
    second.wait("fencing");
    second.signal(Signal::TERM);
    let report = second.wait("fence_report");
    assert!(
        report["failures"][0]
            .as_str()
            .unwrap()
            .contains("this node is leaving"),
        "{report}"
    );
    assert_eq!(second.wait_exit().code(), Some(5));
    assert!(!path.with_file_name("asked").exists());
}

#[test]
fn agent_dies_with_its_node_and_status_names_the_pending_fence() {
    let fixture = Fixture::formatted("1");
    let (path, line) = script(&fixture, "echo $$ >new; mv new pid; exec sleep 600");
    let options = [
        "--fence",
        &format!("agent:{line}"),
        "--fence-timeout-ms",
        "600000",
    ];
    let (second, serving) = second_after_crash(&fixture, &options);
    let pid = find("the agent", || {
        fs::read_to_string(path.with_file_name("pid")).ok()
    });
    let (status, _) = fixture.expect(0, &["status", "IMAGE"]);
    assert!(
        status.contains("must fence its predecessors") && !status.contains("enough voters are"),
        "{status}"
    );
    second.signal(Signal::KILL);
    until("the end of the agent", || {
        let stat = fs::read_to_string(format!("/proc/{}/stat", pid.trim())).unwrap_or_default();
        stat.is_empty() || stat.contains(") Z ")
    });
    let mut status = fixture.command(&["status", "IMAGE"]);
    status.env("OSTRAKON_RUNTIME_DIR", path.with_file_name("two"));
    until("the advice for an ended candidate", || {
        String::from_utf8_lossy(&status.output().unwrap().stdout).contains("enough voters are")
    });

    // The device may still act on the dead candidate's request, whatever the operator confirms.
    let _third = voter(&fixture, "three", &options);
    let mut confirm = fixture.command(&["fence", "IMAGE", serving["rid"].as_str().unwrap(), "--confirmed"]);
    confirm.env("OSTRAKON_RUNTIME_DIR", path.with_file_name("three"));
    until("the wait in the confirmation", || {
        String::from_utf8_lossy(&confirm.output().unwrap().stdout).contains("takes effect after a wait")
    });
}

#[test]
fn check_notices_a_delay_that_was_added_while_the_voter_runs() {
    let fixture = Fixture::formatted("1");
    let metadata = r#"<resource-agent><parameter name="delay"/><parameter name="power_timeout">
        <content default="20"/></parameter><action name="off"/></resource-agent>"#;
    let (path, _) = script(&fixture, &format!("echo '{metadata}'"));
    let named = path.with_file_name("fence_test");
    fs::rename(path, &named).unwrap();
    let map = write_map(&fixture, "* power_timeout=20\n");
    let line = format!(
        "IMAGE --server-addr {} --fence agent:{} --fence-map {}",
        free_addr(),
        named.display(),
        map.display()
    );
    let command = |name| fixture.command(&[vec![name], line.split(' ').collect()].concat());
    let mut node = Node::start({
        let mut mount = command("mount");
        mount.arg("--json");
        mount
    });
    node.wait("connected");

    write_map(&fixture, "* power_timeout=20 delay=10\n");
    until("the warning", || {
        let printed = command("check").arg("--json").output().unwrap().stdout;
        String::from_utf8_lossy(&printed).contains("fence-timeout of 30000 ms, but")
    });
}

#[test]
fn leaving_node_waits_until_its_victim_is_powered_on() {
    let fixture = Fixture::formatted("1");
    let (path, _) = script(
        &fixture,
        r#"case $(cat) in
            *=metadata*) echo '<resource-agent><action name="on"/><action name="off"/></resource-agent>' ;;
            *action=on*) while [ -e hold ]; do sleep 0.02; done; sleep 0.5; touch on ;;
        esac"#,
    );
    let agent = path.with_file_name("fence_test");
    fs::rename(&path, &agent).unwrap();
    fs::write(path.with_file_name("hold"), "").unwrap();
    let agent = format!("agent:{},action=reboot", agent.display());
    let (mut second, _) = second_after_crash(
        &fixture,
        &[
            "--fence",
            &agent,
            "--io-timeout-ms",
            "1000",
            "--recovery-ms",
            "1000",
        ],
    );
    assert_eq!(second.wait("fence_report")["done"], json!(true));
    second.signal(Signal::TERM);
    second.wait("unmounted");
    fs::remove_file(path.with_file_name("hold")).unwrap();
    second.wait_exit();
    assert!(path.with_file_name("on").exists());
}

/// Starts a voter that does not reach its own fence device, as with a BMC that shares the host's network port.
/// Nobody reaches the device of the host `wrong`, and the host `lost` reaches none.
fn voter_with_shared_port(fixture: &Fixture, verb: &str, plug: &str) -> Node {
    // Only a program with such a name is asked for a status.
    let named = fixture.image().with_file_name("fence_test");
    if !named.exists() {
        let body = r#"awk -F= '{ is[$1] = $2 }
            END { exit is["plug"] == is["caller"] || is["plug"] == "wrong" || is["caller"] == "lost" }'"#;
        fs::rename(script(fixture, body).0, &named).unwrap();
    }

    let agent = format!("agent:{},caller={plug}", named.display());
    let mut command = fixture.command(&[verb, "IMAGE", "--json", "--server-addr", &free_addr()]);
    command
        .args(["--fence", &agent, "--fence-param", plug])
        .env("OSTRAKON_RUNTIME_DIR", named.with_file_name(plug));
    fs::create_dir(named.with_file_name(plug)).unwrap();
    if verb == "run" {
        command.args(["--events", "/dev/stdout", "--disk", "none", "--", "sleep", "300"]);
    }
    Node::start(command)
}

/// The three clusters run at once, because each waits 20 s until a failed query is confirmed.
#[test]
fn peers_decide_whether_a_host_can_be_fenced() {
    let [alone, pair, faulty] = [(); 3].map(|()| Fixture::formatted("1"));
    let _leaders = [(&alone, "mount"), (&pair, "mount"), (&faulty, "run")].map(|(fixture, verb)| {
        let mut leader = voter_with_shared_port(fixture, verb, "one");
        leader.wait("serving");
        leader
    });
    let mut standby = voter_with_shared_port(&pair, "mount", "two");
    let _without_service = ["wrong", "lost"].map(|plug| voter_with_shared_port(&faulty, "mount", plug));

    let status = |fixture: &Fixture| fixture.json(&["status", "IMAGE", "--json"]);
    let advises = |fixture, words: &str| status(fixture).to_string().contains(words);
    standby.wait("fence_self_test");
    until("a healthy verdict", || status(&pair)["verdict"] == "healthy");
    until("an unknown result", || {
        advises(&alone, "can be fenced is unknown")
    });
    until("the leader's query", || {
        advises(&faulty, "fencing the standby at")
    });
    until("a voter's query", || advises(&faulty, "if this voter is elected"));
}
