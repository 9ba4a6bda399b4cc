//! The kernel queries and waits that the clean-stop checks in `proof` need. They are behind a trait, so
//! that tests can fake them without root.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::disk_sockets::DiskSockets;
use super::{AddressesBefore, DiskErrors, Disks, claims};
use crate::devices::Device;

/// Each returned string describes a leftover; `None` means that the check passed.
pub(super) trait Probes {
    fn new_address(&self, before: &AddressesBefore) -> io::Result<Option<IpAddr>>;
    /// A device that is still held exclusively, for example by a filesystem.
    fn held(&self, devices: &BTreeSet<Device>) -> Option<String>;
    /// `held` and `writer` together, for the disks that the operator has named.
    fn busy(&self, disks: &Disks, volume: &Path) -> Option<String>;
    /// A process that has a disk open for writing, or a stacked device that writes by itself.
    fn writer(&self, disks: &Disks, volume: &Path) -> Option<String>;
    /// Flushes the disks and the network filesystems (*shares*) that are not `left_out`. The next two do one half each.
    fn write_out(&self, disks: &Disks, left_out: &BTreeSet<PathBuf>) -> Option<String>;
    fn write_out_disks(&self, disks: &Disks) -> Option<String>;
    fn write_out_shares(&self, left_out: &BTreeSet<PathBuf>) -> Option<String>;
    /// A failed iSCSI or NBD connection that still has data queued.
    fn unsent(&self) -> Option<String>;
    /// Waits until `write_time_max` has passed since the last disk error.
    fn wait_out(&self, errors: &DiskErrors, write_time_max: Duration) -> Option<String>;
    fn lost_connection(&self, disks: &Disks) -> Option<String>;
    fn has_failed(&self, disks: &Disks) -> bool;
    fn wait(&self, time: Duration);
}

pub(super) struct ThisHost;

impl Probes for ThisHost {
    fn new_address(&self, before: &AddressesBefore) -> io::Result<Option<IpAddr>> {
        before.added()
    }

    fn held(&self, devices: &BTreeSet<Device>) -> Option<String> {
        claims::held(devices)
    }

    fn busy(&self, disks: &Disks, volume: &Path) -> Option<String> {
        disks.busy(volume)
    }

    fn writer(&self, disks: &Disks, volume: &Path) -> Option<String> {
        disks.writer(volume)
    }

    fn write_out(&self, disks: &Disks, left_out: &BTreeSet<PathBuf>) -> Option<String> {
        disks.write_out(left_out)
    }

    fn write_out_disks(&self, disks: &Disks) -> Option<String> {
        disks.write_out_disks()
    }

    fn write_out_shares(&self, left_out: &BTreeSet<PathBuf>) -> Option<String> {
        super::write_out_shares(left_out)
    }

    fn unsent(&self) -> Option<String> {
        DiskSockets::of_this_host().unsent()
    }

    fn wait_out(&self, errors: &DiskErrors, write_time_max: Duration) -> Option<String> {
        errors.wait_out(write_time_max)
    }

    fn lost_connection(&self, disks: &Disks) -> Option<String> {
        disks.lost_connection()
    }

    fn has_failed(&self, disks: &Disks) -> bool {
        disks.has_failed()
    }

    fn wait(&self, time: Duration) {
        std::thread::sleep(time);
    }
}
