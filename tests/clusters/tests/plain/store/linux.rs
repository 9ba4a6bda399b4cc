//! The store on a system that refuses something, or hangs.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use ostrakon_harness::fixture::{Fixture, Node, free_addr};
use ostrakon_harness::processes::is_installed;
use ostrakon_harness::skipped;
use ostrakon_linux::kv::{Op, Request};

use super::{Running, Site, words};

/// The command under strace, which writes to the file `trace`. `None` without strace.
fn traced(fixture: &Fixture, options: &str, arguments: &[&str]) -> Option<Command> {
    if !is_installed("strace") {
        skipped::note("system calls", "strace is missing");
        return None;
    }
    let command = fixture.command(arguments);
    let mut strace = Command::new("strace");
    // With -D, the command is the child of this test.
    strace
        .args(["-D", "-f", "-qq", "-o"])
        .arg(fixture.image().with_file_name("trace"));
    strace
        .args(words(options))
        .arg(command.get_program())
        .args(command.get_args());
    strace.envs(
        command
            .get_envs()
            .filter_map(|(name, value)| Some((name, value?))),
    );
    Some(strace)
}

/// The files and directories that a command syncs, in their order.
pub(super) fn syncs_of(fixture: &Fixture, arguments: &[&str], stdout: Stdio) -> Option<Vec<PathBuf>> {
    let mut command = traced(fixture, "-y -e trace=fsync", arguments)?;
    // strace keeps stderr open until it has written everything.
    let output = command.stdout(stdout).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let trace = fs::read_to_string(fixture.image().with_file_name("trace")).unwrap();
    let path = |line: &str| Some(line.split_once('<')?.1.split_once('>')?.0.into());
    Some(
        trace
            .lines()
            .filter(|line| line.contains("fsync("))
            .filter_map(path)
            .collect(),
    )
}

#[test]
fn format_syncs_the_directory_of_a_new_image() {
    let fixture = Fixture::empty();
    if let Some(synced) = syncs_of(
        &fixture,
        &words("format IMAGE --size 4M --quorum-count 1"),
        Stdio::null(),
    ) {
        assert!(
            synced
                .iter()
                .any(|path| Some(&**path) == fixture.image().parent()),
            "{synced:?}"
        );
    }
}

#[test]
fn format_does_not_wait_for_a_wipefs_that_hangs() {
    let fixture = Fixture::empty();
    let wipefs = fixture.image().with_file_name("wipefs");
    fs::write(&wipefs, "#!/bin/sh\necho >\"$0.ran\"; exec /bin/sleep 100\n").unwrap();
    fs::set_permissions(&wipefs, fs::Permissions::from_mode(0o755)).unwrap();
    fs::write(fixture.image(), vec![1; 4 << 20]).unwrap();
    let mut format = fixture.command(&words("format IMAGE --quorum-count 1"));
    let mut format = Running::start(format.env("PATH", wipefs.parent().unwrap()));
    assert_eq!(format.wait_exit(), Some(3));
    assert!(wipefs.with_extension("ran").exists());
}

#[test]
fn store_works_and_warns_once_without_io_uring() {
    let fixture = Fixture::empty();
    fixture.expect(
        0,
        &words("format IMAGE --size 8M --quorum-count 1 --store --no-fence"),
    );
    let mount = format!("mount IMAGE --json --seat 1 --server-addr {}", free_addr());
    let refuse = "-e trace=io_uring_setup -e inject=io_uring_setup:error=EPERM";
    let Some(command) = traced(&fixture, refuse, &words(&mount)) else {
        return;
    };
    let mut voter = Node::start(command);
    fixture.expect(0, &words("kv put IMAGE town Delphi"));
    let reported = voter.wait("io_uring_refused");
    assert!(
        reported["message"].as_str().unwrap().contains("not permitted"),
        "{reported}"
    );
    fixture.expect(0, &words("kv put IMAGE town Athens"));
    let events = voter.events_so_far().iter();
    assert_eq!(
        events
            .filter(|event| event["event"] == "io_uring_refused")
            .count(),
        1
    );
}

/// The commands must connect within their short timeouts.
mod timed {
    use super::*;

    #[test]
    #[ignore = "needs an idle machine"]
    fn timeouts_apply_while_leader_is_unresponsive() {
        let mut site = Site::of_size("4M");
        site.leader.expect_clean_stop();
        let stall = site.fixture.image().with_file_name("stall");
        let options = format!("--io-timeout-ms 300000 --io-stall-file {}", stall.display());
        site.leader = site.fixture.voter(&words(&options));
        site.stdout(0, "kv put IMAGE held 1");
        let start = |line: &str| {
            let mut command = site.fixture.command(&words(line));
            Running::start(command.stdout(Stdio::null()))
        };
        let mut quiet = [
            "kv watch IMAGE quiet --timeout-ms 3000",
            "lock IMAGE held --timeout-ms 3000 -- true",
        ]
        .map(start);
        let mut keeper = start(&format!(
            "kv lease keep-alive IMAGE {} --until-ended --timeout-ms 3000",
            site.stdout(0, "kv lease grant IMAGE 6s").trim()
        ));
        std::thread::sleep(Duration::from_secs(4));
        assert!(
            quiet
                .iter_mut()
                .all(|command| command.0.try_wait().unwrap().is_none())
        );

        // This put never becomes durable, and each later request waits behind it.
        let store = site.connect();
        store.put(b"first", b"").unwrap();
        fs::write(&stall, "writes").unwrap();
        let _hung = store.send(&Request::of(&[Op::put(b"second", b"")]));
        for command in quiet.iter_mut().chain([&mut keeper]) {
            assert_eq!(command.wait_exit(), Some(8));
        }
        assert!(store.server().is_some());
    }
}
