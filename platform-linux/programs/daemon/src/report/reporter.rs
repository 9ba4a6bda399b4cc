//! Fans each event out to the log, the metrics file and systemd.
//! A node has one [`Reporter`], which runs on the event loop's thread and survives remounts.

use std::net::SocketAddr;

use ostrakon_core::{Duration, Event, Fault, Rid, VolumeId};
use ostrakon_host::{Copies, HostEvent, Notice, Order, Orders};
use ostrakon_linux_shim::clock;
use ostrakon_supervisor::{ProgramOptions, StopKind};

use super::repeats::RepeatLimiter;
use super::{Metrics, Narrator, Notify, Printer, priority};

/// Extra time for a stop, beyond its timeouts, in which the kernel flushes its caches.
const STOP_MARGIN: Duration = Duration::from_secs(20);

/// Reports the events of one process, through all its mounts.
pub(crate) struct Reporter {
    printer: Printer,
    json: bool,
    metrics: Option<Metrics>,
    orders: Orders,
    notify: Notify,
    /// The sum of the timeouts that a stop of this node can run into.
    stop_time: Option<Duration>,
    narrator: Option<Narrator>,
    /// The last replica state that was logged, to suppress near-identical lines.
    logged_replicas: Option<Copies>,
    repeats: RepeatLimiter,
}

impl Reporter {
    /// `orders` shows whether shutdown was requested, which distinguishes a final unmount from a remount.
    pub(crate) fn new(printer: Printer, json: bool, metrics: Option<Metrics>, orders: Orders) -> Self {
        Self {
            printer,
            json,
            metrics,
            orders,
            notify: Notify::from_environment(),
            stop_time: None,
            narrator: None,
            logged_replicas: None,
            repeats: RepeatLimiter::default(),
        }
    }

    /// Enables the metrics and the extended stop timeout for a host that runs a service.
    pub(crate) fn watch(&mut self, program: &ProgramOptions) {
        self.stop_time = Some(program.stop_time(StopKind::Planned));
        if let Some(metrics) = &mut self.metrics {
            metrics.watch(&program.service);
        }
    }

    /// Extends the stop timeout by a voter's own waits, which a unit file cannot know. A leader can run into
    /// each of them twice. Call it after [`watch`](Self::watch).
    pub(crate) fn allow_for_leaving(&mut self, io_timeout: Duration, unmount_timeout: Duration) {
        let waits = (io_timeout + unmount_timeout).times(2);
        self.stop_time = Some(self.stop_time.unwrap_or_default() + waits);
    }

    /// The connection to the service manager.
    pub(crate) const fn notify(&self) -> &Notify {
        &self.notify
    }

    /// Names the mount that the next events belong to.
    pub(crate) fn begin(&mut self, rid: Rid, volume: VolumeId, server_addr: Option<SocketAddr>) {
        match &mut self.narrator {
            Some(narrator) => narrator.restart(rid, volume, server_addr),
            None => self.narrator = Some(Narrator::new(rid, volume, server_addr)),
        }

        if let Some(metrics) = &mut self.metrics {
            metrics.begin(rid, volume);
            if server_addr.is_some() {
                metrics.watch_voter();
            }
        }
    }

    /// Reports an event, without waiting for the log or the metrics file.
    pub(crate) fn emit(&mut self, event: &HostEvent) {
        if let HostEvent::Notice(Notice::Outage(is_down)) = *event {
            // The log already has its cause.
            if let Some(metrics) = &mut self.metrics {
                metrics.set_outage(is_down);
            }
            return;
        }
        if let HostEvent::Notice(Notice::StoreDamage(is_damaged)) = *event {
            // The log and `status` name the block.
            if let Some(metrics) = &mut self.metrics {
                metrics.set_store_damage(is_damaged);
            }
            return;
        }
        if let HostEvent::Notice(Notice::StoreFill(fill)) = *event {
            // Store usage changes too often to log, so it only updates the metrics.
            if let Some(metrics) = &mut self.metrics {
                metrics.set_fill(fill);
            }
            return;
        }

        let narrator = self
            .narrator
            .as_mut()
            .expect("events come from a mount that has begun");
        let mut description = narrator.describe(event);

        let is_ending = self.orders.standing() != Order::Stay;
        self.notify.event(event, &description, is_ending);
        if let (HostEvent::Mount(Event::Unmounting), true, Some(time)) = (event, is_ending, self.stop_time) {
            // If the manager killed a leader during a slow stop, the next one would fence this host.
            self.notify
                .send(&format!("EXTEND_TIMEOUT_USEC={}", (time + STOP_MARGIN).0));
        }

        if let Some(metrics) = &mut self.metrics {
            metrics.count(event, description.event);
        }

        // The metrics get every update of the replicas, but the log only one that changes their rough state.
        if let HostEvent::Notice(Notice::Copies(copies)) = event {
            let coarse = Some(copies.coarse());
            if std::mem::replace(&mut self.logged_replicas, coarse.clone()) == coarse {
                return;
            }
        }

        // Limit only these repetitive events. A change of state is always logged, or the last line could
        // show an outdated one.
        let may_repeat = matches!(
            event,
            HostEvent::Mount(Event::Asking { .. } | Event::Fault(Fault::Disk { .. }))
        );
        if may_repeat && !self.json && !self.repeats.admit(clock::now(), &mut description.text) {
            return;
        }

        let at_ms = clock::unix_ms();
        let line = if self.json {
            narrator.json_line(&description, at_ms)
        } else {
            narrator.dated_line(&description, at_ms)
        };
        // The systemd journal reads a line's priority from a prefix.
        let prefix = self
            .printer
            .is_journal
            .then(|| priority::of(&description).prefix());
        self.printer.line(prefix.unwrap_or_default() + &line);
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        if let Some(metrics) = &mut self.metrics
            && self.orders.is_stop_requested()
        {
            metrics.mark_stopped();
        }
    }
}
