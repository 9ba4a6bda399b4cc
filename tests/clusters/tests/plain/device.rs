//! Tests of the checks of device and port when a node starts. The disk is described by a temporary
//! copy of sysfs.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

use ostrakon_harness::fixture::{Fixture, Node, free_addr};
use serde_json::json;

/// A SCSI disk with the kernel's default settings: six tries of 30 s for a write, and 10 s for its
/// abort.
fn scsi_disk(fixture: &Fixture) -> PathBuf {
    let disk = fixture.image().with_file_name("sda");
    for (file, text) in [
        ("ro", "0"),
        ("queue/write_cache", "write back"),
        ("device/timeout", "30"),
        ("device/eh_timeout", "10"),
        ("device/scsi_disk/0:0:0:0/max_retries", "5"),
    ] {
        let path = disk.join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    disk
}

#[test]
fn rejects_lease_until_disk_timeouts_are_lowered() {
    let fixture = Fixture::formatted("1");
    let disk = scsi_disk(&fixture);
    let addr = free_addr();
    let sysfs = disk.to_str().unwrap();
    let voter = [
        "mount",
        "IMAGE",
        "--json",
        "--server-addr",
        &addr,
        "--pretend-sysfs",
        sysfs,
    ];
    let lease = [&voter[..], &["--fence", "lease"]].concat();
    let (_, error) = fixture.expect(1, &lease);
    assert!(
        error.contains("sda: the kernel may keep a write in flight for 190 s"),
        "{error}"
    );
    let commands: Vec<_> = error
        .lines()
        .filter_map(|line| line.strip_prefix("  echo "))
        .collect();
    assert_eq!(commands.len(), 3, "{error}");
    assert!(error.contains("--io-timeout-ms 190000"), "{error}");

    // If the agent fails, the next leader relies on the lease.
    let both = [&lease[..], &["--fence", "agent:true"]].concat();
    assert_eq!(Node::start(fixture.command(&both)).wait_exit().code(), Some(1));

    // A fence covers this disk, and the operator gets an event.
    let agent = [&voter[..], &["--fence", "agent:true"]].concat();
    let mut host = Node::start(fixture.command(&agent));
    let reported = host.wait("slow_disk");
    assert_eq!(
        (&reported["disk"], &reported["write_ms"]),
        (&json!("sda"), &json!(190_000))
    );
    assert_eq!(host.wait("volatile_cache")["disk"], json!("sda"));
    host.expect_clean_stop();

    for command in commands {
        let (value, file) = command.split_once(" >").unwrap();
        fs::write(file, value).unwrap();
    }
    let mut host = Node::start(fixture.command(&lease));
    host.wait("serving");
    host.expect_clean_stop();
    assert!(host.all().iter().all(|event| event["event"] != "slow_disk"));
}

#[test]
fn lease_fencing_rejects_driver_without_io_timeout_and_warns_on_unknown_driver() {
    let fixture = Fixture::formatted("1");
    let addr = format!("--server-addr={}", free_addr());
    let on = |disk| {
        [
            "mount",
            "IMAGE",
            "--json",
            &addr,
            "--fence=lease",
            "--pretend-sysfs",
            disk,
        ]
    };
    let (_, error) = fixture.expect(1, &on("/nonexistent/rbd0"));
    assert!(
        error.contains("driver rbd") && error.contains("No setting"),
        "{error}"
    );
    let mut host = Node::start(fixture.command(&on("/nonexistent/nbd0")));
    assert_eq!(host.wait("slow_disk")["disk"], json!("nbd0"));
}

#[test]
fn voter_rejects_read_only_device_or_busy_port_at_startup() {
    let fixture = Fixture::formatted("1");
    let disk = scsi_disk(&fixture);
    fs::write(disk.join("ro"), "1").unwrap();
    let addr = free_addr();
    let voter = ["mount", "IMAGE", "--server-addr", &addr, "--fence", "agent:true"];
    let read_only = [&voter[..], &["--pretend-sysfs", disk.to_str().unwrap()]].concat();
    let (_, error) = fixture.expect(3, &read_only);
    assert!(
        error.contains("read-only") && error.contains("--setrw"),
        "{error}"
    );
    let _taken = TcpListener::bind(&addr).unwrap();
    let (_, error) = fixture.expect(3, &voter);
    assert!(error.contains(&addr) && error.contains("ss -tanp"), "{error}");
    // An address of TEST-NET-1 (RFC 5737), which no host has.
    let foreign = [
        "mount",
        "IMAGE",
        "--server-addr",
        "192.0.2.1:7000",
        "--fence",
        "agent:true",
    ];
    let (_, error) = fixture.expect(1, &foreign);
    assert!(error.contains("no such address"), "{error}");
}

#[test]
fn voter_is_rejected_on_layer_that_may_hide_writes_of_other_hosts() {
    for (file, text, refused) in [
        ("md/level", "raid0", false),
        ("dm/name", "san-votes", false),
        ("md/level", "raid1", true),
        ("bcache/cache_mode", "[writethrough]", true),
        ("dm/name", "san-votes_rimage_0", true),
        ("dm/name", "san-pool_tdata", true),
        ("loop/backing_file", "/etc/passwd", false),
        (
            "loop/backing_file",
            "/dev/loop0",
            fs::exists("/dev/loop0").unwrap(),
        ),
    ] {
        let fixture = Fixture::formatted("1");
        let top = fixture.image().with_file_name("dm-0");
        let path = top.join("slaves/layer").join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
        let mut host = fixture.voter(&["--pretend-sysfs", top.to_str().unwrap()]);
        if refused {
            assert_eq!(host.wait_exit().code(), Some(3), "{text}");
        } else {
            host.wait("serving");
        }
    }
}

#[test]
fn check_and_mount_reject_same_configurations() {
    let fixture = Fixture::formatted("1");
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = taken.local_addr().unwrap().to_string();
    let free = free_addr();
    for (code, addr, more) in [
        (2, &free, "--fence lease --fence scsi"),
        (1, &free, "--fence lease --watchdog /nonexistent"),
        (1, &free, "--fence lease --metrics-file /nonexistent/a.prom"),
        (3, &taken, "--fence lease --watchdog /nonexistent"),
    ] {
        let line = |command| format!("{command} IMAGE --json --server-addr {addr} {more}");
        let run = |command| {
            fixture
                .expect(code, &line(command).split(' ').collect::<Vec<_>>())
                .0
        };
        assert_eq!(run("mount"), "");
        let report: serde_json::Value = run("check").parse().unwrap();
        assert_eq!(report["would_start"], false, "{report}");
    }
    assert_eq!(fixture.json(&["check", "IMAGE", "--json"])["ok"], true);
}

#[test]
fn check_requires_running_leader_in_fence_map() {
    let fixture = Fixture::formatted("1");
    let addr = free_addr();
    let map = fixture.image().with_file_name("map");
    let voter = [
        "IMAGE",
        "--json",
        "--server-addr",
        &addr,
        "--fence",
        "script:false",
    ];
    let mut leader = Node::start(fixture.command(&[&["mount"][..], &voter].concat()));
    leader.wait("serving");
    fixture.expect(0, &[&["check"][..], &voter].concat());
    let other = [
        "check",
        "IMAGE",
        "--server-addr=127.0.0.77:20340",
        "--fence=script:false",
        "--fence-map",
        map.to_str().unwrap(),
    ];
    for (code, line) in [(1, String::new()), (0, format!("{addr} plug=1"))] {
        fs::write(&map, format!("127.0.0.77 plug=2\n127.0.0.78 plug=3\n{line}")).unwrap();
        fs::set_permissions(&map, PermissionsExt::from_mode(0o600)).unwrap();
        let (_, why) = fixture.expect(code, &other);
        assert_eq!(why.contains("cannot fence the leader"), code == 1, "{why}");
    }
}

#[test]
fn check_queries_resource_agent() {
    let fixture = Fixture::formatted("1");
    let root = fixture.image().with_file_name("ocf");
    let addr = free_addr();
    let agent = root.join("resource.d/test/agent");
    // A file that this process has written may be busy in the child of another test.
    let make = r#"printf '#!/bin/sh\necho "$SAYS"; exit $CODE' | install -D /dev/stdin "$0""#;
    assert!(
        Command::new("sh")
            .args(["-c", make])
            .arg(agent)
            .status()
            .unwrap()
            .success()
    );
    let check = |expect_output: &str, code: &str| {
        let line = format!(
            "check IMAGE --server-addr={addr} --fence=script:false --ocf=test:agent --stop-timeout-ms=9000"
        );
        let mut command = fixture.command(&line.split(' ').collect::<Vec<_>>());
        command
            .env("OCF_ROOT", &root)
            .env("SAYS", expect_output)
            .env("CODE", code);
        String::from_utf8(command.output().unwrap().stdout).unwrap()
    };
    let advice = |time| {
        format!("<resource-agent><actions><action name='stop' timeout='{time}'/></actions></resource-agent>")
    };
    let good = check(&advice("9s"), "7");
    for (words, found) in [
        ("recommends at least 10s", check(&advice("10s"), "7")),
        ("recommends no timeouts", check("<", "7")),
        ("already runs", check(&advice("9s"), "0")),
    ] {
        assert!(found.contains(words) && !good.contains(words), "{words}: {found}");
    }
}
