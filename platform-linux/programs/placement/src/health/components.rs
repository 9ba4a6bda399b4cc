//! Finds the components of this host that have failed, and writes them into the voter's entry.

use std::collections::BTreeMap;
use std::sync::Arc;

use ostrakon_core::server::stream::Backend;
use ostrakon_core::{DiskTrouble, Instant};
use ostrakon_host::{Fill, MirrorHealthChannel, Notice, Part};

use super::application::ApplicationWatch;
use super::cloned_disk::ClonedDisk;
use super::gateway::GatewayHealth;
use super::space::{HistoryDrops, SpaceMonitor};
use crate::network::{Network, NetworkState, lost_link};
use crate::roster::{Roster, Voter};
use crate::{CloneRecord, VoterMount};

const NO_STORE_MEMORY: &str = "cannot allocate memory for the store. Raise the memory and locked-memory \
    limits, or lower --store-cache. This node keeps retrying";
const STORE_UNREADABLE: &str = "the store cannot be opened, because one of its first blocks is unreadable. \
    Check the device. This leader keeps retrying";

const DISK_REMEDY: &str = "Repair the path to it: `dmesg` shows the kernel's errors";

/// The reason why each failed component has failed.
type Faults = BTreeMap<Part, String>;

#[derive(Debug)]
pub struct Components {
    pub network: Network,
    pub application: ApplicationWatch,
    pub cloned_disk: ClonedDisk,
    /// `None` on a volume with one disk.
    pub mirror: Option<Arc<MirrorHealthChannel>>,
    pub gateway: GatewayHealth,
    space: SpaceMonitor,
    history_drops: HistoryDrops,
}

/// The faults that the other monitors have found in this turn.
pub(super) struct KnownFaults<'a> {
    pub(super) network: &'a NetworkState,
    /// Why the last test write failed.
    pub(super) write: Option<&'a str>,
    pub(super) port: Option<&'a str>,
}

impl KnownFaults<'_> {
    fn by_part(&self, mount: &VoterMount) -> Faults {
        let mut faults = self.network.lost.clone();
        if let Some((_, nic)) = &self.network.floating {
            faults
                .entry(Part::Link)
                .or_insert(lost_link(nic, "a floating IP"));
        }

        if let Some(trouble) = mount.disk_trouble() {
            faults.insert(Part::Disk, describe_disk_trouble(trouble));
        } else if let Some(why) = self.write {
            faults.insert(Part::Disk, format!("{why}. {DISK_REMEDY}"));
        }
        if let Some(why) = self.port {
            faults.insert(Part::Port, why.to_owned());
        }
        faults
    }
}

impl Components {
    pub(super) fn new(network: Network, cloned_disk: ClonedDisk) -> Self {
        Self {
            network,
            application: ApplicationWatch::default(),
            cloned_disk,
            mirror: None,
            gateway: GatewayHealth::default(),
            space: SpaceMonitor::default(),
            history_drops: HistoryDrops::default(),
        }
    }

    /// Polls each source, and returns an event for each change in `own`.
    pub(super) fn poll(
        &mut self,
        now: Instant,
        mount: &mut VoterMount,
        own: &mut Voter,
        roster: Option<&Roster>,
        known: &KnownFaults<'_>,
    ) -> Vec<Notice> {
        let store = mount.service().store();
        let fill = store.room().map(|(used, most)| Fill::new(used, most));
        self.space.update(now, fill, store.refusals());
        let dropped = self.history_drops.report(now, store.young_revisions_dropped());
        own.write_failure = store.write_failure().map(|failure| failure.to_string());
        let store_fault = if store.is_unfit() {
            Some(NO_STORE_MEMORY)
        } else {
            store.is_retrying().then_some(STORE_UNREADABLE)
        };

        let application_fault = self.application.poll(now, mount, own, roster);
        let clone_record = self.cloned_disk.poll(now, mount);
        own.has_copied_disk = clone_record == Some(CloneRecord::Proven);

        let polled = [
            (Part::SharedDisk, clone_record.map(|record| record.to_string())),
            (Part::Room, self.space.warning()),
            (Part::Store, store_fault.map(str::to_owned).or(application_fault)),
            (Part::Gateway, self.poll_gateway(own)),
        ];
        let mirror = self
            .mirror
            .as_ref()
            .map(|mirror| mirror.health())
            .unwrap_or_default();

        let mut found = known.by_part(mount);
        found.extend(polled.into_iter().filter_map(|(part, why)| Some((part, why?))));
        found.extend(mirror.impaired);

        // Only a change is worth an event.
        let changed = Part::WATCHED
            .into_iter()
            .filter(|part| found.get(part) != own.impaired.get(part));
        let mut notices: Vec<_> = changed
            .map(|part| Notice::Impaired(part, found.get(&part).cloned()))
            .collect();
        own.impaired = found;

        notices.extend(dropped.map(Notice::HistoryDropped));
        if mirror.copies != own.copies {
            notices.extend(mirror.copies.clone().map(Box::new).map(Notice::Copies));
            own.copies = mirror.copies;
        }
        let previous_fill = std::mem::replace(&mut own.store, self.space.published);
        if previous_fill != own.store {
            notices.push(Notice::StoreFill(own.store));
        }
        notices
    }

    /// Returns why the gateway has failed.
    fn poll_gateway(&self, own: &mut Voter) -> Option<String> {
        let report = self.gateway.report();
        let access = report.as_ref().map(|report| &report.access);
        if own.access.as_ref() != access {
            own.access = access.cloned();
        }

        let process_fault = self.gateway.fault();
        let reported_fault = report.as_ref().and_then(|report| report.fault.as_deref());
        // A fault that the gateway reports itself, while its process is fine, concerns its certificate.
        own.has_invalid_certificate = reported_fault.is_some() && process_fault.is_none();
        process_fault.or(reported_fault).map(str::to_owned)
    }
}

fn describe_disk_trouble(trouble: DiskTrouble) -> String {
    let how = match trouble {
        DiskTrouble::Hangs => "does not respond",
        DiskTrouble::Slow => "is slow",
        _ => "fails",
    };
    format!("the shared disk {how} on this host. {DISK_REMEDY}")
}
