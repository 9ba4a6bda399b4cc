//! Persistent reservations as a fence. The disks accept writes from registrants only.
//!
//! Each voter registers a key on each of its paths to the volume and to the data disks. Each disk
//! has a reservation of the type *write exclusive, registrants only*: registrants may write, and
//! everybody may read. To fence a victim, a host removes all keys but its own from every disk.
//!
//! The victim's key alone is not enough, because no host can tell whose another key is. It may be the
//! victim's: from an earlier address or machine id, from other software, or restored by the storage.
//! So a fence bars third voters too, and they mount again.
//!
//! A disk knows paths from hosts, and not processes. A new registration lets everything on its host
//! write again. These rules follow from that:
//!
//! - A mount registers once, before it takes part in an election. It never registers a path later,
//!   because it may have been barred a moment before. If a path has no registration, the mount
//!   leaves, and a new mount registers.
//! - A mount registers only when nothing is left of earlier mounts of its host ([`Covered`]).
//! - A mount does not register while an earlier registration of its host may still arrive.
//!   It knows only the registrations since the last boot.
//! - A mount removes the keys of earlier mounts of its host. So a path that was down at its start
//!   cannot write with one of those.
//! - A mount publishes its set of disks. It fences only victims that have the same set.
//!
//! The reservation must not end while a fenced host may still be frozen. So its holder and the last
//! voters that leave keep their keys. So does a mount that has tried to fence.
//!
//! This module does not run `sg_persist`, so a fence needs no other program and parses no text. It
//! does not use the kernel's `IOC_PR_*` calls: they cannot read keys, and through multipath they
//! fail if one path is down.

mod cache;
mod command;
mod covered;
#[cfg(test)]
pub(super) mod fake;
mod generic;
mod key;
mod layout;
mod nvme;
mod path;
pub(super) mod stall;
mod unanswered;
mod unit;
mod victims;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ostrakon_core::format::ids::HostId;
use ostrakon_core::format::{FenceParam, LogEntry};

pub use covered::Covered;
use key::Key;
use layout::Layout;
use path::UnitPath;
use unanswered::Unanswered;
use unit::Unit;
pub use victims::Victims;

use super::{Means, published};
use crate::runtime::RuntimeDir;
use crate::untrusted::printable;

/// How often a mount checks its registrations.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// How a victim was barred.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Barred {
    /// Nobody was barred. The victim has no registration, but has the machine id of this host. So it
    /// may write with the key of this mount.
    OwnHost,
    /// The victim had no registration.
    Unregistered,
    /// The victim's registrations are gone.
    Removed,
    /// The disks removed the victim's registrations and aborted its commands, so the fence does not
    /// wait for them. A program still waits W.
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
    limit: Duration,
    victims: Victims,
    has_conflict: AtomicBool,
    lost: OnceLock<String>,
}

impl Reservation {
    /// Registers a mount at all disks, and makes the reservations that are missing. Call this only
    /// when [`Covered::remains`] has found nothing.
    ///
    /// # Errors
    /// The reason why a disk was refused, and what to do.
    pub fn take(
        covered: Covered,
        means: &Means,
        victims: Victims,
        volatile: Volatile,
    ) -> Result<Self, String> {
        let limit = means.write_time_max;
        covered.check_stalls(limit)?;
        let paths = Vec::from_iter(covered.units.iter().map(|unit| paths_of(unit, limit)));
        Self::take_on(
            covered,
            paths,
            &means.own,
            &means.runtime,
            victims,
            volatile,
            limit,
        )
        .map_err(|why| format!("{why}. Reservations may be left: see docs/reservations.md#keys-by-hand"))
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
        let (key, mut units) = (Key::of(own), Vec::new());
        for (layout, paths) in covered.units.iter().zip(paths) {
            let name = layout.top.name();
            let taken = Unanswered::of(runtime, &layout.id)
                .and_then(|note| Unit::take(name, paths, key, note, volatile, limit));
            units.push(taken.inspect_err(|_| units.iter().for_each(Unit::leave))?);
        }
        units.iter().for_each(|unit| victims.bar_again(unit));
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
                "the voter at {} has other disks or another fence: it has published \"{}\", expected \"{}\". Give all \
                 voters the same --fence and the same disks",
                other.addr,
                printable(published(&other.fence_param)),
                printable(published(&self.param()))
            )
        })
    }

    /// Bars a victim, and then all other hosts. After a failure, they may be barred from some disks.
    pub(super) fn bar(&self, victim: &LogEntry) -> Result<Barred, String> {
        self.mismatch(victim).map_or(Ok(()), Err)?;
        let key = Key::of(victim);
        if key == self.key {
            return Err("the victim has the key of this mount: start this mount again".to_owned());
        }
        // The victim comes first, so that a host that cannot reach a disk leaves third voters alone.
        let all = self.on_each_unit(|unit| unit.bar(key))?;
        self.victims.add(victim);
        if victim.host == self.host && all.iter().all(|&each| each == Barred::Unregistered) {
            return Ok(Barred::OwnHost);
        }
        // A write under way with one of these keys may land within W, which assumption A4 allows.
        self.on_each_unit(Unit::bar_all_others)?;
        let same = all.first().filter(|&first| all.iter().all(|each| each == first));
        Ok(same.copied().unwrap_or(Barred::Removed))
    }

    fn on_each_unit<T>(&self, act: impl Fn(&Unit) -> Result<T, String>) -> Result<Vec<T>, String> {
        let named = |unit: &Unit| act(unit).map_err(|why| format!("{}: {why}", unit.name));
        self.units.iter().map(named).collect()
    }

    /// Removes the registrations of a mount that leaves while others stay.
    pub fn leave(&self) {
        self.units.iter().for_each(Unit::leave);
    }

    /// Checks the registrations in a thread, for as long as they are used. Calls `wake` when
    /// [`lost`](Self::lost) has an answer, or a fence was forgotten.
    ///
    /// # Errors
    /// If the system grants no thread.
    pub fn watch(self: &Arc<Self>, wake: Arc<dyn Fn() + Send + Sync>) -> std::io::Result<()> {
        let watched = Arc::downgrade(self);
        let body = move || {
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
        };
        let thread = std::thread::Builder::new().name("ostrakon-fence".to_owned());
        thread.spawn(body).map(drop)
    }

    /// Why this mount must make room for a new one, which registers again.
    pub fn lost(&self) -> Option<&str> {
        self.lost.get().map(String::as_str)
    }

    /// Describes the next fence that a disk has forgotten.
    pub(super) fn next_forgotten(&self) -> Option<String> {
        self.victims.next_report()
    }

    /// Tells that the volume has refused a write. A disk may do so although it shows the keys.
    pub(super) fn note_conflict(&self) {
        self.has_conflict.store(true, Ordering::Relaxed);
    }

    /// Repeats the fences that a disk has forgotten. Returns why this mount must register again.
    fn check(&self) -> Option<String> {
        let change = self.follow_layout();
        self.units.iter().for_each(|unit| self.victims.bar_again(unit));
        change
            .or_else(|| self.loss())
            .or_else(|| self.covered.check_stalls(self.limit).err())
    }

    fn loss(&self) -> Option<String> {
        let refused = || "the volume has refused a write of this host".to_owned();
        let found = self.units.iter().find_map(Unit::loss);
        found.or_else(|| self.has_conflict.load(Ordering::Relaxed).then(refused))
    }

    /// Takes note of paths that have come or gone. Describes a change of the units themselves.
    fn follow_layout(&self) -> Option<String> {
        // A name may vanish with its last path.
        let now = layout::below(&self.covered.devices).ok()?;
        let tops = |units: &[Layout]| Vec::from_iter(units.iter().map(|unit| unit.top.clone()));
        if tops(&now) != tops(&self.covered.units) {
            return Some("the volume or the data is on other disks now".to_owned());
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
