//! Starts a [generation](crate::store#generations), once [`Opening`] has read the store's first blocks:
//! chooses its number, obtains its memory, and hands over to recovery.
//!
//! The label, the seat and the memory are checked before recovery's first write. So a leader that fails one
//! of these checks leaves the store unchanged for another one.

use super::disk::{Context, Layout, Opening, Recovery, WriteBatch};
use super::limits::SERVES_LARGE;
use super::rules::Generation;
use super::serve::RunState;
use super::{Lifecycle, Needs, Notice, Store, StoreMemory, unreadable};
use crate::platform::event::Fault;
use crate::platform::time::Instant;

impl<M: StoreMemory> Store<M> {
    // Not inlined, so that the new generation's state is not on the stack while requests run.
    #[inline(never)]
    pub(super) fn finish_opening(&mut self, now: Instant) {
        if let Lifecycle::Opening(opening) = &mut self.lifecycle
            && opening.is_done(now)
        {
            let opening = *opening;
            self.open(now, &opening);
        }
    }

    /// Starts a generation from the metadata that `opening` has read, or reports why it cannot.
    fn open(&mut self, now: Instant, opening: &Opening) {
        // Taking an unreadable block for an empty one could hide the store, or its newest generation.
        if let Some(block) = opening.missing_block() {
            self.notices.emit(Notice::Unreadable(block));
            self.lifecycle = if opening.should_step_down() {
                Lifecycle::Failed(unreadable(block))
            } else {
                Lifecycle::Opening(opening.repeat(now))
            };
            return;
        }

        // Without any epoch record either, the volume simply has no store, which needs no notice.
        let Some(layout) = opening.layout else {
            if opening.last_generation.is_some() {
                self.notices.emit(Notice::NoLabel);
            }
            self.lifecycle = Lifecycle::Off;
            return;
        };
        if opening.has_mirror() {
            self.notices.emit(Notice::HasMirror);
            self.lifecycle = Lifecycle::Off;
            return;
        }

        let mut claim = None;
        if let Some((seat, records)) = self.seat.zip(opening.seat_records) {
            claim = seat.choose_block_set(self.rules, &records, None);
            // Without a fence, only the seat keeps two hosts from writing to the same block set (F1).
            if claim.is_none() || !seat.is_held(self.rules, &records) {
                self.lifecycle = Lifecycle::Failed(Fault::SeatTaken);
                return;
            }
        }

        let context = Context {
            headers: opening.headers,
            layout,
            generation: Generation {
                // Above every valid epoch record, so that the predecessor's leadership check fails and this
                // generation's checkpoints outrank all earlier ones (S1). Recovery may raise it further.
                number: claim.map_or(opening.last_generation.unwrap_or(0) + 1, |claim| claim.number),
                term: opening.site.term.0,
            },
            rules: self.rules,
            seat: self.seat,
            batch: WriteBatch {
                writes: self.parallel.writes.max(1),
                blocks: self.parallel.write_blocks.max(1),
            },
        };
        self.run(now, context, Recovery::new(claim), opening);
    }

    /// Asks the platform for the memory of this layout, and releases it unless it is enough.
    pub(super) fn acquire_memory(&mut self, layout: &Layout, clients: u32) -> bool {
        let needs = Needs::of(layout, clients);
        self.memory.prepare_for(layout, &needs);
        self.is_unfit = !self.memory.areas().has(layout.cache_pages_min(), &needs);
        self.lacks_memory_for = self.is_unfit.then_some((*layout, clients));
        if self.is_unfit {
            self.memory.release();
        }
        !self.is_unfit
    }

    /// Starts recovery, if the format is supported. If memory is short, schedules a retry of `opening`.
    #[inline(always)]
    pub(super) fn run(&mut self, now: Instant, context: Context, recovery: Recovery, opening: &Opening) {
        let layout = context.layout;
        // No leader has term 0. The offline tools replay a log of format 1 in it, to convert the store.
        let is_offline_replay = SERVES_LARGE && context.generation.term == 0;
        self.unsupported_format = (!layout.is_served() && !is_offline_replay).then(|| layout.version());
        if self.unsupported_format.is_some() {
            self.is_unfit = true;
            self.lacks_memory_for = None;
            self.notices.emit(Notice::NoLabel);
            self.lifecycle = Lifecycle::Off;
            return;
        }

        let clients = opening.site.clients;
        if !self.acquire_memory(&layout, clients) {
            self.notices
                .emit(Notice::LacksMemory(Needs::of(&layout, clients)));
            self.lifecycle = Lifecycle::Opening(opening.repeat_soon(now));
            return;
        }

        if let Some(growth) = self.growth.get_mut() {
            growth.begin(&layout);
        }
        self.lifecycle = Lifecycle::Running(RunState::new(
            context,
            recovery,
            self.memory.areas(),
            self.parallel.reads,
        ));
    }
}
