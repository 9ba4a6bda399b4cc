//! A program that is killed at its stop timeout, and has a filesystem of its own.

use std::time::Instant;

use super::*;

const IO_TIMEOUT: Duration = Duration::from_secs(2);

/// Starts a program that ignores SIGTERM, after a shell command on the host and one in the program. Returns the
/// host, and the pid of its supervisor.
fn stubborn_host(rig: &DiskRig, by_host: &str, by_program: &str) -> (Node, String) {
    let filesystem = format!("--filesystem={}={}", rig.disks[0], rig.path("folder0"));
    let io_timeout = format!("--io-timeout-ms={}", IO_TIMEOUT.as_millis());
    let options = [AGENT, &["--stop-timeout-ms=300", &filesystem, &io_timeout]].concat();
    let script = format!("{by_program}; trap '' TERM; echo ready >>$W; {WRITE}");
    let wrapper = [
        "unshare",
        "--mount",
        "sh",
        "-c",
        &format!("{by_host}; exec \"$@\""),
        "sh",
    ];
    let mut command = within(&wrapper, &rig.command(0, &options, &script));
    command.stdout(Stdio::null());
    let mut host = Node::start_run(command);

    let supervisor = host.wait("program_started")["pid"].to_string();
    rig.wait_for("ready");
    (host, supervisor)
}

#[test]
#[ignore = "needs root"]
fn stop_is_clean_once_the_filesystem_is_unmounted() {
    let Some(rig) = DiskRig::new("a killed program with its own filesystem") else {
        return;
    };
    let (mut host, _) = stubborn_host(&rig, ":", ":");

    let stopped_at = Instant::now();
    host.signal(Signal::TERM);
    let gone = host.wait("program_gone");
    assert_eq!((&gone["in_time"], &gone["left"]), (&json!(false), &json!(null)));
    assert_eq!(host.wait_exit().code(), Some(0));
    assert!(
        stopped_at.elapsed() >= IO_TIMEOUT,
        "a failed write may still land"
    );
    assert_eq!(rig.fixture.status()["server"]["live"], json!(false));
    rig.assert_no_writes(0);
}

#[test]
#[ignore = "needs root"]
fn stop_is_not_clean_while_a_container_has_the_filesystem() {
    let Some(rig) = DiskRig::new("a killed program whose filesystem stays mounted") else {
        return;
    };
    let (mut host, supervisor) = stubborn_host(&rig, ":", ":");
    let mut container = enter(&supervisor);

    host.signal(Signal::TERM);
    let code = host.wait_exit().code();
    container.kill().unwrap();
    container.wait().unwrap();
    assert_eq!(code, Some(5));
    assert_eq!(rig.fixture.status()["server"]["live"], json!(true));
}

#[test]
#[ignore = "needs root"]
fn stop_is_not_clean_beside_a_writable_share() {
    // Shows a directory as NFS in the mount table of a process.
    let forge = |pid| {
        format!(
            "mkdir $W.share; cat /proc/self/mountinfo >$W.table; \
             echo \"1 1 0:1 / $W.share rw - nfs4 x rw\" >>$W.table; mount --bind $W.table /proc/{pid}/mountinfo"
        )
    };
    for (by_host, by_program) in [(&*forge("$$"), ":"), (":", &*forge("1"))] {
        let Some(rig) = DiskRig::new("a killed program beside a share") else {
            return;
        };
        let (mut host, _) = stubborn_host(&rig, by_host, by_program);

        host.signal(Signal::TERM);
        assert_eq!(
            host.wait("program_gone")["left"],
            json!(null),
            "the proof itself passes"
        );
        assert_eq!(host.wait_exit().code(), Some(5), "{by_host} {by_program}");
    }
}
