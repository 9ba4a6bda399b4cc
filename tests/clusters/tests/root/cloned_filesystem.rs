//! A service must not start on a clone or an older copy of its filesystem.

use std::fs;

use ostrakon_harness::fixture::Node;
use ostrakon_harness::fixture::disk_rig::{AGENT, DiskRig, command};
use ostrakon_harness::wait::until;

const REFUSAL: &str = "lacks the stamp of the last run";

/// Each start of the service lists its filesystem in the rig's output.
fn host(rig: &DiskRig, number: usize, mount_option: &str) -> Node {
    let directory = rig.path(&format!("folder{number}"));
    let filesystem = format!("--filesystem={}={directory},{mount_option}", rig.disks[number]);
    let node = format!("--node=h{number}");
    let options = [AGENT, &[&filesystem, &node, "--failure-limit=2"]].concat();
    let script = format!("echo h{number} $(ls -A $FOLDER) >>$W; exec sleep 300");
    rig.host(number, &options, &script)
}

/// Gives the second host its own copy of the disk.
fn clone_disk(rig: &mut DiskRig) {
    fs::copy(rig.path("beneath"), rig.path("clone")).unwrap();
    let clone = command("losetup", &["--find", "--show", &rig.path("clone")]);
    rig.disks.insert(1, clone.unwrap());
}

/// The file in which this host keeps the newest stamp.
fn stamp_file(rig: &DiskRig, number: usize) -> Option<std::path::PathBuf> {
    let directories = fs::read_dir(rig.path("state/ostrakon")).ok()?.flatten();
    let mut files = directories.map(|directory| directory.path().join("stamp"));
    files.find(|file| file.to_string_lossy().ends_with(&format!(".h{number}/stamp")))
}

fn known_stamp(rig: &DiskRig, number: usize) -> Option<serde_json::Value> {
    let record: serde_json::Value = serde_json::from_slice(&fs::read(stamp_file(rig, number)?).ok()?).ok()?;
    Some(record["announcement"]["stamp"].clone())
}

/// Starts the service on the first host, and waits until the second has saved its stamp.
fn start_pair(rig: &DiskRig) -> [Node; 2] {
    let before = known_stamp(rig, 0);
    let mut first = host(rig, 0, "rw");
    first.wait("program_ready");
    let second = host(rig, 1, "rw");
    until("both hosts to save the stamp", || {
        let own = known_stamp(rig, 0);
        own != before && own == known_stamp(rig, 1)
    });
    [first, second]
}

fn stop_pair([mut first, mut second]: [Node; 2]) {
    second.expect_clean_stop();
    first.expect_clean_stop();
}

fn status(rig: &DiskRig) -> String {
    String::from_utf8(rig.fixture.run(&["status", "IMAGE"]).stdout).unwrap()
}

fn has_run_on(rig: &DiskRig, host: &str) -> bool {
    rig.output_lines().iter().any(|line| line.starts_with(host))
}

#[test]
#[ignore = "needs root"]
fn drill_fails_on_a_cloned_data_disk_and_status_names_it_until_cleanup() {
    let Some(mut rig) = DiskRig::new("a cloned data disk") else {
        return;
    };
    clone_disk(&mut rig);
    let _hosts = start_pair(&rig);

    let drill = rig.fixture.run(&["drill", "IMAGE"]);
    assert_eq!(drill.status.code(), Some(1), "{drill:?}");
    assert!(!has_run_on(&rig, "h1"));
    until("status to name the clone", || status(&rig).contains(REFUSAL));
    assert!(!status(&rig).contains("[...]"), "{}", status(&rig));
    rig.fixture.expect(3, &["move", "IMAGE", "h1"]);

    until("the service to return", || rig.output_lines().len() == 2);
    until("trust-disk to need --accept-loss", || {
        let trust = rig.fixture.run(&["trust-disk", "IMAGE"]);
        String::from_utf8_lossy(&trust.stderr).contains("--accept-loss")
    });

    rig.fixture.expect(0, &["cleanup", "IMAGE"]);
    until("status to forget it", || !status(&rig).contains(REFUSAL));
}

/// Gives the second host a copy of the disk that has the running service's stamp.
fn clone_running_disk(rig: &DiskRig) {
    let [beneath, clone] = ["beneath", "clone"].map(|name| rig.path(name));
    let [from, to] = [format!("if={beneath}"), format!("of={clone}")];
    command("dd", &[&from, &to, "bs=1M", "conv=notrunc,sparse"]).unwrap();
}

/// Waits until the second host has saved a stamp that is newer than every stamp on the disk now.
fn await_renewal(rig: &DiskRig) {
    let counter = |number| known_stamp(rig, number).and_then(|stamp| stamp[1].as_u64());
    let before = counter(0);
    until("a renewal", || counter(1) > before);
}

#[test]
#[ignore = "needs root"]
fn clone_of_a_running_service_is_refused_after_a_crash() {
    let Some(mut rig) = DiskRig::new("a clone of a running service") else {
        return;
    };
    clone_disk(&mut rig);
    let [first, mut second] = start_pair(&rig);
    clone_running_disk(&rig);
    await_renewal(&rig);

    drop(first);
    let refusal = second.wait("filesystem_refused").to_string();
    assert!(refusal.contains("a clone or a restored copy"), "{refusal}");
    assert!(!has_run_on(&rig, "h1"));
}

#[test]
#[ignore = "needs root"]
fn clone_from_just_before_a_planned_stop_is_refused() {
    for stops_voter in [false, true] {
        let Some(mut rig) = DiskRig::new("a fresh clone") else {
            return;
        };
        clone_disk(&mut rig);
        let [mut first, mut second] = start_pair(&rig);
        clone_running_disk(&rig);

        if stops_voter {
            first.expect_clean_stop();
        } else {
            until("a move", || {
                rig.fixture.run(&["move", "IMAGE", "h1"]).status.code() != Some(3)
            });
        }
        let refusal = second.wait("filesystem_refused").to_string();
        assert!(refusal.contains("a clone or a restored copy"), "{refusal}");
    }
}

#[test]
#[ignore = "needs root"]
fn stamp_that_the_service_removes_is_written_again() {
    let Some(rig) = DiskRig::new("a removed stamp") else {
        return;
    };
    let filesystem = format!("--filesystem={}={}", rig.disks[0], rig.path("folder0"));
    let options = [AGENT, &[&filesystem, "--node=h0"]].concat();
    let script = r#"python3 -c 'import os; os.removexattr(os.environ["FOLDER"], "trusted.ostrakon.stamp")' &&
        echo removed >>$W; exec sleep 300"#;
    let first = rig.host(0, &options, script);
    rig.wait_for("removed");

    let _second = host(&rig, 1, "rw");
    until("a renewal", || {
        known_stamp(&rig, 1)
            .is_some_and(|stamp| stamp[1].as_u64().is_some_and(|counter| counter % (1 << 32) > 0))
    });
    drop(first);
    rig.wait_for("h1 lost+found");
}

#[test]
#[ignore = "needs root"]
fn older_clone_is_refused_after_all_hosts_have_restarted() {
    let Some(mut rig) = DiskRig::new("an older clone of the data disk") else {
        return;
    };
    stop_pair(start_pair(&rig));
    clone_disk(&mut rig);
    stop_pair(start_pair(&rig));

    let refusal = host(&rig, 1, "rw").wait("filesystem_refused").to_string();
    assert!(refusal.contains("a clone or a restored copy"), "{refusal}");
    assert!(!has_run_on(&rig, "h1"));
}

#[test]
#[ignore = "needs root"]
fn trust_disk_on_one_host_accepts_a_reformatted_filesystem_for_all() {
    let Some(rig) = DiskRig::new("a reformatted data disk") else {
        return;
    };
    stop_pair(start_pair(&rig));
    command("mkfs.ext4", &["-q", "-F", &rig.disks[0]]).unwrap();

    let mut hosts = [0, 1].map(|number| host(&rig, number, "rw"));
    for host in &mut hosts {
        host.wait("filesystem_refused");
        host.wait("ineligible");
    }
    assert_eq!(rig.output_lines().len(), 1);
    until("status to name the refusal of each host", || {
        let status = status(&rig);
        let advice = status.split_once("What to do").unwrap_or_default().1;
        advice.matches(REFUSAL).count() == 2
    });

    // The rig's hosts share a state directory, so hide the second host's record from the command.
    fs::remove_file(stamp_file(&rig, 1).unwrap()).unwrap();
    rig.fixture.expect(0, &["trust-disk", "IMAGE"]);
    hosts[0].wait("program_ready");
    hosts[1].wait("eligible");
    until("a move", || {
        rig.fixture.run(&["move", "IMAGE", "h1"]).status.success()
    });
    rig.wait_for("h1 lost+found");
}

#[test]
#[ignore = "needs root"]
fn shared_filesystem_passes_the_drill_and_gets_no_directory_entry() {
    let Some(rig) = DiskRig::new("a shared data disk") else {
        return;
    };
    let _hosts = start_pair(&rig);

    rig.fixture.expect(0, &["drill", "IMAGE"]);
    assert_eq!(
        rig.output_lines(),
        ["h0 lost+found", "h1 lost+found", "h0 lost+found"]
    );
    let (out, _) = rig.fixture.expect(0, &["trust-disk", "IMAGE"]);
    assert!(out.contains("nothing to do"), "{out}");
}

#[test]
#[ignore = "needs root"]
fn stamp_that_was_never_reported_or_cannot_be_written_blocks_nothing() {
    let Some(rig) = DiskRig::new("an unreported stamp") else {
        return;
    };
    stop_pair(start_pair(&rig));

    // The second host does not hear of the first of these starts, and the next two cannot stamp.
    for (number, option, count) in [
        (0, "rw", 1),
        (1, "ro", 0),
        (0, "ro", 0),
        (1, "rw", 1),
        (0, "rw", 1),
    ] {
        let mut alone = host(&rig, number, option);
        let stamped = alone.wait("filesystems_stamped");
        assert_eq!(stamped["directories"].as_array().unwrap().len(), count);
        alone.wait("program_ready");
        alone.expect_clean_stop();
    }
}
