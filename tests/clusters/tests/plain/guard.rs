//! Tests of the lease and its watchdog with a real node.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::process::ExitStatusExt;
use std::time::{Duration, Instant};

use ostrakon_harness::fixture::{Fixture, Node, free_addr};
use ostrakon_harness::wait;
use rustix::fs::{CWD, Mode, OFlags};
use rustix::process::Signal;
use serde_json::json;

const LEASE: &[&str] = &["--fence", "lease", "--lease-ms", "600", "--io-timeout-ms", "500"];

fn voter(fixture: &Fixture, options: &[&str]) -> Node {
    let addr = free_addr();
    let own = ["mount", "IMAGE", "--json", "--server-addr", &addr];
    Node::start(fixture.command(&[&own, LEASE, options].concat()))
}

#[test]
fn reports_fence_coverage_at_startup() {
    let fixture = Fixture::formatted("1");
    let reported = voter(&fixture, &[]).wait("silencing");
    assert_eq!(reported["method"], json!("lease"));
    let not = reported["does_not_survive"].as_array().unwrap();
    assert!(not.contains(&json!("a frozen host")), "{reported}");
    let reported = fixture.voter(&[]).wait("silencing");
    assert_eq!(reported["method"], json!("kill agent"));
    let not = reported["does_not_survive"].as_array().unwrap();
    assert!(
        not.contains(&json!("a frozen host")),
        "it reaches its own host only: {reported}"
    );
    let addr = free_addr();
    let agent = [
        "mount",
        "IMAGE",
        "--json",
        "--server-addr",
        &addr,
        "--fence",
        "agent:true",
    ];
    let reported = Node::start(fixture.command(&agent)).wait("silencing");
    let not = [
        "a second start of a virtual machine whose first instance is silent but not off",
        "an agent that confirms wrongly",
    ];
    assert_eq!(reported["does_not_survive"], json!(not));
    let mut client = fixture.client(&[]);
    client.wait("started");
    client.signal(Signal::TERM);
    client.wait_exit();
    assert!(client.all().iter().all(|event| event["event"] != "silencing"));
}

#[test]
fn rejects_invalid_or_slow_watchdog() {
    let fixture = Fixture::formatted("1");
    let addr = free_addr();
    let own = ["mount", "IMAGE", "--server-addr", &addr];
    let refused = |options: &[&str]| fixture.expect(1, &[&own, LEASE, options].concat()).1;
    let error = refused(&["--watchdog", "/dev/null", "--watchdog-pretend-ms", "601"]);
    assert!(error.contains("--lease-ms 601 or more"), "{error}");
    let error = refused(&["--watchdog", "/dev/null"]);
    assert!(error.contains("not a watchdog"), "{error}");
    let agent = ["--fence", "agent:true", "--watchdog", "/dev/null"];
    let (_, error) = fixture.expect(2, &[&own, &agent[..]].concat());
    assert!(error.contains("only with lease"), "{error}");
}

#[test]
fn stop_during_the_start_disarms_the_watchdog() {
    let fixture = Fixture::formatted("1");
    let path = fixture.image().with_file_name("watchdog");

    // A full pipe holds the voter in its first feeding.
    rustix::fs::mkfifoat(CWD, &path, Mode::RWXU).unwrap();
    let pipe = rustix::fs::open(
        &path,
        OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC,
        Mode::empty(),
    );
    let mut pipe = fs::File::from(pipe.unwrap());
    while pipe.write(b".").is_ok() {}

    let device = path.to_str().unwrap();
    let mut host = voter(&fixture, &["--watchdog", device, "--watchdog-pretend-ms", "600"]);
    let descriptors = format!("/proc/{}/fd", host.pid().as_raw_nonzero());
    wait::until("the start of the watchdog", || {
        let mut files = fs::read_dir(&descriptors).unwrap().flatten();
        files.any(|file| fs::read_link(file.path()).is_ok_and(|file| file == path))
    });

    host.signal(Signal::TERM);
    let mut fed = Vec::new();
    pipe.read_to_end(&mut fed).unwrap_err();
    assert_eq!(host.wait_exit().code(), Some(0));
    pipe.read_to_end(&mut fed).unwrap_err();
    assert_eq!(fed.last(), Some(&b'V'));
}

/// These leaders must renew a short lease in time.
mod timed {
    use super::*;

    #[test]
    #[ignore = "needs an idle machine"]
    fn watchdog_is_fed_during_lease_and_disarmed_on_clean_exit() {
        let fixture = Fixture::formatted("1");
        let path = fixture.image().with_file_name("watchdog");
        let fed = || fs::read(&path).unwrap();
        for kill in [false, true] {
            fs::write(&path, "").unwrap();
            let device = path.to_str().unwrap().to_owned();
            let mut host = voter(&fixture, &["--watchdog", &device, "--watchdog-pretend-ms", "400"]);
            assert_eq!(host.wait("silencing")["method"], json!("lease + watchdog"));
            host.wait("serving");
            let status = fixture.status();
            assert_eq!(
                status["log"][0]["quiet_ms"],
                json!(600 + 3 * 400 + 500),
                "others wait for it too"
            );
            let started_at = Instant::now();
            let before = fed().len();
            while fed().len() < before + 8 {
                assert!(started_at.elapsed() < Duration::from_secs(20), "it is hardly fed");
                std::thread::sleep(Duration::from_millis(5));
            }
            // The watchdog is fed four times within its timeout, if no feeding is late.
            assert!(
                started_at.elapsed() >= Duration::from_millis(600),
                "it is fed too often"
            );
            // A frozen node does not feed the watchdog.
            host.freeze();
            let before = fed().len();
            std::thread::sleep(Duration::from_millis(300));
            assert_eq!(fed().len(), before);
            host.signal(Signal::CONT);
            host.signal(if kill { Signal::KILL } else { Signal::TERM });
            host.wait_exit();
            assert_eq!(fed().ends_with(b"V"), !kill, "{:?}", fed());
        }
        // The killed leader may have left something that runs. So its successor on this host must let the
        // watchdog reset the host.
        let before = fed();
        let addr = free_addr();
        let guarded = [
            "--watchdog",
            path.to_str().unwrap(),
            "--watchdog-pretend-ms",
            "400",
        ];
        let host = [&["mount", "IMAGE", "--server-addr", &addr], LEASE, &guarded].concat();
        let (_, error) = fixture.expect(1, &host);
        assert!(error.contains("has to reset this host"), "{error}");
        assert_eq!(fed(), before);
    }

    /// The kernel lets nobody open a watchdog that is open, so `wdctl` cannot stop it.
    #[test]
    #[ignore = "needs an idle machine"]
    fn watchdog_device_is_held_open_to_keep_it_armed_only_after_crash() {
        let fixture = Fixture::formatted("1");
        let path = fixture.image().with_file_name("watchdog");
        fs::write(&path, "").unwrap();
        let is_open = || {
            let processes = fs::read_dir("/proc").unwrap().flatten();
            let files = processes.flat_map(|process| fs::read_dir(process.path().join("fd")));
            let mut files = files.flatten().flatten();
            files.any(|file| fs::read_link(file.path()).is_ok_and(|file| file == path))
        };
        for signal in [Signal::TERM, Signal::KILL] {
            let options = [
                "--watchdog",
                path.to_str().unwrap(),
                "--watchdog-pretend-ms",
                "600",
            ];
            let mut host = voter(&fixture, &options);
            host.wait("connected");
            host.signal(signal);
            host.wait_exit();
            if signal == Signal::KILL {
                std::thread::sleep(Duration::from_millis(100));
            }
            assert_eq!(is_open(), signal == Signal::KILL);
        }
    }

    #[test]
    #[ignore = "needs an idle machine"]
    fn hung_write_aborts_leader_and_leaves_watchdog_armed() {
        let fixture = Fixture::formatted("1");
        let watchdog = fixture.image().with_file_name("watchdog");
        let stall = fixture.image().with_file_name("stall");
        fs::write(&watchdog, "").unwrap();
        let device = watchdog.to_str().unwrap();
        let file = stall.to_str().unwrap();
        let addr = free_addr();
        let host = [
            "mount",
            "IMAGE",
            "--json",
            "--server-addr",
            &addr,
            "--fence",
            "lease",
        ];
        let times = [
            "--lease-ms",
            "2000",
            "--io-timeout-ms",
            "2000",
            "--io-stall-file",
            file,
        ];
        let guarded = ["--watchdog", device, "--watchdog-pretend-ms", "1000"];
        let mut host = Node::start(fixture.command(&[&host[..], &times, &guarded].concat()));
        host.wait("serving");
        // Reads still work, so the lease continues. The record of a client needs a write.
        fs::write(&stall, "writes").unwrap();
        let _client = fixture.client(&[]);
        assert_eq!(host.wait_exit().signal(), Some(Signal::ABORT.as_raw()));
        let fed = fs::read(&watchdog).unwrap();
        assert!(!fed.is_empty() && !fed.contains(&b'V'), "it still runs: {fed:?}");
    }
}
