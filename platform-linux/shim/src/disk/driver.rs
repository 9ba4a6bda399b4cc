//! Classifies Linux block drivers by whether they abort a write that has timed out.
//!
//! The timeouts that `stack.rs` reads from sysfs bound a write only if the driver enforces them.

use std::path::Path;

use crate::sys::inspect::{self, entries, name, text};

/// These drivers restart a command's timer indefinitely, or have no timer.
const UNBOUNDED: [&str; 4] = ["virtio_scsi", "storvsc_host", "storvsc", "rbd"];

/// These drivers abort a command when it times out. A loop device is treated like an image file. `mpt3sas`
/// does not count, because it waits a fixed 30 s for that abort.
const BOUNDED: [&str; 3] = ["nvme", "scsi_debug", "loop"];

/// These drivers time out, but can take longer than sysfs says. libata resets a link on its own schedule, and
/// libiscsi restarts a command's timer while the target makes progress.
const EXTENDING: [&str; 2] = ["ahci", "iscsi_tcp"];

/// So can the adapters of these sysfs classes. Each Fibre Channel driver has its own time for an abort.
const EXTENDING_CLASSES: [&str; 2] = ["iscsi_host", "fc_host"];

/// How a disk's driver handles a write that never completes. The string is the driver's name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Driver {
    TimesOut,
    Extends(String),
    NeverTimesOut(String),
    Unknown(String),
}

impl Driver {
    /// Classifies the disk with this canonical sysfs directory.
    pub(super) fn of(sysfs_dir: &Path) -> Self {
        let has = |above: &Path, class| inspect::exists(&above.join(class));
        let driver = match sysfs_dir.ancestors().find(|above| has(above, "scsi_host")) {
            Some(adapter) => {
                let named =
                    entries(&adapter.join("scsi_host")).find_map(|host| text(&host.join("proc_name")));
                let driver = named.unwrap_or_else(|| name(adapter));
                // storvsc also offers virtual Fibre Channel.
                if !UNBOUNDED.contains(&&*driver) && EXTENDING_CLASSES.iter().any(|class| has(adapter, class))
                {
                    return Self::Extends(driver);
                }
                driver
            }
            // Without a host adapter, nothing overrides the SCSI layer's timeout.
            None if has(sysfs_dir, "device/scsi_disk") => return Self::TimesOut,
            None => match name(sysfs_dir) {
                disk if disk.starts_with("vd") => "virtio_blk".to_owned(),
                disk if disk.starts_with("xvd") => "xen_blkfront".to_owned(),
                disk => disk
                    .chars()
                    .take_while(|letter| !letter.is_ascii_digit())
                    .collect(),
            },
        };

        if UNBOUNDED.contains(&&*driver) {
            Self::NeverTimesOut(driver)
        } else if BOUNDED.contains(&&*driver) {
            Self::TimesOut
        } else if EXTENDING.contains(&&*driver) {
            Self::Extends(driver)
        } else {
            Self::Unknown(driver)
        }
    }
}
