//! Kills the host of a real database under `ostrakon run`. No acknowledged write may be lost.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use ostrakon_harness::cargo::binary_under_test;
use ostrakon_harness::fixture::{Fixture, Node, free_addr};
use ostrakon_harness::lan::Lan;
use ostrakon_harness::skipped;
use rustix::process::Signal;

/// Number of failovers.
const ROUNDS: usize = 3;

/// Number of acknowledged writes before each failover.
const WRITES: u64 = 300;

/// Counts up in the database until the connection breaks. Returns the last acknowledged number.
fn count_until_it_breaks(database: SocketAddr, at_least: u64, kill: impl FnOnce()) -> u64 {
    let started_at = Instant::now();
    let stream = loop {
        match TcpStream::connect(database) {
            Ok(stream) => break stream,
            Err(_) => std::thread::sleep(Duration::from_millis(5)),
        }
        assert!(
            started_at.elapsed() < Duration::from_secs(30),
            "the database does not come back"
        );
    };
    let mut responses = BufReader::new(stream.try_clone().unwrap());
    let mut stream = stream;
    let mut kill = Some(kill);
    let mut acknowledged = 0;
    let mut count = 0;
    loop {
        let mut response = String::new();
        let sent = stream.write_all(b"INCR counter\r\n");
        if sent.is_err() || responses.read_line(&mut response).unwrap_or(0) == 0 {
            break;
        }
        let Some(number) = response.strip_prefix(':') else {
            assert!(response.starts_with("-LOADING"), "{response}");
            continue;
        };
        acknowledged = number.trim().parse().unwrap();
        assert!(
            acknowledged > at_least,
            "{at_least} was acknowledged before, and is lost: {acknowledged}"
        );
        count += 1;
        if count == WRITES
            && let Some(kill) = kill.take()
        {
            kill();
        }
    }
    acknowledged
}

const REDIS: &str = "/usr/bin/redis-server";

/// Whether the program is installed. Otherwise notes that the test is skipped.
fn has_redis(test: &str) -> bool {
    let has = Path::new(REDIS).exists();
    if !has {
        skipped::note(
            test,
            "/usr/bin/redis-server is not installed; the package redis-server provides it",
        );
    }
    has
}

/// A host that runs Redis on data that all hosts share. `wrap` may start the process in another
/// place.
fn host(fixture: &Fixture, addr: &str, port: u16, bind: &str, wrap: impl Fn(Command) -> Command) -> Node {
    let data = fixture.image().with_file_name("data");
    fs::create_dir_all(&data).unwrap();
    let port = port.to_string();
    let dir = data.to_str().unwrap();
    let own = [
        "run",
        "IMAGE",
        "--json",
        "--server-addr",
        addr,
        "--fence",
        "agent:ostrakon fence-kill",
    ];
    let program = [
        "--",
        REDIS,
        "--bind",
        bind,
        "--port",
        &port,
        "--protected-mode",
        "no",
        "--dir",
        dir,
    ];
    let durable = ["--save", "", "--appendonly", "yes", "--appendfsync", "always"];
    let mut command = wrap(fixture.command(&[&own[..], &program, &durable].concat()));
    command.stdin(Stdio::null()).stdout(Stdio::null());
    Node::start_run(command)
}

#[test]
#[ignore = "needs root"]
fn redis_moves_to_other_host_and_loses_no_acknowledged_write() {
    if !has_redis("redis moves to the other host") {
        return;
    }
    let fixture = Fixture::on_disk().with_image("1");
    // Redis listens on 127.0.0.1 by default.
    let database = SocketAddr::from(([127, 0, 0, 1], free_addr().parse::<SocketAddr>().unwrap().port()));
    let host = || {
        host(&fixture, &free_addr(), database.port(), "127.0.0.1", |command| {
            command
        })
    };
    let mut leader = host();
    leader.wait("program_started");
    let mut acknowledged = 0;
    for _ in 0..ROUNDS {
        let mut next = host();
        next.wait("connected");
        acknowledged = count_until_it_breaks(database, acknowledged, || leader.signal(Signal::KILL));
        leader.wait_exit();
        next.wait("program_started");
        leader = next;
    }
    let last = count_until_it_breaks(database, acknowledged, || leader.signal(Signal::KILL));
    assert!(last >= WRITES * (ROUNDS + 1) as u64, "{last}");
}

/// Each host is a network namespace. All processes in it are killed at once: ostrakon, its guard
/// and the database.
#[test]
#[ignore = "needs root"]
fn redis_fails_over_after_whole_host_is_killed() {
    const TEST: &str = "redis moves when all of its host is killed";
    if !has_redis(TEST) {
        return;
    }
    let lan = match Lan::new(2) {
        Ok(lan) => lan,
        Err(error) => return skipped::note(TEST, &format!("no hosts of their own: {error}")),
    };
    let fixture = Fixture::on_disk().with_image("1");
    let host = |index: usize| {
        let addr = lan.addr(index).to_string();
        host(&fixture, &addr, 6379, "0.0.0.0", |command| {
            lan.within(index, &command)
        })
    };
    let database = |index: usize| SocketAddr::new(lan.addr(index).ip(), 6379);
    let mut leader = host(0);
    leader.wait("program_started");
    let mut acknowledged = 0;
    for round in 0..=ROUNDS {
        let leads = round % 2;
        let waits = (round + 1) % 2;
        let mut next = host(waits);
        next.wait("connected");
        // The writer runs on the host that survives.
        let writes = || {
            lan.enter(waits).unwrap();
            count_until_it_breaks(database(leads), acknowledged, || lan.kill(leads).unwrap())
        };
        acknowledged = std::thread::scope(|scope| scope.spawn(writes).join().unwrap());
        leader.wait_exit();
        next.wait("program_started");
        leader = next;
    }
    assert!(acknowledged >= WRITES * (ROUNDS + 1) as u64, "{acknowledged}");
}

/// The commands of the manual, run in a shell exactly as they are printed.
#[test]
#[ignore = "needs root"]
fn redis_fails_over_between_two_namespaces() {
    const TEST: &str = "two hosts in network namespaces";
    if !has_redis(TEST) {
        return;
    }
    // Names of namespaces are global on a machine. Here they are visible only to this shell and its
    // children.
    let own_names = "mkdir -p /run/netns && mount -t tmpfs none /run/netns";
    let unshared = |script: &str| {
        let mut command = Command::new("unshare");
        command.args(["--mount", "bash", "-c", &format!("{own_names} && {script}")]);
        command
    };
    match unshared("ip netns add one").output() {
        Ok(tried) if tried.status.success() => {}
        tried => {
            let printed = tried.map(|output| String::from_utf8_lossy(&output.stderr).trim().to_owned());
            return skipped::note(TEST, &format!("no namespaces, which take root: {printed:?}"));
        }
    }
    let typed = include_str!("two_namespaces.sh");
    let fixture = Fixture::on_disk();
    let dir = fixture.image().parent().unwrap().to_owned();
    fs::write(dir.join("typed"), typed).unwrap();
    // If a line fails or hangs, everything that it started is ended.
    let script = "trap 'for host in one two; do ip netns pids $host | xargs --no-run-if-empty kill -9; done 2>/dev/null' EXIT
        set -e; . ./typed";
    let mut shell = Command::new("timeout");
    let unshared = unshared(script);
    let ended = shell
        .arg("120")
        .arg(unshared.get_program())
        .args(unshared.get_args())
        .current_dir(&dir)
        .env("PATH", path_with_ostrakon())
        .env("OSTRAKON_RUNTIME_DIR", &dir)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let out = String::from_utf8_lossy(&ended.stdout);
    let err = String::from_utf8_lossy(&ended.stderr);
    assert!(ended.status.success(), "{out}\n{err}");
    for reported in ["\nOK\n", "\nDelphi\n", " since term 2, at 10.0.0.2:7000"] {
        assert!(out.contains(reported), "{reported:?} is not in\n{out}\n{err}");
    }
    for reported in [": confirmed by ostrakon fence-kill", "farewell"] {
        assert!(err.contains(reported), "{reported:?} is not in\n{err}");
    }
}

fn path_with_ostrakon() -> std::ffi::OsString {
    let own = binary_under_test();
    let others = std::env::var_os("PATH").unwrap_or_default();
    let dirs = [own.parent().unwrap().to_owned()];
    std::env::join_paths(dirs.into_iter().chain(std::env::split_paths(&others))).unwrap()
}
