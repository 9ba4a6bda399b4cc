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
pub mod claims;
mod device_note;
mod disk_errors;
mod disk_sockets;
mod footprint;
pub mod hook;
mod in_flight;
mod leftover;
mod names;
pub mod notes;
mod probes;
mod proof;
#[cfg(test)]
mod tests;
mod writers;

pub use added::Added;
pub use addresses::exempt_own_address;
pub use addresses::{Addresses, AddressesBefore};
pub use caches::write_out_shares;
pub use caches::{Disks, NoStart};
pub use disk_errors::DiskErrors;
pub use footprint::Units;
pub use footprint::{Footprint, MountTracking, OpenDevice};
pub use hook::{DueHook, HookOwner};
pub use in_flight::stop_obstacle;
pub use leftover::Leftover;
pub use names::restore_link;
pub use proof::user_of_units;
pub use proof::{Occasion, prove};

/// The reason why an OCF resource may still run.
pub const AGENT_NOT_STOPPED: &str = "the resource agent has not confirmed its stop";
