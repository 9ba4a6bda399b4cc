//! Persistent reservation protocol for one logical unit: registers this node's key on every path,
//! preempts (*bars*) other keys, and detects a lost registration. `Reservation` has one `Unit` per disk,
//! and its module states the safety rules. A *mount* is one node incarnation, with its own key. LIO is
//! Linux's SCSI target, which needs several workarounds.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, mpsc};
use std::time::{Duration, Instant};

use ostrakon_linux_shim::stderr_log::log_error;
use ostrakon_sys::problem::Problem;

use super::command::{Held, NO_SINGLE_HOLDER, ReserveOut, WRITE_EXCLUSIVE_REGISTRANTS_ONLY};
use super::key::Key;
use super::path::{CommandError, UnitPath};
use super::pending_registration::PendingRegistration;
use super::{PreemptOutcome, Volatile};

/// A path with more references than this is skipped, which bounds the threads stuck on a hung path.
const USERS_MAX: usize = 4;

type Path = Arc<dyn UnitPath>;

/// A mount either fences or unregisters, never both. A delayed preempt can make it the holder at any
/// time, and unregistering the holder would release the reservation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum KeyUse {
    Fence,
    Unregister,
}

/// What a disk does with the in-flight commands of a preempted key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum InFlightCommands {
    Finish,
    Abort,
}

#[derive(Debug)]
pub(super) struct Unit {
    /// The kernel's name of the disk, or of its multipath device.
    pub(super) name: String,
    paths: Mutex<Vec<Path>>,
    key: Key,
    key_use: OnceLock<KeyUse>,
    /// How long to wait for the answer of a path.
    limit: Duration,
    pending: PendingRegistration,
    /// `Abort` if `probe_preempt` found PREEMPT AND ABORT usable.
    victims_commands: InFlightCommands,
    /// Whether the unit can keep reservations through a loss of power.
    persists: bool,
    /// For each LIO path: how many registrations had our key when that path was last confirmed.
    confirmed: Arc<Mutex<BTreeMap<String, usize>>>,
}

impl Unit {
    /// Why a restart of the storage may undo a fence on this unit. Changes nothing on the unit.
    pub(super) fn why_volatile(paths: &[Path], limit: Duration) -> Result<Option<&'static str>, String> {
        let ask = |path: &dyn UnitPath| {
            // A disk without any reservations must not pass for a volatile one.
            keys(path)?;
            Ok(why_volatile(persists(path)?, path))
        };
        let mut found = Err("no path responds".to_owned());
        for (_, answer) in query_all(paths, limit, ask) {
            found = answer;
            if found.is_ok() {
                break;
            }
        }
        found
    }

    /// Registers on each responsive path, and creates the reservation if there is none. Also tests every
    /// command that a fence will need. Registrations are never created after this.
    pub(super) fn take(
        name: String,
        paths: Vec<Path>,
        key: Key,
        pending: PendingRegistration,
        volatile: Volatile,
        limit: Duration,
    ) -> Result<Self, String> {
        let mut unit = Self {
            name,
            paths: Mutex::new(paths),
            key,
            key_use: OnceLock::new(),
            limit,
            pending,
            victims_commands: InFlightCommands::Finish,
            persists: false,
            confirmed: Arc::default(),
        };
        unit.set_up(volatile)
            .map_err(|why| not_reservable(&unit.name, &why))?;
        Ok(unit)
    }

    fn set_up(&mut self, volatile: Volatile) -> Result<(), String> {
        let paths = self.responsive_paths()?;
        self.pending
            .resolve(&paths.iter().map(|path| path.name()).collect::<Vec<_>>())?;

        let first = &*paths[0];
        self.persists = persists(first)?;
        match (why_volatile(self.persists, first), volatile) {
            (None, _) => {}
            (Some(why), Volatile::Refused) => return Err(why.to_owned()),
            (Some(why), Volatile::Accepted) => log_error(format_args!(
                "--fence scsi:volatile: a restart of {} may undo a fence ({why}). Power off all hosts before \
                 the storage starts",
                self.name
            )),
        }

        if let Some(other) = held(first)?.filter(|held| !has_our_type(held)) {
            return Err(format!(
                "the disk has a foreign reservation with scope and type {:#04x} and key {:016x}. Clearing it \
                 removes every host's key and undoes every fence. Only if no other software uses the disk, \
                 stop all voters, power off any fenced host, and on this host run `sg_persist --out \
                 --register-ignore --param-sark=1 DISK`, then `sg_persist --out --clear --param-rk=1 DISK` \
                 (for NVMe, see docs/reservations.md#keys-by-hand)",
                other.scope_and_type, other.key
            ));
        }

        // A failed registration may still arrive, even after a fence, so any failure is fatal to the mount.
        let result = paths.iter().try_for_each(|path| self.register(&**path, self.key));
        let result = result
            .and_then(|()| self.reserve(first))
            .and_then(|()| self.probe_preempt(first))
            .and_then(|()| self.remove_earlier_keys(&paths));
        // Even a reservation that this mount has just made stays. Others may have fenced with it.
        result.inspect_err(|_| self.leave())?;

        // On failure the keys stay, because the operator needs them for a manual rescan.
        for path in paths {
            path.enable_flushes()?;
        }
        Ok(())
    }

    fn reserve(&self, path: &dyn UnitPath) -> Result<(), String> {
        if held(path)?.is_none() {
            match path.reserve_out(ReserveOut::Reserve { key: self.key.0 }) {
                // Another host may have been faster. The next step checks the result.
                Ok(()) | Err(CommandError::Conflict) => {}
                Err(error) => return Err(with_context("reserving", &error)),
            }
        }

        if !keys(path)?.contains(&self.key) {
            return Err("the device did not keep the registration of this host's key".to_owned());
        }
        match held(path)? {
            Some(held) if has_our_type(&held) => Ok(()),
            held => Err(format!(
                "its reservation is {held:?}, expected type {WRITE_EXCLUSIVE_REGISTRANTS_ONLY}"
            )),
        }
    }

    /// Probes for PREEMPT AND ABORT, or else PREEMPT, with a nonexistent key. A conflict shows support.
    fn probe_preempt(&mut self, path: &dyn UnitPath) -> Result<(), String> {
        let nobody = Key(ostrakon_linux_shim::entropy::rid().value());
        let key = self.key.0;
        let victim = nobody.0;

        // LIO can hang in an abort, and the next fence then locks up the whole target.
        if path.is_lio() {
            return self.preempt(path, nobody, InFlightCommands::Finish).map(drop);
        }
        match path.reserve_out(ReserveOut::PreemptAndAbort { key, victim }) {
            Ok(()) | Err(CommandError::Conflict) => {
                self.victims_commands = InFlightCommands::Abort;
                Ok(())
            }
            Err(CommandError::Unsupported) => self.preempt(path, nobody, InFlightCommands::Finish).map(drop),
            Err(error) => Err(with_context("preempting", &error)),
        }
    }

    /// Preempts this host's earlier keys. A path that is down keeps its old key, and once it returns,
    /// this host could write through it even after its current key is preempted.
    ///
    /// Once any registration of a host is removed, LIO rejects that host's writes and preempts until it
    /// registers afresh. So all paths are renewed after each removal, and also at the start, since an
    /// earlier mount may have left that state.
    fn remove_earlier_keys(&self, paths: &[Path]) -> Result<(), String> {
        let first = &*paths[0];
        let mut earlier = keys(first)?;
        earlier.retain(|&key| key != self.key && key.is_of_same_host(self.key));

        let renew_all = || paths.iter().try_for_each(|path| self.renew(&**path));
        renew_all()?;
        for key in earlier {
            self.remove(first, key, self.victims_commands)?;
            renew_all()?;
        }
        Ok(())
    }

    /// Replaces the registration of a path by a new one. The path that holds the reservation keeps
    /// its registration, because the reservation would end with it.
    fn renew(&self, path: &dyn UnitPath) -> Result<(), String> {
        // The disk names the holder only by its key, which all our paths share. So give this path a temporary
        // key of its own, to see whether it is the holder.
        let marked = self.key.sibling();
        self.register(path, marked)?;
        if held(path)?.is_some_and(|held| ![marked.0, NO_SINGLE_HOLDER].contains(&held.key)) {
            self.unregister(path, marked)?;
        }
        self.register(path, self.key)
    }

    /// Removes every key but ours. Aborts no commands: a disk may drop them without a response, and an
    /// uninvolved voter would then hang until its kernel times out.
    pub(super) fn bar_all_others(&self) -> Result<(), String> {
        let path = self.fencing_path()?;
        let holder = held(&*path)?.map(|held| Key(held.key));
        let mut others = keys(&*path)?;
        others.retain(|&key| key != self.key);
        // Preempt the holder first. Once one of our own old keys is removed, LIO rejects our preempts
        // unless we hold the reservation.
        others.sort_by_key(|&key| (Some(key) != holder, key));
        others.dedup();

        for key in others {
            self.remove(&*path, key, InFlightCommands::Finish)?;
        }
        Ok(())
    }

    /// Bars a victim from this unit, on all of the victim's paths.
    pub(super) fn bar(&self, victim: Key) -> Result<PreemptOutcome, String> {
        let path = self.fencing_path()?;
        let barred = self.remove(&*path, victim, self.victims_commands)?;
        match held(&*path)? {
            Some(held) if has_our_type(&held) => Ok(barred),
            Some(held) => Err(format!("the device has a foreign reservation: {held:?}")),
            // Without a reservation the victim could write until now, so do not report `Aborted`.
            None => self.reserve(&*path).map(|()| PreemptOutcome::Removed),
        }
    }

    /// The registered keys. The list is empty if no path answers.
    pub(super) fn keys(&self) -> Vec<Key> {
        let keys = self.query_all(|path| path.keys()).find_map(|(_, keys)| keys.ok());
        keys.into_iter().flatten().map(Key).collect()
    }

    /// Removes all registrations with this key, and checks that they are gone.
    fn remove(
        &self,
        path: &dyn UnitPath,
        victim: Key,
        commands: InFlightCommands,
    ) -> Result<PreemptOutcome, String> {
        if !keys(path)?.contains(&victim) {
            return Ok(PreemptOutcome::Unregistered);
        }

        let barred = self.preempt(path, victim, commands)?;
        if keys(path)?.contains(&victim) {
            Err(format!(
                "key {:016x} is still registered after it was preempted",
                victim.0
            ))
        } else {
            Ok(barred)
        }
    }

    fn preempt(
        &self,
        path: &dyn UnitPath,
        Key(victim): Key,
        commands: InFlightCommands,
    ) -> Result<PreemptOutcome, String> {
        let key = self.key.0;
        let preempt = match commands {
            InFlightCommands::Abort => ReserveOut::PreemptAndAbort { key, victim },
            InFlightCommands::Finish => ReserveOut::Preempt { key, victim },
        };
        match path.reserve_out(preempt) {
            Ok(()) if commands == InFlightCommands::Abort => Ok(PreemptOutcome::Aborted),
            // After a conflict, another host may have been faster.
            Ok(()) | Err(CommandError::Conflict) => Ok(PreemptOutcome::Removed),
            Err(error) => Err(with_context("preempting", &error)),
        }
    }

    /// Describes a lost reservation, or a responsive path that is unregistered or not being flushed.
    pub(super) fn detect_loss(&self) -> Option<String> {
        let check = self.path_check();
        let name = self.name.clone();
        let ask =
            move |path: &dyn UnitPath| describe_loss(&name, path, check(path).and_then(|()| path.held()));
        self.query_all(ask).find_map(|(_, loss)| loss)
    }

    /// Returns a check that fails with a conflict if a path has no registration.
    ///
    /// LIO truncates and rewrites its key file on every `Confirm`, and a power cut at that moment loses
    /// all keys. So a LIO path is confirmed only if it is new, or the number of our registrations has
    /// changed.
    fn path_check(&self) -> impl Fn(&dyn UnitPath) -> Result<(), CommandError> + Clone + use<> {
        let confirm = self.confirmation();
        let Key(own) = self.key;
        let confirmed = Arc::clone(&self.confirmed);
        move |path| {
            if !path.is_lio() {
                return path.reserve_out(confirm);
            }

            let confirmed = || confirmed.lock().expect("no holder panics");
            let count = path.keys()?.into_iter().filter(|&key| key == own).count();
            let has_changed = confirmed().get(&path.name()) != Some(&count);
            if has_changed {
                path.reserve_out(confirm)?;
                confirmed().insert(path.name(), count);
            }
            Ok(())
        }
    }

    /// Updates the list of paths from the kernel's. New paths are deliberately not registered.
    pub(super) fn set_paths(&self, mut listed: Vec<Path>) {
        let mut paths = self.paths();
        for path in &mut listed {
            if let Some(known) = paths.iter().find(|known| known.name() == path.name()) {
                *path = Arc::clone(known);
            }
        }

        // The kernel may give the name of a removed path to a new one.
        let mut confirmed = self.confirmed.lock().expect("no holder panics");
        confirmed.retain(|name, _| listed.iter().any(|path| path.name() == *name));
        *paths = listed;
    }

    /// Removes the registrations of a mount that leaves while others stay. A holder keeps them,
    /// because the reservation could end with them. If the holder cannot be read, they stay too.
    pub(super) fn leave(&self) {
        if !self.commit_to(KeyUse::Unregister) {
            return;
        }
        let Ok(paths) = self.responsive_paths() else {
            return;
        };

        // After a failed registration, the holder may have another key of this host.
        let is_other = |key| key != NO_SINGLE_HOLDER && !Key(key).is_of_same_host(self.key);
        if !matches!(paths[0].held(), Ok(Some(held)) if is_other(held.key)) {
            return;
        }

        for path in &paths {
            if let Err(why) = self.unregister(&**path, self.key) {
                // The next mount of this host removes the key.
                log_error(format_args!("cannot unregister this host's key: {why}"));
            }
        }
    }

    /// Returns false if this mount is committed to the other use.
    fn commit_to(&self, wanted: KeyUse) -> bool {
        *self.key_use.get_or_init(|| wanted) == wanted
    }

    /// Sets a path's key. The APTPL bit (`keep`) applies to all hosts' keys, here and in `unregister`.
    fn register(&self, path: &dyn UnitPath, Key(key): Key) -> Result<(), String> {
        let keep = self.persists;
        let send = || path.reserve_out(ReserveOut::RegisterIgnoringExisting { key, keep });
        let registered = self.pending.track(&path.name(), send);
        registered.map_err(|error| with_context(&format!("registering on {}", path.name()), &error))
    }

    /// Removes the registration of a path if it has this key.
    fn unregister(&self, path: &dyn UnitPath, Key(key): Key) -> Result<(), String> {
        let keep = self.persists;
        match path.reserve_out(ReserveOut::Unregister { key, keep }) {
            Ok(()) | Err(CommandError::Conflict) => Ok(()),
            Err(error) => Err(with_context(&format!("unregistering on {}", path.name()), &error)),
        }
    }

    const fn confirmation(&self) -> ReserveOut {
        ReserveOut::Confirm {
            key: self.key.0,
            keep: self.persists,
        }
    }

    /// The paths that answer. There is at least one.
    fn responsive_paths(&self) -> Result<Vec<Path>, String> {
        let mut paths = Vec::new();
        let mut why = "no path responds".to_owned();
        for (path, answer) in self.query_all(|path| path.keys()) {
            match answer {
                Ok(_) => paths.push(path),
                Err(error) => why = with_context(&format!("reading the keys on {}", path.name()), &error),
            }
        }
        if paths.is_empty() { Err(why) } else { Ok(paths) }
    }

    /// Commits this mount to fencing, and returns the first path that confirms its registration.
    fn fencing_path(&self) -> Result<Path, String> {
        if !self.commit_to(KeyUse::Fence) {
            return Err("this node is shutting down".to_owned());
        }

        let confirm = self.confirmation();
        let mut why = "no path responds".to_owned();
        for (path, answer) in self.query_all(move |path| path.reserve_out(confirm)) {
            why = match answer {
                Ok(()) => return Ok(path),
                Err(CommandError::Conflict) => "this host has itself been fenced from the device".to_owned(),
                Err(error) => with_context(&path.name(), &error),
            };
        }
        Err(why)
    }

    fn query_all<T: Send + 'static, F>(&self, ask: F) -> impl Iterator<Item = (Path, T)> + use<T, F>
    where
        F: Fn(&dyn UnitPath) -> T + Clone + Send + 'static,
    {
        query_all(&self.paths(), self.limit, ask)
    }

    fn paths(&self) -> MutexGuard<'_, Vec<Path>> {
        self.paths.lock().expect("no holder panics")
    }
}

/// Queries all paths in parallel, so that a hung path delays no other, and yields the responses that
/// arrive within `limit`. The query must be harmless if it reaches the disk late.
///
/// If no thread can be spawned, the path is queried inline: a check must not pass because it never ran.
fn query_all<T: Send + 'static, F>(
    paths: &[Path],
    limit: Duration,
    ask: F,
) -> impl Iterator<Item = (Path, T)> + use<T, F>
where
    F: Fn(&dyn UnitPath) -> T + Clone + Send + 'static,
{
    let (send, answers) = mpsc::channel();
    // Each thread that is still stuck in a query holds one reference to its path.
    let is_free = |path: &&Path| Arc::strong_count(path) <= USERS_MAX;
    let mut unasked = Vec::new();
    for free in paths.iter().filter(is_free) {
        let path = Arc::clone(free);
        let send = send.clone();
        let ask = ask.clone();
        let body = move || {
            let answer = ask(&*path);
            // The receiver is gone if the answer is late.
            let _ = send.send((path, answer));
        };
        let thread = std::thread::Builder::new().name("ostrakon-fence".to_owned());
        if thread.spawn(body).is_err() {
            unasked.push(Arc::clone(free));
        }
    }

    let deadline = Instant::now() + limit;
    std::iter::from_fn(move || {
        let left = deadline.saturating_duration_since(Instant::now());
        answers.recv_timeout(left).ok()
    })
    .chain(
        unasked
            .into_iter()
            .map(move |path| (Arc::clone(&path), ask(&*path))),
    )
}

/// What the unit `name` has lost, according to one path's response. A path that fails proves no loss.
fn describe_loss(
    name: &str,
    path: &dyn UnitPath,
    response: Result<Option<Held>, CommandError>,
) -> Option<String> {
    match response {
        Err(CommandError::Conflict) => Some(format!(
            "the path {} has no registration: this host was fenced, or the path is new",
            path.name()
        )),
        Ok(None) => Some(format!("{name} has lost its reservation")),
        Ok(Some(_)) if path.has_unflushed_cache() => Some(format!(
            "the kernel does not flush the write cache of {}",
            path.name()
        )),
        Ok(Some(_)) | Err(_) => None,
    }
}

/// Checks the capabilities, and returns whether reservations can outlast a loss of power.
fn persists(path: &dyn UnitPath) -> Result<bool, String> {
    match path.capabilities() {
        Ok(able) if able.registrants_only == Some(false) => {
            Err("it does not support Write Exclusive, Registrants Only reservations".to_owned())
        }
        Ok(able) => Ok(able.persists),
        // Older devices support reservations, but not this command.
        Err(CommandError::Unsupported) => Ok(false),
        Err(error) => Err(with_context("querying its capabilities", &error)),
    }
}

fn why_volatile(persists: bool, path: &dyn UnitPath) -> Option<&'static str> {
    if persists {
        path.is_lio().then_some("it is a Linux LIO target")
    } else {
        Some("it does not support APTPL")
    }
}

pub(super) fn not_reservable(name: &str, why: &str) -> Problem {
    Problem::new(
        format!("{name} cannot be reserved: {why}"),
        "Check the paths to the disk. If they work, choose another fence",
    )
}

fn keys(path: &dyn UnitPath) -> Result<Vec<Key>, String> {
    let keys = path
        .keys()
        .map_err(|error| with_context("reading the keys", &error))?;
    Ok(keys.into_iter().map(Key).collect())
}

fn held(path: &dyn UnitPath) -> Result<Option<Held>, String> {
    path.held()
        .map_err(|error| with_context("reading the reservation", &error))
}

fn with_context(step: &str, refusal: &CommandError) -> String {
    format!("{step}: {refusal}")
}

/// Whether the reservation has the type that ostrakon uses. Any host may be its holder.
const fn has_our_type(held: &Held) -> bool {
    held.scope_and_type == WRITE_EXCLUSIVE_REGISTRANTS_ONLY
}
