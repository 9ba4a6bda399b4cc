//! Image files that other users can open, as `dd` and `cp` leave them.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use ostrakon_harness::cargo::binary_under_test;
use ostrakon_harness::failure::Result;
use ostrakon_harness::fixture::namespace::within;
use ostrakon_harness::fixture::{Fixture, free_addr};
use ostrakon_harness::mirrored::{Device, Mirrored};
use ostrakon_harness::skipped;
use ostrakon_harness::wait::until;

fn mode(path: &Path) -> u32 {
    path.metadata().unwrap().permissions().mode() & 0o777
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

#[test]
fn check_reports_an_open_image_and_a_voter_closes_it_except_to_its_group() {
    let fixture = Fixture::formatted("1");
    set_mode(&fixture.image(), 0o664);

    let addr = format!("--server-addr={}", free_addr());
    let report = fixture.run(&["check", "IMAGE", &addr, "--fence=agent:ostrakon fence-kill"]);
    let report = String::from_utf8_lossy(&report.stdout);
    assert!(report.contains("chmod o-rwx"), "{report}");
    assert_eq!(mode(&fixture.image()), 0o664);

    fixture.voter(&[]).wait("connected");
    assert_eq!(mode(&fixture.image()), 0o660);
}

#[test]
fn rekey_closes_the_image_that_gets_the_new_key() {
    let fixture = Fixture::formatted("1");
    set_mode(&fixture.image(), 0o644);

    fixture.expect(0, &["rekey", "IMAGE"]);

    assert_eq!(mode(&fixture.image()), 0o640);
}

#[test]
fn voter_closes_its_replica_and_the_witness() -> Result<()> {
    let mut hosts = Mirrored::new(binary_under_test(), None)?;
    hosts.run(0, "mirror create WITNESS --copy COPY --size 16M")?;
    let files = [Device::Copy, Device::Witness].map(|device| hosts.path(0, device));
    for file in &files {
        set_mode(file, 0o644);
    }

    hosts.boot(0)?;

    assert_eq!(files.map(|file| mode(&file)), [0o640; 2]);
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn voter_refuses_an_open_image_that_it_may_not_close() {
    if !rustix::process::geteuid().is_root() {
        return skipped::note("an image of another user", "it needs root");
    }
    let fixture = Fixture::formatted("1");
    set_mode(&fixture.image(), 0o666);
    std::os::unix::fs::chown(fixture.image(), Some(54_321), None).unwrap();

    let addr = format!("--server-addr={}", free_addr());
    for verb in ["check", "mount"] {
        let command = fixture.command(&[verb, "IMAGE", &addr, "--fence=agent:ostrakon fence-kill"]);
        // The packaged units lack this capability too.
        let mut command = within(&["timeout", "60", "setpriv", "--bounding-set=-fowner"], &command);
        let output = command.stdout(std::process::Stdio::piped()).output().unwrap();

        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(3), "{verb}: {printed}");
        assert!(printed.contains("chmod o-rwx"), "{verb}: {printed}");
    }
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn running_voter_closes_an_image_that_becomes_open() {
        let fixture = Fixture::formatted("1");
        let mut voter = fixture.voter(&[]);
        voter.wait("connected");

        set_mode(&fixture.image(), 0o604);

        until("the image is closed", || mode(&fixture.image()) == 0o600);
    }
}
