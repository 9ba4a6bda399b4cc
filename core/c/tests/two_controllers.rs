//! Builds and runs the C example as a user would: two controllers elect a leader, a Linux node is their
//! client, and the second controller takes over when the first stops, is killed or is frozen.

mod common;

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use ostrakon_harness::cargo::binary_under_test;
use ostrakon_harness::{scratch, skipped};

/// The timeout of every wait. Detection and fencing take seconds; the rest is margin for a slow machine.
const TIMEOUT: Duration = Duration::from_secs(60);

fn folder() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// A process whose lines are read as they come, and which ends with the test.
struct Process {
    child: Child,
    lines: Receiver<String>,
    seen: Vec<String>,
    name: &'static str,
}

impl Process {
    fn start(name: &'static str, command: &mut Command) -> Self {
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap_or_else(|error| panic!("{name}: {error}"));
        let stdout = child.stdout.take().expect("a pipe");
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            let lines = BufReader::new(stdout).lines().map_while(Result::ok);
            for line in lines {
                // The receiver is gone once the test ends.
                let _ = sender.send(line);
            }
        });
        Self {
            child,
            lines,
            seen: Vec::new(),
            name,
        }
    }

    /// Whether a line containing `text` arrives within `time`.
    fn prints_within(&mut self, text: &str, time: Duration) -> bool {
        let until = Instant::now() + time;
        while let Ok(line) = self
            .lines
            .recv_timeout(until.saturating_duration_since(Instant::now()))
        {
            self.seen.push(line);
            if self.seen.last().is_some_and(|line| line.contains(text)) {
                return true;
            }
        }
        false
    }

    fn expect_output(&mut self, text: &str) {
        let is_found = self.prints_within(text, TIMEOUT);
        assert!(
            is_found,
            "{} did not print {text:?}, but:\n{}",
            self.name,
            self.seen.join("\n")
        );
    }

    fn has_printed(&self, text: &str) -> bool {
        self.seen.iter().any(|line| line.contains(text))
    }

    fn signal(&self, signal: &str) {
        let kill = Command::new("kill")
            .args([signal, &self.child.id().to_string()])
            .status();
        assert!(kill.expect("kill runs").success());
    }

    fn leave(&mut self) {
        self.send_line("leave");
    }

    fn send_line(&mut self, line: &str) {
        let console = self.child.stdin.as_mut().expect("a pipe");
        console
            .write_all(format!("{line}\n").as_bytes())
            .expect("it runs");
    }

    /// Waits for the process to exit, and returns whether it succeeded.
    fn exits_successfully(&mut self) -> bool {
        let until = Instant::now() + TIMEOUT;
        while Instant::now() < until {
            if let Some(status) = self.child.try_wait().expect("a child of ours") {
                return status.success();
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        false
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Builds the static library and the example; `None` without a C compiler.
fn build(scratch: &Path, test: &str) -> Option<PathBuf> {
    if Command::new("gcc").arg("--version").output().is_err() {
        skipped::note(
            test,
            "no gcc here, with which the example is built (on Debian: apt-get install gcc)",
        );
        return None;
    }
    let archive = common::build_archive(scratch, &[]);
    let program = scratch.join("two_controllers");
    let output = Command::new("gcc")
        .args(["-std=c99", "-Wall", "-Wextra", "-Werror", "-pedantic", "-O1"])
        .arg("-I")
        .arg(folder().join("include"))
        .arg(folder().join("examples/two_controllers.c"))
        .arg(archive)
        .arg("-o")
        .arg(&program)
        .output()
        .expect("gcc runs");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && errors.is_empty(), "{errors}");
    Some(program)
}

/// Formats a new image beside the program.
fn new_volume(program: &Path) -> PathBuf {
    let image = program.with_file_name("shared.img");
    let format = Command::new(program).arg("format").arg(&image).status();
    assert!(format.expect("the example runs").success());
    image
}

fn free_port() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    listener.local_addr().expect("a bound address").port().to_string()
}

fn controller(name: &'static str, program: &Path, image: &Path) -> Process {
    controller_at(name, program, image, &free_port())
}

fn controller_at(name: &'static str, program: &Path, image: &Path, port: &str) -> Process {
    let mut command = Command::new(program);
    Process::start(
        name,
        command.arg("run").arg(image).arg(format!("127.0.0.1:{port}")),
    )
}

#[test]
#[ignore = "needs an idle machine"]
fn controller_that_leaves_hands_over_without_a_fence() {
    let scratch = tempfile::tempdir_in(scratch::dir()).expect("a scratch folder");
    let Some(program) = build(
        scratch.path(),
        "controller_that_leaves_hands_over_without_a_fence",
    ) else {
        return;
    };
    let image = new_volume(&program);
    let mut first = controller("first", &program, &image);
    first.expect_output("ACTIVE");
    let mut second = controller("second", &program, &image);
    second.expect_output("connected term=1");
    first.leave();
    first.expect_output("STANDBY");
    second.expect_output("ACTIVE");
    assert!(first.exits_successfully());
    assert!(
        !second.has_printed("its fence was confirmed"),
        "{:?}",
        second.seen
    );
}

/// The first controller says STANDBY when its cache has drained. Both write to one pipe, which
/// keeps the order of their lines.
#[test]
#[ignore = "needs an idle machine"]
fn successor_waits_for_cache_drain() {
    let test = "successor_waits_for_cache_drain";
    let scratch = tempfile::tempdir_in(scratch::dir()).expect("a scratch folder");
    let Some(program) = build(scratch.path(), test) else {
        return;
    };
    let image = new_volume(&program);
    let mut both = controller("first and second", &program, &image);
    both.expect_output("ACTIVE");
    both.expect_output("connected term=1");
    let script = format!(
        "exec \"$0\" run \"$1\" 127.0.0.1:{} >/proc/{}/fd/1",
        free_port(),
        both.child.id()
    );
    let _second = Process::start(
        "second",
        Command::new("sh").args(["-c", &script]).args([program, image]),
    );
    both.expect_output("connected term=1");
    both.leave();
    both.expect_output("ACTIVE");
    assert!(both.has_printed("STANDBY"), "{:?}", both.seen);
    assert!(!both.has_printed("its fence was confirmed"), "{:?}", both.seen);
}

#[test]
#[ignore = "needs an idle machine"]
fn controller_with_port_in_use_is_never_active() {
    let scratch = tempfile::tempdir_in(scratch::dir()).expect("a scratch folder");
    let Some(program) = build(scratch.path(), "controller_with_port_in_use_is_never_active") else {
        return;
    };
    let image = new_volume(&program);
    let taken = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = taken.local_addr().expect("a bound address").port().to_string();
    let mut alone = controller_at("alone", &program, &image, &port);
    for _ in 0..3 {
        alone.expect_output("cannot listen");
    }
    assert!(!alone.has_printed("ACTIVE"), "{:?}", alone.seen);
}

/// Runs in a pid namespace of its own, where the next process id can be chosen. A line on the input
/// starts each step.
const REUSE_AN_ID: &str = r#"
set -e
"$0" run "$1" "127.0.0.1:$2" &
first=$!
read -r step
kill -KILL $first
wait $first || true
echo $((first - 1)) >/proc/sys/kernel/ns_last_pid
sleep 600 &
test $! = $first
"$0" run "$1" "127.0.0.1:$2" &
read -r step
kill -TERM $first || true
wait $first || echo "the bystander ended by $(kill -l $?)"
"#;

/// A shell in a new pid namespace. All its processes end with it.
fn in_pid_namespace(script: &str) -> Command {
    let mut command = Command::new("unshare");
    command.args([
        "--map-root-user",
        "--pid",
        "--kill-child",
        "--mount-proc",
        "sh",
        "-c",
        script,
    ]);
    command
}

#[test]
#[ignore = "needs an idle machine"]
fn fence_does_not_kill_process_with_reused_pid() {
    let test = "fence_does_not_kill_process_with_reused_pid";
    let trial = in_pid_namespace("echo 9 >/proc/sys/kernel/ns_last_pid").output();
    if !trial.is_ok_and(|trial| trial.status.success()) {
        skipped::note(test, "no right to make a pid namespace and choose its ids");
        return;
    }
    let scratch = tempfile::tempdir_in(scratch::dir()).expect("a scratch folder");
    let Some(program) = build(scratch.path(), test) else {
        return;
    };
    let image = new_volume(&program);
    let mut command = in_pid_namespace(REUSE_AN_ID);
    let mut host = Process::start("host", command.arg(program).arg(image).arg(free_port()));
    host.expect_output("ACTIVE");
    // The kernel counts start times in steps of 10 ms.
    std::thread::sleep(Duration::from_millis(20));
    host.send_line("replace the first controller");
    host.expect_output("its fence was confirmed");
    host.expect_output("ACTIVE");
    host.send_line("end the bystander");
    host.expect_output("the bystander ended");
    assert!(host.has_printed("ended by TERM"), "{:?}", host.seen);
}

#[test]
#[ignore = "needs an idle machine"]
fn c_controllers_serve_linux_client_and_fail_over() {
    let scratch = tempfile::tempdir_in(scratch::dir()).expect("a scratch folder");
    let Some(program) = build(scratch.path(), "c_controllers_serve_linux_client_and_fail_over") else {
        return;
    };
    let ostrakon = binary_under_test();
    let image = new_volume(&program);

    let mut first = controller("first", &program, &image);
    first.expect_output("ACTIVE");
    let mut second = controller("second", &program, &image);
    second.expect_output("connected term=1");
    let mut client = Process::start(
        "linux client",
        Command::new(ostrakon)
            .args(["mount", "--json"])
            .arg(&image)
            .env("OSTRAKON_RUNTIME_DIR", scratch.path()),
    );
    client.expect_output("\"event\":\"connected\"");

    // Killed: its process stays a zombie of this test, which the fence must recognize as gone.
    first.signal("-KILL");
    second.expect_output("ACTIVE");
    assert!(second.has_printed("its fence was confirmed"), "{:?}", second.seen);
    client.expect_output("\"event\":\"connected\"");
    assert!(!first.exits_successfully(), "it was killed");

    // Frozen: it lives, and must be killed by the fence before another is active.
    let mut third = controller("third", &program, &image);
    third.expect_output("connected term=2");
    second.signal("-STOP");
    third.expect_output("ACTIVE");
    assert!(third.has_printed("its fence was confirmed"), "{:?}", third.seen);
    assert!(!second.exits_successfully(), "the frozen leader was killed");
    client.expect_output("\"event\":\"connected\"");

    client.signal("-TERM");
    client.expect_output("\"event\":\"unmounted\"");
    assert!(client.exits_successfully(), "{:?}", client.seen);
    third.leave();
    third.expect_output("unmounted: ");
    assert!(third.exits_successfully(), "{:?}", third.seen);
}
