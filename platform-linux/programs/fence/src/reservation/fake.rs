//! An in-memory SCSI logical unit with persistent reservations, for unit tests. It can fail, hang or
//! delay commands per path, and can imitate the quirks of Linux's LIO target.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use ostrakon_core::LogEntry;
use ostrakon_sys::block_device::BlockDevice;
use ostrakon_sys::runtime::RuntimeDir;

use super::command::{Capabilities, Held, ReserveOut, WRITE_EXCLUSIVE_REGISTRANTS_ONLY};
use super::key::Key;
use super::layout::{Layout, Protocol};
use super::path::{CommandError, UnitPath};
use super::{Covered, Reservation, Victims};

/// A logical unit. Paths have numbers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Disk(&'static str, Arc<Mutex<DiskState>>);

#[derive(Debug, Default)]
pub(crate) struct DiskState {
    pub(crate) keys: BTreeMap<u8, u64>,
    /// The path that holds the reservation.
    pub(crate) holder: Option<u8>,
    /// Whether keys outlast a loss of power. The last registration or removal decides for all.
    pub(crate) persists: bool,
    /// Whether the disk says that it cannot keep keys through a loss of power.
    pub(crate) lacks_aptpl: bool,
    /// Whether commands that change the disk fail.
    pub(crate) fails: bool,
    /// Paths on which all commands fail.
    pub(crate) down: BTreeSet<u8>,
    /// Paths on which all commands hang.
    pub(crate) hung: BTreeSet<u8>,
    /// Imitates LIO, which has one write-permission flag for all paths of a host. A new registration sets
    /// it, and removing any registration clears it.
    pub(crate) is_lio: bool,
    /// The hosts whose flag is clear. A host has the paths with the same tens digit.
    pub(crate) cleared: BTreeSet<u8>,
    /// The keys whose commands were aborted.
    pub(super) aborted: BTreeSet<u64>,
    /// How often the reservation has ended.
    pub(crate) releases: usize,
    /// Paths that go down after this many more changes, holding back the next one.
    pub(super) stalls_after: BTreeMap<u8, usize>,
    /// The command that each stalled path is holding back.
    late: BTreeMap<u8, ReserveOut>,
    pause: Option<Pause>,
}

/// The sender of a command is paused, and something else happens meanwhile.
struct Pause {
    after_commands: usize,
    meanwhile: Box<dyn FnOnce() + Send>,
}

impl std::fmt::Debug for Pause {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "a pause after {} commands", self.after_commands)
    }
}

impl DiskState {
    fn lets_write(&self, path: u8) -> bool {
        let is_cleared = self.is_lio && self.cleared.contains(&(path / 10));
        // LIO takes each path of the holder's host for the holder.
        let holds = |holder| holder == path || (self.is_lio && holder / 10 == path / 10);
        self.holder.is_none_or(holds) || (self.keys.contains_key(&path) && !is_cleared)
    }

    /// Returns whether the path stalls at this command, which is then saved for late delivery.
    fn holds_back(&mut self, path: u8, command: ReserveOut) -> bool {
        let Some(left) = self.stalls_after.remove(&path) else {
            return false;
        };
        if left == 0 {
            self.down.insert(path);
            self.late.insert(path, command);
        } else {
            self.stalls_after.insert(path, left - 1);
        }
        left == 0
    }

    /// Executes the command that this path has held back.
    pub(super) fn deliver_late(&mut self, path: u8) {
        if let Some(command) = self.late.remove(&path) {
            // The sender no longer waits for the answer.
            let _ = self.execute(path, command);
        }
    }

    fn execute(&mut self, path: u8, command: ReserveOut) -> Result<(), CommandError> {
        let own = self.keys.get(&path).copied();
        match command {
            _ if self.fails => return Err(CommandError::Other("no answer".to_owned())),
            ReserveOut::RegisterIgnoringExisting { key, keep } => {
                if self.keys.insert(path, key).is_none() {
                    self.cleared.remove(&(path / 10));
                }
                self.persists = keep;
            }
            ReserveOut::Unregister { key, keep } if own == Some(key) => {
                self.keys.remove(&path);
                self.cleared.insert(path / 10);
                let released = self.holder.take_if(|holder| !self.keys.contains_key(holder));
                self.releases += usize::from(released.is_some());
                self.persists = keep;
            }
            ReserveOut::Confirm { key, keep } if own == Some(key) => self.persists = keep,
            ReserveOut::Reserve { key } if own == Some(key) && self.holder.is_none() => {
                self.holder = Some(path)
            }
            ReserveOut::Preempt { key, victim } | ReserveOut::PreemptAndAbort { key, victim }
                if own == Some(key) && self.lets_write(path) =>
            {
                self.remove(victim);
                if matches!(command, ReserveOut::PreemptAndAbort { .. }) {
                    self.aborted.insert(victim);
                }
                let is_left = |holder| self.keys.contains_key(&holder);
                self.holder = self
                    .holder
                    .map(|holder| if is_left(holder) { holder } else { path });
            }
            _ => return Err(CommandError::Conflict),
        }
        Ok(())
    }

    fn remove(&mut self, key: u64) {
        let removed = self.keys.iter().filter(|&(_, &found)| found == key);
        self.cleared.extend(removed.map(|(path, _)| path / 10));
        self.keys.retain(|_, found| *found != key);
    }
}

impl Disk {
    pub(crate) fn new(id: &'static str) -> Self {
        Self(id, Arc::default())
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, DiskState> {
        self.1.lock().unwrap()
    }

    /// Runs `action`, and runs `meanwhile` between two of its commands. Returns false if the action
    /// had too few commands for that.
    pub(super) fn interrupt(
        &self,
        after_commands: usize,
        action: impl FnOnce(),
        meanwhile: impl FnOnce() + Send + 'static,
    ) -> bool {
        let (done, is_done) = std::sync::mpsc::channel();
        let meanwhile = Box::new(move || {
            meanwhile();
            done.send(()).unwrap();
        });
        self.state().pause = Some(Pause {
            after_commands,
            meanwhile,
        });
        action();
        let was_reached = self.state().pause.take().is_none();
        if was_reached {
            is_done.recv().expect("the interruption has panicked");
        }
        was_reached
    }

    fn count_command(&self) {
        let mut state = self.state();
        if let Some(pause) = state.pause.take_if(|pause| pause.after_commands == 0) {
            drop(state);
            (pause.meanwhile)();
        } else if let Some(pause) = &mut state.pause {
            pause.after_commands -= 1;
        }
    }

    /// The paths among these through which the disk accepts a write.
    pub(super) fn writers(&self, paths: &[u8]) -> Vec<u8> {
        let state = self.state();
        paths
            .iter()
            .copied()
            .filter(|&path| state.lets_write(path))
            .collect()
    }

    pub(super) fn paths(&self, paths: &[u8]) -> Vec<Arc<dyn UnitPath>> {
        let path = |&number| Arc::new(FakePath(self.clone(), number)) as _;
        paths.iter().map(path).collect()
    }

    pub(super) fn layout(&self) -> Layout {
        Layout {
            top: BlockDevice::at(self.0),
            id: self.0.to_owned(),
            protocol: Protocol::Scsi,
            paths: Vec::new(),
        }
    }
}

/// Registers a node that has these paths to each disk, and sets the fence parameter in its log entry.
pub(super) fn register(mount: &mut LogEntry, disks: &[&Disk], paths: &[u8]) -> Result<Reservation, String> {
    register_after(Victims::default(), mount, disks, paths)
}

/// Like [`register`], in a process that has already fenced these nodes.
pub(super) fn register_after(
    victims: Victims,
    mount: &mut LogEntry,
    disks: &[&Disk],
    paths: &[u8],
) -> Result<Reservation, String> {
    let covered = Covered {
        devices: Vec::new(),
        units: disks.iter().map(|disk| disk.layout()).collect(),
    };
    let paths = disks.iter().map(|disk| disk.paths(paths)).collect();
    let dir = tempfile::tempdir_in(ostrakon_harness::scratch::dir()).unwrap();
    let reservation = Reservation::take_on(
        covered,
        paths,
        mount,
        &RuntimeDir::at(dir.path()),
        victims,
        super::Volatile::Accepted,
        Duration::from_secs(2),
    )?;
    mount.fence_param = reservation.param();
    Ok(reservation)
}

/// Registers two nodes at a new disk, and returns the `Reservation` of `own`.
pub(crate) fn register_beside(mut own: LogEntry, other: &mut LogEntry) -> (Reservation, Disk) {
    let disk = Disk::new("volume");
    own.ballot.rid = ostrakon_linux_shim::entropy::rid();
    let reservation = register(&mut own, &[&disk], &[0]).unwrap();
    disk.state().keys.insert(1, Key::of(other).0);
    other.fence_param = own.fence_param;
    (reservation, disk)
}

#[derive(Debug)]
struct FakePath(Disk, u8);

impl FakePath {
    /// Applies the injected faults to one command, and then locks the disk.
    fn reach(&self) -> Result<MutexGuard<'_, DiskState>, CommandError> {
        self.0.count_command();
        while self.0.state().hung.contains(&self.1) {
            std::thread::sleep(Duration::from_millis(10));
        }
        let state = self.0.state();
        if state.down.contains(&self.1) {
            Err(CommandError::Other("the path is down".to_owned()))
        } else {
            Ok(state)
        }
    }
}

impl UnitPath for FakePath {
    fn name(&self) -> String {
        format!("path{}", self.1)
    }

    fn is_lio(&self) -> bool {
        self.0.state().is_lio
    }

    fn keys(&self) -> Result<Vec<u64>, CommandError> {
        Ok(self.reach()?.keys.values().copied().collect())
    }

    fn held(&self) -> Result<Option<Held>, CommandError> {
        let state = self.reach()?;
        Ok(state.holder.map(|path| Held {
            key: state.keys[&path],
            scope_and_type: WRITE_EXCLUSIVE_REGISTRANTS_ONLY,
        }))
    }

    fn capabilities(&self) -> Result<Capabilities, CommandError> {
        self.reach().map(|state| Capabilities {
            persists: !state.lacks_aptpl,
            registrants_only: Some(true),
        })
    }

    fn reserve_out(&self, command: ReserveOut) -> Result<(), CommandError> {
        let state = &mut *self.reach()?;
        let path = self.1;
        if state.holds_back(path, command) {
            return Err(CommandError::Other("no answer in time".to_owned()));
        }
        state.execute(path, command)
    }
}
