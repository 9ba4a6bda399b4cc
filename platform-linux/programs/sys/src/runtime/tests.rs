use std::os::unix::fs::PermissionsExt;

use ostrakon_core::Term;

use super::*;

const VOLUME: VolumeId = VolumeId([7; 16]);

impl MountLock {
    /// Drops the lock, and waits until it is free. A child of another test has it until its `exec`.
    pub(crate) fn end(self) {
        let file = File::open(&self.path).unwrap();
        drop(self);
        file.lock_shared().unwrap();
    }
}

fn bench() -> (tempfile::TempDir, RuntimeDir, Rid) {
    let folder = tempfile::tempdir().unwrap();
    let dir = RuntimeDir::at(folder.path());
    (folder, dir, Rid::new(0xabc).unwrap())
}

#[test]
fn lock_file_tracks_node_liveness() {
    let (_folder, dir, rid) = bench();
    let lock = dir.lock(VOLUME, rid).unwrap();
    for found in [dir.look(VOLUME, rid), dir.look_everywhere(rid)] {
        let Found::Alive(holder) = found else {
            panic!("{found:?}");
        };
        assert_eq!(holder.pid, std::process::id() as i32);
        assert!(holder.same_namespace);
    }
    assert_eq!(dir.neighbour(VOLUME, rid), None);
    let other = Rid::new(rid.value() + 1).unwrap();
    assert_eq!(dir.neighbour(VOLUME, other), Some(rid.to_string()));
    lock.end();
    assert_eq!(dir.neighbour(VOLUME, other), None);
    assert!(matches!(dir.look(VOLUME, rid), Found::Dead));
    assert!(matches!(dir.look_everywhere(rid), Found::Dead));
}

#[test]
fn node_is_alive_until_its_supervisor_exits() {
    let (_folder, dir, rid) = bench();
    let lock = dir.lock(VOLUME, rid).unwrap();
    let mut supervisor = std::process::Command::new("sleep").arg("300").spawn().unwrap();
    lock.add_supervisor(supervisor.id()).unwrap();
    // As a supervisor does, in whatever pid namespace.
    let held = File::create(lock.supervisor_lock()).unwrap();
    rustix::fs::flock(&held, FlockOperation::NonBlockingLockExclusive).unwrap();
    let is_supervisor = || match dir.look(VOLUME, rid) {
        Found::Alive(holder) => Some(holder.is_supervisor),
        _ => None,
    };
    assert_eq!(is_supervisor(), Some(false));
    lock.end();
    assert_eq!(is_supervisor(), Some(true));
    // A child of another test may have a copy of the descriptor.
    held.unlock().unwrap();
    assert_eq!(is_supervisor(), Some(true), "it may still unmount");
    supervisor.kill().unwrap();
    supervisor.wait().unwrap();
    assert!(matches!(dir.look(VOLUME, rid), Found::Dead));
}

/// The first thread of a supervisor may end while another one waits for the program, which hangs in
/// a write.
#[test]
#[ignore = "needs python3"]
fn supervisor_lives_until_its_last_thread_has_ended() {
    const FIRST_THREAD_ENDS: &str = "
import ctypes, platform, threading, time
threading.Thread(target=time.sleep, args=(300,)).start()
ctypes.CDLL(None).syscall({'x86_64': 60, 'aarch64': 93}[platform.machine()], 0)
";
    let (_folder, dir, rid) = bench();
    let python = std::process::Command::new("python3")
        .args(["-c", FIRST_THREAD_ENDS])
        .spawn();
    let Ok(mut supervisor) = python else {
        return ostrakon_harness::skipped::note("a supervisor with two threads", "no python3");
    };
    let pid = supervisor.id() as i32;
    while !crate::processes::stat_of(pid)
        .unwrap()
        .trim_start()
        .starts_with('Z')
    {
        std::thread::sleep(std::time::Duration::from_millis(5));
    }
    let lock = dir.lock(VOLUME, rid).unwrap();
    lock.add_supervisor(supervisor.id()).unwrap();
    lock.end();
    assert!(matches!(dir.look(VOLUME, rid), Found::Alive(_)));
    supervisor.kill().unwrap();
    // It has not been reaped yet.
    while !matches!(dir.look(VOLUME, rid), Found::Dead) {
        std::thread::sleep(std::time::Duration::from_millis(5));
    }
    supervisor.wait().unwrap();
}

#[test]
fn node_without_lock_file_is_unknown() {
    let (_folder, dir, rid) = bench();
    assert!(matches!(dir.look(VOLUME, rid), Found::Unknown));
    dir.lock(VOLUME, rid).unwrap().remove();
    assert!(matches!(dir.look(VOLUME, rid), Found::Unknown));
    assert!(matches!(dir.look_everywhere(rid), Found::Unknown));
}

#[test]
fn failed_mount_record_write_makes_node_state_unknown() {
    let (_folder, dir, rid) = bench();
    let lock = dir.lock(VOLUME, rid).unwrap();
    // A full filesystem would refuse the note too.
    fs::create_dir(dir.volume_dir(VOLUME).join(format!("{rid}.mounted"))).unwrap();
    lock.note(Note::Mounted, "mounted 7:0");
    drop(lock);
    assert!(matches!(dir.look(VOLUME, rid), Found::Unknown));
}

#[test]
fn partial_lock_file_does_not_prove_exit() {
    let (_folder, dir, rid) = bench();
    fs::create_dir_all(dir.volume_dir(VOLUME)).unwrap();
    let path = dir.volume_dir(VOLUME).join(format!("{rid}.lock"));
    let whole = format!("12\npid:[1]\n7\n{}\n", machine::boot_id());
    for end in 0..whole.len() {
        fs::write(&path, &whole[..end]).unwrap();
        assert!(matches!(dir.look(VOLUME, rid), Found::Unknown), "{end}");
    }
    fs::write(&path, &whole).unwrap();
    assert!(matches!(dir.look(VOLUME, rid), Found::Dead));
    for (found, other) in [("12\n", "-3\n"), ("12\n", "x\n"), ("7\n", "-7\n")] {
        fs::write(&path, whole.replace(found, other)).unwrap();
        assert!(matches!(dir.look(VOLUME, rid), Found::Unknown), "{other:?}");
    }
}

#[test]
fn lock_from_other_boot_does_not_prove_exit() {
    let (_folder, dir, rid) = bench();
    dir.lock(VOLUME, rid).unwrap().end();
    let path = dir.volume_dir(VOLUME).join(format!("{rid}.lock"));
    let text = fs::read_to_string(&path).unwrap();
    fs::write(
        &path,
        text.replace(&machine::boot_id().to_string(), &"ab".repeat(16)),
    )
    .unwrap();
    assert!(matches!(dir.look(VOLUME, rid), Found::Unknown));
}

#[test]
fn process_identity_includes_start_time() {
    let (_folder, dir, rid) = bench();
    let _lock = dir.lock(VOLUME, rid).unwrap();
    let Found::Alive(holder) = dir.look(VOLUME, rid) else {
        panic!("it lives");
    };
    assert!(holder.is_there());
    let started = holder.started + 1;
    assert!(
        !Holder {
            started,
            ..holder.clone()
        }
        .is_there(),
        "another process with its number"
    );
    assert!(
        !Holder {
            same_namespace: false,
            ..holder
        }
        .is_there()
    );
}

#[test]
fn rejects_insecure_runtime_directory() {
    let (folder, dir, rid) = bench();
    dir.lock(VOLUME, rid).unwrap().end();
    let other = Rid::new(rid.value() + 1).unwrap();
    let refused = |dir: &RuntimeDir, word: &str| {
        let error = dir.lock(VOLUME, other).unwrap_err().to_string();
        assert!(
            error.contains(word) && error.contains("OSTRAKON_RUNTIME_DIR"),
            "{error}"
        );
        assert!(matches!(dir.look(VOLUME, rid), Found::Unknown), "{word}");
        assert!(matches!(dir.look_everywhere(rid), Found::Unknown), "{word}");
    };
    let set_mode = |path: &Path, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    for part in [
        folder.path().to_owned(),
        folder.path().join("ostrakon"),
        dir.volume_dir(VOLUME),
    ] {
        set_mode(&part, 0o770);
        refused(&dir, "others can write");
        set_mode(&part, 0o700);
    }
    assert!(matches!(dir.look(VOLUME, rid), Found::Dead));
    let elsewhere = tempfile::tempdir().unwrap();
    let link = elsewhere.path().join("link");
    std::os::unix::fs::symlink(folder.path(), &link).unwrap();
    refused(&RuntimeDir::at(&link), "found a link");
    if rustix::process::geteuid().is_root() {
        for part in [folder.path().to_owned(), dir.volume_dir(VOLUME)] {
            std::os::unix::fs::chown(&part, Some(4_711), None).unwrap();
            refused(&dir, "belongs to user 4711");
            std::os::unix::fs::chown(&part, Some(0), None).unwrap();
        }
    }
}

#[test]
fn node_id_cannot_be_locked_twice() {
    let (_folder, dir, rid) = bench();
    let _lock = dir.lock(VOLUME, rid).unwrap();
    assert_eq!(
        dir.lock(VOLUME, rid).unwrap_err().kind(),
        io::ErrorKind::AlreadyExists
    );
}

#[test]
fn fence_confirmation_does_not_cover_later_term() {
    let (_folder, dir, rid) = bench();
    let leader = |term| Ballot {
        term: Term(term),
        rid,
    };
    assert!(!dir.is_confirmed(VOLUME, leader(3)));
    dir.confirm(VOLUME, leader(3)).unwrap();
    assert!(dir.is_confirmed(VOLUME, leader(3)));
    assert!(!dir.is_confirmed(VOLUME, leader(4)));
}

/// A kill during a write in place could leave an empty note.
#[test]
fn state_file_is_replaced_atomically() {
    let (_folder, dir, rid) = bench();
    let lock = dir.lock(VOLUME, rid).unwrap();
    lock.note(Note::Mounted, "8:16");
    let mut earlier = File::open(lock.path.with_extension("mounted")).unwrap();
    lock.note(Note::Mounted, "8:16 8:32");
    assert_eq!(io::read_to_string(&mut earlier).unwrap(), "8:16");
    assert_eq!(dir.mounted(VOLUME, rid).trim(), "8:16 8:32");
}

#[test]
fn unchanged_state_file_is_not_rewritten() {
    let (_folder, dir, rid) = bench();
    let lock = dir.lock(VOLUME, rid).unwrap();
    let [first, second] = [(); 2].map(|()| {
        lock.note(Note::Unmounted, "8:16");
        fs::metadata(dir.note(VOLUME, rid, Note::Unmounted))
            .unwrap()
            .ino()
    });
    assert_eq!(first, second);
    assert_eq!(dir.mounted(VOLUME, rid).trim(), "8:16");
}

#[test]
fn fence_confirmation_clears_leftovers_of_exited_node() {
    let (_folder, dir, rid) = bench();
    let lock = dir.lock(VOLUME, rid).unwrap();
    lock.set_note(Note::Agent, true);
    fs::write(dir.hooked(VOLUME, rid), "").unwrap();
    let open = || [dir.has_hooked(), dir.has_open_note(VOLUME, Note::Agent)];
    dir.confirm(VOLUME, Ballot { term: Term(1), rid }).unwrap();
    assert_eq!(open(), [true; 2], "the mount lives");
    lock.remove();
    assert_eq!(open(), [false; 2]);
    let confirmation = File::open(dir.hooked(VOLUME, rid).with_extension("fenced")).unwrap();
    confirmation.set_modified(std::time::UNIX_EPOCH).unwrap();
    assert_eq!(
        open(),
        [true; 2],
        "the mount has led again, and its stop has failed"
    );
}
