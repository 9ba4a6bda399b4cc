//! Fencing by SCSI or NVMe persistent reservations. A voter registers at startup, and the `Fencer` *bars*
//! a former leader (the *victim*) by preempting its key. A *unit* is a LUN or namespace, a *mount* is one
//! node incarnation with its own key, and W is the longest time that a write can stay in flight.
//!
//! Each voter registers its key on every path to the volume and the data disks. Each disk has a *write
//! exclusive, registrants only* reservation: registrants may write, and anyone may read.
//!
//! A fence removes all keys but the fencing host's from every disk. Removing only the victim's key is not
//! enough, since any other key might also be the victim's: from an earlier address or machine id, from
//! other software, or restored by the storage. So a fence also bars uninvolved voters, which then
//! remount.
//!
//! A registration belongs to a host's path, not to a process, so it lets everything on that host write
//! again. Hence these rules:
//!
//! - A mount registers once, before it joins an election. It never registers a path later, because it may
//!   just have been barred. If a path lacks a registration, the mount ends, and a new one registers.
//! - A mount registers only when earlier mounts of its host have no leftovers ([`Covered`]).
//! - A mount does not register while an earlier registration from its host may be in flight. Only
//!   registrations since the last boot are tracked.
//! - A mount removes the keys of its host's earlier mounts, so that a path that was down at startup
//!   cannot write with one of them.
//! - A mount publishes its set of disks, and fences only victims with the same set.
//!
//! The reservation must not be released while a fenced host may still be frozen. So the holder, the last
//! voters to leave, and any mount that has tried to fence keep their keys.
//!
//! This module does not run `sg_persist`, so a fence needs no other program and parses no text. It
//! does not use the kernel's `IOC_PR_*` calls: they cannot read keys, and through multipath they
//! fail if one path is down.

mod cache;
mod command;
mod covered;
#[cfg(test)]
pub(super) mod fake;
mod key;
mod layout;
mod nvme;
mod passthrough;
mod path;
mod pending_registration;
pub(super) mod stall;
mod unit;
mod victims;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use ostrakon_core::{FenceParam, HostId, LogEntry};
use ostrakon_linux_shim::untrusted::printable;
use ostrakon_sys::runtime::RuntimeDir;

pub use covered::Covered;
use key::Key;
use layout::Layout;
use path::UnitPath;
use pending_registration::PendingRegistration;
use unit::Unit;
pub use victims::Victims;

use super::{FenceConfig, published};

/// How often a mount checks its registrations.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// The outcome of preempting a victim's key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum PreemptOutcome {
    /// Not fenced: the victim has no registration but has this host's machine id, so it may be able to
    /// write under our key.
    OwnHost,
    /// The victim had no registration.
    Unregistered,
    /// The victim's registrations are gone, but its commands may still be in flight.
    Removed,
    /// The disks also aborted the victim's commands, so the fence need not wait for them. The service
    /// still starts only after W.
    Aborted,
}

/// Whether a mount uses disks that may forget a fence when the storage restarts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Volatile {
    /// `--fence scsi`.
    Refused,
    /// `--fence scsi:volatile`.
    Accepted,
}

/// The registrations of one mount.
#[derive(Debug)]
pub struct Reservation {
    covered: Covered,
    /// One for each unit of `covered`. Those of the volume come first.
    units: Vec<Unit>,
    host: HostId,
    key: Key,
    /// The timeout of each command, which is W.
    limit: Duration,
    victims: Victims,
    /// The volume has rejected a write with a reservation conflict.
    has_conflict: AtomicBool,
    /// Why this mount must register again.
    lost: OnceLock<String>,
}

impl Reservation {
    /// Registers at all disks, and creates any missing reservation. Call this only after
    /// [`Covered::prove_free`] has found no leftovers.
    ///
    /// # Errors
    /// The reason why a disk was refused, and what to do.
    pub fn take(
        covered: Covered,
        config: &FenceConfig,
        victims: Victims,
        volatile: Volatile,
    ) -> Result<Self, String> {
        let limit = config.write_time_max;
        covered.check_stalls(limit)?;
        let paths: Vec<_> = covered.units.iter().map(|unit| paths_of(unit, limit)).collect();
        Self::take_on(
            covered,
            paths,
            &config.own,
            &config.runtime,
            victims,
            volatile,
            limit,
        )
        .map_err(|why| format!("{why}. Reservations may remain: see docs/reservations.md#keys-by-hand"))
    }

    fn take_on(
        covered: Covered,
        paths: Vec<Vec<Arc<dyn UnitPath>>>,
        own: &LogEntry,
        runtime: &RuntimeDir,
        victims: Victims,
        volatile: Volatile,
        limit: Duration,
    ) -> Result<Self, String> {
        let key = Key::of(own);
        let mut units: Vec<Unit> = Vec::new();
        for (layout, paths) in covered.units.iter().zip(paths) {
            let name = layout.top.name();
            let taken = PendingRegistration::of(runtime, &layout.id)
                .and_then(|note| Unit::take(name, paths, key, note, volatile, limit));
            units.push(taken.inspect_err(|_| {
                for unit in &units {
                    unit.leave();
                }
            })?);
        }

        // Repeat the earlier fences that a disk has forgotten, for example in a restart of the storage.
        for unit in &units {
            victims.bar_again(unit);
        }

        Ok(Self {
            covered,
            units,
            host: own.host,
            key,
            limit,
            victims,
            has_conflict: AtomicBool::new(false),
            lost: OnceLock::new(),
        })
    }

    /// The fence parameter that this mount must publish.
    pub fn param(&self) -> FenceParam {
        key::param(self.covered.units.iter().map(|unit| &*unit.id))
    }

    /// Describes the difference, if this mount and another one cannot fence each other.
    pub fn mismatch(&self, other: &LogEntry) -> Option<String> {
        (other.fence_param != self.param()).then(|| {
            format!(
                "the voter at {} uses different disks or a different fence: it has published \"{}\", \
                 expected \"{}\". Give all voters the same --fence and the same disks",
                other.addr,
                printable(published(&other.fence_param)),
                printable(published(&self.param()))
            )
        })
    }

    /// Preempts the victim, and then all other hosts. On failure, they may be barred from only some disks.
    pub(super) fn bar(&self, victim: &LogEntry) -> Result<PreemptOutcome, String> {
        if let Some(why) = self.mismatch(victim) {
            return Err(why);
        }
        let key = Key::of(victim);
        if key == self.key {
            return Err(
                "the former leader has the same reservation key as this node: restart this node".to_owned(),
            );
        }

        // The victim first, so that a host that cannot reach a disk fails before it bars uninvolved voters.
        let all = self.on_each_unit(|unit| unit.bar(key))?;
        self.victims.add(victim);
        if victim.host == self.host && all.iter().all(|&each| each == PreemptOutcome::Unregistered) {
            return Ok(PreemptOutcome::OwnHost);
        }

        // An in-flight write under one of these keys may land within W. Assumption A4 in core's `safety`
        // module allows that: a confirmed fence only rules out new writes.
        self.on_each_unit(Unit::bar_all_others)?;
        // Unless all units agree, assume that commands of the victim may still be in flight.
        let same = all.first().filter(|&first| all.iter().all(|each| each == first));
        Ok(same.copied().unwrap_or(PreemptOutcome::Removed))
    }

    fn on_each_unit<T>(&self, act: impl Fn(&Unit) -> Result<T, String>) -> Result<Vec<T>, String> {
        let named = |unit: &Unit| act(unit).map_err(|why| format!("{}: {why}", unit.name));
        self.units.iter().map(named).collect()
    }

    /// Removes the registrations of a mount that leaves while others stay.
    pub fn leave(&self) {
        for unit in &self.units {
            unit.leave();
        }
    }

    /// Starts a thread that monitors the registrations until `self` is dropped. It calls `wake` when
    /// [`lost`](Self::lost) becomes `Some`, or a disk has forgotten a fence.
    ///
    /// # Errors
    /// If the thread cannot be spawned.
    pub fn watch(self: &Arc<Self>, wake: Arc<dyn Fn() + Send + Sync>) -> std::io::Result<()> {
        let watched = Arc::downgrade(self);
        let thread = std::thread::Builder::new().name("ostrakon-fence".to_owned());
        thread.spawn(move || Self::monitor(&watched, &*wake)).map(drop)
    }

    /// Checks periodically, until the reservation is dropped or a registration is lost.
    fn monitor(watched: &Weak<Self>, wake: &dyn Fn()) {
        loop {
            std::thread::sleep(CHECK_INTERVAL);
            let Some(this) = watched.upgrade() else { return };
            if let Some(why) = this.check() {
                this.lost.get_or_init(|| why);
                return wake();
            }
            if this.victims.has_report() {
                wake();
            }
        }
    }

    /// If the node must remount in order to register again, the reason.
    pub fn lost(&self) -> Option<&str> {
        self.lost.get().map(String::as_str)
    }

    /// Describes the next fence that a disk has forgotten.
    pub(super) fn next_forgotten(&self) -> Option<String> {
        self.victims.next_report()
    }

    /// Records a reservation conflict on a write. A disk may reject writes although it still lists our key.
    pub(super) fn note_conflict(&self) {
        self.has_conflict.store(true, Ordering::Relaxed);
    }

    /// Repeats the fences that a disk has forgotten. Returns why this mount must register again.
    fn check(&self) -> Option<String> {
        let change = self.refresh_paths();
        for unit in &self.units {
            self.victims.bar_again(unit);
        }
        change
            .or_else(|| self.detect_loss())
            .or_else(|| self.covered.check_stalls(self.limit).err().map(String::from))
    }

    fn detect_loss(&self) -> Option<String> {
        let refused = || "the volume rejected a write from this host".to_owned();
        let found = self.units.iter().find_map(Unit::detect_loss);
        found.or_else(|| self.has_conflict.load(Ordering::Relaxed).then(refused))
    }

    /// Updates each unit's list of paths. Returns a message if the set of units itself has changed.
    fn refresh_paths(&self) -> Option<String> {
        // A device node may vanish with its last path.
        let now = layout::below(&self.covered.devices).ok()?;
        let tops = |units: &[Layout]| units.iter().map(|unit| unit.top.clone()).collect::<Vec<_>>();
        if tops(&now) != tops(&self.covered.units) {
            return Some("the volume or the data has moved to other disks".to_owned());
        }

        for (unit, layout) in self.units.iter().zip(&now) {
            unit.set_paths(paths_of(layout, self.limit));
        }
        None
    }
}

fn paths_of(unit: &Layout, limit: Duration) -> Vec<Arc<dyn UnitPath>> {
    let path = |device| path::at(device, unit.protocol, limit);
    unit.paths.iter().map(path).collect()
}

#[cfg(test)]
mod search;
#[cfg(test)]
mod tests;
