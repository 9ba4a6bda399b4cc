//! Whether a replica has every acknowledged write. Its own label cannot prove that for a paired replica,
//! whose peer may have continued alone.

use std::path::Path;

use ostrakon_core::store::SeatNumber;
use ostrakon_mirror::blocks::{CopyLabel, Identity, Label, SLOTS, WitnessView, other, slot_block};
use ostrakon_mirror::history::History;
use ostrakon_mirror::rules::{Reading, Rules, Standing};

use super::{codec, read};
use crate::{Volume, witness};

/// What is known of a device's data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Currency {
    /// Also a plain volume, and a standalone replica that nothing contradicts.
    Current,
    OutOfDate,
    Diverged,
    /// It was in sync, and no witness shows that it still is.
    Unconfirmed,
}

impl Currency {
    /// Why the replica may lack acknowledged writes.
    pub const fn doubt(self) -> Option<&'static str> {
        match self {
            Self::Current => None,
            Self::OutOfDate => Some("this replica is out of date"),
            Self::Diverged => Some("this replica has diverged from the other one (split brain)"),
            Self::Unconfirmed => Some("no witness confirms that this replica is still in sync"),
        }
    }
}

/// The witness at `path`, if it is readable and belongs to this mirror.
pub(super) fn open_witness(path: &Path, identity: Identity) -> Option<Volume> {
    let witness = witness::open(path, witness::TIMEOUT).ok()?;
    matches!(witness.mirror(), Some((found, Label::Witness(_))) if found == identity).then_some(witness)
}

/// Detects split brain. Checks the witness too, because the voter may have stopped before recording it.
pub(super) fn has_diverged(label: &CopyLabel, own: Option<&History>, view: &WitnessView) -> bool {
    let seat = label.seat.unwrap_or(SeatNumber::One);
    let theirs = view.status_record(other(seat)).and_then(|record| record.own);
    label.has_diverged
        || match own {
            Some(own) => view.verdict(Rules::ALL, seat, &label.head, own, None).is_split,
            None => label.seat.is_some() && Rules::ALL.is_split(&label.head, theirs),
        }
}

/// Whether this is the witness that the label names, and the peer has not claimed it since their pairing (C4).
fn is_unclaimed(witness: &Volume, identity: Identity, label: &CopyLabel) -> bool {
    let Some(seat) = label.seat else {
        return false;
    };

    let index = Rules::ALL.slot(label.head.epoch, SLOTS);
    let at = slot_block(&witness.state().geometry, other(seat), index);
    let bytes = read(witness.device(), at, 1).unwrap_or_default();
    (codec(identity).read_slot(at, &bytes))
        .is_some_and(|slot| Rules::ALL.passes(Reading::Before, &label.head, slot))
}

impl Volume {
    #[doc(hidden)]
    pub fn currency(&self, witness: Option<&Path>) -> Currency {
        let (Some((identity, _)), Some(label)) = (self.mirror(), self.replica_label()) else {
            return Currency::Current;
        };

        // The witness is read first, so that a running voter cannot publish more than the replica then shows.
        let witness = witness.and_then(|path| open_witness(path, identity));
        let view = witness
            .as_ref()
            .and_then(Volume::witness_view)
            .unwrap_or_default();
        let own = self.histories().own;

        if has_diverged(&label, own.as_ref(), &view) {
            Currency::Diverged
        } else if self.has_lost_writes()
            || !view.is_current(label.seat.unwrap_or(SeatNumber::One), &label.head, own.as_ref())
        {
            Currency::OutOfDate
        } else if label.head.standing == Standing::Alone
            || (view.newest().is_some()
                && witness.is_some_and(|witness| is_unclaimed(&witness, identity, &label)))
        {
            Currency::Current
        } else {
            Currency::Unconfirmed
        }
    }
}
