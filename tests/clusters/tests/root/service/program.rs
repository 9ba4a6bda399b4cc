//! A program's startup, environment and shutdown.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use ostrakon_harness::processes::run;
use ostrakon_harness::site::Site;
use ostrakon_harness::skipped;

use super::{PROGRAM, eventually, site, site_of};

/// One host that runs this script. `keys` follow in the table of the program.
fn running(script: &str, keys: &str) -> Option<Site> {
    let mut site = site_of(&format!(
        "device = '/dev/disk/by-id/VOTES'\ndisk = ['none']\nio-timeout = '1s'\n[program]\nexec = ['sh', '-c', '''exec >&2\n{script}\n''']\n{keys}"
    ))?;
    site.start(0).unwrap();
    Some(site)
}

fn notifying(script: &str, keys: &str) -> Option<Site> {
    let found = run("systemd-notify", &["--version"]);
    found
        .map_err(|why| skipped::note("a program that notifies", &why.to_string()))
        .ok()?;
    running(script, &format!("ready = 'notify'\n{keys}"))
}

fn await_message(site: &Site, expected: &str) {
    eventually(site, expected, || site.log(0).contains(expected));
}

#[test]
#[ignore = "needs root"]
fn notifications_are_accepted_only_from_program() {
    let script = r#"set -e; echo "socket $NOTIFY_SOCKET ."; until test -e $SITE/go; do sleep 0.05; done
        say() { setpriv --reuid=65534 --regid=65534 --clear-groups systemd-notify "$@"; }
        say --ready; for n in $(seq 12); do say --status=$n; done; say WATCHDOG=trigger; sleep 99"#;
    let Some(site) = notifying(script, "[check]\ninterval = '50ms'") else {
        return;
    };
    await_message(&site, "/notify .");
    let log = site.log(0);
    let path = log.split(' ').find(|word| word.ends_with("/notify")).unwrap();
    UnixDatagram::unbound()
        .unwrap()
        .send_to(b"READY=1", path)
        .unwrap();
    std::thread::sleep(Duration::from_millis(300));
    assert!(!site.log(0).contains("program_ready"));
    fs::write(site.dir().join("go"), "").unwrap();
    await_message(&site, "program_ready");
    await_message(&site, "has sent WATCHDOG=trigger");
    site.admin(0, "standby", &[]).unwrap();
}

#[test]
#[ignore = "needs root"]
fn program_can_extend_timeout_and_change_main_pid() {
    let script = r#"systemd-notify EXTEND_TIMEOUT_USEC=60000000
        setsid sh -c "trap 'echo main ends; exit' TERM; sleep 3.2; systemd-notify --ready; sleep 99 & wait" &
        systemd-notify MAINPID=$!"#;
    let Some(site) = notifying(script, "ready-timeout = '3s'") else {
        return;
    };
    await_message(&site, "program_ready");
    site.admin(0, "standby", &[]).unwrap();
    await_message(&site, "main ends");
    assert!(!site.log(0).contains("service_failed"), "{}", site.failed(""));
}

#[test]
#[ignore = "needs root"]
fn hung_filesystem_mount_fails_service() {
    let program = PROGRAM.replace("[check]", "ready-timeout = '1s'\n[check]");
    let Some(site) = site("", &program) else { return };
    let mount = site.dir().join("mount");
    let script = "#!/bin/sh\ntest $1 = -w && exec sleep 99\nPATH=${PATH#*:} exec mount \"$@\"\n";
    fs::write(&mount, script).unwrap();
    fs::set_permissions(&mount, fs::Permissions::from_mode(0o755)).unwrap();
    let path = format!("{}:{}", site.dir().display(), std::env::var("PATH").unwrap());
    let ended = site
        .command(1, "run", &["--on-exit", "leave"])
        .env("PATH", path)
        .output()
        .unwrap();
    let log = String::from_utf8_lossy(&ended.stderr);
    assert!(
        log.contains("DATA took longer than 5s") && log.contains("it has stopped completely"),
        "{log}"
    );
}

#[test]
#[ignore = "needs root"]
fn program_gets_configured_environment_group_and_stop_signal() {
    let script = r#"trap 'echo got 37; exit' 37
        echo "is $(/usr/bin/id -u):$(/usr/bin/id -g) $WORD $PATH $HOME $OSTRAKON_PROCESS."; /bin/sleep 99 & wait"#;
    let keys =
        "stop-signal = 'SIGRTMIN+3'\nenvironment = { WORD = 'a $b', PATH = '/none', HOME = '/home' }\n";
    let other =
        "user = 'nobody'\ngroup = '1'\n[check]\nexec = 'test \"$WORD\" && ! /usr/bin/id -G | /bin/grep -w 0'";
    // The first needs no steward.
    for (more, ids) in [("", "0:0"), (other, "65534:1")] {
        let Some(site) = running(script, &format!("{keys}{more}")) else {
            return;
        };
        await_message(&site, &format!("is {ids} a $b /none /home ."));
        site.await_service(0).unwrap();
        site.admin(0, "standby", &[]).unwrap();
        await_message(&site, "got 37");
    }
}
