//! An OCF resource agent as the program.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use ostrakon_harness::lan::signal;
use ostrakon_harness::processes::children;
use ostrakon_harness::site::{NODES, Site};
use rustix::process::Signal;

use super::{PARTS, break_fence, eventually, mentions, refusal, site_of, start};

/// An agent that records each action. An action fails while the file `no-ACTION-NODE` exists.
const AGENT: &str = r#"#!/bin/sh
test $1 != meta-data || exec echo '<resource-agent><actions><action name="start" timeout="90s"/>
    <action name="monitor" timeout="40"/><action name="stop" timeout="2m"/></actions></resource-agent>'
echo $1 $OCF_RESKEY_CRM_meta_timeout $OCF_RESKEY_CRM_meta_interval >>$SITE/times
test $1 = monitor || echo $1 $NODE $OCF_RESKEY_word $(mountpoint /srv/test) >>$SITE/actions
while test -e $SITE/slow-$1-$NODE; do sleep 0.05; done
test ! -e $SITE/no-$1-$NODE || exit
case $1 in
    start) touch $SITE/runs-$NODE ;;
    stop) rm -f $SITE/runs-$NODE ;;
    monitor) test -e $SITE/runs-$NODE || exit 7 ;;
esac
"#;

const HOOKS: &str = "on-elected = \"true\"\non-deposed = \"touch $SITE/undone\"\n";

/// A site whose program is that agent, which may start something outside the namespaces.
fn site_with_agent() -> Option<Site> {
    let (head, rest) = PARTS.split_once("[[filesystem]]")?;
    let (_, address) = rest.split_once("[[address]]")?;
    site_with_ocf(
        &format!("{head}{HOOKS}disk = [\"none\"]\n[[address]]{address}"),
        "",
    )
}

fn site_with_ocf(parts: &str, keys: &str) -> Option<Site> {
    let program = format!("[program]\nocf = \"own:agent\"\nparameters = {{ word = \"w\" }}\n{keys}");
    let site = site_of(&format!("{parts}{program}\n[check]\ninterval = \"50ms\""))?;
    let agent = site.dir().join("resource.d/own/agent");
    fs::create_dir_all(agent.parent().unwrap()).unwrap();
    fs::write(&agent, AGENT).unwrap();
    fs::set_permissions(&agent, fs::Permissions::from_mode(0o755)).unwrap();
    Some(site)
}

/// Requests a move without waiting for it. A slow command may give up before it has reached the leader, and
/// is then repeated.
fn begin_move(site: &Site, host: usize) {
    eventually(site, "no leader", || {
        let output = site.try_admin(host, "move", &["--wait-ms", "1000"]).unwrap();
        !String::from_utf8_lossy(&output.stderr).contains("no leader responds")
    });
}

/// On a host that does not lead, nothing would stop it.
#[test]
#[ignore = "needs root"]
fn ocf_resource_that_already_runs_is_rejected() {
    let Some(mut site) = site_with_agent() else { return };
    fs::write(site.dir().join("runs-b"), "").unwrap();
    site.start(1).unwrap();
    eventually(&site, "no refusal", || {
        site.log(1).contains("already runs on this host")
    });
    assert!(!site.log(1).contains("program_started"));
}

/// An agent's resource may be outside the namespaces, as a virtual machine is.
#[test]
#[ignore = "needs root"]
fn unstopped_ocf_agent_prevents_clean_stop() {
    let Some(mut site) = site_with_agent() else { return };
    site.start(1).unwrap();
    let supervisor = site.await_service(1).unwrap()["hosts"][0]["pid"].clone();
    signal(&children(supervisor), Signal::KILL).unwrap();
    eventually(&site, "no end", || site.log(1).contains("program_gone"));
    assert!(
        site.log(1).contains("has not confirmed its stop"),
        "{}",
        site.failed("")
    );
}

/// The agent may have asked a daemon, which continues after the agent was killed. A stop would then
/// find nothing to do, and succeed.
#[test]
#[ignore = "needs root"]
fn unfinished_ocf_start_prevents_clean_stop() {
    let Some(mut site) = site_with_agent() else { return };
    let dir = site.dir().to_owned();
    let actions = || fs::read_to_string(dir.join("actions")).unwrap_or_default();
    for node in NODES {
        fs::write(dir.join(format!("slow-start-{node}")), "").unwrap();
    }
    start::b_first(&mut site);
    eventually(&site, "no start", || actions().contains("start b"));
    site.await_status(0, |status| status["hosts"][1].is_object())
        .unwrap();
    begin_move(&site, 0);
    assert!(!site.log(1).contains("program_stopping"), "{}", site.failed(""));
    fs::remove_file(dir.join("slow-start-b")).unwrap();
    eventually(&site, "no move", || actions().contains("start a"));
    assert!(site.log(1).contains("it has stopped completely"));

    let status = site.await_status(1, |status| mentions(status, "on a")).unwrap();
    let mut hosts = status["hosts"].as_array().unwrap().iter();
    let supervisor = hosts.find_map(|host| host["pid"].as_u64()).unwrap();
    let steward = children(supervisor);
    signal(&steward, Signal::TERM).unwrap();
    std::thread::sleep(Duration::from_millis(300));
    assert!(!actions().contains("stop a"), "{}", actions());
    signal(&children(steward[0].as_raw_pid()), Signal::KILL).unwrap();
    eventually(&site, "no end", || site.log(0).contains("program_gone"));
    assert!(
        site.log(0).contains("may still take effect"),
        "{}",
        site.failed("")
    );
}

#[test]
#[ignore = "needs root"]
fn contained_ocf_agent_may_use_filesystems_and_times_out_without_fence() {
    let Some(open) = site_with_ocf(PARTS, "") else {
        return;
    };
    assert!(refusal(&open, "check", &[]).1.contains("contained = true"));
    let mut site = site_with_ocf(PARTS, "contained = true\nready-timeout = \"500ms\"").unwrap();
    fs::write(site.dir().join("slow-start-b"), "").unwrap();
    site.start(1).unwrap();
    eventually(&site, "no end", || site.log(1).contains("program_gone"));
    assert!(
        site.log(1).contains("it has stopped completely"),
        "{}",
        site.failed("")
    );
}

#[test]
#[ignore = "needs root"]
fn host_killed_during_ocf_run_needs_fence_confirmation() {
    let Some(mut site) = site_with_agent() else { return };
    break_fence(&site, 1);
    site.start(1).unwrap();
    site.await_service(1).unwrap();
    site.lan.kill(1).unwrap();
    site.start(1).unwrap();
    eventually(&site, "no report", || site.log(1).contains("fence_report"));
    assert!(
        site.log(1).contains("has not confirmed its stop"),
        "{}",
        site.failed("")
    );

    // The operator has stopped the resource. What the hook has set up is still there.
    let log = site.log(1);
    let (_, command) = log.split_once("fence DEVICE ").unwrap();
    site.admin(1, "fence", &[command.split(' ').next().unwrap(), "--confirmed"])
        .unwrap();
    site.await_service(1).unwrap();
    assert!(site.dir().join("undone").exists());
}

#[test]
#[ignore = "needs root"]
fn runs_ocf_lifecycle_and_fences_on_failed_stop() {
    let Some(mut site) = site_with_ocf(PARTS, "contained = true") else {
        return;
    };
    let (_, why) = refusal(&site, "check", &["--fence", "scsi"]);
    assert!(why.contains("could outlive ostrakon"), "{why}");
    start::b_first(&mut site);
    site.settled().unwrap();
    fs::write(site.dir().join("no-monitor-b"), "").unwrap();
    site.await_service(0).unwrap();
    let actions = fs::read_to_string(site.dir().join("actions")).unwrap();
    let expected =
        ["start b", "stop b", "start a"].map(|action| format!("{action} w /srv/test is a mountpoint\n"));
    assert_eq!(actions, expected.concat());

    fs::write(site.dir().join("no-stop-a"), "").unwrap();
    site.settled().unwrap();
    site.try_admin(1, "move", &["--wait-ms", "1000"]).unwrap();
    eventually(&site, "a clean stop", || site.log(0).contains("not stepped down"));
    assert!(site.log(0).contains("the program's stop action ended with"));
    eventually(&site, "no fence", || site.log(1).contains("fencing"));
}

#[test]
#[ignore = "needs root"]
fn ocf_timeouts_default_to_agent_metadata() {
    let head = "device = \"/dev/disk/by-id/VOTES\"\ndisk = [\"none\"]\n";
    let Some(mut site) = site_with_ocf(head, "ready-timeout = \"70s\"") else {
        return;
    };
    site.start(0).unwrap();
    let times = || fs::read_to_string(site.dir().join("times")).unwrap_or_default();
    eventually(&site, "no monitor", || times().lines().count() > 2);
    site.admin(0, "standby", &[]).unwrap();
    let times = times();
    // Only the first monitor is a probe.
    assert!(
        times.starts_with("monitor 40000 0\nstart 70000 0\nmonitor 40000 50\n"),
        "{times}"
    );
    assert!(times.contains("stop 120000 0\n"), "{times}");
}
