use std::fs::File;
use std::path::Path;
use std::process::Command;

use ostrakon_core::VolumeId;
use ostrakon_harness::loop_device::LoopDevice;
use ostrakon_harness::processes::run;
use ostrakon_harness::skipped;
use ostrakon_linux_shim::disk::{Access, DeviceFile};
use ostrakon_sys::block_device::BlockDevice;
use ostrakon_sys::inspect::name;
use ostrakon_sys::leftovers::Disks;
use ostrakon_sys::runtime::RuntimeDir;

use super::fake::{Disk, register, register_after};
use super::*;
use crate::fixtures::victim;

/// The paths of the first and of the second host.
const PATHS: [[u8; 2]; 2] = [[10, 11], [20, 21]];

/// A volume and a data disk.
struct San([Disk; 2]);

impl San {
    fn new() -> Self {
        Self([Disk::new("volume"), Disk::new("data")])
    }

    fn mount(&self, host: usize) -> (LogEntry, Reservation) {
        let mut mount = entry(host);
        let reservation = register(&mut mount, &self.0.each_ref(), &PATHS[host]);
        (mount, reservation.unwrap())
    }

    fn data(&self) -> &Disk {
        &self.0[1]
    }

    fn is_barred(&self, host: usize) -> bool {
        self.0.iter().all(|disk| disk.writers(&PATHS[host]).is_empty())
    }
}

/// Registers a new mount of the first host, which keeps its notes in this directory.
fn take_unit(disk: &Disk, paths: &[u8], folder: &Path, volatile: Volatile) -> Result<Unit, String> {
    let key = Key::of(&entry(0));
    let limit = Duration::from_secs(10);
    let note = PendingRegistration::of(&RuntimeDir::at(folder), "data")?;
    Unit::take("data".to_owned(), disk.paths(paths), key, note, volatile, limit)
}

fn entry(host: usize) -> LogEntry {
    let mut mount = victim(&format!("10.0.0.{host}:7"), "");
    mount.host = HostId(1 + host as u64);
    mount.ballot.rid = ostrakon_linux_shim::entropy::rid();
    mount
}

fn leftover(covered: &Covered, has_claim: bool) -> Option<String> {
    let left = covered.prove_free(has_claim, None, Duration::ZERO).err()?;
    Some(left.to_string())
}

#[test]
fn fence_blocks_all_paths_and_victim_cannot_counterfence() {
    let san = San::new();
    let (first, old) = san.mount(0);
    let (second, new) = san.mount(1);
    assert_eq!(
        (old.detect_loss(), san.data().writers(&PATHS[0])),
        (None, PATHS[0].into())
    );
    assert_eq!(new.bar(&first), Ok(PreemptOutcome::Aborted));
    assert!(old.detect_loss().unwrap().contains("has no registration"));
    assert!(
        old.bar(&second)
            .unwrap_err()
            .contains("itself been fenced from the device")
    );
    old.leave();
    assert!(san.is_barred(0));
    assert_eq!(
        (new.detect_loss(), new.bar(&first)),
        (None, Ok(PreemptOutcome::Unregistered))
    );
}

#[test]
fn key_restored_after_power_loss_is_fenced_again() {
    let san = San::new();
    let (first, _) = san.mount(0);
    let (_, new) = san.mount(1);
    let saved = san.data().state().keys.clone();
    new.bar(&first).unwrap();
    let cut_power = || {
        san.data().state().keys.clone_from(&saved);
        san.data().state().holder = Some(PATHS[0][0]);
        assert!(!san.is_barred(0));
    };
    cut_power();
    for (fails, words) in [(true, "Power that host off"), (false, "fenced again")] {
        san.data().state().fails = fails;
        new.check();
        let report = new.next_forgotten().unwrap();
        assert!(
            report.contains("10.0.0.0:7") && report.contains(words),
            "{report}"
        );
        assert_eq!(san.is_barred(0), !fails);
    }

    cut_power();
    let again = register_after(new.victims, &mut entry(1), &san.0.each_ref(), &PATHS[1]).unwrap();
    assert!(san.is_barred(0) && again.next_forgotten().is_some());

    // The victim's next mount has another key.
    let (_, next) = san.mount(0);
    again.check();
    assert_eq!((next.detect_loss(), again.next_forgotten()), (None, None));
}

#[test]
fn fence_removes_older_key_that_lio_has_restored_for_victim() {
    for restored in [&PATHS[0][..], &PATHS[0][..1]] {
        let san = San::new();
        san.data().state().is_lio = true;
        let [(older, _), (first, _), (own_earlier, _), (_, new)] = [0, 0, 1, 1].map(|host| san.mount(host));
        let keys = restored.iter().map(|&path| (path, Key::of(&older).0));
        san.data().state().keys.extend(keys);
        assert_eq!(new.bar(&first), Ok(PreemptOutcome::Removed));
        assert!(san.is_barred(0));
        // An earlier mount of the own host must not cost this mount its key.
        assert_eq!(
            (new.bar(&own_earlier), new.detect_loss()),
            (Ok(PreemptOutcome::OwnHost), None)
        );
    }
}

/// The victim had another address or machine id then, and another session.
#[test]
fn lio_fence_blocks_holder_registered_under_old_identity() {
    let san = San::new();
    san.data().state().is_lio = true;
    register(&mut entry(9), &[san.data()], &[12]).unwrap();
    let (first, _) = san.mount(0);
    let (_, new) = san.mount(1);
    new.bar(&first).unwrap();
    assert!(san.is_barred(0));
    assert_eq!(
        (new.detect_loss(), new.bar(&first)),
        (None, Ok(PreemptOutcome::Unregistered))
    );
}

#[test]
fn fence_blocks_returning_path_with_unknown_key() {
    let san = San::new();
    let (_, new) = san.mount(1);
    san.data().state().keys.insert(10, 0xf0e1);
    san.data().state().down.insert(10);
    assert_eq!(new.bar(&san.mount(0).0), Ok(PreemptOutcome::Aborted));
    assert!(san.is_barred(0));
    assert!(
        !san.data().state().aborted.contains(&0xf0e1),
        "it may be a third voter's"
    );
}

/// LIO refuses a host's preempts once it has lost a key, unless that host is the holder.
#[test]
fn lio_fence_succeeds_despite_unknown_key_on_fencing_host() {
    let san = San::new();
    san.data().state().is_lio = true;
    register(&mut entry(2), &[san.data()], &[30]).unwrap();
    san.data().state().keys.insert(22, 0xf0e1);
    let (first, _) = san.mount(0);
    let (_, new) = san.mount(1);
    new.bar(&first).unwrap();
    assert_eq!(san.data().writers(&[10, 11, 20, 21, 30]), PATHS[1]);
}

/// Only the other host can bar this victim.
#[test]
fn fencing_own_host_does_not_affect_other_hosts() {
    let san = San::new();
    let [(earlier, _), (_, own), (_, other)] = [0, 0, 1].map(|host| san.mount(host));
    assert_eq!(
        (own.bar(&earlier), other.detect_loss()),
        (Ok(PreemptOutcome::OwnHost), None)
    );
}

/// That voter may be the only one that can complete the fence.
#[test]
fn failed_fence_does_not_block_third_voter() {
    let san = San::new();
    let (first, _) = san.mount(0);
    let (_, new) = san.mount(1);
    let third = register(&mut entry(2), &san.0.each_ref(), &[30]).unwrap();
    san.data().state().down.extend(PATHS[1]);
    new.bar(&first).unwrap_err();
    assert_eq!(third.detect_loss(), None);
}

#[test]
fn lio_registration_check_is_read_only_and_detects_new_path_or_lost_key() {
    let san = San::new();
    san.data().state().is_lio = true;
    let (first, old) = san.mount(0);
    let (_, new) = san.mount(1);
    let data = &old.units[1];
    assert_eq!(data.detect_loss(), None);
    // A confirmation would set this again.
    san.data().state().persists = false;
    assert_eq!(data.detect_loss(), None);
    assert!(!san.data().state().persists);

    data.set_paths(san.data().paths(&[10, 11, 12]));
    assert!(data.detect_loss().unwrap().contains("path12"));
    data.set_paths(san.data().paths(&PATHS[0]));
    new.bar(&first).unwrap();
    assert!(data.detect_loss().unwrap().contains("has no registration"));
}

#[test]
fn lio_is_preempted_without_abort_and_its_reservations_count_as_volatile() {
    for (is_lio, barred) in [(false, PreemptOutcome::Aborted), (true, PreemptOutcome::Removed)] {
        let san = San::new();
        san.data().state().is_lio = is_lio;
        let (first, _) = san.mount(0);
        let (_, new) = san.mount(1);
        assert_eq!(new.bar(&first), Ok(barred));
        let volatile = Unit::why_volatile(&san.data().paths(&PATHS[0]), new.limit);
        assert_eq!(volatile.unwrap().is_some(), is_lio);
    }
}

#[test]
fn aptpl_check_needs_one_working_path() {
    let disk = Disk::new("data");
    let ask = || Unit::why_volatile(&disk.paths(&PATHS[0]), Duration::from_secs(10));
    disk.state().lacks_aptpl = true;
    disk.state().down.insert(PATHS[0][0]);
    assert_eq!(ask(), Ok(Some("it does not support APTPL")));
    disk.state().down.insert(PATHS[0][1]);
    assert!(ask().unwrap_err().contains("the path is down"));
}

#[test]
fn volatile_disk_gets_no_key_unless_the_operator_accepts_it() {
    for (is_lio, why) in [(true, "LIO"), (false, "not support APTPL")] {
        let disk = Disk::new("data");
        disk.state().is_lio = is_lio;
        disk.state().lacks_aptpl = !is_lio;
        let folder = tempfile::tempdir().unwrap();
        let take = |volatile| take_unit(&disk, &PATHS[0], folder.path(), volatile);
        assert!(take(Volatile::Refused).unwrap_err().contains(why));
        assert!(disk.state().keys.is_empty());
        take(Volatile::Accepted).unwrap();
    }
}

#[test]
fn host_does_not_register_while_earlier_registration_may_still_arrive() {
    let disk = Disk::new("data");
    let folder = tempfile::tempdir().unwrap();
    let take = |paths: &[u8]| take_unit(&disk, paths, folder.path(), Volatile::Refused);
    disk.state().fails = true;
    take(&[10]).unwrap_err();
    disk.state().fails = false;
    disk.state().down.insert(10);
    for listed in [&[10, 11][..], &[11]] {
        assert!(take(listed).unwrap_err().contains("path10 was not confirmed"));
        assert!(disk.state().keys.is_empty());
    }
    disk.state().down.clear();
    take(&[10, 11]).unwrap();
    // Now each path is enough again.
    take(&[11]).unwrap();
    take(&[10]).unwrap();
}

#[test]
fn partial_fence_is_unconfirmed_and_completed_on_retry() {
    let san = San::new();
    let (first, _) = san.mount(0);
    let (_, new) = san.mount(1);
    san.data().state().fails = true;
    assert!(new.bar(&first).unwrap_err().starts_with("data: "));
    san.data().state().fails = false;
    assert_eq!(san.mount(1).1.bar(&first), Ok(PreemptOutcome::Removed));
    assert!(san.is_barred(0));
}

#[test]
fn path_down_at_registration_is_reported_and_fenced() {
    let san = San::new();
    san.mount(0);
    san.data().state().down.insert(10);
    let (first, old) = san.mount(0);
    let (_, new) = san.mount(1);
    assert_eq!(old.detect_loss(), None, "the path is still down");
    san.data().state().down.clear();
    assert!(old.detect_loss().unwrap().contains("path10"));
    new.bar(&first).unwrap();
    assert!(san.is_barred(0));
}

/// The host has logged in again twice, so each of two earlier keys is on a path that is gone.
#[test]
fn host_can_write_to_lio_after_it_has_removed_its_earlier_keys() {
    for (holder, was_cleared) in [(0, false), (1, false), (0, true), (1, true)] {
        let san = San::new();
        san.mount(holder);
        san.mount(1);
        let mut state = san.data().state();
        state.is_lio = true;
        state
            .keys
            .extend([22, 23].map(|path| (path, Key::of(&entry(1)).0)));
        state.cleared.extend(was_cleared.then_some(2));
        drop(state);
        let (mount, _) = san.mount(1);
        assert_eq!(san.data().writers(&PATHS[1]), PATHS[1]);
        let state = san.data().state();
        assert_eq!(state.keys.range(22..).next(), None);
        assert_eq!(PATHS[1].map(|path| state.keys[&path]), [Key::of(&mount).0; 2]);
        assert_eq!(state.releases, 0, "a barred host could write");
    }
}

#[test]
fn refused_write_counts_as_a_lost_registration() {
    let (_, reservation) = San::new().mount(0);
    reservation.note_conflict();
    assert!(reservation.detect_loss().unwrap().contains("rejected a write"));
}

#[test]
fn new_path_is_reported_and_not_registered() {
    let san = San::new();
    let (_, reservation) = san.mount(0);
    reservation.units[1].set_paths(san.data().paths(&[11, 12]));
    assert!(reservation.detect_loss().unwrap().contains("path12"));
    assert_eq!(san.data().writers(&[11, 12]), [11]);
}

/// Repeats the test above in a process that gets no thread, because no stack of this size fits.
#[test]
fn paths_are_checked_when_threads_cannot_be_spawned() {
    let output = Command::new(std::env::current_exe().unwrap())
        .arg("new_path_is_reported_and_not_registered")
        .env("RUST_MIN_STACK", (1_u64 << 60).to_string())
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("ok. 1 passed"), "{output:?}");
}

#[test]
fn path_that_hangs_does_not_delay_a_fence() {
    let san = San::new();
    let (first, _) = san.mount(0);
    let (_, new) = san.mount(1);
    san.data().state().hung.insert(20);
    assert_eq!(new.bar(&first), Ok(PreemptOutcome::Aborted));
    san.data().state().hung.clear();
}

#[test]
fn host_that_cannot_register_at_a_data_disk_does_not_mount() {
    let san = San::new();
    san.mount(0);
    san.data().state().down.extend(PATHS[1]);
    let why = register(&mut entry(1), &san.0.each_ref(), &PATHS[1]).unwrap_err();
    assert!(why.starts_with("data cannot be reserved"), "{why}");
    assert!(san.is_barred(1));
}

#[test]
fn fence_fails_if_victim_has_different_disks() {
    let san = San::new();
    let (first, _) = san.mount(0);
    let fewer = register(&mut entry(1), &[&san.0[0]], &PATHS[1]).unwrap();
    assert!(fewer.bar(&first).unwrap_err().contains("uses different disks"));
    assert!(fewer.bar(&entry(0)).is_err(), "a victim with another fence");
    let twice = register(&mut entry(1), &[san.data(), &san.0[0], san.data()], &PATHS[1]);
    assert_eq!(twice.unwrap().bar(&first), Ok(PreemptOutcome::Removed));
    assert!(san.is_barred(0));
}

#[test]
fn lost_reservation_is_reported_and_restored_by_fence() {
    let san = San::new();
    let (first, _) = san.mount(0);
    let (_, new) = san.mount(1);
    san.data().state().holder = None;
    assert_eq!(new.detect_loss().unwrap(), "data has lost its reservation");
    assert_eq!(new.bar(&first), Ok(PreemptOutcome::Removed));
    assert!(san.is_barred(0));
}

#[test]
fn reservation_holder_keeps_its_persistent_keys_when_voters_leave() {
    let san = San::new();
    let (_, holder) = san.mount(0);
    let (_, other) = san.mount(1);
    holder.leave();
    other.leave();
    assert!(san.is_barred(1) && san.data().state().persists);
    assert_eq!(holder.detect_loss(), None);
}

/// The host is paused before each of its commands in turn. Two other hosts mount meanwhile, and one
/// bars the other. The paused host then loses a path.
#[test]
fn failed_first_registration_does_not_unfence_another_host() {
    for lost in [30, 31] {
        let is_interrupted = |&commands: &usize| {
            let san = San::new();
            let data = san.data().clone();
            let start = || drop(register(&mut entry(2), &[&data], &[30, 31]));
            let was_paused = data.interrupt(commands, start, move || {
                let (first, _) = san.mount(0);
                let (_, new) = san.mount(1);
                new.bar(&first).unwrap();
                san.data().state().down.insert(lost);
            });
            assert_eq!(data.writers(&PATHS[0]), [0; 0], "after {commands} commands");
            was_paused
        };
        assert!((0..).take_while(is_interrupted).count() > 10);
    }
}

/// A fence runs in its own thread. If its victim holds the reservation, this mount becomes the holder.
#[test]
fn fence_during_shutdown_keeps_reservation() {
    let is_interrupted = |&commands: &usize| {
        let san = San::new();
        let (holder, _) = san.mount(0);
        let (_, other) = san.mount(1);
        let leaver = Arc::new(other);
        let fencer = Arc::clone(&leaver);
        let volume = &san.0[0];
        let was_paused = volume.interrupt(commands, || leaver.leave(), move || drop(fencer.bar(&holder)));
        assert_eq!(volume.state().releases, 0, "after {commands} commands");
        was_paused
    };
    assert!((0..).take_while(is_interrupted).count() > 3);
}

#[test]
fn late_key_removal_does_not_affect_next_registration() {
    let is_interrupted = |&commands: &usize| {
        let san = San::new();
        let (holder, _) = san.mount(0);
        let (_, leaver) = san.mount(1);
        let data = san.data().clone();
        let next_mount = move || assert!(san.mount(1).1.bar(&holder).is_ok());
        let was_paused = data.interrupt(commands, || leaver.leave(), next_mount);
        assert_eq!(data.state().releases, 0, "after {commands} commands");
        was_paused
    };
    assert!((0..).take_while(is_interrupted).count() > 3);
}

/// The fence may still be in progress, and make this mount the holder.
#[test]
fn node_keeps_keys_after_fence_with_unknown_outcome() {
    let san = San::new();
    let (holder, _) = san.mount(0);
    let (_, other) = san.mount(1);
    san.data().state().fails = true;
    other.bar(&holder).unwrap_err();
    san.data().state().fails = false;
    other.leave();
    assert_eq!(san.data().writers(&PATHS[1]), PATHS[1]);
}

/// The removal of the earlier key may be in progress, and make this mount the holder.
#[test]
fn failed_registration_keeps_keys_if_host_holds_reservation() {
    let disk = Disk::new("data");
    register(&mut entry(0), &[&disk], &[10]).unwrap();
    disk.state().stalls_after.insert(12, 1);
    register(&mut entry(0), &[&disk], &[11, 12]).unwrap_err();
    assert_eq!(disk.writers(&[11]), [11]);
}

#[test]
fn disk_belongs_to_one_volume() {
    let folder = tempfile::tempdir().unwrap();
    let runtime = RuntimeDir::at(folder.path());
    let (_, Reservation { covered, .. }) = San::new().mount(0);
    assert_eq!(covered.check_assignment(&runtime, VolumeId([2; 16])), Ok(()));
    for (volume, is_accepted) in [(1, true), (2, false), (1, true)] {
        let foreseen = covered.check_assignment(&runtime, VolumeId([volume; 16]));
        let assigned = covered.assign(&runtime, VolumeId([volume; 16]));
        assert_eq!(assigned.is_ok(), is_accepted, "{assigned:?}");
        assert_eq!(foreseen.map_err(String::from), assigned);
    }
}

/// The stop was not clean because of this writer, and the next leader has barred its host.
#[test]
#[ignore = "needs root"]
fn host_does_not_register_while_process_can_write_to_data_disk() {
    let file = tempfile::NamedTempFile::new().unwrap();
    file.as_file().set_len(1 << 20).unwrap();
    let Ok(disk) = LoopDevice::attach(file.path(), &[]) else {
        return skipped::note("a writer of a barred host", "no loop devices");
    };
    let covered = Covered {
        devices: vec![file.path().into(), disk.path.clone().into()],
        units: Vec::new(),
    };
    let open = File::options().write(true).open(&disk.path).unwrap();
    let mut writer = Command::new("sleep").arg("60").stdout(open).spawn().unwrap();
    let left = leftover(&covered, true);
    let foreseen = covered.user();
    writer.kill().unwrap();
    writer.wait().unwrap();
    assert!(foreseen.is_some_and(|left| left.to_string().contains("open for writing")));
    assert!(left.is_some_and(|left| left.contains("open for writing")));
}

/// A real block device in place of a logical unit.
fn unit_of(device: &Path) -> Layout {
    Layout {
        top: BlockDevice::at(Path::new("/sys/class/block").join(name(device))),
        ..Disk::new("unit").layout()
    }
}

/// A frozen mount in another container has the claim, and its lock cannot be seen.
#[test]
#[ignore = "needs root"]
fn host_does_not_register_while_another_process_has_volume_open_exclusively() {
    let file = tempfile::NamedTempFile::new().unwrap();
    file.as_file().set_len(1 << 20).unwrap();
    let Ok(disk) = LoopDevice::attach(file.path(), &[]) else {
        return skipped::note("a claim of a barred host", "no loop devices");
    };
    let volume = Path::new(&disk.path);
    let covered = Covered {
        devices: vec![volume.into()],
        units: vec![unit_of(volume)],
    };
    let _claim = DeviceFile::open(volume, Access::Exclusive).unwrap();
    assert_eq!(leftover(&covered, true), None);
    let left = leftover(&covered, false);
    assert!(left.is_some_and(|left| left.contains("still in use")));
}

/// A filesystem on a loop device neither claims the disk below, nor shows in any process.
#[test]
#[ignore = "needs root"]
fn host_does_not_register_while_loop_device_uses_data_disk() {
    let file = tempfile::NamedTempFile::new().unwrap();
    file.as_file().set_len(1 << 20).unwrap();
    let Ok(disk) = LoopDevice::attach(file.path(), &[]) else {
        return skipped::note("a loop device of a barred host", "no loop devices");
    };
    let data = Path::new(&disk.path);
    let covered = Covered {
        devices: vec![file.path().into(), data.into()],
        units: vec![unit_of(data)],
    };
    assert_eq!(leftover(&covered, true), None);
    // When a namespace ends, the name of the backing file loses its `/dev`.
    for start in [&["env"][..], &["unshare", "--mount"]] {
        let attach = [&start[1..], &["losetup", "--find", "--show", &disk.path]].concat();
        let upper = run(start[0], &attach).unwrap();
        let left = leftover(&covered, true);
        run("losetup", &["--detach", &upper]).unwrap();
        assert!(
            left.is_some_and(|left| left.ends_with("uses one of the disks")),
            "{start:?}"
        );
    }
}

#[test]
fn rejects_devices_without_reservation_support() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for (path, words) in [
        (file.path(), "files do not support reservations"),
        (Path::new("/dev/null"), "expected a block device"),
        (Path::new("/nonexistent"), "No such file"),
    ] {
        let why = Covered::find(path, &Disks::All).unwrap_err();
        assert!(why.to_string().contains(words), "{why}");
    }
}
