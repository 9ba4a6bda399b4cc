//! Host-local lock files, by which fencing can tell that a node (a *mount*) on this host has died.
//! *Notes* are small files next to them, with facts for later processes.
//!
//! A node holds an exclusive `flock` on `<runtime dir>/ostrakon/<volume>/<rid>.lock` while it may do I/O.
//! The kernel drops it after the last thread and the last io_uring request are gone. So if the lock is
//! free, this host issues no more writes for that node.
//!
//! The file has four lines: pid, pid namespace, start time (against pid reuse) and boot id. A file from
//! another boot proves nothing. A fifth line has the pid and start time of the supervisor, the parent
//! process of the leader's program. That holds its own lock on `<rid>.supervisor`,
//! visible across pid namespaces. A node is dead only when its supervisor is gone too.
//!
//! A node that leaves cleanly removes its file, unless a request still hangs in the kernel. So does a
//! node with leftovers, whose exit then proves nothing. A killed node's file stays as evidence.
//!
//! Whoever can write to the directory can fake a node's death, or make `fence-kill` kill processes. So
//! every path component must belong to root or this user, and be writable by nobody else.

mod boot_wait;
mod clients;
mod mirror;
mod note;
mod seat;
mod unfenced;

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use ostrakon_core::{Ballot, Rid, VolumeId};
use ostrakon_linux_shim::machine;
use ostrakon_linux_shim::stderr_log::log_error;
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::fs::FlockOperation;
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags};

pub use mirror::assume_mirror;
pub use note::Note;
pub(crate) use note::write_note;
pub use seat::{LastMount, SeatLock};

use crate::inspect::{self, entries};
use crate::processes::{is_group_alive, start_ticks};

/// Longest valid lock file, in bytes.
const LOCK_FILE_BYTES_MAX: u64 = 256;

/// The directory for this host's lock files and notes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RuntimeDir(PathBuf);

/// The lock of a mount of this process.
#[derive(Debug)]
pub struct MountLock {
    path: PathBuf,
    // The lock lasts until every process has closed this file.
    file: File,
    /// Length of the file without the supervisor's line.
    own_bytes: u64,
}

impl std::os::fd::AsFd for MountLock {
    fn as_fd(&self) -> std::os::fd::BorrowedFd<'_> {
        self.file.as_fd()
    }
}

/// Whether a node is alive, according to its lock file.
#[doc(alias = "liveness")]
#[derive(Debug)]
pub enum Found {
    /// There is no evidence. The mount may run elsewhere, or use another runtime directory.
    Unknown,
    /// The lock is free. No thread of the mount and nothing of its program is left.
    Dead,
    /// The lock is held, or the supervisor of the program lives.
    Alive(Holder),
}

/// The process that keeps a mount alive.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Holder {
    /// Pid in the namespace of the process.
    pub pid: i32,
    /// Whether this process is in the same namespace, so that the pid is valid here.
    pub same_namespace: bool,
    /// Start time in the kernel's ticks. It tells the process from a later one with the same pid.
    pub started: u64,
    /// Whether this is the supervisor of the program. The mount's own process is then gone.
    pub is_supervisor: bool,
}

impl Holder {
    /// Whether the process still exists. Another process with its pid does not count.
    pub fn is_there(&self) -> bool {
        self.same_namespace && start_ticks(self.pid) == Some(self.started)
    }
}

impl RuntimeDir {
    /// The directory for new locks: the first of the [`candidates`](Self::candidates).
    pub fn default_dir() -> Self {
        Self::candidates().swap_remove(0)
    }

    /// Every directory that may hold this user's locks: `$OSTRAKON_RUNTIME_DIR`, and then `/run` for
    /// root, or `$XDG_RUNTIME_DIR` and `/tmp/ostrakon-<uid>` for other users.
    pub fn candidates() -> Vec<Self> {
        let named = |variable| {
            let dir = std::env::var_os(variable).filter(|dir| !dir.is_empty());
            dir.map(|dir| Self(dir.into()))
        };

        let mut dirs: Vec<_> = named("OSTRAKON_RUNTIME_DIR").into_iter().collect();
        let user = rustix::process::geteuid();
        if user.is_root() {
            dirs.push(Self("/run".into()));
        } else {
            dirs.extend(named("XDG_RUNTIME_DIR").filter(|dir| dir.0.is_dir()));
            dirs.push(Self(format!("/tmp/ostrakon-{}", user.as_raw()).into()));
        }
        dirs
    }

    /// The runtime directory at this path.
    pub fn at(path: &Path) -> Self {
        Self(path.to_owned())
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// If the files in this directory cannot be trusted, the reason.
    pub fn distrust(&self) -> Option<String> {
        check_trusted(&self.0.join("ostrakon")).err()
    }

    fn volume_dir(&self, volume: VolumeId) -> PathBuf {
        self.0.join("ostrakon").join(volume.to_string())
    }

    /// Takes the lock of a new mount, and writes the identity of this process to its file.
    ///
    /// # Errors
    /// On an I/O error, or if others can write to the directory.
    pub fn lock(&self, volume: VolumeId, rid: Rid) -> io::Result<MountLock> {
        let path = self.make_dir(volume)?.join(format!("{rid}.lock"));
        let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));

        let mut file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&path)
            .map_err(named)?;
        rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive)
            .map_err(|errno| named(errno.into()))?;

        let pid = std::process::id() as i32;
        let started = start_ticks(pid).ok_or_else(|| {
            named(io::Error::other(
                "cannot read this process's start time from /proc",
            ))
        })?;
        let text = format!("{pid}\n{}\n{started}\n{}\n", pid_namespace(), machine::boot_id());
        file.write_all(text.as_bytes()).map_err(named)?;

        let own_bytes = text.len() as u64;
        Ok(MountLock {
            path,
            file,
            own_bytes,
        })
    }

    /// The directory of a volume's locks, created if necessary.
    fn make_dir(&self, volume: VolumeId) -> io::Result<PathBuf> {
        create_private_dir(self.volume_dir(volume))
    }

    /// The path of the note for the watchdog with this number. Creates its directory.
    ///
    /// # Errors
    /// On an I/O error, or if others can write to the directory.
    pub fn watchdog_note(&self, number: u64) -> io::Result<PathBuf> {
        create_private_dir(self.0.join("ostrakon")).map(|_| self.watchdog_note_path(number))
    }

    /// Like [`watchdog_note`](Self::watchdog_note), without creating the directory.
    pub fn watchdog_note_path(&self, number: u64) -> PathBuf {
        self.0.join(format!("ostrakon/watchdog{number}"))
    }

    /// The path of a note about a disk, by kind and a hash of the disk's name. Creates its directory.
    pub fn disk_note(&self, kind: &str, hash: u64) -> io::Result<PathBuf> {
        create_private_dir(self.0.join("ostrakon"))?;
        Ok(self.disk_note_path(kind, hash))
    }

    /// The same path, without creating the directory.
    pub fn disk_note_path(&self, kind: &str, hash: u64) -> PathBuf {
        self.0.join(format!("ostrakon/{kind}-{hash:016x}"))
    }

    /// Records that an operator or a fence agent has confirmed that this leader is fenced.
    ///
    /// # Errors
    /// On an I/O error, or if others can write to the directory.
    pub fn confirm(&self, volume: VolumeId, leader: Ballot) -> io::Result<()> {
        let path = self.make_dir(volume)?.join(format!("{}.fenced", leader.rid));
        fs::write(&path, leader.term.0.to_string())
            .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
    }

    /// Whether [`confirm`](Self::confirm) was called for this leader since this host was booted. If
    /// the mount was alive after all, and leads again, it has a higher term.
    pub fn is_confirmed(&self, volume: VolumeId, leader: Ballot) -> bool {
        let dir = self.volume_dir(volume);
        check_trusted(&dir).is_ok()
            && confirmed_term(&dir, leader.rid).is_some_and(|term| leader.term.0 <= term)
    }

    /// Whether [`confirm`](Self::confirm) was called for any leader less than `time` ago.
    pub fn has_confirmed_within(&self, volume: VolumeId, time: std::time::Duration) -> bool {
        let age = |note: &Path| inspect::metadata(note).ok()?.modified().ok()?.elapsed().ok();
        self.files(volume, "fenced")
            // A confirmation whose age is unknown, for example after a clock step, counts as recent.
            .any(|note| age(&note).is_none_or(|age| age < time))
    }

    /// The files of a volume with this extension.
    fn files(&self, volume: VolumeId, extension: &str) -> impl Iterator<Item = PathBuf> {
        entries(&self.volume_dir(volume))
            .filter(move |path| path.extension().is_some_and(|found| found == extension))
    }

    /// A file that exists while the --on-deposed command of a mount is due on this host.
    pub fn hooked(&self, volume: VolumeId, rid: Rid) -> PathBuf {
        self.volume_dir(volume).join(format!("{rid}.hooked"))
    }

    /// A file that exists if this node was seen running on a clone of this machine. Creates its directory.
    pub fn clone_note(&self, volume: VolumeId, rid: Rid) -> io::Result<PathBuf> {
        Ok(self.make_dir(volume)?.join(format!("{rid}.copy")))
    }

    /// The notes of a mount that list devices, a line each.
    pub(crate) fn mounted(&self, volume: VolumeId, rid: Rid) -> String {
        let read = |note| inspect::read_to_string(self.note(volume, rid, note)).unwrap_or_default();
        [Note::Mounted, Note::Unmounted].map(read).join("\n")
    }

    /// The file of a mount's note.
    pub(crate) fn note(&self, volume: VolumeId, rid: Rid, note: Note) -> PathBuf {
        let name = format!("{rid}.{}", note.extension());
        self.volume_dir(volume).join(name)
    }

    /// The file of [`MountLock::note_open_device`], if it exists.
    pub fn open_device(&self, volume: VolumeId) -> Option<PathBuf> {
        let note = self.volume_dir(volume).join(open_device_note());
        (check_trusted(&self.volume_dir(volume)).is_ok() && inspect::exists(&note)).then_some(note)
    }

    /// Whether this mount has left this note.
    pub fn has_note(&self, volume: VolumeId, rid: Rid, note: Note) -> bool {
        fs::exists(self.note(volume, rid, note)).unwrap_or(true)
    }

    /// Removes [`Note::Agent`] of a dead mount whose --on-deposed command has yet to run. Returns whether
    /// it did. [`confirm`](Self::confirm) would skip that command.
    pub fn confirm_agent_stop(&self, volume: VolumeId, rid: Rid) -> bool {
        let hooked = self.hooked(volume, rid);
        let is_due = inspect::exists(&hooked) && matches!(self.look(volume, rid), Found::Dead);
        is_due && fs::remove_file(hooked.with_extension(Note::Agent.extension())).is_ok()
    }

    /// Whether an --on-deposed command is due on this host, for any volume.
    pub fn has_hooked(&self) -> bool {
        let mut files = entries(&self.0.join("ostrakon")).flat_map(|volume| entries(&volume));
        files
            .any(|file| file.extension().is_some_and(|extension| extension == "hooked") && !is_settled(&file))
    }

    /// Whether any mount of this volume has left this note, and is not both dead and confirmed as fenced.
    pub fn has_open_note(&self, volume: VolumeId, note: Note) -> bool {
        self.files(volume, note.extension())
            .any(|file| !is_settled(&file))
    }

    /// Looks up whether a node of this volume is alive.
    #[doc(alias = "lookup")]
    pub fn look(&self, volume: VolumeId, rid: Rid) -> Found {
        probe_lock(&self.volume_dir(volume).join(format!("{rid}.lock")))
    }

    /// Another mount of this volume that lives on this host.
    pub fn neighbour(&self, volume: VolumeId, own: Rid) -> Option<String> {
        let own = format!("{own}.lock");
        self.files(volume, "lock")
            .filter(|path| !path.ends_with(&own) && !is_client(path))
            .find(|path| matches!(probe_lock(path), Found::Alive(_)))
            .and_then(|path| path.file_stem().map(|stem| stem.to_string_lossy().into_owned()))
    }

    /// Whether a mount of any volume runs on this host.
    pub fn has_live_mount(&self) -> bool {
        entries(&self.0.join("ostrakon")).any(|volume| {
            entries(&volume)
                .filter(|path| path.extension().is_some_and(|end| end == "lock") && !is_client(path))
                .any(|path| matches!(probe_lock(&path), Found::Alive(_)))
        })
    }

    /// Like [`look`](Self::look), in all volumes. Rids are random, and so unique across volumes.
    pub fn look_everywhere(&self, rid: Rid) -> Found {
        entries(&self.0.join("ostrakon"))
            .map(|volume| probe_lock(&volume.join(format!("{rid}.lock"))))
            .find(|found| !matches!(found, Found::Unknown))
            .unwrap_or(Found::Unknown)
    }
}

impl MountLock {
    /// Adds the supervisor, which is a child of the caller. From now on this mount is dead only
    /// when the supervisor is gone too.
    ///
    /// # Errors
    /// If the supervisor has already exited, or the file cannot be written.
    pub fn add_supervisor(&self, pid: u32) -> io::Result<()> {
        let started = start_ticks(pid as i32).ok_or_else(|| io::Error::other("the supervisor has exited"))?;
        let line = format!("{pid} {started}\n");
        self.file.write_all_at(line.as_bytes(), self.own_bytes)?;
        self.file.set_len(self.own_bytes + line.len() as u64)
    }

    /// The file on which the supervisor takes a lock before it starts the program.
    pub fn supervisor_lock(&self) -> PathBuf {
        supervisor_lock(&self.path)
    }

    /// Removes the lock file, and the notes that depend on it. Call this if this process's exit would not
    /// prove that the host is quiesced, or if nobody will need that proof.
    pub fn remove(&self) {
        // A file that stays does no harm, and the next boot removes it.
        let _ = fs::remove_file(&self.path);
        for note in Note::OF_LOCK.map(Note::extension) {
            let _ = fs::remove_file(self.path.with_extension(note));
        }
        let _ = fs::remove_file(self.supervisor_lock());
    }

    /// Notes until the next boot that a device of the program has stayed open. No later mount can
    /// check that again, so this also removes the lock file.
    pub fn note_open_device(&self) {
        // First, because the process may end while it waits for a file descriptor.
        self.remove();
        let note = self.path.with_file_name(open_device_note());
        if let Err(error) = inspect::retry_on_shortage(&note, File::create) {
            log_error(format_args!("{}: {error}. Reboot this host", note.display()));
        }
    }

    /// Creates or removes an empty note for the next mount of this host.
    pub fn set_note(&self, note: Note, holds: bool) {
        if holds {
            self.note(note, "");
        } else {
            // A note that stays only makes the next mount more careful.
            drop(fs::remove_file(self.path.with_extension(note.extension())));
        }
    }

    /// Leaves a note with this text.
    pub(crate) fn note(&self, note: Note, text: &str) {
        let path = self.path.with_extension(note.extension());
        // Without the note, the end of this process does not prove that nothing is left.
        if let Err(error) = write_note(&path, text) {
            log_error(format_args!(
                "{}: {error}. If this process is killed, another host must fence this one",
                path.display()
            ));
            self.remove();
        }
    }
}

/// The term that [`RuntimeDir::confirm`] has recorded for this mount, in the directory of its volume.
fn confirmed_term(dir: &Path, rid: Rid) -> Option<u64> {
    let text = inspect::read_to_string(dir.join(format!("{rid}.fenced"))).ok()?;
    text.parse().ok()
}

fn is_client(lock: &Path) -> bool {
    inspect::exists(&lock.with_extension(Note::Client.extension()))
}

/// The note's file name. It has the boot id, because a runtime directory may survive a reboot.
fn open_device_note() -> String {
    format!("{}.open", machine::boot_id())
}

/// Notes a child of the caller in a file, by pid and start time.
///
/// # Errors
/// If the child is gone, or the file cannot be written.
pub(crate) fn note_process(path: &Path, pid: u32) -> io::Result<()> {
    let started = start_ticks(pid as i32)
        .ok_or_else(|| io::Error::other("the child process has exited, or /proc is unreadable"))?;
    fs::write(path, format!("{pid} {started}"))
        .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
}

/// The pid of the process noted in a file, if it or another process of its group has not ended.
pub(crate) fn noted_process(path: &Path) -> Option<i32> {
    let note = inspect::read_to_string(path).ok()?;
    let (pid, started) = note.split_once(' ')?;
    let process = Holder {
        pid: pid.parse().ok()?,
        same_namespace: true,
        started: started.parse().ok()?,
        is_supervisor: false,
    };

    // The kernel does not reuse a pid while a process group with that id exists.
    let is_another = start_ticks(process.pid).is_some_and(|started| started != process.started);
    (!is_another && is_group_alive(process.pid)).then_some(process.pid)
}

/// Creates a directory to which nobody else can write.
fn create_private_dir(dir: PathBuf) -> io::Result<PathBuf> {
    let refused = |why: String| {
        let remedy = "set OSTRAKON_RUNTIME_DIR to a directory that only this user can write to";
        io::Error::new(io::ErrorKind::PermissionDenied, format!("{why}; {remedy}"))
    };

    // Checks before, so that nothing is made behind another user's link. Checks again after,
    // when nobody can put a link there any more.
    check_trusted(&dir).map_err(refused)?;
    let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir);
    made.map_err(|error| refused(format!("{}: {error}", dir.display())))?;
    check_trusted(&dir).map_err(refused)?;
    Ok(dir)
}

/// Refuses a path that anybody but root and this user could redirect. Parts that do not exist yet
/// are accepted.
fn check_trusted(path: &Path) -> Result<(), String> {
    let path = std::path::absolute(path).map_err(|error| format!("{}: {error}", path.display()))?;
    let own = rustix::process::geteuid().as_raw();
    for part in path.ancestors() {
        let meta = match inspect::symlink_metadata(part) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            found => found.map_err(|error| format!("{}: {error}", part.display()))?,
        };

        // In a sticky directory such as /tmp, others cannot move or remove our files.
        let shared = meta.mode() & 0o1000 != 0 && part != path;
        let why = if !meta.is_dir() {
            "expected a directory, found a link or a file".to_owned()
        } else if ![0, own].contains(&meta.uid()) {
            format!("belongs to user {}, expected root or user {own}", meta.uid())
        } else if meta.mode() & 0o022 != 0 && !shared {
            format!("others can write to it (mode {:04o})", meta.mode() & 0o7777)
        } else {
            continue;
        };
        return Err(format!("{}: {why}", part.display()));
    }
    Ok(())
}

fn probe_lock(path: &Path) -> Found {
    if path.parent().is_none_or(|dir| check_trusted(dir).is_err()) {
        return Found::Unknown;
    }
    let Ok(mut file) = inspect::open(path) else {
        return Found::Unknown;
    };

    // A shared lock, so that two concurrent probes do not mistake each other for the node.
    match rustix::fs::flock(&file, FlockOperation::NonBlockingLockShared) {
        Ok(()) => match read_holders(&mut file) {
            // The file was created a moment ago, and is not locked yet.
            None => Found::Unknown,
            // The node itself is gone, but its supervisor may not be. A free supervisor lock is not enough,
            // because the kernel drops it before it unmounts the filesystems of the namespace.
            Some((_, Some(supervisor))) if is_held(&supervisor_lock(path)) || is_running(&supervisor) => {
                Found::Alive(supervisor)
            }
            Some(_) => Found::Dead,
        },
        Err(Errno::WOULDBLOCK) => {
            read_holders(&mut file).map_or(Found::Unknown, |(holder, _)| Found::Alive(holder))
        }
        Err(_) => Found::Unknown,
    }
}

/// Whether the mount of this note has ended, and was confirmed to have left nothing.
fn is_settled(note: &Path) -> bool {
    let written = |file: &Path| inspect::metadata(file).and_then(|file| file.modified()).ok();
    // A mount may lead again after a confirmation, which therefore counts only if it is at least as new as
    // the note. A missing confirmation is `None`, and so older than any note.
    written(&note.with_extension("fenced")) >= written(note)
        && !matches!(probe_lock(&note.with_extension("lock")), Found::Alive(_))
}

/// The file on which the supervisor of a mount's program holds a lock.
fn supervisor_lock(mount: &Path) -> PathBuf {
    mount.with_extension("supervisor")
}

/// Whether a process holds a lock on this file.
fn is_held(path: &Path) -> bool {
    let free = |file| rustix::fs::flock(file, FlockOperation::NonBlockingLockShared).is_ok();
    match File::open(path) {
        Ok(file) => !free(&file),
        // Without the file, the supervisor has never started the program.
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    }
}

/// Takes the lock of a supervisor for as long as this process lives.
///
/// # Errors
/// If the file cannot be opened or locked.
pub fn hold_as_supervisor(path: &Path) -> io::Result<()> {
    let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
    let mut options = OpenOptions::new();
    let file = options
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(path);
    let file = file.map_err(named)?;
    rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive)
        .map_err(|errno| named(errno.into()))?;

    // Never closed, so that the lock ends with the process.
    std::mem::forget(file);
    Ok(())
}

/// The process of the mount, and the last supervisor of its program.
fn read_holders(file: &mut File) -> Option<(Holder, Option<Holder>)> {
    let mut text = String::new();
    file.take(LOCK_FILE_BYTES_MAX).read_to_string(&mut text).ok()?;
    // Only complete lines count, because the node may be writing the file right now.
    let mut lines = text
        .split_inclusive('\n')
        .filter_map(|line| line.strip_suffix('\n'));

    let pid = lines.next()?.parse().ok().filter(|&pid| pid > 0)?;
    let same_namespace = lines.next()? == pid_namespace();
    let started = lines.next()?.parse().ok()?;
    let this_boot = machine::is_this_boot(lines.next()?, file);

    let holder = |pid, started, is_supervisor| Holder {
        pid,
        same_namespace,
        started,
        is_supervisor,
    };
    let supervisor = lines.next().and_then(|line| {
        let (pid, started) = line.split_once(' ')?;
        Some(holder(pid.parse().ok()?, started.parse().ok()?, true))
    });
    this_boot.then(|| (holder(pid, started, false), supervisor))
}

/// Whether a thread of the process still runs. A zombie has none. The last thread of a supervisor
/// ends when everything in its namespace has ended.
fn is_running(process: &Holder) -> bool {
    let Some(pid) = Pid::from_raw(process.pid) else {
        return false;
    };

    let ended = match rustix::process::pidfd_open(pid, PidfdFlags::empty()) {
        // Readable when the last thread has ended.
        Ok(pidfd) => {
            let mut fds = [PollFd::new(&pidfd, PollFlags::IN)];
            rustix::event::poll(&mut fds, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
        }
        Err(errno) => errno == Errno::SRCH,
    };
    process.is_there() && !ended
}

fn pid_namespace() -> String {
    inspect::read_link("/proc/self/ns/pid").map_or_else(
        |_| "unknown".to_owned(),
        |link| link.to_string_lossy().into_owned(),
    )
}

#[cfg(test)]
mod tests;
