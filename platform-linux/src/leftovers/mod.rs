//! Clean-stop verification: proves that a former leader has no *leftovers* on this host, such as mounts,
//! IP addresses, dirty pages or in-flight writes. Only then may a successor start without fencing the
//! host.
//!
//! [`prove`] takes what the leader has touched (a [`Footprint`]), and returns the first `Leftover`.
//! `proof` has the table of checks. `notes` saves the footprint to files, in case the node is killed. The
//! checks use these modules, mostly through `probes`:
//!
//! - `claims`: devices that the kernel holds exclusively.
//! - `writers`: processes that have a disk open for writing.
//! - `addresses`: IP addresses that were added.
//! - `hook`: runs hooks, and records that --on-deposed is due.
//! - [`Added`]: mounts and addresses that an --on-elected command has added.
//! - `caches`: the kernel's caches of disks and network filesystems.
//! - `names`: the devices behind a disk's udev link, which may vanish.
//! - `in_flight`: requests that a disk has not completed yet.
//! - `disk_errors`: failed writes that a disk may still apply.
//! - `disk_sockets`: failed writes that a socket may still deliver.

mod added;
mod addresses;
mod caches;
pub(crate) mod claims;
mod device_note;
mod disk_errors;
mod disk_sockets;
mod footprint;
pub(crate) mod hook;
mod in_flight;
mod leftover;
mod names;
pub(crate) mod notes;
mod probes;
mod proof;
#[cfg(test)]
mod tests;
mod writers;

pub(crate) use added::Added;
pub(crate) use addresses::{Addresses, AddressesBefore, exempt_own_address};
pub(crate) use caches::write_out_shares;
pub(crate) use caches::{Disks, NoStart};
pub(crate) use disk_errors::DiskErrors;
pub(crate) use footprint::{Footprint, MountTracking, OpenDevice, Units};
pub(crate) use hook::{DueHook, HookOwner};
pub(crate) use in_flight::stop_obstacle;
pub(crate) use leftover::Leftover;
pub(crate) use names::restore_link;
pub(crate) use proof::{Occasion, prove, user_of_units};

/// The reason why an OCF resource may still run.
pub(crate) const AGENT_NOT_STOPPED: &str = "the resource agent has not confirmed its stop";
