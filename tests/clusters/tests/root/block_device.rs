//! Tests of the `ostrakon` command on a real block device. It is a loop device, if this machine
//! allows one.

use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::process::Command;

use ostrakon_harness::fixture::{Fixture, free_addr};
use ostrakon_harness::loop_device::LoopDevice;
use ostrakon_harness::{skipped, wait};
use rustix::fs::OFlags;
use rustix::process::Signal;
use serde_json::json;

/// Size of the device.
const DEVICE_BYTES: u64 = 16 << 20;

/// A loop device and its file. Both are removed at the end of the test.
struct Loop {
    device: PathBuf,
    fixture: Fixture,
}

impl Loop {
    /// `None` if there can be no loop device. The reason is noted.
    fn attach(test: &str) -> Option<Self> {
        let fixture = Fixture::on_disk();
        let file = fixture.image().with_file_name("beneath");
        File::create(&file).unwrap().set_len(DEVICE_BYTES).unwrap();
        let attached = Command::new("losetup")
            .args(["--find", "--show"])
            .arg(&file)
            .output();
        let why = match attached {
            Ok(output) if output.status.success() => {
                let device = String::from_utf8(output.stdout).unwrap().trim().into();
                let this = Self { device, fixture };
                // The fixture's `IMAGE` is a link to the device.
                std::os::unix::fs::symlink(&this.device, this.fixture.image()).unwrap();
                return Some(this);
            }
            Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
            Err(error) => format!("losetup: {error}"),
        };
        skipped::note(test, &format!("no loop device to be had here: {why}"));
        None
    }
}

impl Drop for Loop {
    fn drop(&mut self) {
        let _ = Command::new("losetup").arg("--detach").arg(&self.device).status();
    }
}

const FORMAT: [&str; 6] = ["format", "IMAGE", "--quorum-count", "1", "--clients-max", "100"];

#[test]
#[ignore = "needs root"]
fn block_device_is_formatted_mounted_and_taken_over() {
    let Some(device) = Loop::attach("a volume on a block device") else {
        return;
    };
    let fixture = &device.fixture;
    fixture.expect(0, &FORMAT);
    let (_, error) = fixture.expect(3, &FORMAT);
    assert!(error.contains("ostrakon volume"), "{error}");

    let mut first = fixture.voter(&[]);
    let mut second = fixture.voter(&[]);
    let server = second.wait("connected")["server_rid"].clone();
    first.wait("connected");
    let (_, error) = fixture.expect(3, &FORMAT);
    assert!(error.contains("in use"), "{error}");
    if json!(first.rid()) != server {
        std::mem::swap(&mut first, &mut second);
    }
    first.signal(Signal::KILL);
    first.wait_exit();
    let serving = second.wait("serving");
    let status = fixture.status();
    assert_eq!(status["server"]["rid"], json!(second.rid()));
    assert_eq!(status["server"]["term"], serving["term"]);
    second.signal(Signal::TERM);
    assert_eq!(second.wait_exit().code(), Some(0));
    fixture.expect(0, &["set-quorum-count", "IMAGE", "2"]);
}

#[test]
#[ignore = "needs root"]
fn service_on_a_block_device_must_name_its_disks() {
    let Some(device) = Loop::attach("a service without named disks") else {
        return;
    };
    device.fixture.expect(0, &FORMAT);
    for (code, command, options) in [
        (2, "run", "--fence agent:false --on-exit leave -- true"),
        (2, "check", "--fence agent:false -- true"),
        (
            2,
            "mount",
            "--fence agent:false --on-elected false --on-deposed false",
        ),
        (
            0,
            "run",
            "--fence agent:false --disk none --on-exit leave -- true",
        ),
        (0, "check", "--fence lease -- true"),
    ] {
        let line = format!("{command} IMAGE --server-addr {} {options}", free_addr());
        let (_, error) = device.fixture.expect(code, &line.split(' ').collect::<Vec<_>>());
        assert_eq!(
            error.contains("no disks configured"),
            code == 2,
            "{line}: {error}"
        );
    }
}

/// Holds the device as a file system or a volume manager does.
#[test]
#[ignore = "needs root"]
fn format_refuses_block_device_in_use() {
    let Some(device) = Loop::attach("a block device in use") else {
        return;
    };
    let fixture = &device.fixture;
    let holder = File::options()
        .read(true)
        .custom_flags(OFlags::EXCL.bits().cast_signed())
        .open(&device.device)
        .unwrap();
    let (_, error) = fixture.expect(3, &FORMAT);
    assert!(error.contains("in use"), "{error}");
    drop(holder);
    fixture.expect(0, &FORMAT);
}

#[test]
#[ignore = "needs root"]
fn node_opens_block_device_exclusively_or_warns() {
    let Some(device) = Loop::attach("the claim of a mount") else {
        return;
    };
    let fixture = &device.fixture;
    fixture.expect(0, &FORMAT);
    // As `mkfs` and others do, before they write.
    let claim = || {
        let mut options = File::options();
        options.read(true).custom_flags(OFlags::EXCL.bits().cast_signed());
        options.open(&device.device)
    };
    let mut first = fixture.voter(&[]);
    let mut second = fixture.voter(&[]);
    first.wait("connected");
    second.wait("connected");
    assert!(claim().is_err(), "others can claim the device");
    for mount in [&mut first, &mut second] {
        mount.signal(Signal::TERM);
    }
    for mount in [&mut first, &mut second] {
        assert_eq!(mount.wait_exit().code(), Some(0));
        assert!(mount.all().iter().all(|event| event["event"] != "device_in_use"));
    }
    // The kernel may release the device some time after the exit.
    let _other = wait::find("the device to be free", || claim().ok());
    let mut third = fixture.voter(&[]);
    third.wait("device_in_use");
    third.expect_clean_stop();
}

#[test]
#[ignore = "needs root"]
fn rejects_voter_on_read_only_block_device() {
    let fixture = Fixture::on_disk().with_image("1");
    let Ok(disk) = LoopDevice::attach(&fixture.image(), &["--read-only"]) else {
        return skipped::note("a read-only block device", "no loop devices");
    };
    let addr = free_addr();
    let voter = [
        "mount",
        &disk.path,
        "--server-addr",
        &addr,
        "--fence",
        "agent:true",
    ];
    let (_, error) = fixture.expect(3, &voter);
    assert!(error.contains("--setrw"), "{error}");
}
