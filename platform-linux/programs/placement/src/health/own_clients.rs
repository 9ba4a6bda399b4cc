//! Finds out whether the former leader may be powering this host off, for a client that it has lost here. If this
//! voter fenced that leader meanwhile, both hosts would end up off.
//!
//! A standby's periodic read of the state could miss a recent quarantine. So core holds every power fence back until
//! a read that began after this voter's election has ruled that out.

use std::path::{Path, PathBuf};

use ostrakon_core::durable::{FenceStage, FencedClient};
use ostrakon_core::{Duration, Event, Instant, LogEntry, VolumeId};
use ostrakon_fence::{FenceConfig, is_address_of_this_host};
use ostrakon_host::application::report_as_voter;
use ostrakon_host::{HostEvent, Orders};
use ostrakon_linux_shim::disk::Access;
use ostrakon_offline::Volume;
use ostrakon_offline::state::read_state;

use crate::background::Background;

/// A state that takes longer to read counts as unreadable, which delays no fence.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
enum Stage {
    Standby,
    Elected,
    Reading { until: Instant },
    Checked { has_lost_client: bool },
}

#[derive(Debug)]
pub(super) struct OwnClients {
    device: PathBuf,
    volume: VolumeId,
    own: LogEntry,
    stage: Stage,
    read: Background<bool>,
}

impl OwnClients {
    pub(super) fn new(config: &FenceConfig, orders: &Orders) -> Self {
        Self {
            device: config.device.clone(),
            volume: config.volume,
            own: config.own,
            stage: Stage::Standby,
            read: Background::new(orders.clone()),
        }
    }

    pub(super) const fn handle_event(&mut self, event: &HostEvent) {
        match event {
            HostEvent::Mount(Event::Elected(_)) => self.stage = Stage::Elected,
            HostEvent::Mount(Event::Started | Event::GaveUp { .. } | Event::Connected { .. }) => {
                self.stage = Stage::Standby;
            }
            _ => {}
        }
    }

    /// Starts the reports of this host's ended clients, unless they already run.
    pub(super) fn keep_reporting(&self) {
        report_as_voter(&self.device, self.volume);
    }

    /// Returns whether the former leader may be fencing this host.
    pub(super) fn poll(&mut self, now: Instant) -> bool {
        const UNREADABLE: Stage = Stage::Checked {
            has_lost_client: false,
        };

        self.stage = match (self.stage, self.read.take()) {
            // The read of an earlier candidacy still hangs.
            (Stage::Elected, _) if self.read.is_busy() => UNREADABLE,
            (Stage::Elected, _) => {
                let device = self.device.clone();
                let own = self.own;
                self.read
                    .begin(move || has_lost_client(&device, &own).unwrap_or(false));
                Stage::Reading {
                    until: now + READ_TIMEOUT,
                }
            }
            (Stage::Reading { .. }, Some(has_lost_client)) => Stage::Checked { has_lost_client },
            (Stage::Reading { until }, None) if now >= until => UNREADABLE,
            (stage, _) => stage,
        };
        !matches!(
            self.stage,
            Stage::Checked {
                has_lost_client: false
            }
        )
    }
}

/// Whether the state lists a quarantined client of this host, which a leader on another host could fence.
fn has_lost_client(device: &Path, own: &LogEntry) -> Option<bool> {
    let volume = Volume::open(device, Access::Read).ok()?;
    if volume.state().server_addr?.ip() == own.addr.ip() {
        return Some(false);
    }

    let state = read_state(&volume).ok()??;
    let is_lost_here = |client: FencedClient| {
        client.stage == FenceStage::Quarantined
            && (client.shares_host_with(own) || is_address_of_this_host(client.address))
    };
    Some(state.fenced_clients().any(is_lost_here))
}
