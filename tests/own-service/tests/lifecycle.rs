//! Lost clients, faulty requests, stops, upgrades and restores, with real processes.

#[path = "lifecycle/evidence.rs"]
mod evidence;
#[path = "lifecycle/fenced.rs"]
mod fenced;
#[path = "lifecycle/hosts.rs"]
mod hosts;
#[path = "lifecycle/share.rs"]
mod share;
#[path = "lifecycle/shared_fence.rs"]
mod shared_fence;
#[path = "lifecycle/stored.rs"]
mod stored;

use std::fs;
use std::io::{PipeWriter, Write};
use std::ops::{Deref, DerefMut};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use ostrakon_harness::cargo::binary_under_test;
use ostrakon_harness::failure::Failure;
use ostrakon_harness::fixture::{Fixture, Node, free_addr};
use ostrakon_harness::wait;
use ostrakon_linux::disk::Access;
use ostrakon_linux::offline::Volume;
use rustix::process::{Pid, Signal};

const GUIDE: &str = include_str!("../../../docs/direct-writers.md");

/// Environment variables of `src/trial.rs`.
type Build<'a> = &'a [(&'a str, &'a str)];

const FENCED: Build<'_> = &[("ADDRESS", "127.0.0.2")];
const KILL: [&str; 2] = ["--fence", "agent:ostrakon fence-kill"];
const QUICK: [&str; 6] = [
    "--silence-ms",
    "1500",
    "--recovery-ms",
    "2500",
    "--io-timeout-ms",
    "2000",
];
const PATIENT: [&str; 4] = [KILL[0], KILL[1], "--recovery-ms", "600000"];

fn command(fixture: &Fixture, program: &str) -> Command {
    let directory = fixture.image().with_file_name("");
    let mut path = vec![directory.clone(), binary_under_test().with_file_name("")];
    path.extend(std::env::split_paths(&std::env::var_os("PATH").unwrap()));
    let mut command = Command::new(program);
    command
        .env("PATH", std::env::join_paths(path).unwrap())
        .env("OSTRAKON_RUNTIME_DIR", &directory)
        .current_dir(directory);
    command
}

fn trial(fixture: &Fixture, role: &str, build: Build<'_>, options: &[&str]) -> Command {
    let data = fixture.image().with_file_name("data");
    let data = fs::File::options().append(true).create(true).open(data).unwrap();
    data.set_len(64 << 10).unwrap();

    let mut command = command(fixture, env!("CARGO_BIN_EXE_trial"));
    command.envs(build.iter().copied()).arg(role).arg(fixture.image());
    if role != "client" {
        command
            .args(["--server-addr", &free_addr(), "--json"])
            .args(options);
    }
    command
}

struct Process {
    node: Node,
    input: Option<PipeWriter>,
}

impl Deref for Process {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}

impl DerefMut for Process {
    fn deref_mut(&mut self) -> &mut Node {
        &mut self.node
    }
}

impl Process {
    fn start(mut command: Command) -> Self {
        let (reader, writer) = std::io::pipe().unwrap();
        command.stdin(reader);
        Self {
            node: Node::start(command),
            input: Some(writer),
        }
    }

    fn send(&mut self, line: &str) {
        writeln!(self.input.as_ref().unwrap(), "{line}").unwrap();
    }

    fn result(&mut self) -> String {
        self.wait("result")["text"].as_str().unwrap().to_owned()
    }

    fn call(&mut self, line: &str) -> String {
        self.send(line);
        self.result()
    }

    fn kill(mut self) {
        self.signal(Signal::KILL);
        self.wait_exit();
    }

    fn close(mut self) {
        self.input = None;
        assert!(self.wait_exit().success());
    }
}

fn voter(fixture: &Fixture, build: Build<'_>, options: &[&str]) -> Process {
    let mut voter = Process::start(trial(fixture, "voter", build, options));
    voter.wait("connected");
    voter
}

fn client(fixture: &Fixture, build: Build<'_>) -> Process {
    Process::start(trial(fixture, "client", build, &[]))
}

fn once(fixture: &Fixture, build: Build<'_>, line: &str) -> String {
    let mut client = client(fixture, build);
    let result = client.call(line);
    client.close();
    result
}

fn refusal(fixture: &Fixture, build: Build<'_>, options: &[&str], code: i32) -> String {
    let output = trial(fixture, "voter", build, options).output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

fn await_status(fixture: &Fixture, parts: &[&str]) {
    let shown = wait::retry(&parts.join(", "), || {
        let text = String::from_utf8(fixture.run(&["status", "IMAGE"]).stdout).unwrap();
        let is_complete = parts.iter().all(|part| text.contains(part));
        is_complete.then_some(()).ok_or(Failure::new(text))
    });
    shown.unwrap();
}

fn write_file(fixture: &Fixture, name: &str, text: &str) -> String {
    let path = fixture.image().with_file_name(name);
    fs::write(&path, text).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o700)).unwrap();
    path.to_str().unwrap().to_owned()
}

fn stop_all(voters: &mut [Process]) {
    for voter in &*voters {
        voter.signal(Signal::TERM);
    }
    for voter in voters {
        assert_eq!(voter.wait_exit().code(), Some(0));
    }
}

fn blocks(language: &str) -> impl Iterator<Item = &'static str> {
    GUIDE
        .split("```")
        .filter_map(move |text| text.strip_prefix(language)?.strip_prefix('\n'))
}

#[test]
fn guide_quotes_the_program() {
    let program: String = include_str!("../src/extents.rs").lines().map(str::trim).collect();
    let excerpt: String = blocks("rust,ignore")
        .flat_map(str::lines)
        .map(str::trim)
        .collect();
    assert!(!excerpt.is_empty() && program.contains(&excerpt), "{excerpt}");
}

/// Ends the script's process group, also if the test fails.
struct Group(Pid);

impl Drop for Group {
    fn drop(&mut self) {
        let _ = rustix::process::kill_process_group(self.0, Signal::KILL);
    }
}

#[test]
fn guide_fences_a_frozen_writer_and_upgrades_and_restores() {
    let fixture = Fixture::on_disk();
    for (name, program) in [
        ("extents", env!("CARGO_BIN_EXE_extents")),
        ("extents-2", env!("CARGO_BIN_EXE_extents-2")),
    ] {
        std::os::unix::fs::symlink(program, fixture.image().with_file_name(name)).unwrap();
    }
    let mut script: String = blocks("sh").collect();
    script += include_str!("../upgrade-and-restore.sh");
    for port in ["4791", "4792", "4793"] {
        script = script.replace(&format!("127.0.0.1:{port}"), &free_addr());
    }
    let printed = fixture.image().with_file_name("printed");
    let mut shell = command(&fixture, "timeout");
    shell.args(["300", "bash", "-e", "-c", &script]).process_group(0);
    let mut shell = shell
        .stdin(Stdio::null())
        .stdout(fs::File::create(&printed).unwrap())
        .spawn()
        .unwrap();
    let _group = Group(Pid::from_child(&shell));
    let status = shell.wait().unwrap();
    let printed = fs::read_to_string(printed).unwrap();
    assert!(status.success(), "{printed}");
    let mut lines = printed.lines();
    for (_, expected) in script.lines().filter_map(|line| line.split_once("# prints ")) {
        let is_expected = |line: &str| {
            expected
                .strip_suffix('…')
                .map_or(line == expected, |start| line.starts_with(start))
        };
        assert!(lines.any(is_expected), "{expected}: {printed}");
    }
    let generation = printed
        .lines()
        .rev()
        .find_map(|line| line.split_once("generation "))
        .unwrap()
        .1;
    assert!(generation.parse::<u64>().unwrap() > 1 << 50, "{printed}");
    let log = fs::read_to_string(fixture.image().with_file_name("voters.log")).unwrap();
    assert_eq!(
        log.matches("client_quarantined").count(),
        1,
        "only the frozen writer: {log}"
    );
}

#[test]
fn failed_fence_blocks_one_client_until_the_operator_confirms() {
    let fixture = Fixture::formatted("1");
    let map = write_file(&fixture, "map", "client 127.0.0.2 plug=2\n127.0.0.1 plug=1\n");
    let options = [&QUICK[..], &["--fence", "script:false", "--fence-map", &map]].concat();
    let start = || [(); 2].map(|()| voter(&fixture, FENCED, &options));
    let mut voters = start();
    assert!(
        client(&fixture, &[("ADDRESS", "127.0.0.1")])
            .result()
            .contains("could not fence this host")
    );
    let mut lost = client(&fixture, FENCED);
    assert_eq!(lost.call("0"), "granted");
    let rid = lost.call("rid");
    lost.freeze();
    assert_eq!(voters[0].wait("client_fence_failed")["client"], *rid);
    await_status(
        &fixture,
        &[
            "degraded",
            &format!("client {rid} at 127.0.0.2 is lost"),
            "which the leader cannot fence",
        ],
    );
    assert_eq!(once(&fixture, FENCED, "1"), "granted");

    let export = write_file(&fixture, "export", "");
    fixture.expect(0, &["state", "export", "IMAGE", "--output", &export]);
    stop_all(&mut voters);
    lost.signal(Signal::KILL);
    lost.wait_exit();
    let refused = fixture
        .expect(3, &["state", "import", "IMAGE", &export, "--force"])
        .1;
    assert!(refused.contains("may still write"), "{refused}");
    fixture.expect(0, &["format", "IMAGE", "--quorum-count", "1", "--force"]);
    fixture.expect(0, &["state", "import", "IMAGE", &export]);
    let _voters = start();
    let mut next = client(&fixture, FENCED);
    assert_eq!(next.call("0"), "busy");
    let refused = fixture
        .expect(3, &["fence", "IMAGE", &next.call("rid"), "--confirmed"])
        .1;
    assert!(refused.contains("still mounted"), "{refused}");
    fixture.expect(0, &["fence", "IMAGE", &rid, "--confirmed"]);
    wait::until("the lock", || next.call("0") == "granted");
}

#[test]
fn lone_leader_fences_nobody_and_an_evicted_client_clears_itself() {
    let fixture = Fixture::formatted("1");
    let map = write_file(&fixture, "map", "client 127.0.0.2,127.0.0.1\n");
    assert!(refusal(&fixture, FENCED, &["--fence", "lease"], 2).contains("agent:PROGRAM"));
    let mut leader = voter(
        &fixture,
        FENCED,
        &[&QUICK[..], &KILL, &["--fence-map", &map]].concat(),
    );
    let [mut frozen, mut next] = [(); 2].map(|()| client(&fixture, FENCED));
    let mut careless = client(&fixture, &[FENCED[0], ("DISK", "none")]);
    assert_eq!(
        [frozen.call("0"), careless.call("1"), next.call("2")],
        ["granted"; 3]
    );
    let careless_rid = careless.call("rid");
    frozen.freeze();
    careless.send("drop");
    for _ in 0..2 {
        leader.wait("client_quarantined");
    }
    await_status(&fixture, &["only while it hears another voter"]);
    assert_eq!([next.call("0"), next.call("1")], ["busy"; 2]);

    // With its leader unreachable, the client learns of its eviction from the disk.
    leader.freeze();
    frozen.signal(Signal::CONT);
    assert_eq!(frozen.call("3"), "Evicted");
    assert!(frozen.call("write").starts_with("this client was evicted"));
    leader.signal(Signal::CONT);
    frozen.close();
    let mut restarted = client(&fixture, FENCED);
    wait::until("the closed client's lock", || restarted.call("0") == "granted");
    assert_eq!(restarted.call("1"), "busy", "its death proves nothing");
    fixture.expect(0, &["fence", "IMAGE", &careless_rid, "--confirmed"]);
    wait::until("the dead client's lock", || restarted.call("1") == "granted");
    let events = leader.events_so_far();
    assert!(
        events.iter().all(|it| it["event"] != "client_fenced"),
        "{events:#?}"
    );
}

#[test]
fn client_learns_that_the_client_table_is_full() {
    let fixture = Fixture::empty();
    fixture.expect(
        0,
        &[
            "format",
            "IMAGE",
            "--size=8M",
            "--quorum-count=1",
            "--clients-max=2",
        ],
    );
    let _leader = voter(&fixture, &[], &PATIENT);
    let mut first = client(&fixture, &[]);
    assert_eq!(first.call("0"), "granted");
    let mut second = client(&fixture, &[("TIMEOUT_MS", "200")]);
    wait::until("the reason", || {
        second.call("1") == "TimedOut(Some(ClientTableFull))"
    });
}

#[test]
fn stop_of_the_voters_keeps_a_frozen_clients_lock_and_frees_their_own() {
    let fixture = Fixture::formatted("1");
    let mut voters = ["0", "1"].map(|lock| {
        let mut voter = Process::start(trial(&fixture, "both", &[], &PATIENT));
        // The leader could serve this process's client before its own voter has started, and catches SIGTERM.
        voter.wait("connected");
        assert_eq!(voter.call(lock), "granted");
        voter
    });
    let mut frozen = client(&fixture, &[]);
    assert_eq!(frozen.call("2"), "granted");
    frozen.freeze();
    // The standby stops first, because a new leader would wait for the frozen client.
    for voter in voters.iter_mut().rev() {
        voter.expect_clean_stop();
    }
    let _leader = voter(&fixture, &[], &PATIENT);
    let results = ["0", "1", "2"].map(|lock| once(&fixture, &[], lock));
    assert_eq!(results, ["granted", "granted", "busy"]);
}

#[test]
fn only_a_panic_in_apply_is_survived() {
    let fixture = Fixture::formatted("1");
    let log = fixture.image().with_file_name("log");
    let mut command = trial(&fixture, "voter", &[("RECLAIM_PANICS", "1")], &PATIENT);
    command.stderr(fs::File::create(&log).unwrap());
    let mut leader = Process::start(command);
    let mut client = client(&fixture, &[]);
    assert_eq!(client.call("9"), "Request(Rejected(65535))");
    assert_eq!(fixture.status()["application"]["state_bytes"], 0);
    assert!(fs::read_to_string(log).unwrap().contains("index out of bounds"));
    assert_eq!(client.call("0"), "granted");
    client.close();
    assert_eq!(leader.wait_exit().code(), None);
}

#[test]
fn standby_counts_only_if_it_could_serve_the_state() {
    let fixture = Fixture::formatted("1");
    let mut old = voter(&fixture, &[], &PATIENT);
    let mut small = voter(&fixture, &[("STATE_BYTES", "16")], &PATIENT);
    let mut holder = client(&fixture, &[]);
    assert_eq!(holder.call("0"), "granted");
    await_status(
        &fixture,
        &[
            "locks version 1; state 50% full",
            "no other host can take over",
            "raise state_bytes",
        ],
    );
    small.expect_clean_stop();

    assert!(refusal(&fixture, &[("VERSION", "2")], &PATIENT, 3).contains("Application::upgrade"));
    let second: Build<'_> = &[("VERSION", "2"), ("CONVERTS", "1")];
    assert!(client(&fixture, second).result().contains("This client is newer"));
    let _new = voter(&fixture, second, &PATIENT);
    wait::until("the move", || fixture.run(&["move", "IMAGE"]).status.success());
    assert_eq!(holder.call("1"), "Request(WrongApplication)");
    assert_eq!(once(&fixture, second, "0"), "busy");
    fixture.expect(6, &["status", "IMAGE", "--require-successor"]);
    assert!(
        old.wait("impaired")
            .to_string()
            .contains("cannot serve or convert")
    );
    assert!(refusal(&fixture, &[], &PATIENT, 3).contains("Install the newer build"));
    holder.close();
    assert_eq!(once(&fixture, second, "0"), "granted");
}

#[test]
fn copied_blocks_are_refused_and_an_import_replaces_only_with_force() {
    let fixture = Fixture::formatted("1");
    fixture.expect(4, &["state", "export", "IMAGE"]);
    let mut leader = voter(&fixture, &[], &PATIENT);
    let mut holder = client(&fixture, &[]);
    assert_eq!(holder.call("0"), "granted");
    let export = write_file(&fixture, "export", "");
    fixture.expect(0, &["state", "export", "IMAGE", "--output", &export]);
    let import = ["state", "import", "IMAGE", &export, "--force"];
    fixture.expect(3, &import);
    holder.close();
    leader.expect_clean_stop();
    assert!(fixture.expect(3, &import[..4]).1.contains("--force"));
    let grown = fixture.expect(0, &["grow", "IMAGE", "--size", "128M"]).0;
    assert!(
        grown.contains("131072 KiB for the application locks version 1"),
        "{grown}"
    );

    let at = Volume::open(&fixture.image(), Access::Read)
        .unwrap()
        .state()
        .geometry
        .reserved
        .0
        * 4096;
    let mut area = vec![0; 64 * 4096];
    fs::File::open(fixture.image())
        .unwrap()
        .read_exact_at(&mut area, at)
        .unwrap();
    let other = Fixture::formatted("1");
    let image = fs::File::options().write(true).open(other.image()).unwrap();
    image
        .write_all_at(&area, at)
        .and_then(|()| image.sync_all())
        .unwrap();
    assert!(refusal(&other, &[], &PATIENT, 3).contains("from another volume"));
    other.expect(3, &import[..4]);
    other.expect(0, &import);
    let lacking = refusal(&other, &[("LACKS_RESTORED", "1")], &PATIENT, 3);
    assert!(lacking.contains("implement `restored`"), "{lacking}");
    let _leader = voter(&other, &[], &PATIENT);
    assert_eq!(once(&other, &[], "0"), "busy");
}
