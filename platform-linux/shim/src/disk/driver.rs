//! Which drivers of Linux give up a write when its time-out has passed.

use std::path::Path;

use crate::sys::inspect::{self, entries, name, text};

/// These drivers start the timer of a command again and again, or have none.
const ENDLESS: [&str; 4] = ["virtio_scsi", "storvsc_host", "storvsc", "rbd"];

/// These drivers abort a command at its time-out. A loop device is as good as its image file.
const BOUNDED: [&str; 7] = [
    "nvme",
    "mpt2sas",
    "mpt3sas",
    "ahci",
    "iscsi_tcp",
    "scsi_debug",
    "loop",
];

/// All adapters of these classes leave time-outs to the kernel's code for iSCSI or Fibre Channel.
const BOUNDED_CLASSES: [&str; 2] = ["iscsi_host", "fc_host"];

/// What the driver of a disk does with a write that gets no answer. The text is the driver's name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Driver {
    GivesUp,
    NeverGivesUp(String),
    Unknown(String),
}

impl Driver {
    /// The driver of the disk with this canonical folder in sysfs.
    pub(super) fn of(folder: &Path) -> Self {
        let has = |above: &Path, class| inspect::exists(&above.join(class));
        let driver = match folder.ancestors().find(|above| has(above, "scsi_host")) {
            Some(adapter) => {
                let named =
                    entries(&adapter.join("scsi_host")).find_map(|host| text(&host.join("proc_name")));
                let driver = named.unwrap_or_else(|| name(adapter));
                // storvsc also offers virtual Fibre Channel.
                if !ENDLESS.contains(&&*driver) && BOUNDED_CLASSES.iter().any(|class| has(adapter, class)) {
                    return Self::GivesUp;
                }
                driver
            }
            // Without an adapter, nothing overrides the time-out of SCSI.
            None if has(folder, "device/scsi_disk") => return Self::GivesUp,
            None => match name(folder) {
                disk if disk.starts_with("vd") => "virtio_blk".to_owned(),
                disk if disk.starts_with("xvd") => "xen_blkfront".to_owned(),
                disk => disk
                    .chars()
                    .take_while(|letter| !letter.is_ascii_digit())
                    .collect(),
            },
        };
        if ENDLESS.contains(&&*driver) {
            Self::NeverGivesUp(driver)
        } else if BOUNDED.contains(&&*driver) {
            Self::GivesUp
        } else {
            Self::Unknown(driver)
        }
    }
}
