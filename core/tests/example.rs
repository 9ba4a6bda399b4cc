//! The examples of a port work: two controllers on one file, of which one is killed.

#![forbid(unsafe_code)]

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use ostrakon_harness::cargo::example;

#[expect(dead_code, reason = "only the fence is tested by itself")]
#[path = "../examples/common/mod.rs"]
mod common;

/// This timeout only catches hangs.
const PATIENCE: Duration = Duration::from_secs(60);

struct Controller {
    process: Child,
    lines: Receiver<String>,
}

impl Controller {
    fn start(image: &str, port: u16) -> Self {
        Self::run("two_controllers", &[image, &format!("127.0.0.1:{port}")])
    }

    fn run(name: &str, arguments: &[&str]) -> Self {
        let mut process = Command::new(example(name))
            .arg("run")
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let output = BufReader::new(process.stdout.take().unwrap());
        let (told, lines) = channel();
        std::thread::spawn(move || {
            let told = |line| told.send(line).is_ok();
            output.lines().map_while(Result::ok).all(told)
        });
        Self { process, lines }
    }

    fn expect(&self, start: &str) {
        while !self
            .lines
            .recv_timeout(PATIENCE)
            .unwrap_or_else(|_| panic!("expected {start}"))
            .starts_with(start)
        {}
    }
}

impl Drop for Controller {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn free_port() -> u16 {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    listener.local_addr().unwrap().port()
}

/// Formats a new image, and returns its path.
fn formatted(by: &str, name: &str) -> String {
    let image = std::env::temp_dir().join(format!("ostrakon-example-{name}-{}", std::process::id()));
    let image = image.to_str().unwrap();
    let _ = std::fs::remove_file(image);
    assert!(
        Command::new(example(by))
            .args(["format", image])
            .status()
            .unwrap()
            .success()
    );
    image.to_owned()
}

#[test]
fn rejected_peer_sees_connection_close() {
    let image = formatted("two_controllers", "closed");
    let port = free_port();
    let controller = Controller::start(&image, port);
    controller.expect("ACTIVE");
    std::fs::remove_file(image).unwrap();
    let mut peer = std::net::TcpStream::connect(("127.0.0.1", port)).unwrap();
    peer.set_read_timeout(Some(PATIENCE)).unwrap();
    peer.write_all(&[0xff; 64]).unwrap();
    peer.read_to_end(&mut Vec::new()).unwrap();
}

#[test]
fn second_controller_takes_over_after_kill() {
    let image = &formatted("two_controllers", "killed");
    let first = Controller::start(image, free_port());
    first.expect("ACTIVE");
    let second = Controller::start(image, free_port());
    second.expect("Connected");
    drop(first);
    second.expect("Silenced");
    second.expect("ACTIVE");
    std::fs::remove_file(image).unwrap();
}

#[test]
fn fence_does_not_kill_process_with_reused_pid() {
    let mut later = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
    // The victim was started when this machine booted.
    let victim = format!("{}.0", later.id());
    let mut param = ostrakon_core::FenceParam::default();
    param.0[..victim.len()].copy_from_slice(victim.as_bytes());
    assert_eq!(common::kill(param), ostrakon_core::FenceOutcome::Drained);
    assert!(later.wait().unwrap().success());
}

#[test]
fn frozen_controller_is_fenced_without_network() {
    let image = &formatted("no_network", "frozen");
    let first = Controller::run("no_network", &[image]);
    first.expect("ACTIVE");
    let mut second = Controller::run("no_network", &[image]);
    second.expect("Started");
    std::fs::remove_file(image).unwrap();
    // On a loaded machine the second one may have fenced the first one already.
    let _ = Command::new("kill")
        .args(["-STOP", &first.process.id().to_string()])
        .status();
    second.expect("ACTIVE");
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", first.process.id())).unwrap();
    assert!(stat.contains(") Z "), "it was not fenced: {stat}");
    writeln!(second.process.stdin.take().unwrap(), "leave").unwrap();
    second.expect("STANDBY");
    second.expect("Unmounted(Farewell)");
}
