//! A *claim*: how a leader without its peer wins the right to run standalone, using only the witness (C4).
//!
//! It reads the peer's slot, durably writes the epoch to its own, and reads the peer's again. Of two
//! concurrent claims, at least one sees the other. So both may lose, but both cannot win.

use ostrakon_core::{DiskOutcome, Instant, IoId};

use crate::blocks::{SLOTS, other, slot_block};
use crate::io::{Device, Io};
use crate::rules::{Head, Reading, Slot, WitnessId};

/// How a claim has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ClaimOutcome {
    Won,
    /// The other seat has claimed too. It may have lost as well.
    Lost,
    /// The witness has failed, was replaced, or returned an invalid slot.
    Failed,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    ReadPeerSlot(Reading),
    WriteOwnSlot,
}

#[derive(Debug)]
pub(crate) struct Claim {
    header: Head,
    witness: WitnessId,
    pub(crate) since: Instant,
    step: Step,
    /// The I/O of that step.
    transfer: IoId,
    pub(crate) outcome: Option<ClaimOutcome>,
}

/// The peer's claim slot for this header's epoch.
pub(super) fn peer_slot(io: &Io, header: &Head) -> ostrakon_core::BlockNo {
    let slot = io.rules().slot(header.epoch, SLOTS);
    slot_block(&io.settings.state.geometry, other(io.settings.seat), slot)
}

impl Claim {
    pub(crate) fn begin(now: Instant, io: &mut Io, header: Head, witness: WitnessId) -> Self {
        Self {
            header,
            witness,
            since: now,
            step: Step::ReadPeerSlot(Reading::Before),
            transfer: io.read(Device::Witness, peer_slot(io, &header), 1),
            outcome: None,
        }
    }

    /// Fails an undecided claim. All three transfers must succeed on the same device.
    pub(crate) fn interrupt(&mut self) {
        self.outcome.get_or_insert(ClaimOutcome::Failed);
    }

    pub(crate) fn handle(&mut self, io: &mut Io, id: IoId, outcome: DiskOutcome<'_>) {
        if id != self.transfer || self.outcome.is_some() {
            return;
        }

        let settings = io.settings;
        let peer_block = peer_slot(io, &self.header);
        match (self.step, outcome) {
            // The second read starts only once the write is durable. If they overlapped, each host could
            // miss the other's claim, and both would win.
            (Step::WriteOwnSlot, DiskOutcome::Done) => {
                self.step = Step::ReadPeerSlot(Reading::After);
                self.transfer = io.read(Device::Witness, peer_block, 1);
            }
            (Step::ReadPeerSlot(reading), DiskOutcome::Read(bytes)) => {
                match settings.codec.read_slot(peer_block, bytes) {
                    Some(found) if found.witness != self.witness => self.interrupt(),
                    Some(found) if !settings.rules.passes(reading, &self.header, found) => {
                        self.outcome = Some(ClaimOutcome::Lost);
                    }
                    Some(_) if reading == Reading::After => self.outcome = Some(ClaimOutcome::Won),
                    Some(_) => self.write(io),
                    // A corrupt slot may have held the peer's claim, so it never counts as empty.
                    None => self.interrupt(),
                }
            }
            _ => self.interrupt(),
        }
    }

    fn write(&mut self, io: &mut Io) {
        let settings = io.settings;
        let epoch = self.header.epoch;
        let witness = self.witness;
        let at = slot_block(
            &settings.state.geometry,
            settings.seat,
            settings.rules.slot(epoch, SLOTS),
        );
        let block = settings.codec.slot(at, Slot { witness, epoch });

        self.step = Step::WriteOwnSlot;
        self.transfer = io.write(Device::Witness, at, block.to_vec(), true);
    }
}
