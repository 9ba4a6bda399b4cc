//! A command that gives a directive succeeds only when the hosts have it on their disks.

use std::fs;
use std::path::Path;
use std::process::Output;

use ostrakon_harness::fixture::{Fixture, Node, free_addr};

fn host(fixture: &Fixture, state: &Path) -> Node {
    let mut run = fixture.command(&["run", "IMAGE", "--json", "--server-addr", &free_addr()]);
    run.args(["--fence", "agent:false", "--disk", "none", "--node", "a"])
        .args(["--events", "/dev/stdout", "--", "sleep", "300"])
        .env("OSTRAKON_STATE_DIR", state);
    let mut host = Node::start(run);
    host.wait("program_started");
    host
}

fn maintenance(fixture: &Fixture, on: bool) -> Output {
    let mut command = fixture.command(&["maintenance", "IMAGE"]);
    command.args((!on).then_some("--off")).output().unwrap()
}

#[test]
fn maintenance_is_persisted_before_command_returns() {
    let fixture = Fixture::formatted("1");
    let state = tempfile::tempdir().unwrap();
    let mut host = host(&fixture, state.path());
    let volume = host.events_so_far()[0]["volume"].as_str().unwrap().to_owned();
    let file = state.path().join(format!("ostrakon/{volume}.a/directives"));
    for on in [true, false, true] {
        assert!(maintenance(&fixture, on).status.success());
        let saved = fs::read_to_string(&file).unwrap_or_default();
        assert!(saved.contains(&format!("\"maintenance\":{on}")), "{saved}");
    }
}

#[test]
fn unsaved_directive_takes_effect_but_command_fails() {
    let fixture = Fixture::formatted("1");
    let state = fixture.image().with_file_name("state");
    fs::write(&state, "not a directory").unwrap();
    let mut host = host(&fixture, &state);
    let output = maintenance(&fixture, true);
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.code() == Some(1) && printed.contains("a cannot save"),
        "{printed}"
    );
    host.wait("maintenance");
    fs::remove_file(&state).unwrap();
    assert!(maintenance(&fixture, true).status.success());
}
