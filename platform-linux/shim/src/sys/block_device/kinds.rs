//! Classifies a block device by its sysfs attributes: multipath, transport, encryption, and layers that
//! are unsafe to share between hosts.

use std::path::{Path, PathBuf};

use super::BlockDevice;
use crate::sys::inspect;

/// What LVM reserves in the name of a logical volume, for the parts of RAIDs, mirrors, thin pools, VDO pools and caches.
const LVM_PARTS: [&str; 6] = ["_rimage", "_mimage", "_tdata", "_vdata", "_corig", "_wcorig"];

/// DRBD's major number, as a prefix of the `dev` attribute.
const DRBD_MAJOR: &str = "147:";

/// cryptsetup starts the UUID of each of its mappings with `CRYPT-` and a type. These types do not encrypt.
const PLAINTEXT_TYPES: [&str; 3] = ["VERITY-", "INTEGRITY-", "SUBDEV-"];

/// The name of a logical volume's mapping, without its volume group.
struct LvmName {
    volume: String,
    layer: String,
}

impl LvmName {
    fn is_part(&self) -> bool {
        LVM_PARTS.iter().any(|part| self.volume.contains(part))
    }
}

/// How much of a device's data passes through dm-crypt on its way to the disks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Encryption {
    Absent,
    /// Only some disks are encrypted, as in a volume group that was extended with a plain one.
    Partial,
    Complete,
}

impl Encryption {
    /// That of storage which spans all these devices.
    pub fn of_all(devices: &[BlockDevice]) -> Self {
        let combine = |one, other| if one == other { one } else { Self::Partial };
        (devices.iter().map(BlockDevice::encryption))
            .reduce(combine)
            .unwrap_or(Self::Absent)
    }
}

impl BlockDevice {
    /// Finds the mappings of cryptsetup at any depth of the stack.
    pub fn encryption(&self) -> Encryption {
        let disk = self.whole_disk();
        let uuid = disk.text("dm/uuid").unwrap_or_default();
        if let Some(rest) = uuid.strip_prefix("CRYPT-")
            && !PLAINTEXT_TYPES.iter().any(|kind| rest.starts_with(kind))
        {
            return Encryption::Complete;
        }

        let mut below = disk.below();
        below.extend(disk.backing_device().map(Self::of));
        Encryption::of_all(&below)
    }

    /// Whether this is a multipath device of the device mapper.
    pub fn is_multipath(&self) -> bool {
        self.text("dm/uuid")
            .is_some_and(|uuid| uuid.starts_with("mpath-"))
    }

    /// The multipath device of which this disk, or the disk of this partition, is one path.
    pub fn multipath_above(&self) -> Option<Self> {
        self.whole_disk().holders().find(Self::is_multipath)
    }

    /// A RAM disk that this device is, or is built on. A loop device counts if its file `is_in_memory`.
    pub fn ram_disk(&self, is_in_memory: &impl Fn(&Path) -> bool) -> Option<Self> {
        let disk = self.whole_disk();
        let name = disk.name();
        let is_ram = ["ram", "zram"].contains(&name.trim_end_matches(|letter: char| letter.is_ascii_digit()));
        let below = disk
            .backing_device()
            .map_or_else(|| disk.below(), |backing| vec![Self::of(backing)]);
        let file = disk.text("loop/backing_file").filter(|_| below.is_empty());

        if is_ram || file.is_some_and(|file| is_in_memory(file.as_ref())) {
            return Some(disk);
        }
        below.iter().find_map(|lower| lower.ram_disk(is_in_memory))
    }

    /// Whether this is a path of NVMe over Fabrics.
    pub fn is_on_fabric(&self) -> bool {
        self.text("device/transport")
            .is_some_and(|transport| transport != "pcie")
    }

    /// The sysfs directory of this disk's iSCSI session.
    pub fn iscsi_session(&self) -> Option<PathBuf> {
        self.transport_dir("iscsi_session")
    }

    /// The sysfs directory of this disk's Fibre Channel remote port.
    pub(crate) fn remote_port(&self) -> Option<PathBuf> {
        self.transport_dir("fc_remote_ports")
    }

    fn transport_dir(&self, class: &str) -> Option<PathBuf> {
        let mut candidates = self
            .0
            .ancestors()
            .map(|above| above.join(class).join(inspect::name(above)));
        candidates.find(|directory| inspect::exists(directory))
    }

    /// Whether each host keeps its own state for this layer, such as a cache, a block map or a list of
    /// healthy mirror legs. Hosts may then not see each other's writes.
    pub fn has_host_local_state(&self) -> bool {
        let has = |attribute, test: fn(&str) -> bool| self.text(attribute).is_some_and(|text| test(&text));
        has("md/level", |level| !["raid0", "linear"].contains(&level))
            || self.lvm_name().is_some_and(|name| name.is_part())
            || self.backing_device().is_some()
            || self.has("bcache/cache_mode")
            || self.is_drbd()
    }

    /// Whether this is DRBD, where each host has its own replica.
    fn is_drbd(&self) -> bool {
        self.name().starts_with("drbd")
            || self
                .text("dev")
                .is_some_and(|number| number.starts_with(DRBD_MAJOR))
    }

    /// Whether this layer may write while nobody uses it: any layer with host-local state, an LVM
    /// `pvmove`, or a snapshot, which may be merging.
    pub fn writes_in_background(&self) -> bool {
        let copies = |name: LvmName| name.volume.starts_with("pvmove") || name.layer == "cow";
        self.has_host_local_state() || self.lvm_name().is_some_and(copies)
    }

    /// `None` if this is no logical volume. Other mappings, such as a multipath alias, may have any name.
    fn lvm_name(&self) -> Option<LvmName> {
        let uuid = self.text("dm/uuid").unwrap_or_default();
        if !uuid.is_empty() && !uuid.starts_with("LVM-") {
            return None;
        }

        // LVM joins group, volume and layer with dashes, and doubles each dash within them.
        let name = self.text("dm/name")?.replace("--", "+");
        let mut parts = name.split('-').skip(1).map(str::to_owned);
        Some(LvmName {
            volume: parts.next()?,
            layer: parts.next().unwrap_or_default(),
        })
    }
}
