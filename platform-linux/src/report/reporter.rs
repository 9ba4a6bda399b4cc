//! Gives each event to all who listen.

use std::net::SocketAddr;

use ostrakon_core::format::ids::{Rid, VolumeId};

use super::{Metrics, Narrator, Notify, Printer};
use crate::clock;
use crate::complain::complain;
use crate::host::{HostEvent, Order, Orders};

/// Reports the events of one process, through all its mounts.
pub(crate) struct Reporter {
    printer: Printer,
    json: bool,
    metrics: Option<Metrics>,
    orders: Orders,
    notify: Notify,
    narrator: Option<Narrator>,
}

impl Reporter {
    /// The orders show whether the process ends when its mount does.
    pub(crate) fn new(printer: Printer, json: bool, metrics: Option<Metrics>, orders: Orders) -> Self {
        Self {
            printer,
            json,
            metrics,
            orders,
            notify: Notify::from_environment(),
            narrator: None,
        }
    }

    /// The way to the service manager.
    pub(crate) const fn notify(&self) -> &Notify {
        &self.notify
    }

    /// Names the mount that the next events belong to.
    pub(crate) fn begin(&mut self, rid: Rid, volume: VolumeId, server_addr: Option<SocketAddr>) {
        self.narrator = Some(Narrator::new(rid, volume, server_addr));
        if let Some(metrics) = &mut self.metrics {
            metrics.begin(rid, volume);
        }
    }

    /// Reports an event. Never waits.
    pub(crate) fn tell(&mut self, event: &HostEvent) {
        let narrator = self
            .narrator
            .as_mut()
            .expect("events come from a mount that has begun");
        let description = narrator.describe(event);
        let is_ending = self.orders.standing() != Order::Stay;
        self.notify.event(description.event, &description.text, is_ending);
        if let Some(metrics) = &mut self.metrics {
            metrics.count(&description);
        }
        let at_ms = clock::unix_ms();
        let line = if self.json {
            narrator.json_line(&description, at_ms)
        } else {
            narrator.text_line(&description, at_ms)
        };
        let lost = self.printer.line(line);
        if lost > 0 {
            complain(format_args!("{lost} events were lost: nobody read them"));
        }
    }
}
