//! Walks sysfs to find the logical units below a block device, and the paths on which a node must register.
//!
//! A *logical unit* is a whole disk of the storage: a SCSI LUN or an NVMe namespace. A reservation
//! always covers a whole unit.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use ostrakon_sys::block_device::{BlockDevice, Sysfs};
use ostrakon_sys::devices::{self, Device};
use ostrakon_sys::inspect;
use ostrakon_sys::problem::Problem;

/// The commands that a unit understands.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Protocol {
    Scsi,
    Nvme,
}

/// A logical unit, as this host reaches it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Layout {
    /// The disk, or its multipath device.
    pub(super) top: BlockDevice,
    /// The world-wide name, which is the same on all hosts.
    pub(super) id: String,
    pub(super) protocol: Protocol,
    pub(super) paths: Vec<BlockDevice>,
}

/// The units below these devices, in the order of the devices.
///
/// A unit with two device names may appear twice. Entries are not merged by WWN, because some targets
/// give different disks the same WWN. Preempting a host twice is harmless.
pub(super) fn below(devices: &[PathBuf]) -> Result<Vec<Layout>, Problem> {
    let mut units = Vec::new();
    for path in devices {
        let found = device_at(path).and_then(|device| descend(&device, &mut units));
        found.map_err(|why| why.after(format_args!("{}: ", path.display())))?;
    }
    Ok(units)
}

fn device_at(path: &Path) -> Result<BlockDevice, Problem> {
    inspect::metadata(path).map_err(|error| error.to_string())?;
    let number =
        devices::block_device(path).ok_or("expected a block device: files do not support reservations")?;
    Ok(BlockDevice::of(number))
}

fn descend(device: &BlockDevice, units: &mut Vec<Layout>) -> Result<(), Problem> {
    let device = device.whole_disk();
    let lower = device.below();
    // A multipath device is one unit, and the devices below it are its paths. A plain disk is its own only
    // path. Any other stacked device, such as a logical volume, may span several units.
    let paths = match (device.is_multipath(), lower.is_empty()) {
        (true, _) => lower,
        (false, true) => vec![device.clone()],
        (false, false) => return lower.iter().try_for_each(|lower| descend(lower, units)),
    };

    let unit = Layout::of(device, paths)?;
    if !units.contains(&unit) {
        units.push(unit);
    }
    Ok(())
}

impl Layout {
    fn of(top: BlockDevice, paths: Vec<BlockDevice>) -> Result<Self, Problem> {
        let disk = top.name();
        if let Some(above) = top.multipath_above() {
            return Err(format!(
                "{disk} is one path of the multipath device {}; expected that device itself",
                above.name()
            )
            .into());
        }

        let known = paths.iter().find_map(identify);
        let (protocol, id) = known.ok_or_else(|| {
            Problem::new(
                format!(
                    "{disk} is not backed by a disk that supports reservations; expected a SCSI or NVMe disk \
                     with a world-wide name"
                ),
                "Check its paths, or choose another fence",
            )
        })?;

        if let Some(layer) = top
            .with_all_above()
            .iter()
            .find(|layer| layer.has_host_local_state())
        {
            return Err(Problem::new(
                format!(
                    "{disk} holds {}, a RAID, cache or thin pool that writes even when this host does not \
                     lead; expected only partitions and plain volumes",
                    layer.name()
                ),
                "Use other disks, or a fence agent",
            ));
        }

        Ok(Self {
            top,
            id,
            protocol,
            paths,
        })
    }

    /// The devices of this unit on which nothing else is stacked. A filesystem anywhere on the unit
    /// prevents the exclusive open of one of them.
    pub(super) fn uppermost(&self) -> BTreeSet<Device> {
        self.top.uppermost()
    }

    /// Rejects a unit on which a fenced host could still erase blocks. The tgt target (vendor IET)
    /// ignores reservations for WRITE SAME and UNMAP, so the kernel must not send them.
    pub(super) fn check_erasing(&self) -> Result<(), Problem> {
        for path in self
            .paths
            .iter()
            .filter(|path| path.attribute_is("device/vendor", "IET"))
        {
            let allows = |limit| !path.attribute_is(&format!("queue/{limit}"), "0");
            let disk = path.name();
            let remedy = if allows("discard_max_hw_bytes") {
                "no thin_provisioning at the target".to_owned()
            } else if allows("write_zeroes_max_bytes") {
                format!("0 in /sys/block/{disk}/device/scsi_disk/*/max_write_same_blocks")
            } else {
                continue;
            };
            return Err(Problem::new(
                format!(
                    "{disk} is exported by tgt, which lets a fenced host erase blocks; expected {remedy}"
                ),
                "docs/reservations.md has a udev rule",
            ));
        }
        Ok(())
    }

    /// A loop device that uses this unit. It does not prevent an exclusive open.
    pub(super) fn loop_device(&self) -> Option<String> {
        Sysfs::default()
            .loops_on(&self.top)
            .first()
            .map(BlockDevice::name)
    }
}

fn identify(path: &BlockDevice) -> Option<(Protocol, String)> {
    // Each row has the protocol, a sysfs entry that reveals it, and the attribute with the world-wide name.
    let kinds = [
        (Protocol::Scsi, "device/scsi_disk", "device/wwid"),
        (Protocol::Nvme, "nsid", "wwid"),
    ];
    let (protocol, _, id) = kinds.into_iter().find(|(_, sign, _)| path.has(sign))?;
    Some((protocol, path.text(id).filter(|id| !id.is_empty())?))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// A fake sysfs.
    struct Sys(tempfile::TempDir);

    impl Sys {
        /// Two paths to one unit, a multipath device, and a single disk with two partitions.
        fn new() -> Self {
            let sys = Self(tempfile::tempdir().unwrap());
            for (disk, id) in [("sda", "naa.1"), ("sdb", "naa.1"), ("sdc", "naa.2")] {
                sys.write(&format!("{disk}/device/wwid"), id);
                sys.write(&format!("{disk}/device/scsi_disk/0"), "");
            }
            for number in [1, 2] {
                sys.write(&format!("sdc/sdc{number}/partition"), "1");
                sys.write(&format!("sdc/sdc{number}/dev"), &format!("8:{number}"));
            }
            sys.stack("dm-0", "mpath-1", &["sda", "sdb"]);
            sys
        }

        fn write(&self, file: &str, text: &str) {
            let path = self.0.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }

        fn stack(&self, upper: &str, uuid: &str, lower: &[&str]) {
            self.write(&format!("{upper}/dm/uuid"), uuid);
            self.write(&format!("{upper}/dev"), &upper.replace("dm-", "254:"));
            for &lower in lower {
                for (from, kind, to) in [(upper, "slaves", lower), (lower, "holders", upper)] {
                    let folder = self.0.path().join(from).join(kind);
                    let to = self.0.path().join(to);
                    fs::create_dir_all(&folder).unwrap();
                    std::os::unix::fs::symlink(&to, folder.join(inspect::name(&to))).unwrap();
                }
            }
        }

        fn units(&self, devices: &[&str]) -> Result<Vec<Layout>, String> {
            let mut units = Vec::new();
            for device in devices {
                descend(&BlockDevice::at(self.0.path().join(device)), &mut units)?;
            }
            Ok(units)
        }
    }

    #[test]
    fn finds_each_lun_once_with_all_paths() {
        let sys = Sys::new();
        sys.stack("dm-1", "LVM-a", &["dm-0", "sdc/sdc1"]);
        let units = sys.units(&["dm-1", "sdc/sdc2", "dm-0"]).unwrap();
        let found: Vec<_> = units.iter().map(|unit| (&*unit.id, unit.paths.len())).collect();
        assert_eq!(found, [("naa.1", 2), ("naa.2", 1)]);
        assert_eq!(units[1].uppermost(), [(254, 1), (8, 2)].into());
    }

    #[test]
    fn rejects_tgt_disk_that_allows_discard() {
        let sys = Sys::new();
        let check = || sys.units(&["dm-0"]).unwrap()[0].check_erasing();
        assert_eq!(check(), Ok(()));
        sys.write("sdb/device/vendor", "IET     \n");
        for (limit, words) in [
            ("discard_max_hw_bytes", "thin_provisioning"),
            ("write_zeroes_max_bytes", "max_write_same_blocks"),
        ] {
            sys.write(&format!("sdb/queue/{limit}"), "4096\n");
            assert!(check().unwrap_err().to_string().contains(words));
            sys.write(&format!("sdb/queue/{limit}"), "0\n");
        }
        assert_eq!(check(), Ok(()));
    }

    #[test]
    fn rejects_devices_that_reservations_cannot_protect() {
        let sys = Sys::new();
        sys.write("vda/dev", "253:0");
        sys.stack("dm-1", "LVM-a", &["dm-0", "vda"]);
        sys.stack("dm-2", "LVM-b", &["sdc/sdc2"]);
        sys.write("dm-2/dm/name", "vg-pool_tdata");
        for (device, words) in [
            ("sda", "one path of the multipath device dm-0"),
            ("dm-1", "vda is not backed by a disk that supports reservations"),
            ("sdc/sdc1", "sdc holds dm-2"),
        ] {
            let why = sys.units(&[device]).unwrap_err();
            assert!(why.contains(words), "{why}");
        }
    }
}
