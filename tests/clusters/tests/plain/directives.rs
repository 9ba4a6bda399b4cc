//! A command that gives a directive succeeds only when the hosts have it on their disks.

use std::fs;
use std::path::Path;
use std::process::Output;

use ostrakon_harness::bench::{Bench, Mount, free_addr};

fn host(bench: &Bench, state: &Path) -> Mount {
    let mut run = bench.command(&["run", "IMAGE", "--json", "--server-addr", &free_addr()]);
    run.args(["--fence", "agent:false", "--disk", "none", "--node", "a"])
        .args(["--events", "/dev/stdout", "--", "sleep", "300"])
        .env("OSTRAKON_STATE_DIR", state);
    let mut host = Mount::start(run);
    host.wait("program_started");
    host
}

fn maintenance(bench: &Bench, on: bool) -> Output {
    let mut command = bench.command(&["maintenance", "IMAGE"]);
    command.args((!on).then_some("--off")).output().unwrap()
}

#[test]
fn maintenance_is_persisted_before_command_returns() {
    let (bench, state) = (Bench::formatted("1"), tempfile::tempdir().unwrap());
    let mut host = host(&bench, state.path());
    let volume = host.so_far()[0]["volume"].as_str().unwrap().to_owned();
    let file = state.path().join(format!("ostrakon/{volume}.a/directives"));
    for on in [true, false, true] {
        assert!(maintenance(&bench, on).status.success());
        let saved = fs::read_to_string(&file).unwrap_or_default();
        assert!(saved.contains(&format!("\"maintenance\":{on}")), "{saved}");
    }
}

#[test]
fn unsaved_directive_takes_effect_but_command_fails() {
    let bench = Bench::formatted("1");
    let state = bench.image().with_file_name("state");
    fs::write(&state, "not a folder").unwrap();
    let mut host = host(&bench, &state);
    let output = maintenance(&bench, true);
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.code() == Some(1) && said.contains("a cannot save"),
        "{said}"
    );
    host.wait("maintenance");
    fs::remove_file(&state).unwrap();
    assert!(maintenance(&bench, true).status.success());
}
