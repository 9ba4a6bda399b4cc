//! Tests with fence agents that record their invocations.

mod attempts;

use std::fs;
use std::process::Command;
use std::sync::{Arc, mpsc};

use ostrakon_core::FenceRequest;
use ostrakon_sys::child;

use super::*;
use crate::fixtures::{config, victim};
use crate::trial::problem_in;
use crate::{FenceConfig, FenceReport, Fencer, Power};

const POWER: &str = r#"<action name="on" automatic="0"/><action name="off"/><action name="status"/>"#;
const LONG: Duration = Duration::from_secs(60);

struct Rack {
    folder: tempfile::TempDir,
    config: FenceConfig,
}

fn with_parameters(names: &[&str]) -> String {
    names
        .iter()
        .map(|name| format!("<parameter name=\"{name}\"/>"))
        .collect::<String>()
        + POWER
}

fn own_statuses(config: &FenceConfig) -> Vec<HostStatus> {
    let check = config
        .chain()
        .check_host(config.volume, &config.own, config.time_max);
    check.statuses
}

fn find_problem(config: &FenceConfig) -> Option<String> {
    problem_in(own_statuses(config))
}

impl Rack {
    fn new(map: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let config = FenceConfig {
            time_max: LONG,
            ..config(&[], folder.path())
        };
        let mut rack = Self { folder, config };
        rack.write("map", map);
        rack.config.map = Some(FenceMap::open(&rack.folder.path().join("map")).unwrap());
        rack
    }

    /// Another process writes. The child of another test could inherit a file that is open here,
    /// and the kernel would then refuse to execute it.
    fn write(&self, name: &str, text: &str) {
        let mut command = Command::new("sh");
        command
            .args(["-c", "cat >$0; chmod 700 $0", name])
            .current_dir(&self.folder);
        assert!(child::run(command, text, LONG).unwrap().is_success());
    }

    /// Adds an agent. Its `body` finds the input in `$asked`.
    fn agent(mut self, line: &str, metadata: &str, body: &str) -> Self {
        let script = format!(
            "#!/bin/sh\ncd ${{0%/*}}\nasked=$(grep -v ^ostrakon | paste -sd' ')\n\
             [ \"$asked\" = action=metadata ] && exec echo '<resource-agent>{metadata}</resource-agent>'\n\
             echo \"$asked\" >>log\n{body}\n"
        );
        self.write(line.split(',').next().unwrap(), &script);
        let agent = FenceAgent::parse(&format!("{}/{line}", self.folder.path().display()));
        self.config.agents.push(agent.unwrap());
        self
    }

    fn start_fence(&self) -> (Fencer, FenceReport) {
        let (wake, woken) = mpsc::channel();
        let mut fencer = Fencer::new(self.config.clone(), Arc::new(move || wake.send(()).unwrap()));
        let victim = victim("10.0.0.2:7", "");
        fencer.start(&FenceRequest { victim, attempt: 1 });
        woken.recv_timeout(LONG / 2).unwrap();
        let report = fencer.next_report().unwrap();
        (fencer, report)
    }

    fn fences(&self) -> bool {
        let (fencer, report) = self.start_fence();
        fencer.finish();
        report.how.is_some()
    }

    fn log(&self) -> Vec<String> {
        let log = fs::read_to_string(self.folder.path().join("log"));
        log.unwrap_or_default().lines().map(str::to_owned).collect()
    }

    fn expect_refusal(&self, words: &str) {
        let error = self.config.chain().check().unwrap_err();
        assert!(error.to_string().contains(words), "{error}");
    }
}

#[test]
fn host_entry_overrides_defaults_under_any_alias() {
    let metadata = format!(r#"<parameter name="rack" obsoletes="shelf"/>{POWER}"#);
    for keys in [
        ["ip", "ipaddr"],
        ["username", "login"],
        ["systems_uri", "systems-uri"],
        ["passwd", "password_script"],
        ["rack", "shelf"],
    ] {
        for [own, common] in [keys, [keys[1], keys[0]]] {
            let rack = Rack::new(&format!("* {common}=all\n10.0.0.2 {own}=own plug=1"));
            let rack = rack.agent("fence_x", &metadata, "");
            assert!(rack.fences());
            assert_eq!(rack.log(), [format!("action=off {own}=own plug=1")]);
        }
    }
    let rack = Rack::new("10.0.0.2 IP=own plug=' 1'");
    let rack = rack.agent("fence_x,ipaddr=all,uuid=all", &with_parameters(&["ip"]), "");
    assert!(rack.fences());
    assert_eq!(rack.log(), ["action=off ip=own plug=\" 1\""]);
    let rack = Rack::new("10.0.0.2 ip=a ipaddr=b").agent("x", "", "");
    rack.expect_refusal("line 1: ip= and ipaddr= are the same parameter");
}

#[test]
fn agent_gets_plug_under_supported_parameter_name() {
    let metadata = with_parameters(&["use_uuid"]) + r#"<parameter name="plug" obsoletes="port"/>"#;
    for (map, told) in [
        ("*", "plug=10.0.0.2 nodename=10.0.0.2"),
        ("10.0.0.2 domain=b", "plug=b"),
    ] {
        let rack = Rack::new(map).agent("fence_x", &metadata, "");
        assert!(rack.fences());
        assert_eq!(rack.log(), [format!("action=off {told}")]);
    }
}

#[test]
fn each_agent_gets_only_its_section() {
    let map = "* password=1\n10.0.0.2 ip=bmc plug=0\n[pdu]\n* ip=a\n10.0.0.2 plug=2\n[b]\n10.0.0.2 plug=3";
    let rack = Rack::new(map).agent("bmc", "", "false").agent("pdu", "", "");
    rack.expect_refusal("line 6: no agent reads");
    let rack = rack.agent("pdu,section=b", "", "grep -q plug=3 log");
    assert_eq!(rack.config.chain().check(), Ok(()));
    assert!(rack.fences());
    let told = ["ip=bmc plug=0 password=1", "plug=2 ip=a", "plug=3 section=b"];
    assert_eq!(rack.log(), told.map(|told| format!("action=off {told}")));
    rack.agent("pdu,section=c", "", "").expect_refusal("expected [c]");
}

#[test]
fn device_address_of_one_agent_is_never_passed_to_other_agents() {
    let rack = Rack::new("* password=1\n10.0.0.2 ip=bmc plug=2");
    let rack = rack.agent("bmc", "", "false").agent("pdu,ipaddr=pdu", "", "");
    rack.expect_refusal("Add [pdu]");
    assert!(!rack.fences());
    assert_eq!(rack.log().len(), 1);
}

#[test]
fn one_bmc_for_two_hosts_is_rejected() {
    let map = "* ip=a\n10.0.0.1 plug=1\n10.0.0.2 plug=2";
    let rack = Rack::new(map).agent("fence_x", &with_parameters(&["ip", "plug", "port_as_ip"]), "");
    rack.expect_refusal("the same machine as for line 2");
    assert!(!rack.fences());
    assert!(
        Rack::new(map)
            .agent("fence_x", &with_parameters(&["ip", "plug"]), "")
            .fences()
    );
}

#[test]
fn non_fencing_agent_is_rejected_and_never_run() {
    let unfences = POWER.replace('0', "1");
    for (name, metadata) in [
        ("fence_scsi", ""),
        ("fence_mpath", ""),
        ("fence_heuristics_ping", POWER),
        ("fence_evacuate", POWER),
        ("fence_x", &with_parameters(&["crosscableip"])),
        ("fence_x", &unfences),
        ("fence_x", r#"<action name="reboot"/>"#),
    ] {
        let rack = Rack::new("*").agent(name, metadata, "");
        assert!(
            rack.config.agents[0]
                .check()
                .unwrap_err()
                .to_string()
                .contains("cannot be used for fencing")
        );
        assert!(!rack.fences() && rack.log().is_empty(), "{name} {metadata}");
    }
    assert!(FenceAgent::parse("env fence_scsi").unwrap().check().is_err());
    assert!(Rack::new("*").agent("fence_brocade", &unfences, "").fences());
    let rack = Rack::new("* action=reboot").agent("fence_brocade", &unfences, "");
    rack.expect_refusal("reconnect a fenced host");
}

#[test]
fn sbd_fence_requires_confirmed_message_delivery() {
    for (off, cycle, confirms, calls) in [
        ("echo Success: Powered OFF", "false", true, 1),
        ("echo Success: Already OFF", "false", false, 2),
        ("echo Success: Already OFF", "true", true, 2),
        ("echo Success: Powered OFF; echo ERROR: >&2", "false", false, 2),
    ] {
        let body = format!("case $asked in *onoff*) ;; *reboot*cycle*) {cycle} ;; *) {off} ;; esac");
        let rack = Rack::new("*").agent("fence_x", &with_parameters(&["sbd_path"]), &body);
        assert_eq!((rack.fences(), rack.log().len()), (confirms, calls), "{off}");
    }
}

#[test]
fn reboot_is_confirmed_when_the_victim_is_off() {
    let map = "10.0.0.2 plug=2 action=reboot";
    let slow_on = "case $asked in *=off*) ;; *) while [ -e map ]; do sleep 0.05; done ;; esac";
    let rack = Rack::new(map).agent("fence_x", POWER, slow_on);
    let (fencer, report) = rack.start_fence();
    assert!(report.how.is_some());
    fs::remove_file(rack.folder.path().join("map")).unwrap();
    fencer.finish();
    assert_eq!(rack.log(), ["action=off plug=2", "action=on plug=2"]);
    let rack = Rack::new(map).agent("home_made", POWER, "");
    assert!(rack.fences());
    assert_eq!(rack.log(), ["plug=2 action=reboot method=onoff"]);
}

#[test]
fn agent_timeout_comes_from_metadata() {
    assert_eq!(
        Rack::new("*").agent("x", "", "").config.chain().time_needed(),
        TIME_DEFAULT
    );
    let slow = r#"<parameter name="power_timeout"><content default="150"/></parameter>"#;
    let metadata = with_parameters(&["delay"]) + slow;
    let rack = Rack::new("10.0.0.1 plug=1\n10.0.0.2 delay=10 pulg=2").agent("fence_x", &metadata, "");
    let chain = rack.config.chain();
    assert_eq!(chain.time_needed(), Duration::from_secs(235));
    assert!(chain.warnings(LONG)[0].text.contains("may need 235 s"));
    assert!(
        matches!(&chain.warnings(chain.time_needed())[..], [one] if one.text.contains("no parameter pulg="))
    );
}

#[test]
fn status_check_reports_every_failing_agent() {
    let rack = Rack::new("*").agent("fence_a", r#"<action name="off"/>"#, "false");
    assert_eq!(find_problem(&rack.config), None);
    let rack = rack
        .agent("fence_b", "", "false")
        .agent("fence_c", POWER, "exit 2");
    let trouble = find_problem(&rack.config).unwrap();
    assert!(
        trouble.contains("fence_b: not confirmed") && trouble.contains("fence_c reports"),
        "{trouble}"
    );
}

#[test]
fn every_host_of_the_map_is_tried_with_every_agent() {
    let rack = Rack::new("10.0.0.1 plug=1\n10.0.0.2 plug=2\n[pdu]\n10.0.0.1 plug=1");
    let rack = rack
        .agent("fence_x", POWER, "case $asked in *plug=2*) exit 2; esac")
        .agent("pdu", "", "");
    let chain = rack.config.chain();
    let all = chain.status_of_all(rack.config.volume, LONG).unwrap();
    let powers: Vec<_> = all.iter().map(|status| &status.power).collect();
    assert!(
        matches!(
            powers[..],
            [Power::On, Power::Off, Power::NoStatus, Power::Failed(_)]
        ),
        "{all:?}"
    );
    assert_eq!(all[3].host, "10.0.0.2");
    let can_fence = |addr| chain.can_fence(&rack.config.own, &victim(addr, ""));
    assert_eq!(can_fence("10.0.0.2:7"), Ok(()));
    assert!(can_fence("10.0.0.3:7").unwrap_err().contains("[pdu] in"));
    assert!(
        can_fence("10.0.0.1:8")
            .unwrap_err()
            .contains("this host's address or plug")
    );
    assert_eq!(rack.log().len(), 2);
}

#[test]
fn retry_does_not_trust_already_off_after_interrupted_fence() {
    for (first, second, confirms) in [
        ("kill -9 $$", "Already OFF", false),
        ("exit 124", "Already OFF", false),
        ("echo Connection timed out >&2; exit 1", "Already OFF", false),
        ("kill -9 $$", "Powered OFF", true),
        ("exit 1", "Already OFF", true),
    ] {
        for name in ["fence_x", "wrapper", "script"] {
            let body = format!("[ -e sent ] && exec echo Success: {second}; touch sent; {first}");
            let mut rack = Rack::new("*").agent(name, POWER, &body);
            if name == "script" {
                rack.config.agents[0] = FenceAgent::parse_script(&rack.config.agents[0].to_string()).unwrap();
            }
            assert_eq!(
                [rack.fences(), rack.fences()],
                [false, confirms],
                "{name}: {first}"
            );
        }
    }
}

#[test]
fn rejects_help_and_version_parameters() {
    for pair in ["version=1", "Help=No"] {
        let rack = || Rack::new(&format!("* {pair}"));
        assert!(rack().agent("home_made", "", "").fences());
        let rack = rack().agent("fence_x", &with_parameters(&["help", "version"]), "");
        rack.expect_refusal("would only print");
        assert!(!rack.fences());
    }
}

#[test]
fn recognizes_agent_behind_launcher() {
    for (body, calls) in [
        (
            "exit\nfrom fencing import *",
            &["action=off plug=2", "action=on plug=2"][..],
        ),
        ("", &["plug=2 action=reboot method=onoff"]),
    ] {
        let mut rack = Rack::new("10.0.0.2 plug=2 action=reboot").agent("fence_x", POWER, body);
        rack.config.agents[0] = FenceAgent::parse(&format!("env A=1 {}", rack.config.agents[0])).unwrap();
        assert!(rack.fences());
        assert_eq!(rack.log(), calls);
    }
    let with_options = FenceAgent::parse("env fence_scsi -o off").unwrap();
    assert!(
        with_options
            .check()
            .unwrap_err()
            .to_string()
            .contains("cannot be used for fencing")
    );
}

#[test]
fn warns_about_excessive_delay_and_shared_login() {
    for (words, bad, good) in [
        ("cannot fence", "* delay=60", "* delay=10"),
        (
            "the same password=",
            "* passwd=1",
            "* passwd=1\n[pdu]\n* passwd=2",
        ),
    ] {
        let is_doubted = |map| {
            let rack = Rack::new(map).agent("bmc", "", "").agent("pdu", "", "");
            let doubts = rack.config.chain().warnings(LONG);
            doubts.iter().any(|doubt| doubt.text.contains(words))
        };
        assert_eq!([bad, good].map(is_doubted), [true, false], "{words}");
    }
    Rack::new("[pud]\n*")
        .agent("pdu", "", "")
        .expect_refusal("unknown section \"pud\"");
}

#[test]
fn only_a_library_agent_that_fences_a_client_by_address_covers_that_address() {
    const LIBRARY: &str = "exit 0\nfrom fencing import *";
    const MAP: &str = "client 10.0.0.2 plug=2\n";
    let covers = |name: &str, parameter: &str, body: &str, map: &str, port: u16| {
        let rack = Rack::new(map).agent(name, &with_parameters(&["plug", parameter]), body);
        let mut victim = victim(&format!("10.0.0.2:{port}"), "");
        victim.ballot.term.0 = port.into();
        victim.ballot.rid = ostrakon_core::Rid::new(0x2a).unwrap();

        let mut fencer = Fencer::new(rack.config.clone(), Arc::new(|| {}));
        fencer.start(&FenceRequest { victim, attempt: 1 });
        let report = ostrakon_harness::wait::find("the report", || fencer.next_report());
        assert!(report.how.is_some(), "{report:?}");
        report.covers_address
    };

    assert!(covers("fence_x", "ip", LIBRARY, MAP, 0));
    assert!(!covers("fence_x", "ip", LIBRARY, MAP, 7), "a voter");
    assert!(!covers("fence_x", "ip", "", MAP, 0), "it could read the ID");
    assert!(!covers("fence_x", "ostrakon_rid", LIBRARY, MAP, 0));
    assert!(!covers("fence_brocade", "ip", LIBRARY, MAP, 0));
    let own_line = format!("{MAP}000000000000002a plug=3");
    assert!(!covers("fence_x", "ip", LIBRARY, &own_line, 0));
}
