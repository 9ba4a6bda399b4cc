//! Tests of `ostrakon fence-kill` with real nodes.

use std::fs;
use std::io::Write;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use ostrakon_harness::fixture::Fixture;
use ostrakon_harness::skipped;
use rustix::process::Signal;

fn feed(mut command: Command, input: &str) -> std::process::Output {
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    child.wait_with_output().unwrap()
}

#[test]
fn status_is_on_before_kill_and_off_after() {
    let fixture = Fixture::formatted("1");
    let mut victim = fixture.client(&[]);
    let rid = victim.rid();
    fixture.expect(0, &["fence-kill", "--rid", &rid, "--action", "status"]);
    let (printed, _) = fixture.expect(0, &["fence-kill", "--rid", &rid]);
    assert!(printed.contains("killed and has exited"), "{printed}");
    assert_eq!(victim.wait_exit().signal(), Some(9));
    fixture.expect(2, &["fence-kill", "--rid", &rid, "--action", "status"]);
    let (printed, _) = fixture.expect(0, &["fence-kill", "--rid", &rid]);
    assert!(
        printed.contains("already exited"),
        "fencing again is done at once: {printed}"
    );
}

/// The victim's rid comes from the device. A member of one volume could write the rid of another
/// volume's node there.
#[test]
fn does_not_kill_node_of_other_volume() {
    let fixture = Fixture::formatted("1");
    let mut victim = fixture.client(&[]);
    let rid = victim.rid();
    let volume = fixture.status()["volume"].as_str().unwrap().to_owned();
    let off = |volume: &str| {
        let input = format!("action=off\nostrakon_volume={volume}\nostrakon_rid={rid}\n");
        let output = feed(fixture.command(&["fence-kill"]), &input);
        (
            output.status.code(),
            String::from_utf8_lossy(&output.stderr).into_owned(),
        )
    };
    let (code, printed) = off(&"7".repeat(32));
    assert!(code == Some(1) && printed.contains("no lock file"), "{printed}");
    let (code, printed) = off("x");
    assert!(code == Some(1) && printed.contains("expected 32"), "{printed}");
    assert_eq!(off(&volume).0, Some(0));
    assert_eq!(victim.wait_exit().signal(), Some(9));
}

#[test]
fn implements_fence_agent_protocol() {
    let fixture = Fixture::formatted("1");
    let mut victim = fixture.client(&[]);
    let rid = victim.rid();
    let fence = || fixture.command(&["fence-kill"]);
    let status = feed(
        fence(),
        &format!("action=status\nplug=10.0.0.1\nostrakon_rid={rid}\n"),
    );
    assert_eq!(status.status.code(), Some(0), "{status:?}");
    let off = feed(
        fence(),
        &format!("# a comment\naction=off\nplug={rid}\nunknown=1\n"),
    );
    assert_eq!(off.status.code(), Some(0), "{off:?}");
    assert_eq!(victim.wait_exit().signal(), Some(9));
    for input in [
        "action=off\n",
        "action=off\nplug=node-7\n",
        "action=on\nplug=1\n",
        "",
    ] {
        let refused = feed(fence(), input);
        assert_eq!(refused.status.code(), Some(1), "{input:?}: {refused:?}");
    }
    let (metadata, _) = fixture.expect(0, &["fence-kill", "--action", "metadata"]);
    assert!(metadata.starts_with("<?xml") && metadata.contains("<action name=\"off\" />"));
}

#[test]
fn kills_frozen_node() {
    let fixture = Fixture::formatted("1");
    let mut victim = fixture.client(&[]);
    let rid = victim.rid();
    victim.signal(Signal::STOP);
    fixture.expect(0, &["fence-kill", "--rid", &rid]);
    assert_eq!(victim.wait_exit().signal(), Some(9));
}

#[test]
fn unknown_node_is_not_reported_dead() {
    let fixture = Fixture::formatted("1");
    let (_, error) = fixture.expect(1, &["fence-kill", "--rid", "00000000deadbeef"]);
    assert!(error.contains("cannot be confirmed dead"), "{error}");
}

/// The lock file of a node that [`Fixture::client`] has started.
fn lock_of(fixture: &Fixture, rid: &str) -> PathBuf {
    let volumes = fs::read_dir(fixture.image().with_file_name("ostrakon")).unwrap();
    let mut locks = volumes.map(|volume| volume.unwrap().path().join(format!("{rid}.lock")));
    locks.find(|path| path.exists()).unwrap()
}

#[test]
fn does_not_kill_process_with_reused_pid() {
    let fixture = Fixture::formatted("1");
    let mut victim = fixture.client(&[]);
    let rid = victim.rid();
    let lock = lock_of(&fixture, &rid);
    let pid = victim.pid().as_raw_pid().to_string();
    victim.signal(Signal::KILL);
    victim.wait_exit();
    // As if a supervisor still held the lock, and another process had got the victim's pid.
    let held = fs::File::open(&lock).unwrap();
    rustix::fs::flock(&held, rustix::fs::FlockOperation::LockExclusive).unwrap();
    // In practice, a pid is never reused within the 10 ms tick in which its process started.
    std::thread::sleep(Duration::from_millis(20));
    let mut unrelated = Command::new("sleep").arg("60").spawn().unwrap();
    let text = fs::read_to_string(&lock).unwrap();
    fs::write(&lock, text.replacen(&pid, &unrelated.id().to_string(), 1)).unwrap();
    let (_, error) = fixture.expect(1, &["fence-kill", "--rid", &rid, "--timeout-ms", "200"]);
    let ended = unrelated.try_wait().unwrap();
    unrelated.kill().unwrap();
    unrelated.wait().unwrap();
    assert_eq!(ended, None, "it was killed: {error}");
}

#[test]
fn does_not_trust_lock_files_in_insecure_directory() {
    if !rustix::process::geteuid().is_root() {
        return skipped::note("a directory of another user", "only root can give it away");
    }
    let fixture = Fixture::formatted("1");
    let mut victim = fixture.client(&[]);
    let rid = victim.rid();
    let dir = fixture.image().parent().unwrap().to_owned();
    std::os::unix::fs::chown(&dir, Some(4_711), None).unwrap();
    let (_, error) = fixture.expect(1, &["fence-kill", "--rid", &rid]);
    assert!(error.contains("belongs to user 4711"), "{error}");
    std::os::unix::fs::chown(&dir, Some(0), None).unwrap();
    fixture.expect(0, &["fence-kill", "--rid", &rid]);
    assert_eq!(victim.wait_exit().signal(), Some(9));
}
