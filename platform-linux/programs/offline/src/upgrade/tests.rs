use std::fs;

use ostrakon_core::format::SUPER_COPIES;
use ostrakon_harness::released;
use ostrakon_linux_shim::disk::DeviceFile;
use tempfile::NamedTempFile;

use super::*;
use crate::interruption::{Fault, Interruption, interrupt};

fn image(name: &str) -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, released::stored(name).unwrap()).unwrap();
    file
}

/// Whether the run had this many writes, and so was cut.
fn cut(path: &Path, idle: Idle, step: usize, fault: Fault) -> bool {
    let outcome = interrupt(Interruption { step, fault, seed: 0 }, || {
        upgrade(path, idle).unwrap()
    });
    outcome.is_none()
}

/// Whether the first release would accept a copy of the superblock: its ring is in place.
fn is_open_to_old_hosts(path: &Path) -> bool {
    let bytes = fs::read(path).unwrap();
    SUPER_COPIES.iter().any(|at| {
        let copy = &bytes[at.0 as usize * BLOCK_BYTES..];
        &copy[4..8] == b"OSTR" && u64::from_le_bytes(copy[176..184].try_into().unwrap()) > 128
    })
}

#[test]
fn upgrade_runs_again_after_a_power_cut_at_any_write() {
    std::thread::scope(|scope| {
        for (name, idle) in [
            ("5e30c49/clean.img", Idle::ShownByDevice),
            ("5e30c49/killed.img", Idle::Confirmed),
        ] {
            for fault in Fault::CRASHES {
                scope.spawn(move || cut_at_each_write(name, idle, fault));
            }
        }
    });
}

fn cut_at_each_write(name: &str, idle: Idle, fault: Fault) {
    let original = image(name);
    let device = DeviceFile::open(original.path(), Access::Read).unwrap();
    let old = Volume::translated(device, first_layout::translate_superblock).unwrap();
    for writes in 0..=6 {
        let file = image(name);
        let case = format!("{name}, {fault:?} after {writes} writes");
        assert_eq!(cut(file.path(), idle, writes, fault), writes < 6, "{case}");
        let is_open_to_both =
            is_open_to_old_hosts(file.path()) && Volume::open(file.path(), Access::Read).is_ok();
        assert!(!is_open_to_both, "{case}");
        // The first write of the next run must spare the only valid copy.
        cut(file.path(), idle, 0, fault);
        upgrade(file.path(), idle).expect(&case);
        let new = Volume::open(file.path(), Access::Read).expect(&case);
        assert_eq!(new.state(), old.state(), "{case}");
        assert_eq!(new.view().silent_up_to(), old.view().silent_up_to(), "{case}");
        assert_eq!(Region::read(&new).blocks, Region::read(&old).blocks, "{case}");
        let table = Table::read(&new);
        assert_eq!(
            (table.damaged().count(), table.records(0).count()),
            (0, 0),
            "{case}"
        );
    }
}

#[test]
fn upgrade_aborts_if_a_voter_starts() {
    let file = image("5e30c49/clean.img");
    let outcome = upgrade_by(file.path(), Idle::ShownByDevice, &mut |device, at, block| {
        write_durably(device, BlockNo(64), block)?;
        write_durably(device, at, block)
    });
    assert!(matches!(outcome, Err(ChangeError::Changed)), "{outcome:?}");
    assert!(
        Volume::open(file.path(), Access::Read)
            .unwrap_err()
            .needs_upgrade()
    );
}

#[test]
fn corrupt_copy_is_not_converted_into_a_valid_one() {
    let file = image("5e30c49/clean.img");
    let mut bytes = fs::read(&file).unwrap();
    // A higher `seq` and another quorum count.
    for offset in [66, 136] {
        bytes[SUPER_COPIES[0].0 as usize * BLOCK_BYTES + offset] ^= 4;
    }
    fs::write(&file, bytes).unwrap();
    upgrade(file.path(), Idle::ShownByDevice).unwrap();
    assert_eq!(
        Volume::open(file.path(), Access::Read)
            .unwrap()
            .state()
            .quorum_count,
        2
    );
}
