//! Preflight checks of this host's settings. A setting that can lose data is a [hazard](super::Hazard), and
//! prevents startup. The others are warnings: they threaten only availability, or the host cannot confirm them.
//!
//! - `paths`, `storage`, `content`: storage paths, write caches and schedulers, and the data disks' contents.
//! - `multipath`, `lvm`: questions to those programs. No check parses another program's configuration.
//! - `image`: the owner and the share of an image file.
//! - `boot_order`: mounts and iSCSI logins that are not retried.
//! - `machine`: identity, watchdog, suspend and virtualization.
//! - `environment`: the privileges and tools that affect the service.
//! - `shares`: network filesystems.

mod boot_order;
mod content;
mod environment;
mod image;
mod lvm;
mod machine;
mod multipath;
mod paths;
mod shares;
mod storage;

pub(super) use content::{Contents, mountable};
pub(super) use environment::{address_conflicts, tools};
pub use image::require_private_owner;
pub(super) use paths::{below, bottom_disks, has_iscsi, stop_obstacle};
pub(super) use shares::read_only as read_only_shares;
pub(super) use storage::{scheduler, write_caches};

use super::{Findings, Options, Setup};

/// The checks that only read settings, and so are cheap enough for startup.
pub(super) fn from_settings(options: &Options, findings: &mut Findings) {
    if options.is_voter() {
        paths::names(options, findings);
        paths::connections(options, findings);
        machine::network(options, findings);
        machine::identity(options, findings);
        environment::reach_of_fence(options, findings);
    }
}

/// The checks that can find a [risk](super::Level::Risk). They only read settings, so a voter repeats them.
pub(super) fn risks(options: &Options, findings: &mut Findings) {
    paths::names(options, findings);
    paths::connections(options, findings);
    image::examine(options, findings);
    environment::tools(options, findings);
    environment::commands(options, findings);
    machine::identity(options, findings);
    environment::reach_of_fence(options, findings);
    shares::examine(options, findings);
}

/// The checks that need a system tool to find a risk.
pub(super) fn tool_risks(options: &Options, findings: &mut Findings) {
    if options.replica.is_none() {
        paths::logins(options, findings);
    }
    multipath::foreign_keys(options, findings);
    machine::sleep(options, findings);
    machine::virtualization(options, findings);
    machine::watchdog(options, findings);
}

/// The checks that can find a hazard in the paths to the storage.
pub(super) fn storage_paths(options: &Options, findings: &mut Findings) {
    paths::names(options, findings);
    paths::connections(options, findings);
    multipath::foreign_keys(options, findings);
    paths::logins(options, findings);
}

/// The checks that can find a hazard in the host or the service, for startup. Each mount checks the storage paths and caches.
pub(super) fn hazards(options: &Options, findings: &mut Findings) {
    image::examine(options, findings);
    machine::identity(options, findings);
    machine::virtualization(options, findings);
    machine::sleep(options, findings);
    machine::watchdog(options, findings);
    environment::reach_of_fence(options, findings);
    shares::examine(options, findings);
}

/// The checks of which startup reports only the hazards: they read disks, run other programs, or would be noise at every
/// startup.
pub(super) fn from_probes(setup: &Setup, findings: &mut Findings) {
    let options = &setup.options;
    if options.is_voter() {
        paths::logins(options, findings);
        multipath::foreign_keys(options, findings);
        Contents::read(options, findings).examine(options, findings);
        image::examine(options, findings);
        machine::virtualization(options, findings);
        machine::sleep(options, findings);
        machine::watchdog(options, findings);
        machine::name_service(setup, findings);
        machine::passwords(options, findings);
        environment::privileges(setup, findings);
        environment::tools(options, findings);
        environment::commands(options, findings);
        environment::health(options, findings);
        shares::examine(options, findings);
    }
    boot_order::share(options, findings);
    environment::metrics(options, findings);
}
