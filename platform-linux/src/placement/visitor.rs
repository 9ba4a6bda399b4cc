//! A command of the operator. It joins the cluster as a plain client, and leaves when it is done.

use ostrakon_core::mount::Mount;
use ostrakon_core::platform::time::{Duration, Instant, earliest};
use ostrakon_core::server::service::NoService;

use super::edition::AnnexMessage;
use super::exchange::Exchange;
use super::{Bulletin, Edition, Message, StandbyOrder};
use crate::host::{HeapMemory, HostEvent, Steer, Steering};

/// Pause between two questions for a new bulletin.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The next step of a command, after a bulletin.
#[derive(Debug)]
pub enum Progress<T> {
    /// Sends a message. The next bulletin is from after its arrival.
    Send(Message),
    /// Waits for another bulletin.
    Wait,
    /// Ends with this result.
    Done(T),
}

/// Shows each new bulletin to a function, until that is done.
pub struct Visitor<F, T> {
    decide: F,
    exchange: Exchange,
    /// When the visit ends without a result. Never, once the mount leaves.
    until: Instant,
    /// How long the visit may take after the first bulletin.
    patience: Option<Duration>,
    /// `None` if the time is over.
    pub result: Option<T>,
}

impl<F: FnMut(&Bulletin) -> Progress<T>, T> Visitor<F, T> {
    /// The first bulletin must come before `until`, and the result within `patience` after it.
    pub const fn new(decide: F, until: Instant, patience: Duration) -> Self {
        Self::with(decide, until, patience)
    }
}

impl<F: FnMut(&Bulletin) -> Progress<T>, T> Steer<NoService> for Visitor<F, T> {
    fn hear(&mut self, event: &HostEvent) -> bool {
        self.exchange.hear(event)
    }

    fn turn(&mut self, now: Instant, mount: &mut Mount<HeapMemory, NoService>, _acts: bool) -> Steering {
        self.visit(now, mount, |decide, edition| decide(&edition.bulletin))
    }
}

/// A visitor that also sees the annex.
pub(crate) struct Visit<F, T>(pub(crate) Visitor<F, T>);

impl<F: FnMut(&Edition) -> Progress<T>, T> Visit<F, T> {
    /// Like [`Visitor::new`]. The first edition is from after the arrival of the order.
    pub(crate) fn new(order: Option<StandbyOrder>, decide: F, until: Instant, patience: Duration) -> Self {
        let mut visitor = Visitor::with(decide, until, patience);
        if let Some(order) = order {
            visitor.exchange.post(&AnnexMessage::Standby(order));
        }
        Self(visitor)
    }
}

impl<F: FnMut(&Edition) -> Progress<T>, T> Steer<NoService> for Visit<F, T> {
    fn hear(&mut self, event: &HostEvent) -> bool {
        self.0.exchange.hear(event)
    }

    fn turn(&mut self, now: Instant, mount: &mut Mount<HeapMemory, NoService>, _acts: bool) -> Steering {
        self.0.visit(now, mount, |decide, edition| decide(edition))
    }
}

impl<F, T> Visitor<F, T> {
    const fn with(decide: F, until: Instant, patience: Duration) -> Self {
        Self {
            decide,
            exchange: Exchange::new(POLL_INTERVAL),
            until,
            patience: Some(patience),
            result: None,
        }
    }

    fn visit(
        &mut self,
        now: Instant,
        mount: &mut Mount<HeapMemory, NoService>,
        show: impl FnOnce(&mut F, &Edition) -> Progress<T>,
    ) -> Steering {
        if self.until == Instant::NEVER {
            return Steering::default();
        }
        // A new server first has to hear from its own host.
        let edition = self.exchange.receive(now, mount);
        if let Some(edition) = edition.filter(|edition| edition.bulletin.leading().is_some()) {
            self.until = self.patience.take().map_or(self.until, |patience| now + patience);
            match show(&mut self.decide, &edition) {
                Progress::Send(message) => self.exchange.post(&message),
                Progress::Wait => {}
                Progress::Done(result) => (self.result, self.until) = (Some(result), now),
            }
        }
        if now >= self.until {
            self.until = Instant::NEVER;
            mount.unmount(now);
            return Steering {
                next_turn: Some(now),
                ..Steering::default()
            };
        }
        Steering {
            next_turn: earliest(&[self.exchange.send(now, mount), Some(self.until)]),
            ..Steering::default()
        }
    }
}
