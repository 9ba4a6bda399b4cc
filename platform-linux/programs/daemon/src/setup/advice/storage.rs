//! Preflight checks of volatile write caches and the I/O scheduler.
//! They are part of the device checks that a voter runs before each mount.

use std::collections::BTreeSet;

use ostrakon_host::Notice;
use ostrakon_linux_shim::disk::Stack;
use ostrakon_offline::{StoreHead, Volume};

use super::machine::hypervisor;
use super::paths::below;
use crate::setup::{Findings, Hazard, Options, Topic};

/// Vendor name prefixes of virtual disks.
const VIRTUAL_VENDORS: [&str; 4] = ["QEMU", "VMware", "Msft", "VBOX"];

const AT_THE_HYPERVISOR: &str =
    "Turn the cache off in the hypervisor (under QEMU: `cache=directsync`): see docs/storage.md#shared-disks";

pub(in crate::setup) fn write_caches(options: &Options, stack: &Stack, findings: &mut Findings) {
    let data = (options.data_disks().into_iter())
        .filter_map(|node| options.root.disk(node))
        .flat_map(|disk| Stack::read(disk.sysfs_dir()).disks);
    let volatile: BTreeSet<_> = data
        .chain(stack.disks.iter().cloned())
        .filter(|disk| disk.volatile_cache)
        .map(|disk| disk.name)
        .collect();

    let mut about = findings.about(Topic::WriteCache);
    // Nothing here shows what lies below an image file. That is left to the operator.
    if volatile.is_empty() && !stack.disks.is_empty() && !is_on_file(stack) {
        about.good("no disk reports a volatile write cache");
    }
    for disk in volatile {
        // A loop device always reports one, whatever holds its file.
        about.hazard_if(
            !disk.starts_with("loop"),
            Hazard::VolatileCache,
            format!("{disk} has a volatile write cache, so a storage power failure can lose writes"),
            turn_cache_off(options, &disk),
        );
        about.log_as(Notice::VolatileCache(disk));
    }
}

fn is_on_file(stack: &Stack) -> bool {
    stack.disks.iter().any(|disk| disk.name.starts_with("loop"))
}

/// The remedy for this kind of disk. A guest cannot persist the setting on a virtual disk.
fn turn_cache_off(options: &Options, name: &str) -> String {
    let disk = options.root.disk_named(name);
    let text = |attribute| {
        disk.as_ref()
            .and_then(|disk| disk.text(attribute))
            .unwrap_or_default()
    };
    let is_virtual = VIRTUAL_VENDORS
        .iter()
        .any(|vendor| text("device/vendor").starts_with(vendor))
        || text("device/model").starts_with("QEMU")
        || ["vd", "xvd"].iter().any(|start| name.starts_with(start));

    // Linux reports a cache on every NVMe controller that has one, even if it is off.
    if name.starts_with("nvme") || text("device/vendor").starts_with("Google") {
        "No setting clears this report. If the storage keeps acknowledged writes through a power failure, accept \
         the hazard. Otherwise use another disk: see docs/storage.md#write-caches"
            .to_owned()
    } else if is_virtual {
        AT_THE_HYPERVISOR.to_owned()
    } else if name.starts_with("loop") {
        "Use the image file directly, or a shared disk".to_owned()
    } else if disk.as_ref().is_some_and(|disk| disk.iscsi_session().is_some()) {
        "Turn the cache off at the target (tgt: `write-cache off`; LIO: `emulate_write_cache=0`), and log in \
         again: see docs/storage.md#write-caches"
            .to_owned()
    } else if name.starts_with("sd") && hypervisor(&options.root).is_none() {
        format!("Turn the cache off at the storage, or run `sdparm --clear=WCE --save /dev/{name}`")
    } else {
        "Turn the cache off at the storage: see docs/storage.md#shared-disks".to_owned()
    }
}

/// Warns about an I/O scheduler, which may queue the store's writes behind one hung election request.
pub(in crate::setup) fn scheduler(options: &Options, volume: &Volume, findings: &mut Findings) {
    if StoreHead::read(volume).is_none() {
        return;
    }

    let mut about = findings.about(Topic::Scheduler);
    let mut disks = below(&options.root, [options.device.clone()]);
    disks.extend(options.root.disk(&options.device).map(|disk| disk.whole_disk()));
    for disk in disks {
        let name = disk.name();
        let all = disk.text("queue/scheduler").unwrap_or_default();
        match all.split(['[', ']']).nth(1) {
            None => {}
            Some("none") => about.good(format!("{name} has no I/O scheduler")),
            Some(other) => about.warn(
                format!("{name} uses the I/O scheduler {other}, so one hung request can stall the store"),
                format!(
                    "Run `echo none >/sys/block/{name}/queue/scheduler`, and make it persistent with a udev \
                     rule: see docs/storage.md#the-io-scheduler"
                ),
            ),
        }
    }
}
