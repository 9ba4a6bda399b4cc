//! What proves that a fenced client's writes have ended, and what does not.

use ostrakon_harness::loop_device::LoopDevice;
use ostrakon_harness::{processes, skipped};

use super::fenced::patient_voter;
use super::*;

const NO_DISK: Build<'_> = &[FENCED[0], ("DISK", "none")];

/// A block device on the file `blocks`. `None` if the test is skipped.
pub(super) fn block_device(fixture: &Fixture) -> Option<LoopDevice> {
    let file = fixture.image().with_file_name("blocks");
    fs::write(&file, vec![0; 64 << 10]).unwrap();

    let device = LoopDevice::attach(&file, &[]).ok();
    if device.is_none() {
        skipped::note("a fenced client on a block device", "no loop devices");
    }
    device
}

fn first_bytes(fixture: &Fixture) -> String {
    let bytes = fs::read(fixture.image().with_file_name("blocks")).unwrap();
    bytes
        .chunks(4096)
        .take(4)
        .map(|block| char::from(block[0]))
        .collect()
}

/// Two voters that would soon fence a lost client, with a script that only fails.
fn voters_with_power_fence(fixture: &Fixture, recovery_ms: &str) -> [Process; 2] {
    let map = write_file(fixture, "map", "client 127.0.0.2 plug=2\n");
    let fence = ["--fence", "script:false", "--fence-map", &map];
    let options = [&QUICK[4..], &fence, &["--recovery-ms", recovery_ms]].concat();
    [(); 2].map(|()| voter(fixture, FENCED, &options))
}

/// A client on a host without a voter, which could report it.
fn remote_client(fixture: &Fixture, build: Build<'_>) -> Process {
    let mut command = trial(fixture, "client", build, &[]);
    command.env("OSTRAKON_RUNTIME_DIR", fixture.image().with_file_name("remote"));
    Process::start(command)
}

#[test]
fn death_frees_nothing_without_a_block_device_even_on_the_leaders_host() {
    let fixture = Fixture::formatted("1");
    let [mut leader, _standby] = voters_with_power_fence(&fixture, "2500");

    let rids = [(NO_DISK, "0"), (FENCED, "1")].map(|(build, lock)| {
        let mut killed = client(&fixture, build);
        assert_eq!(killed.call(lock), "granted");
        let rid = killed.call("rid");
        killed.kill();
        rid
    });
    // Release 0.9.1 wrote this note without a flush.
    let mut entries = fs::read_dir(fixture.image().with_file_name("ostrakon")).unwrap();
    let volume = entries.find_map(|entry| Some(entry.unwrap().path()).filter(|path| path.is_dir()));
    fs::write(volume.unwrap().join(format!("{}.closed", rids[0])), "").unwrap();

    let mut restarted = client(&fixture, FENCED);
    for _ in &rids {
        let failure = leader.wait("client_fence_failed").to_string();
        assert!(failure.contains("could outlive its process"), "{failure}");
    }
    assert_eq!([restarted.call("0"), restarted.call("1")], ["busy"; 2]);
    await_status(&fixture, &[&rids[0], &rids[1], "run `ostrakon move "]);
}

#[test]
#[ignore = "needs root"]
fn guides_program_needs_no_fence_after_a_crash_and_closes_at_ctrl_c() {
    let fixture = Fixture::formatted("1");
    let Some(disk) = block_device(&fixture) else {
        return;
    };
    let extents = |arguments: &[&str]| {
        let mut command = command(&fixture, env!("CARGO_BIN_EXE_extents"));
        command
            .arg(arguments[0])
            .arg(fixture.image())
            .args(&arguments[1..]);
        command
    };
    let map = write_file(&fixture, "map", "client 127.0.0.2 plug=2\n");
    let addr = free_addr();
    let voter = ["voter", "--server-addr", &addr, "--json", "--fence-map", &map];
    let _leader = Node::start(extents(&[&voter[..], &PATIENT, &QUICK[4..]].concat()));

    let start_writer = |text: &str| {
        let mut command = extents(&["client", &disk.path, "127.0.0.2"]);
        command.env("OSTRAKON_RUNTIME_DIR", fixture.image().with_file_name("remote"));
        let mut writer = command
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .process_group(0)
            .spawn()
            .unwrap();
        let group = Group(Pid::from_child(&writer));
        let input = writer.stdin.take().unwrap();
        writeln!(&input, "{text}").unwrap();
        wait::until("the write", || first_bytes(&fixture).contains(text));
        (writer, group, input)
    };
    let listed = || {
        fixture.status()["application"]["fenced_clients"]
            .as_array()
            .unwrap()
            .len()
    };

    // With this recovery time, only a report or a close removes an entry.
    let (mut crashed, _group, _input) = start_writer("A");
    crashed.kill().unwrap();
    crashed.wait().unwrap();
    let (mut restarted, group, _input) = start_writer("B");
    wait::until("the crashed client's extent", || listed() == 1);

    rustix::process::kill_process(group.0, Signal::INT).unwrap();
    assert!(restarted.wait().unwrap().success());
    wait::until("the closed client's extent", || listed() == 0);
}

#[test]
#[ignore = "needs root"]
fn running_voter_and_running_client_report_a_later_death() {
    let fixture = Fixture::formatted("1");
    let Some(disk) = block_device(&fixture) else {
        return;
    };
    let build = [FENCED[0], ("DISK", &disk.path)];
    let _leader = patient_voter(&fixture, "voter");

    let mut neighbour = remote_client(&fixture, &build);
    assert_eq!(neighbour.call("write"), "written");
    assert_eq!(first_bytes(&fixture), "0123");

    for (mut killed, lock) in [
        (client(&fixture, &build), "0"),
        (remote_client(&fixture, &build), "1"),
    ] {
        assert_eq!(killed.call(lock), "granted");
        killed.kill();
    }
    for lock in ["0", "1"] {
        wait::until("the dead client's lock", || neighbour.call(lock) == "granted");
    }
}

#[test]
#[ignore = "needs root"]
fn failed_write_ends_all_writes_and_calls_but_not_the_close() {
    let fixture = Fixture::formatted("1");
    let Some(disk) = block_device(&fixture) else {
        return;
    };
    let _leader = patient_voter(&fixture, "voter");
    let mut writer = client(&fixture, &[FENCED[0], ("DISK", &disk.path)]);
    assert_eq!([writer.call("0"), writer.call("write")], ["granted", "written"]);

    processes::run("blockdev", &["--setro", &disk.path]).unwrap();
    let failure = writer.call("write");
    let refusal = client(&fixture, &[FENCED[0], ("DISK", &disk.path)]).result();
    processes::run("blockdev", &["--setrw", &disk.path]).unwrap();
    assert_ne!(failure, "written");
    assert!(refusal.contains("is read-only"), "{refusal}");

    assert!(writer.call("write").contains("may still land"));
    assert_eq!(
        [writer.call("1"), writer.call("must-close")],
        ["WriteFailed", "true"]
    );
    writer.close();
    wait::until("the closed client's lock", || {
        once(&fixture, FENCED, "0") == "granted"
    });
}

#[test]
fn volume_is_no_data_disk_under_another_name() {
    let fixture = Fixture::formatted("1");
    fs::copy(fixture.image(), fixture.image().with_file_name("alias")).unwrap();

    let refusal = client(&fixture, &[FENCED[0], ("DISK", "alias")]).result();
    assert!(refusal.contains("holds a volume"), "{refusal}");
}

#[test]
#[ignore = "needs root"]
fn close_flushes_a_buffered_write() {
    let fixture = Fixture::formatted("1");
    let Some(disk) = block_device(&fixture) else {
        return;
    };
    let _leader = patient_voter(&fixture, "voter");

    let mut writer = client(&fixture, NO_DISK);
    assert_eq!(writer.call(&disk.path), "cached");
    writer.close();
    assert!(first_bytes(&fixture).starts_with('c'));
}

#[test]
#[ignore = "needs root"]
fn refused_client_and_refused_voter_report_before_their_error() {
    let fixture = Fixture::formatted("1");
    let Some(disk) = block_device(&fixture) else {
        return;
    };
    let build = [FENCED[0], ("DISK", &disk.path)];
    let newer = [FENCED[0], ("VERSION", "2")];
    let _leader = patient_voter(&fixture, "voter");
    let mut next = client(&fixture, FENCED);

    for (lock, role, options, expected) in [
        ("0", "client", &[][..], "expected locks+fenced version 2"),
        ("1", "voter", &PATIENT, "expected locks+fenced version 2"),
        ("2", "voter", &["--unknown-option"], "--unknown-option"),
    ] {
        let mut killed = remote_client(&fixture, &build);
        assert_eq!(killed.call(lock), "granted");
        killed.kill();

        // On a busy machine, one report may exceed its 2 s.
        wait::until("the report", || {
            let mut refused = trial(&fixture, role, &newer, options);
            refused.env("OSTRAKON_RUNTIME_DIR", fixture.image().with_file_name("remote"));
            let output = refused.output().unwrap();
            let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            assert!(text.contains(expected), "{text}");
            next.call(lock) == "granted"
        });
    }
}

mod timed {
    use super::*;

    #[test]
    #[ignore = "needs root and an idle machine"]
    fn eviction_from_a_full_table_leaves_time_for_a_report() {
        let fixture = Fixture::empty();
        let format = [
            "format",
            "IMAGE",
            "--size=8M",
            "--quorum-count=1",
            "--clients-max=3",
        ];
        fixture.expect(0, &format);
        let Some(disk) = block_device(&fixture) else {
            return;
        };
        let build = [FENCED[0], ("DISK", &disk.path)];
        let [mut leader, _standby] = voters_with_power_fence(&fixture, "2500");

        let mut killed = remote_client(&fixture, &build);
        assert_eq!(killed.call("0"), "granted");
        killed.kill();
        assert!(
            remote_client(&fixture, &build)
                .result()
                .contains("client table is full")
        );

        leader.wait("client_evicted");
        let mut restarted = remote_client(&fixture, &build);
        wait::until("the dead client's lock", || restarted.call("0") == "granted");
        let events = leader.events_so_far();
        assert!(
            events.iter().all(|it| it["event"] != "client_quarantined"),
            "{events:#?}"
        );
    }
}
