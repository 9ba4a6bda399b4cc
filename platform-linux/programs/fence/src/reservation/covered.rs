//! The logical units that persistent reservations must cover, and the checks that a node runs before it
//! registers its key there.
//!
//! Registering lets the whole host write again, even if it was fenced (*barred*). So no filesystem, dirty
//! cache or in-flight write of an earlier run may be left. A *note* is a marker file in the runtime
//! directory.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ostrakon_core::VolumeId;
use ostrakon_sys::devices::{self, Device};
use ostrakon_sys::leftovers::{self, Disks, Footprint, Leftover, Occasion, OpenDevice, Units};
use ostrakon_sys::problem::Problem;
use ostrakon_sys::runtime::RuntimeDir;

use super::key;
use super::layout::{self, Layout};
use super::unit::{Unit, not_reservable};
use super::{paths_of, stall};

/// The kind of note that records which volume a unit belongs to.
const OWNER_NOTE: &str = "disk";

/// The logical units below the volume and the data disks.
#[derive(Debug)]
pub struct Covered {
    /// The volume, and then the data disks.
    pub(super) devices: Vec<PathBuf>,
    pub(super) units: Vec<Layout>,
}

impl Covered {
    /// Finds the units. Without named disks, only the volume is covered.
    ///
    /// # Errors
    /// Why a reservation cannot cover one of the devices, and what to do.
    pub fn find(volume: &Path, data: &Disks) -> Result<Self, Problem> {
        let mut devices = vec![volume.to_owned()];
        if let Disks::Named(named) = data {
            devices.extend_from_slice(named);
        }
        let units = layout::below(&devices)?;

        // ostrakon itself erases nothing on the volume.
        let data_units = layout::below(&devices[1..])?;
        data_units.iter().try_for_each(Layout::check_erasing)?;
        Ok(Self { devices, units })
    }

    /// Describes a unit that may forget a fence when the storage restarts. `limit` is the per-command
    /// timeout.
    ///
    /// # Errors
    /// If a unit does not answer, or has no suitable reservations.
    pub fn volatile_unit(&self, limit: Duration) -> Result<Option<String>, Problem> {
        for unit in &self.units {
            let name = unit.top.name();
            let found = Unit::why_volatile(&paths_of(unit, limit), limit);
            if let Some(why) = found.map_err(|why| not_reservable(&name, &why))? {
                return Ok(Some(format!(
                    "{name} may lose its reservations, and so undo a fence, when the storage restarts ({why})"
                )));
            }
        }
        Ok(None)
    }

    /// Checks that no write can wait at a target for longer than `limit`, as far as this host knows.
    ///
    /// # Errors
    /// Names the disk whose timeouts are too long, and the remedy.
    pub fn check_stalls(&self, limit: Duration) -> Result<(), Problem> {
        let paths = self.units.iter().flat_map(|unit| &unit.paths);
        for path in paths {
            stall::check(path, limit)?;
        }
        Ok(())
    }

    /// Binds the units to this volume until the next reboot. A path has only one registration, so a node
    /// of another volume would let a fenced service write again.
    ///
    /// # Errors
    /// If a unit belongs to another volume, or on an I/O error.
    pub fn assign(&self, runtime: &RuntimeDir, volume: VolumeId) -> Result<(), String> {
        for unit in &self.units {
            let note = runtime.disk_note(OWNER_NOTE, key::hash(&unit.id));
            let note = note.map_err(|error| error.to_string())?;
            // The note is a symbolic link whose target is the volume's ID. That creates it together with its
            // content in one atomic step, so the first volume wins.
            let owner = match std::os::unix::fs::symlink(volume.to_string(), &note) {
                Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
                _ => std::fs::read_link(&note),
            };
            let owner = owner.map_err(|error| format!("{}: {error}", note.display()))?;
            check_owner(unit, &note, &owner, volume)?;
        }
        Ok(())
    }

    /// A dry run of [`assign`](Self::assign).
    pub fn check_assignment(&self, runtime: &RuntimeDir, volume: VolumeId) -> Result<(), Problem> {
        self.units.iter().try_for_each(|unit| {
            let note = runtime.disk_note_path(OWNER_NOTE, key::hash(&unit.id));
            std::fs::read_link(&note).map_or(Ok(()), |owner| check_owner(unit, &note, &owner, volume))
        })
    }

    /// A local user of the units that would prevent a node from registering.
    pub fn user(&self) -> Option<Leftover> {
        self.with_footprint(false, Duration::ZERO, |footprint| {
            leftovers::user_of_units(&footprint)
        })
    }

    /// Fails with any leftover that could write to the units if this host registered now. Call this once
    /// all processes of earlier runs have exited.
    ///
    /// While this host is fenced, the disks reject the kernel's dirty pages, and the kernel drops them. A
    /// failed write may still reach a disk within `write_time_max`.
    ///
    /// `has_claim` means that this node has the volume open exclusively, so nothing else can.
    /// A device that an earlier program left open counts too.
    pub fn prove_free(
        &self,
        has_claim: bool,
        open_device: Option<OpenDevice>,
        write_time_max: Duration,
    ) -> Result<(), Leftover> {
        self.with_footprint(has_claim, write_time_max, |footprint| {
            leftovers::prove(
                &Footprint {
                    open_device,
                    ..footprint
                },
                Occasion::Registering,
            )
        })
    }

    fn with_footprint<T>(
        &self,
        has_claim: bool,
        write_time_max: Duration,
        examine: impl FnOnce(Footprint<'_>) -> T,
    ) -> T {
        let volume = &self.devices[0];
        let data = Disks::Named(self.devices[1..].to_vec());
        let footprint = Footprint {
            more_disks: vec![volume.clone()],
            units: Some(&Unclaimed {
                covered: self,
                has_claim,
            }),
            ..Footprint::on(volume, &data, write_time_max)
        };
        examine(footprint)
    }
}

fn check_owner(unit: &Layout, note: &Path, owner: &Path, volume: VolumeId) -> Result<(), Problem> {
    if owner == Path::new(&volume.to_string()) {
        return Ok(());
    }
    Err(Problem::new(
        format!(
            "volume {} has already used {} on this host, and volumes cannot share a disk",
            owner.display(),
            unit.top.name()
        ),
        format!(
            "Use another disk. If that volume is no longer in use, remove {}",
            note.display()
        ),
    ))
}

/// The units, without the volume if this node has it open exclusively.
struct Unclaimed<'a> {
    covered: &'a Covered,
    has_claim: bool,
}

impl Units for Unclaimed<'_> {
    fn uppermost(&self) -> BTreeSet<Device> {
        let claimed = if self.has_claim {
            devices::block_device(&self.covered.devices[0])
        } else {
            None
        };
        let all = self.covered.units.iter().flat_map(Layout::uppermost);
        all.filter(|&device| Some(device) != claimed).collect()
    }

    fn loop_device(&self) -> Option<String> {
        self.covered.units.iter().find_map(Layout::loop_device)
    }
}
