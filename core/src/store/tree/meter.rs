//! Tracks the usage of a format 4 store as rows change, for its quota. Usage is the sum of the rows'
//! *charges*, which estimate their packed size. `data/charge.rs` has the formula.
//!
//! Checkpoints save the sum. If it is unknown, a background *recount* adds up the rows in key order while
//! requests continue to change them.

use zerocopy::FromBytes;

use super::Space;
use crate::store::ledger::Ledger;

pub(in crate::store) struct Meter<'a> {
    ledger: &'a mut Ledger,
    charge: Charge,
}

/// Computes a row's charge from its key and value.
type Charge = fn(&[u8], &[u8]) -> u64;

impl<'a> Meter<'a> {
    pub(in crate::store) fn new(memory: &'a mut [u8], charge: Charge) -> Self {
        let (ledger, _) = Ledger::mut_from_prefix(memory).expect("the memory meets the store's needs");
        Self { ledger, charge }
    }
}

impl Space<'_> {
    /// `None` before format 4.
    pub(in crate::store) fn ledger(&mut self) -> Option<&mut Ledger> {
        self.meter.get_mut().map(|meter| &mut *meter.ledger)
    }

    /// Starts from a tree with this revision. Without its `charged_bytes`, a recount begins.
    pub(in crate::store) fn reset_meter(&mut self, charged_bytes: Option<u64>, revision: u64) {
        if let Some(ledger) = self.ledger() {
            ledger.reset(revision);
            self.state.charged_bytes = charged_bytes.unwrap_or(0);
            self.state.is_counted = charged_bytes.is_some();
        }
    }

    /// Adds the bytes from one step of the recount, which continues at `next` or is complete.
    pub(in crate::store) fn add_recounted(&mut self, bytes: u64, next: Option<&[u8]>) {
        if let Some(ledger) = self.ledger() {
            ledger.set_recount_cursor(next.unwrap_or_default());
            self.state.charged_bytes += bytes;
            self.state.is_counted = next.is_none();
        }
    }

    /// Accounts for the change of a row, unless the recount has yet to reach it. The recount will see that
    /// row's new value, so the change would be counted twice.
    pub(super) fn meter_row(&mut self, row: &[u8], old: Option<&[u8]>, new: Option<&[u8]>) {
        if let Some(meter) = self.meter.get()
            && (self.state.is_counted || row < meter.ledger.recount_cursor())
        {
            let charge = |value: Option<&[u8]>| value.map_or(0, |value| (meter.charge)(row, value));
            self.state.charged_bytes = (self.state.charged_bytes + charge(new)).saturating_sub(charge(old));
        }
    }
}
