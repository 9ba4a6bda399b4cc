//! What a program of `ostrakon run` inherits, sees and may open.

use std::os::unix::fs::PermissionsExt;

use ostrakon_harness::processes::Wrapper;

use super::*;

#[test]
fn program_inherits_no_secrets_or_descriptors() {
    let rig = DiskRig::new();
    let mut command = rig
        .fixture
        .command(&["run", "IMAGE", "--disk=none", "--server-addr", &free_addr()]);
    command
        .args(["--fence", "agent:ostrakon fence-kill", "--on-exit", "leave", "--"])
        .args([
            "sh",
            "-c",
            "env; ls -l /proc/$$/fd; echo session $(cut -d ' ' -f 6 /proc/$$/stat) of $$",
        ])
        .env("OSTRAKON_ARGS", "run --fence agent:x,password=secret")
        .env("NOTIFY_SOCKET", "/secret")
        .env("PGDATA", "/data");
    let output = command.output().unwrap();
    let printed = String::from_utf8(output.stdout).unwrap();
    assert!(
        printed.contains("PGDATA=/data") && !printed.contains("secret"),
        "{printed}"
    );
    assert!(
        !printed.contains(".lock") && !printed.contains("socket:"),
        "{printed}"
    );
    assert!(!printed.contains("OSTRAKON_RUNTIME_DIR"), "{printed}");
    // Otherwise it could type into a terminal from which root has started ostrakon.
    let session = printed
        .lines()
        .find_map(|line| line.strip_prefix("session "))
        .unwrap();
    let (session, program) = session.split_once(" of ").unwrap();
    assert_eq!(session, program);
}

#[test]
fn process_holding_volume_key_does_not_dump_core() {
    use std::os::unix::process::ExitStatusExt;
    let fixture = Fixture::formatted("1");
    let aborts = |command: &str| {
        let line = ["-c", &format!("ulimit -c unlimited; {command}")].map(str::to_owned);
        let mut shell = std::process::Command::new("sh");
        shell.args(line).current_dir(fixture.image().parent().unwrap());
        shell
    };
    let control = aborts("kill -ABRT $$").status().unwrap();
    if !control.core_dumped() {
        ostrakon_harness::skipped::note("core dumps", "this machine makes none");
        return;
    }
    let mount = fixture.command(&["mount", "IMAGE", "--json"]);
    let mut command = aborts("exec \"$@\"");
    command.arg("sh").wrap(&mount);
    let mut mount = Node::start(command);
    mount.wait("started");
    mount.signal(Signal::ABORT);
    assert!(!mount.wait_exit().core_dumped());
}

/// A rig whose files belong to this user. `None` if the tests cannot become another user.
fn rig_owned_by(user: u32) -> Option<DiskRig> {
    if !rustix::process::geteuid().is_root() {
        skipped::note("a user without rights", "only root can become another user");
        return None;
    }
    let rig = DiskRig::new();
    let dir = rig.fixture.image().parent().unwrap().to_owned();
    let files = fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().path());
    for path in files.chain([dir]) {
        std::os::unix::fs::chown(path, Some(user), Some(user)).unwrap();
    }
    Some(rig)
}

/// Each limit refuses another thread or process of the start.
#[test]
fn task_limits_cause_no_panic_or_missing_agent_input() {
    // The kernel counts the tasks of each user, so no other test may have this one.
    let user = 40_000 + std::process::id() % 10_000;
    let mut inputs = Vec::new();
    let mut successes = 0;
    for limit in 1..=20 {
        let Some(rig) = rig_owned_by(user) else { return };
        let agent = rig.witness().with_file_name("fence_test");
        let script = "#!/bin/sh\nif read -r line; then echo some; else echo none; fi >>${0%/*}/witness\n";
        fs::write(&agent, script).unwrap();
        fs::set_permissions(&agent, fs::Permissions::from_mode(0o755)).unwrap();
        let fence = format!("--fence=agent:{}", agent.display());
        let options = [&fence, "--fence-param=1", "--disk=none", "--on-exit=leave"];
        let output = std::process::Command::new("timeout")
            .args(["--signal=KILL", "40", "setpriv", &format!("--reuid={user}")])
            .args(["prlimit", &format!("--nproc={limit}")])
            .wrap(&rig.command(&options, "true"))
            .output()
            .unwrap();
        let printed = String::from_utf8(output.stderr).unwrap();
        assert!(!printed.contains("panicked"), "{limit} tasks: {printed}");
        assert!(
            matches!(output.status.code(), Some(0..=5)),
            "a hang with {limit} tasks: {printed}"
        );
        if output.status.success() {
            assert!(printed.contains("program_ended"), "{limit} tasks: {printed}");
            successes += 1;
        }
        inputs.extend(rig.lines());
    }
    assert!(successes > 0, "every limit was too low");
    inputs.dedup();
    assert_eq!(inputs, ["some"]);
}

#[test]
fn runs_without_namespaces_and_warns_if_unprivileged() {
    let Some(rig) = rig_owned_by(65534) else { return };
    let child = "sh -c 'while :; do sleep 0.1; done' $W.child";
    let host = rig.command(AGENT, &format!("(setsid {child} &); {WITNESS}"));
    let mut command = std::process::Command::new("setpriv");
    command
        .args(["--reuid", "65534", "--regid", "65534", "--clear-groups"])
        .wrap(&host);
    let mut host = Node::start_run(command);
    assert_eq!(host.wait("program_limited")["limit"], json!("no_namespaces"));
    let word = format!("{}.child", rig.witness().display());
    until("a child", || running(&word) == 1);
    rig.wait_for_lines(20);
    host.signal(Signal::KILL);
    host.wait_exit();
    until("the end of all", || running(&word) == 0);
}

/// A user has mounted something whose name is not UTF-8. A container runtime has mounted a disk as a file.
#[test]
fn unusual_mounts_do_not_weaken_isolation() {
    let rig = DiskRig::new();
    let file = rig.witness().with_file_name("disk");
    fs::write(&file, [0; 1 << 16]).unwrap();
    let losetup = |arguments: &[&str]| std::process::Command::new("losetup").args(arguments).output();
    let disk = match losetup(&["--find", "--show", file.to_str().unwrap()]) {
        Ok(output) if output.status.success() => String::from_utf8(output.stdout).unwrap().trim().to_owned(),
        _ => return ostrakon_harness::skipped::note("strange mounts", "there is no loop device"),
    };
    let script = format!("(: <{disk}) && echo opened >>$W; echo on >>$W; sleep 60");
    let host = rig.command(LEASE, &script);
    let mounts = format!(
        "mount --bind {disk} {disk} && cd {} && mkdir \"$(printf 'x\\377')\" && \
         mount -t tmpfs none \"$(printf 'x\\377')\" && exec \"$@\"",
        rig.witness().parent().unwrap().display()
    );
    let mut command = std::process::Command::new("unshare");
    command.args(["--mount", "sh", "-c", &mounts, "sh"]).wrap(&host);
    let mut host = Node::start_run(command);
    assert_eq!(host.wait("program_limited")["limit"], json!("no_block_devices"));
    until("the program", || rig.lines().contains(&"on".to_owned()));
    losetup(&["--detach", &disk]).unwrap();
    assert_eq!(rig.lines(), ["on"]);
    let arguments = fs::read(format!("/proc/{}/cmdline", host.pid())).unwrap();
    assert!(arguments.is_empty(), "whoever reads them holds up the leader");
}
