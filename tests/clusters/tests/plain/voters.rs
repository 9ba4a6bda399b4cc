//! Operator commands for voters without a service, and the status that such voters report.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::process::Command;

use ostrakon_harness::cluster::TEST_TIMEOUT;
use ostrakon_harness::fixture::{Fixture, Node, free_addr};
use ostrakon_harness::wait::until;
use rustix::process::Signal;

/// A volume with seats, and the addresses of two hosts.
struct Seats(Fixture, [String; 2]);

impl Seats {
    fn new() -> Self {
        let fixture = Fixture::empty();
        fixture.expect(
            0,
            &[
                "format",
                "IMAGE",
                "--size=8M",
                "--quorum-count=1",
                "--store",
                "--no-fence",
            ],
        );
        Self(fixture, [free_addr(), free_addr()])
    }

    fn path(&self, name: &str) -> String {
        self.0.image().with_file_name(name).display().to_string()
    }

    fn command(&self, verb: &str, seat: usize, device: &str) -> Command {
        let addr = &self.1[seat - 1];
        let seat = seat.to_string();
        let mut command = self
            .0
            .command(&[verb, device, "--server-addr", addr, "--seat", &seat]);
        command.env("OSTRAKON_STATE_DIR", self.path("state"));
        command
    }

    fn start(&self, seat: usize, device: &str) -> Node {
        let mut command = self.command("mount", seat, device);
        command.arg("--json");
        Node::start(command)
    }

    fn trust_disk(&self, device: &str) -> Option<i32> {
        let mut command = self.0.command(&["trust-disk", device]);
        command.env("OSTRAKON_STATE_DIR", self.path("state"));
        command.output().unwrap().status.code()
    }

    /// Serves another volume at the first address. Unless it `is_known`, it runs as if on another host.
    fn other_volume(&self, name: &str, is_known: bool) -> Node {
        let image = self.path(name);
        let format = "format --size=8M --quorum-count=1 --store --no-fence";
        self.0
            .expect(0, &format.split(' ').chain([&*image]).collect::<Vec<_>>());
        let mut command = self.command("mount", 1, &image);
        command
            .arg("--json")
            .envs((!is_known).then(|| ("OSTRAKON_RUNTIME_DIR", self.path("elsewhere"))));
        let mut other = Node::start(command);
        other.wait("store_ready");
        other
    }

    /// Starts a standby of another volume, which makes that volume known on this host.
    fn join(&self, name: &str) -> Node {
        let arguments: [&str; 6] = [
            "mount",
            &self.path(name),
            "--json",
            "--seat=2",
            "--server-addr",
            &free_addr(),
        ];
        let mut command = self.0.command(&arguments);
        command.env("OSTRAKON_STATE_DIR", self.path("state"));
        Node::start(command)
    }

    fn await_clone_record(&self) {
        until("the clone record", || {
            let mut directories = fs::read_dir(self.path("state/ostrakon"))
                .into_iter()
                .flatten()
                .flatten();
            directories.any(|entry| entry.path().join("copied-disk").exists())
        });
    }

    fn leader(&self) -> Node {
        let mut leader = self.start(1, "IMAGE");
        leader.wait("store_ready");
        leader
    }

    /// The file of the first host's unit, with these extra options.
    fn unit_file(&self, options: &str) -> String {
        let path = self.path("etcd.conf");
        let image = self.0.image();
        let line = format!(
            "OSTRAKON_ARGS={} --server-addr {} --seat 1 {options}\r\n",
            image.display(),
            self.1[0]
        );
        fs::write(&path, line).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        path
    }

    #[track_caller]
    fn expect_output(&self, code: i32, arguments: &[&str], expected: &str) {
        let (out, error) = self.0.expect(code, arguments);
        assert!(out.contains(expected) || error.contains(expected), "{out}{error}");
    }
}

#[test]
fn status_move_and_drill_accept_unit_config_file() {
    let seats = Seats::new();
    let unit = seats.unit_file("--listen-client-urls http://127.0.0.1:2379");
    let mut first = seats.leader();
    seats.expect_output(0, &["status", &unit], ": degraded\n");
    seats.expect_output(0, &["status", &unit], "no other host can take over");
    seats.expect_output(6, &["status", &unit, "--require-successor"], "No host is known");
    seats.expect_output(3, &["move", &unit], "sees no other host");
    let mut second = seats.start(2, "IMAGE");
    first.wait("successors");
    until("a successor", || {
        seats
            .0
            .run(&["status", &unit, "--require-successor"])
            .status
            .success()
    });
    seats.expect_output(0, &["status", &unit], ": healthy\n");
    seats.expect_output(0, &["status", "IMAGE", "--offline"], ": unknown\n");
    seats.expect_output(3, &["move", &unit, "nobody"], "sees no host nobody");
    seats.expect_output(2, &["standby", &unit], "runs no service");
    seats.expect_output(
        0,
        &["move", &unit, &seats.1[1]],
        &format!("{}  leader", seats.1[1]),
    );
    assert_eq!(first.wait("stopped_serving")["clean"], true);
    second.wait("serving");
    seats.expect_output(0, &["drill", &unit], "was read back there");
    first.wait("serving");
    second.wait("serving");
    seats.expect_output(7, &["kv", "get", "IMAGE", "/ostrakon/", "--prefix"], "");
}

#[test]
fn mismatched_settings_degrade_health_but_allow_move() {
    let seats = Seats::new();
    let start = |seat: usize, options: &[&str]| -> Node {
        let mut command = seats.command("etcd", seat, "IMAGE");
        command
            .args(["--json", "--listen-client-urls=http://127.0.0.1:0"])
            .args(options);
        Node::start(command)
    };
    let mut first = start(1, &[]);
    first.wait("store_ready");
    let _second: Node = start(2, &["--max-txn-ops=9", "--silence-ms=2000"]);
    let mut status = serde_json::Value::Null;
    until("the standby's report", || {
        status = seats.0.json(&["status", "IMAGE", "--json"])["leader"].take();
        status["successors"][0] == seats.1[1]
    });
    assert_eq!(status["verdict"], "degraded");
    assert_eq!(
        status["differing_settings"],
        serde_json::json!(["max-txn-ops", "silence"])
    );
    assert_eq!(status["hosts"][1]["release"], env!("CARGO_PKG_VERSION"));
    assert_eq!(status["store_format"], 4);
    seats.expect_output(0, &["move", "IMAGE"], "; store format 4");
}

#[test]
fn stopping_standby_of_the_last_quorum_names_the_leader() {
    let fixture = Fixture::formatted("2");
    let mut voters = [fixture.voter(&[]), fixture.voter(&[])];
    let [leader, _] = voters
        .each_mut()
        .map(|voter| voter.wait("connected")["server_rid"].take());
    let standby = usize::from(leader == voters[0].rid());

    voters[standby].signal(Signal::TERM);
    until("the reason for the wait", || {
        String::from_utf8_lossy(&fixture.run(&["status", "IMAGE"]).stdout).contains("waits for voter ")
    });
}

#[test]
fn status_distinguishes_frozen_from_live_leader() {
    let seats = Seats::new();
    let leader = seats.leader();
    until("a response", || {
        seats.0.json(&["status", "IMAGE", "--json"])["leader"]["works"] == true
    });
    leader.signal(Signal::STOP);
    seats.expect_output(0, &["status", "IMAGE"], "last leader, not responding");
    seats.expect_output(0, &["status", "IMAGE"], ": down\n");
    seats.expect_output(6, &["status", &seats.unit_file("")], "does not respond");
    assert!(
        seats
            .0
            .json(&["status", "IMAGE", "--json", "--offline"])
            .get("leader")
            .is_none()
    );
}

#[test]
fn check_accepts_gateway_options() {
    let seats = Seats::new();
    let url = format!("--listen-client-urls=http://{}", free_addr());
    seats.expect_output(
        0,
        &["check", &seats.unit_file(&url), "--json"],
        "the gateway can listen",
    );
    let tls = format!(
        "{} --cert-file /no/such.pem --key-file /no/such.key",
        url.replace("http:", "https:")
    );
    seats.expect_output(1, &["check", &seats.unit_file(&tls)], "/no/such");
    seats.expect_output(
        2,
        &["check", "IMAGE", "--listen-client-urls", "http://10.0.0.1:2379"],
        "--allow-plain-http",
    );
    seats.expect_output(
        2,
        &["check", &seats.unit_file("--must-reach 127.0.0.1")],
        "would always respond",
    );
}

#[test]
fn voter_with_copied_disk_does_not_lead_even_after_its_restart() {
    let seats = Seats::new();
    let mut leader = seats.leader();
    let copy = seats.path("copy");
    fs::copy(seats.0.image(), &copy).unwrap();
    let check = |device| seats.command("check", 2, device).output().unwrap().status.code();
    assert_eq!([check("IMAGE"), check(&copy)], [Some(0), Some(3)]);
    let mut clone = seats.start(2, &copy);
    assert_eq!(clone.wait("impaired")["part"], "shared_disk");
    until("the leader to know", || {
        let status = seats.0.json(&["status", "IMAGE", "--json"]);
        status["leader"]["hosts"].to_string().contains("shared_disk")
    });
    let dirs = || {
        fs::read_dir(seats.path("state/ostrakon"))
            .into_iter()
            .flatten()
            .flatten()
    };
    until("a note", || {
        dirs().any(|dir| dir.path().join("copied-disk").exists())
    });
    drop(clone);
    leader.signal(Signal::KILL);
    leader.wait_exit();
    let mut clone = seats.start(2, &copy);
    clone.wait("waiting");
    assert!(
        clone
            .events_so_far()
            .iter()
            .all(|event| event["event"] != "elected")
    );
    assert_eq!(seats.trust_disk(&copy), Some(3), "a proven clone");
    drop(clone);
    let _leader = seats.leader();
    let mut repaired = seats.start(2, "IMAGE");
    assert_eq!(repaired.wait("restored")["part"], "shared_disk");
}

#[test]
fn disk_clone_from_earlier_term_is_detected() {
    for is_copied_while_off in [false, true] {
        let seats = Seats::new();
        let mut leader = seats.leader();
        let copy = seats.path("copy");
        fs::copy(seats.0.image(), &copy).unwrap();
        leader.expect_clean_stop();
        if is_copied_while_off {
            fs::copy(seats.0.image(), &copy).unwrap();
        }
        let _leader = seats.leader();
        assert_eq!(
            seats.command("check", 2, &copy).output().unwrap().status.code(),
            Some(3)
        );
        assert_eq!(seats.start(2, &copy).wait("impaired")["part"], "shared_disk");
    }
}

#[test]
fn other_volume_at_leader_address_blocks_election_until_identified_or_cleared() {
    for is_on_this_host in [true, false] {
        let seats = Seats::new();
        seats.leader().expect_clean_stop();
        let _other: Node = seats.other_volume("other", false);
        let mut voter = seats.start(2, "IMAGE");
        assert_eq!(voter.wait("impaired")["part"], "shared_disk");
        seats.await_clone_record();
        let mut status = seats.0.command(&["status", "IMAGE"]);
        status.env("OSTRAKON_STATE_DIR", seats.path("state"));
        until("the advice", || {
            String::from_utf8_lossy(&status.output().unwrap().stdout).contains("run `ostrakon trust-disk /")
        });
        assert!(
            voter
                .events_so_far()
                .iter()
                .all(|event| event["event"] != "elected")
        );
        let _standby: Option<Node> = if is_on_this_host {
            Some(seats.join("other"))
        } else {
            assert_eq!(seats.trust_disk("IMAGE"), Some(0));
            None
        };
        voter.wait("store_ready");
    }
}

#[test]
fn unidentified_leader_blocks_election_again_after_clone_record_is_cleared() {
    let seats = Seats::new();
    seats.leader().expect_clean_stop();
    // The voter must not win in between.
    seats
        .0
        .expect(0, &["set-quorum-count", "IMAGE", "2", "--voters-are-stopped"]);
    let mut other = seats.other_volume("other", false);
    let mut voter = seats.start(2, "IMAGE");
    voter.wait("impaired");
    let standby = seats.join("other");
    assert_eq!(voter.wait("restored")["part"], "shared_disk");
    drop(standby);
    other.signal(Signal::KILL);
    other.wait_exit();
    let _unknown: Node = seats.other_volume("unknown", false);
    assert_eq!(voter.wait("impaired")["part"], "shared_disk");
}

/// The recorded leader may have been this volume's own, so its successor at that address proves nothing.
#[test]
fn later_volume_at_same_address_does_not_clear_clone_record() {
    let seats = Seats::new();
    seats.leader().expect_clean_stop();
    let mut first = seats.other_volume("first", false);
    let mut voter = seats.start(2, "IMAGE");
    voter.wait("impaired");
    seats.await_clone_record();
    voter.signal(Signal::KILL);
    voter.wait_exit();
    first.expect_clean_stop();
    let _later: Node = seats.other_volume("later", true);
    let mut voter = seats.start(2, "IMAGE");
    assert_eq!(voter.wait("impaired")["part"], "shared_disk");
    std::thread::sleep(std::time::Duration::from_secs(5));
    assert!(
        voter
            .events_so_far()
            .iter()
            .all(|event| event["event"] != "elected")
    );
    assert_eq!(seats.trust_disk("IMAGE"), Some(0));
    voter.wait("store_ready");
}

#[test]
fn status_reports_full_client_table_instead_of_dead_leader() {
    let seats = Seats::new();
    let format = "format IMAGE --force --quorum-count=1 --store --no-fence --clients-max=2";
    seats.0.expect(0, &format.split(' ').collect::<Vec<_>>());
    let _leader = seats.leader();
    let mut standby = seats.start(2, "IMAGE");
    standby.wait("connected");
    seats.expect_output(0, &["status", "IMAGE"], "client table is full");
}

#[test]
fn priority_prefixes_are_written_only_to_journal() {
    let seats = Seats::new();
    for (is_journal, start) in [(true, "<3>ostrakon: "), (false, "ostrakon: ")] {
        let (journal, stream) = UnixStream::pair().unwrap();
        journal.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        let is = rustix::fs::fstat(if is_journal { &stream } else { &journal }).unwrap();
        let named = format!("{}:{}", is.st_dev, is.st_ino);
        let output = || OwnedFd::from(stream.try_clone().unwrap());
        let mut lines = BufReader::new(journal).lines().map(Result::unwrap);
        let mut wrong = seats.command("mount", 1, "/no/such");
        wrong
            .env("JOURNAL_STREAM", &named)
            .stderr(output())
            .status()
            .unwrap();
        assert!(lines.next().unwrap().starts_with(start));
        let mut voter = seats.command("mount", 1, "IMAGE");
        let mut voter = voter
            .env("JOURNAL_STREAM", &named)
            .stdout(output())
            .spawn()
            .unwrap();
        let serving = lines.find(|line| line.contains(" serving "));
        voter.kill().unwrap();
        voter.wait().unwrap();
        assert_eq!(serving.unwrap().starts_with("<5>"), is_journal);
    }
}
