//! The lifecycle events that `Mount` itself emits, kept as flags rather than in a queue. The client,
//! election and server each have their own queue.

use core::mem::{replace, take};

use crate::platform::event::{Event, Fault, Unmounted};
use crate::platform::leadership::ContractBreach;

/// Tracks which events are pending, and emits each once.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct MountEvents {
    started_emitted: bool,
    refusal_due: bool,
    breach: Option<ContractBreach>,
    unmounting_due: bool,
    quorum: Option<(u16, u16)>,
    quorum_due: bool,
    unmounted_emitted: bool,
}

impl MountEvents {
    /// The volume is for electors, so this node never starts.
    pub(super) const fn refuse_volume(&mut self) {
        self.refusal_due = true;
        self.started_emitted = true;
    }

    pub(super) const fn note_breach(&mut self, breach: ContractBreach) {
        self.breach = Some(breach);
    }

    pub(super) const fn begin_unmounting(&mut self) {
        self.unmounting_due = true;
    }

    /// Sets the votes seen and the votes needed, while an unmount waits for a quorum.
    pub(super) fn set_missing_quorum(&mut self, quorum: Option<(u16, u16)>) {
        self.quorum_due |= quorum.is_some() && quorum != self.quorum;
        self.quorum = quorum;
    }

    /// The next event. A node has `started` when it has read the superblock.
    pub(super) fn next(&mut self, started: bool) -> Option<Event> {
        if started && !replace(&mut self.started_emitted, true) {
            return Some(Event::Started);
        }
        if take(&mut self.refusal_due) {
            return Some(Event::Fault(Fault::VolumeForElectors));
        }
        if let Some(breach) = self.breach.take() {
            return Some(Event::Fault(breach.fault()));
        }
        if take(&mut self.unmounting_due) {
            return Some(Event::Unmounting);
        }
        let due = take(&mut self.quorum_due);
        let (votes, needed) = self.quorum?;
        due.then_some(Event::WaitingForQuorum { votes, needed })
    }

    /// The final event, unless it was already emitted.
    pub(super) fn last(&mut self, how: Unmounted) -> Option<Event> {
        (!replace(&mut self.unmounted_emitted, true)).then_some(Event::Unmounted(how))
    }
}
