//! The alert rules, on metrics that real nodes have written: each outage raises a critical alert, and no
//! planned operation does.

mod replay;

use std::fs::{self, File};
use std::process::Command;

use ostrakon_harness::fixture::Node;
use ostrakon_harness::skipped;
use ostrakon_harness::wait::until;
use rustix::process::Signal;

use self::replay::{Files, OPERATION_SECS, Replay, Scrapes, files, has_value, record};
use crate::pair::Pair;

fn has_promtool() -> bool {
    let found = Command::new("promtool").arg("--version").output();
    if let Err(error) = &found {
        skipped::note("alerts on real metrics", &format!("promtool: {error}"));
    }
    found.is_ok()
}

/// Waits until the files show the service on the host with this index, and the other one as its standby.
fn await_service(pair: &Pair, leader: usize) {
    until("the service and its standby", || {
        let files = files(pair);
        has_value(&files[leader], "ostrakon_service_ready", 1)
            && has_value(&files[leader], "ostrakon_successors", 1)
            && has_value(&files[1 - leader], "ostrakon_leads", 0)
            && has_value(&files[1 - leader], "ostrakon_connected", 1)
    });
}

fn stop(pair: &Pair, host: &mut Node, name: &str) {
    host.signal(Signal::TERM);
    host.wait_exit();
    assert!(has_value(
        &pair.read(&format!("{name}.prom")),
        "ostrakon_stopped",
        1
    ));
}

/// Starts a host whose disk is missing, and waits until it has given up.
fn fail_to_start(pair: &Pair, name: &str) {
    let mut run = pair.command(name, "run");
    let output = run.arg("--disk").arg(pair.path("missing")).output().unwrap();
    assert!(!output.status.success(), "{output:?}");
}

#[test]
fn planned_operations_raise_no_critical_alert() {
    if !has_promtool() {
        return;
    }
    let pair = Pair::new(["", ""]);
    let program = format!(
        "'sh', '-c', 'until [ -e $0 ]; do sleep 0.1; done', {:?}",
        pair.path("quit")
    );
    pair.write(
        "a/s.toml",
        &pair.read("a/s.toml").replace("'sleep', '300'", &program),
    );
    let [_a, mut b] = pair.start();
    await_service(&pair, 0);

    let drill = record(&pair, || {
        pair.expect("a", &["drill"], 0, "is back on a");
        await_service(&pair, 0);
    });
    let switchover = record(&pair, || {
        pair.expect("a", &["move", "b"], 0, "on b for");
        await_service(&pair, 1);
    });
    let leader_restart = record(&pair, || {
        stop(&pair, &mut b, "b");
        // Otherwise the restarted host could win the election.
        until("a to lead", || has_value(&files(&pair)[0], "ostrakon_leads", 1));
        b = Node::start(pair.command("b", "run"));
        await_service(&pair, 0);
    });
    let standby_restart = record(&pair, || {
        stop(&pair, &mut b, "b");
        b = Node::start(pair.command("b", "run"));
        await_service(&pair, 0);
    });
    let second_start = record(&pair, || fail_to_start(&pair, "a"));
    assert!(
        second_start
            .iter()
            .all(|files| has_value(&files[0], "ostrakon_leads", 1))
    );
    let diskless_host = record(&pair, || {
        stop(&pair, &mut b, "b");
        fail_to_start(&pair, "b");
    });
    assert!(has_value(&files(&pair)[1], "ostrakon_awaits_volume", 1));
    let maintenance = record(&pair, || {
        pair.expect("a", &["maintenance"], 0, "");
        pair.write("quit", "");
        until("maintenance", || {
            has_value(&files(&pair)[0], "ostrakon_service_ready", 0)
        });
    });

    // A restart may be over before the next scrape of its host, and before that of the successor.
    let quick_restart = [leader_restart[0].clone(), leader_restart.last().unwrap().clone()];
    let mut replay = Replay::default();
    let every_minute = |offsets_secs| Scrapes {
        interval_secs: 60,
        offsets_secs,
    };
    replay.expect_silence(
        "a quick restart",
        &quick_restart,
        every_minute([59, OPERATION_SECS]),
    );
    for second in 1..=OPERATION_SECS {
        replay.expect_silence("a drill", &drill, every_minute([second, 59]));
        replay.expect_silence("a move", &switchover, every_minute([second, 1]));
        for offsets in [[59, second], [2, second]] {
            replay.expect_silence("the leader's restart", &leader_restart, every_minute(offsets));
        }
    }
    for (name, operation) in [
        ("a standby's restart", &standby_restart),
        ("a host without its disk", &diskless_host),
        ("maintenance", &maintenance),
    ] {
        replay.expect_silence(name, operation, every_minute([2, 2]));
    }
    replay.run(&pair);
}

#[test]
fn missing_disk_hung_disk_and_lost_hosts_raise_a_critical_alert() {
    if !has_promtool() {
        return;
    }
    let pair = Pair::new(["", ""]);
    let [mut a, mut b] = pair.start();
    await_service(&pair, 0);
    let vanishing = [files(&pair), Files::default()];

    let full_stop = record(&pair, || {
        stop(&pair, &mut b, "b");
        stop(&pair, &mut a, "a");
    });

    let hung_disk = record(&pair, || {
        pair.write("stall", "");
        let _hosts = ["a", "b"].map(|name| {
            let mut run = pair.command(name, "run");
            run.arg("--io-stall-file").arg(pair.path("stall"));
            run.stderr(File::create(pair.path(&format!("{name}.log"))).unwrap());
            Node::start(run)
        });
        for log in ["a.log", "b.log"] {
            until("the log line", || pair.read(log).contains("waiting for the disk"));
        }
    });

    // As after a boot, with the metrics files in /run.
    for name in ["a.prom", "b.prom", "stall"] {
        fs::remove_file(pair.path(name)).unwrap();
    }
    fs::remove_file(pair.image()).unwrap();
    let missing_disk = record(&pair, || {
        for name in ["a", "b"] {
            pair.expect(name, &["run"], 1, "No such file");
        }
    });

    let mut replay = Replay::default();
    replay.expect_alert("vanished hosts", &[&vanishing], "OstrakonHostsVanished");
    replay.expect_alert("a missing disk", &[&missing_disk], "OstrakonNoVolume");
    replay.expect_alert("a hung disk", &[&hung_disk], "OstrakonNoVolume");
    replay.expect_alert(
        "a stop, then a hung disk",
        &[&full_stop, &hung_disk],
        "OstrakonNoLeader",
    );
    replay.run(&pair);
}

#[test]
fn disk_that_hangs_under_the_leader_raises_a_critical_alert() {
    if !has_promtool() {
        return;
    }
    let pair = Pair::new(["", ""]);
    let mut run = pair.command("a", "run");
    run.arg("--io-stall-file").arg(pair.path("stall"));
    let _a = Node::start(run);
    until("the service", || {
        has_value(&files(&pair)[0], "ostrakon_service_ready", 1)
    });

    let hang = record(&pair, || {
        pair.write("stall", "");
        until("the end of the leadership", || {
            has_value(&files(&pair)[0], "ostrakon_leads", 0)
        });
    });

    let mut replay = Replay::default();
    replay.expect_alert("a hung disk", &[&hang], "OstrakonNoLeader");
    replay.run(&pair);
}

#[test]
fn failing_fence_raises_a_critical_alert() {
    if !has_promtool() {
        return;
    }
    let pair = Pair::new(["", ""]);
    pair.write("agent", "#!/bin/sh\nexit 1\n");
    let [a, _b] = pair.start();
    await_service(&pair, 0);

    let crash = record(&pair, || {
        a.signal(Signal::KILL);
        until("a failed fence", || {
            let is_failure = |line: &str| line.contains("result=\"failed\"") && !line.ends_with(" 0");
            pair.read("b.prom").lines().any(is_failure)
        });
    });

    let mut replay = Replay::default();
    replay.expect_alert("a failing fence", &[&crash], "OstrakonFenceFails");
    replay.run(&pair);
}
