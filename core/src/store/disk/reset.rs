//! The writes of a factory reset (M1 to M3), which `maintenance` runs with the store stopped. A power cut
//! at any point leaves the old store, the empty one, or a reset that the next leader finishes.
//!
//! 1. Write the *intent*: a checkpoint record ([`Root`]) without a tree. This commits the reset. Without
//!    it, a power cut in step 2 would leave a half-erased store that looks corrupt.
//! 2. Overwrite all other blocks with those of an empty store, and flush.
//! 3. Write the empty store's checkpoint record, which outranks the intent.
//! 4. Erase the intent, which would start another reset if all newer records were ever lost.

use super::blocks::Root;
use super::layout::COPIES;
use super::recovery::RecoveryStage;
use super::{Context, Disk, MAINTENANCE_TAG, NewStore};
use crate::format::ids::BlockNo;
use crate::platform::disk::{DiskError, DiskOutcome};
use crate::platform::event::Fault;
use crate::server::stream::{Action, Transfer};
use crate::store::counters::Counters;
use crate::store::limits::{Block, LOG_RECORDS_MAX};
use crate::store::rules::{Generation, RootName};
use crate::store::tree::Link;

/// Each variant holds the next copy or block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Intent(u64),
    Overwrite(u64),
    /// A valid label is not rewritten, so that repeated power cuts cannot tear all its copies.
    ReadLabel(u64),
    Flush,
    Checkpoint(u64),
    EraseIntent(u64),
    Done,
}

#[derive(Clone, Debug)]
pub(in crate::store) struct Reset {
    step: Step,
    issued: Option<Transfer>,
    /// The blocks below this one are written one by one, to find the bad block that failed a longer write.
    singles_below: u64,
    /// The first bad block that could not be overwritten.
    pub(in crate::store) bad_block: Option<BlockNo>,
    store: NewStore,
    checkpoint: Root,
    checkpoint_copies: [u64; COPIES as usize],
    intent_copies: [u64; COPIES as usize],
}

impl Disk<'_> {
    /// Whether the newest checkpoint record is the intent of an unfinished reset.
    pub(in crate::store) const fn has_reset_intent(&self) -> bool {
        self.checkpoint.record.name.generation.term == Root::RESET_TERM
    }

    /// Whether this leader has claimed its block set (S1), and no checkpoint is in progress (S4).
    pub(in crate::store) fn may_reset(&self) -> bool {
        // A stuck recovery may be back at the stage `Checkpoints`, but its epoch record is durable.
        let has_block_set = self.recovery.stuck.is_some()
            || !matches!(
                self.recovery.stage,
                RecoveryStage::EpochRecord { .. } | RecoveryStage::Checkpoints | RecoveryStage::OtherLayout
            );
        has_block_set && self.checkpoint.is_settled()
    }

    pub(in crate::store) fn begin_reset(&self, old: &Counters, reserved_blocks: u64) -> Reset {
        debug_assert!(
            self.may_reset(),
            "the intent goes to a checkpoint slot that this leader may write (M2)"
        );

        let Context {
            headers,
            layout,
            generation,
            ..
        } = *self.context;

        // Clients outlive the reset, so never reuse a revision, session or lease id, even one in an
        // unread log.
        let mut counters = Counters {
            history_bytes: 0,
            is_guarded: false,
            ..*old
        };
        counters.skip_to(old.revision + LOG_RECORDS_MAX, old.applied + LOG_RECORDS_MAX);
        counters.give_up_history(layout.has_private_values());

        let store = NewStore {
            headers,
            layout,
            reserved_blocks: if layout.is_large() {
                reserved_blocks.max(layout.blocks())
            } else {
                reserved_blocks
            },
        };
        let mut checkpoint = store.checkpoint(
            RootName {
                generation,
                // The intent takes the number in between, and so the other slot. It thus spares the newest
                // record, and a torn intent leaves the old store (M2).
                seq: self.checkpoint.record.name.seq + 2,
            },
            counters,
        );
        checkpoint.layout = self.checkpoint.record.layout;

        Reset {
            step: Step::Intent(0),
            issued: None,
            singles_below: 0,
            bad_block: None,
            store,
            checkpoint,
            checkpoint_copies: self.context.checkpoint_copies(checkpoint.name),
            intent_copies: self.context.checkpoint_copies(intent_of(&checkpoint).name),
        }
    }
}

/// The intent that precedes this record of the empty store. Its reserved term marks it as an intent.
fn intent_of(checkpoint: &Root) -> Root {
    let generation = Generation {
        term: Root::RESET_TERM,
        ..checkpoint.name.generation
    };
    Root {
        name: RootName {
            generation,
            seq: checkpoint.name.seq - 1,
        },
        tree: Link::default(),
        ..*checkpoint
    }
}

impl Reset {
    pub(in crate::store) fn is_done(&self) -> bool {
        self.step == Step::Done
    }

    pub(in crate::store) fn poll_disk(&mut self, out: &mut [Block]) -> Option<Transfer> {
        let headers = &self.store.headers;
        if self.issued.is_some() {
            return None;
        }

        let (action, first, count) = match self.step {
            Step::Intent(copy) => {
                let at = self.intent_copies[copy as usize];
                headers.write_checkpoint(&mut out[0], at, &intent_of(&self.checkpoint));
                (Action::WriteDurably, at, 1)
            }
            Step::Overwrite(first) => (Action::Write, first, self.fill_run(first, out)),
            Step::ReadLabel(at) => (Action::Read, at, 1),
            Step::Flush => (Action::Flush, 0, 0),
            Step::Checkpoint(copy) => {
                let at = self.checkpoint_copies[copy as usize];
                headers.write_checkpoint(&mut out[0], at, &self.checkpoint);
                (Action::WriteDurably, at, 1)
            }
            Step::EraseIntent(copy) => {
                out[0].fill(0);
                (Action::WriteDurably, self.intent_copies[copy as usize], 1)
            }
            Step::Done => return None,
        };

        self.issued = Some(Transfer {
            tag: MAINTENANCE_TAG,
            action,
            first,
            count,
        });
        self.issued
    }

    /// Fills `out` for one write, and returns its block count.
    fn fill_run(&self, first: u64, out: &mut [Block]) -> u32 {
        let mut count = 0;
        for (block, at) in out.iter_mut().zip(first..) {
            // The first block is always written. Stop there while a bad block is being sought, and
            // otherwise before a label or a checkpoint record, which must not be overwritten blindly.
            if at > first && (first < self.singles_below || self.step_at(at) != Step::Overwrite(at)) {
                break;
            }
            self.store.fill(block, at, &self.checkpoint);
            count += 1;
        }
        count
    }

    /// The step for the blocks from this one on.
    fn step_at(&self, mut at: u64) -> Step {
        // The intent must survive step 2, and the new record must not appear before step 3.
        while self.intent_copies.contains(&at) || self.checkpoint_copies.contains(&at) {
            at += 1;
        }

        // A store whose label is lost may have been larger than this one.
        if at >= self.store.reserved_blocks {
            return Step::Flush;
        }
        match &self.store.layout {
            layout if layout.labels().any(|label| label == at) => Step::ReadLabel(at),
            _ => Step::Overwrite(at),
        }
    }

    /// After an error the leader must stop. Its successor finishes the reset from another block set.
    pub(in crate::store) fn handle_disk(&mut self, outcome: DiskOutcome<'_>) -> Result<(), Fault> {
        let Some(Transfer { first, count, .. }) = self.issued.take() else {
            return Ok(());
        };

        let headers = &self.store.headers;
        let end = first + u64::from(count);
        // The order matters: the errors that a reset survives come first, and the arms after the
        // general error see only successful transfers.
        self.step = match (self.step, outcome.write_error()) {
            (Step::ReadLabel(at), _) => match outcome {
                DiskOutcome::Read(bytes) if self.is_label(bytes, at) => self.step_at(end),
                _ => Step::Overwrite(at),
            },
            (Step::Overwrite(_), Some(DiskError::Medium)) if count > 1 => {
                self.singles_below = end;
                self.step
            }
            // Skip the bad block, because every successor would fail on it too.
            (Step::Overwrite(_), Some(DiskError::Medium)) => {
                self.bad_block = self.bad_block.or(Some(headers.block(first)));
                self.step_at(end)
            }
            (_, Some(error)) => {
                return Err(Fault::Disk {
                    first: headers.block(first),
                    write: true,
                    error,
                });
            }
            (Step::Intent(0), _) => Step::Intent(1),
            (Step::Intent(_), _) => self.step_at(0),
            (Step::Overwrite(_), _) => self.step_at(end),
            // The record ends the reset. If it landed before the flush, a power cut could leave old data in
            // place, and no leader would erase it (M3).
            (Step::Flush, _) => Step::Checkpoint(0),
            (Step::Checkpoint(0), _) => Step::Checkpoint(1),
            (Step::Checkpoint(_), _) => Step::EraseIntent(0),
            (Step::EraseIntent(0), _) => Step::EraseIntent(1),
            (Step::EraseIntent(_) | Step::Done, _) => Step::Done,
        };
        Ok(())
    }

    fn is_label(&self, bytes: &[u8], at: u64) -> bool {
        let NewStore {
            headers,
            layout,
            reserved_blocks,
        } = &self.store;
        let found = headers.read_label(bytes, at);
        found.is_some() && [Some(*layout), layout.for_older_clients(*reserved_blocks)].contains(&found)
    }
}
