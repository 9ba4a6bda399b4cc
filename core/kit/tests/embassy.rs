//! The examples on Embassy's executor fail over, and other tasks run meanwhile.

#![forbid(unsafe_code)]

use std::io::Read;
use std::process::{Command, Stdio};
use std::sync::mpsc::channel;
use std::time::Duration;

use ostrakon_harness::cargo::example;

/// This timeout only catches hangs. A run takes about 20 s.
const TIME_MAX: Duration = Duration::from_secs(300);

/// Runs an example to its end, and returns its output.
fn run(name: &str, arguments: &[&str]) -> String {
    let process = Command::new(example(name))
        .args(arguments)
        .stdout(Stdio::piped())
        .spawn();
    let mut process = process.unwrap();
    let mut output = process.stdout.take().unwrap();
    let (ended, end) = channel();
    let reader = std::thread::spawn(move || {
        let mut text = String::new();
        output.read_to_string(&mut text).unwrap();
        let _ = ended.send(());
        text
    });
    if end.recv_timeout(TIME_MAX).is_err() {
        process.kill().unwrap();
    }
    let status = process.wait().unwrap();
    let text = reader.join().unwrap();
    assert!(status.success(), "{status}\n{text}");
    text
}

fn fails_over(kind: &str) {
    let text = run("embassy", &[kind]);
    let (before, after) = text.split_once(" leads, and loses its power").expect(&text);
    let (first, second) = if before.ends_with('A') {
        ('A', 'B')
    } else {
        ('B', 'A')
    };
    assert!(after.contains(&format!("{second}: fences {first}")), "{text}");
    let (_, blinks) = after
        .split_once(&format!("{second} has taken over after "))
        .expect(&text);
    assert!(!blinks.starts_with("0 "), "{text}");
}

#[test]
fn voters_fail_over() {
    fails_over("voters");
}

#[test]
fn electors_fail_over() {
    fails_over("electors");
}

#[test]
fn store_over_udp_survives_a_cable_pull_and_a_reset() {
    let text = run("udp", &[]);
    let (before, after) = text.split_once(" loses its cable").expect(&text);
    let first = &before[before.len() - 1..];
    assert!(after.contains(&format!("{first}: HandingOver")), "{text}");
    assert!(after.contains(" reads cfg/fan=80"), "{text}");
}

#[test]
fn setting_survives_a_failover() {
    let board = |slot: &str| {
        let mut command = Command::new(example("settings"));
        command.arg(slot);
        command
    };
    ostrakon_harness::settings::play(tempfile::tempdir().unwrap().path(), &board).unwrap();
}
