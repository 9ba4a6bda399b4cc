//! The state machine for online growth, driven by `Store::poll`. It follows rules G1 to G5.
//!
//! A checkpoint record announces the new layout. The leader then empties its write-ahead log, commits the
//! layout with a second checkpoint record, and reopens the store as a new
//! [generation](crate::store#generations). Clients reconnect and resend their open requests.
//!
//! The checkpoints before and after the commit hold the same data, so a crash at any step loses nothing:
//! the next leader recovers either layout. The rules are in `docs/internals/store.md`.

use super::disk::{Context, DiskEvent, GROWTH_TAG, Layout, Opening, Recovery};
use super::limits::Block;
use super::{Lifecycle, Store, StoreMemory};
use crate::format::ids::BlockNo;
use crate::platform::disk::DiskOutcome;
use crate::platform::event::Fault;
use crate::platform::time::{Duration, Instant};
use crate::server::stream::{Action, Phase, Site, Transfer};

/// The poll interval while closing. A closing generation sets no timers, but may have to retry a read.
const CLOSING_TICK: Duration = Duration::from_millis(10);

/// The current and planned layout of a running store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Dimensions {
    /// The current layout.
    pub layout: Layout,
    /// The target of an interrupted growth, which must be completed before any other.
    pub planned: Option<Layout>,
}

/// Why [`Store::grow`] was refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum GrowthRefusal {
    /// The store does not serve, or is growing already.
    Busy,
    /// [`Dimensions::planned`] must be completed first.
    Unfinished,
    /// The layout is not one of [`Layout::grown_online`] for this store.
    Unrelated,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Idle,
    /// Waits out a fenced predecessor's delayed writes (G5), then checkpoints the announcement (G1).
    Announce(Layout),
    /// Waits for the final checkpoint, which empties the log (G4). Requests are paused from here on.
    Close(Layout),
    /// Writes the commit, of which this many blocks are durable.
    Commit(Layout, u64),
    /// Waits for in-flight I/O, then reopens the store.
    Reopen,
    /// The new generation recovers. It has lost all open calls, so clients must then reconnect.
    Recover,
}

/// Growth state. It lasts for a whole leadership, which may span several generations.
#[derive(Clone, Debug)]
pub(super) struct Growth {
    site: Site,
    step: Step,
    /// The copy of the label (the store's layout block) to check or rewrite next. Labels are updated
    /// lazily after a growth (G3).
    label: Option<(usize, Action)>,
    /// After this time, no write of a fenced predecessor can land.
    pub(super) quiet_at: Instant,
    pub(super) due_at: Option<Instant>,
    /// The size of the largest layout so far.
    pub(super) blocks: u64,
    /// The number of the store's transfers in flight, including `issued`, which is the growth's own.
    pub(super) outstanding: u32,
    issued: Option<Transfer>,
    /// The server must close all client connections, so that clients resend their requests.
    pub(super) needs_restart: bool,
}

impl Growth {
    pub(super) const fn new(site: &Site) -> Self {
        Self {
            site: *site,
            step: Step::Idle,
            label: None,
            quiet_at: Instant(0),
            due_at: None,
            blocks: 0,
            outstanding: 0,
            issued: None,
            needs_restart: false,
        }
    }

    /// A generation begins with this layout.
    pub(super) fn begin(&mut self, layout: &Layout) {
        self.blocks = self.blocks.max(layout.blocks());
        self.label = (layout.online_growths() > 0).then_some((0, Action::Read));
    }

    /// Whether client traffic is suspended.
    pub(super) const fn pauses(&self) -> bool {
        !matches!(self.step, Step::Idle | Step::Announce(_))
    }

    /// Abandons the growth for a clean stop. Returns `false` if it is too late for that.
    pub(super) const fn cancel(&mut self) -> bool {
        let serves = !self.pauses();
        if serves {
            self.step = Step::Idle;
            self.label = None;
            self.due_at = None;
        }
        serves
    }
}

impl<M: StoreMemory> Store<M> {
    /// `None` unless the store is serving and not growing. Needs the feature `store-large`.
    pub fn dimensions(&mut self) -> Option<Dimensions> {
        let growth = self.growth.get()?;
        if !matches!(growth.step, Step::Idle) || growth.label.is_some() {
            return None;
        }

        let engine = self.engine().filter(|parts| parts.is_serving())?;
        Some(Dimensions {
            layout: engine.disk.context.layout,
            planned: engine.disk.planned_layout(),
        })
    }

    /// Begins to grow the store. Each host that may lead must be able to use all blocks of `new`. The
    /// growth has succeeded when [`dimensions`](Self::dimensions) shows that layout.
    ///
    /// # Errors
    /// Why nothing was changed.
    pub fn grow(&mut self, new: Layout) -> Result<(), GrowthRefusal> {
        let (present, growth) = self
            .dimensions()
            .zip(self.growth.get_mut())
            .ok_or(GrowthRefusal::Busy)?;
        if !new.can_follow(&present.layout) {
            return Err(GrowthRefusal::Unrelated);
        } else if !self.rules.may_announce(present.planned, new) {
            return Err(GrowthRefusal::Unfinished);
        }

        growth.step = Step::Announce(new);
        // A time in the past asks for a poll at once.
        growth.due_at = Some(Instant(0));
        growth.blocks = growth.blocks.max(new.blocks());
        Ok(())
    }

    pub(super) fn is_paused(&self) -> bool {
        self.growth.get().is_some_and(Growth::pauses)
    }

    /// Advances the growth by one step. Also restarts a recovery whose newest checkpoint record names a
    /// different layout than the label, because its memory must be resized (G3).
    pub(super) fn poll_growth(&mut self, now: Instant) {
        let Some(growth) = self.growth.get_mut() else {
            return;
        };
        growth.due_at = None;

        let Lifecycle::Running(run) = &mut self.lifecycle else {
            // Only a first attempt to open the store continues the growth. Anything else abandons it.
            if !matches!(&self.lifecycle, Lifecycle::Opening(opening) if !opening.is_retry()) {
                growth.needs_restart |= growth.pauses();
                growth.step = Step::Idle;
            }
            return;
        };

        let is_closed = run.phase() == Phase::Off;
        let Some(mut engine) = run.engine(self.memory.areas(), &mut self.notices) else {
            return;
        };

        if let Some(layout) = engine.disk.needed_layout()
            && growth.outstanding == 0
            && !is_closed
        {
            let context = Context {
                layout,
                ..*engine.disk.context
            };
            let opening = Opening::new(&growth.site, self.seat);
            growth.step = Step::Recover;
            growth.due_at = Some(now);
            self.memory.release();
            self.run(now, context, Recovery::after_epoch_record(), &opening);
            return self.poll_growth(now);
        }

        // The guards of the `Announce` arms rely on those above them. The last such arm runs first in time:
        // it writes the announcement, and the one before it closes the store once that has settled.
        growth.step = match growth.step {
            Step::Announce(_) if !engine.is_serving() => Step::Idle,
            // The new generation takes another block set, which brings the reuse of a predecessor's set
            // closer. So that leader's delayed writes must have landed first (G5).
            Step::Announce(_) if self.seat.is_none() && now < growth.quiet_at => {
                return growth.due_at = growth.quiet_at.if_ever();
            }
            // No new block is written before the announcement has settled. A successor that does not know
            // the plan could put its own pages where this leader's delayed writes land (G1).
            Step::Announce(_) if !engine.disk.checkpoint.is_settled() => return,
            Step::Announce(new)
                if self
                    .rules
                    .may_commit_growth(engine.disk.planned_layout() == Some(new), true) =>
            {
                run.close();
                Step::Close(new)
            }
            Step::Announce(new) => {
                engine.disk.begin_checkpoint(engine.counters, engine.log_from());
                engine.disk.announce(new);
                Step::Announce(new)
            }
            Step::Close(_) if !is_closed => return growth.due_at = Some(now + CLOSING_TICK),
            Step::Close(new) if engine.disk.may_commit(&new) => Step::Commit(new, 0),
            // No settled checkpoint has emptied the log, so the new rings would lack its records (G4).
            // Reopen with the old layout. The plan stays announced.
            Step::Close(_) => Step::Reopen,
            // The new generation would take a late completion for one of its own transfers.
            Step::Reopen if growth.outstanding == 0 => {
                self.memory.release();
                self.lifecycle = Lifecycle::Opening(Opening::new(&growth.site, self.seat));
                Step::Recover
            }
            Step::Recover if engine.recovery_result().is_some() => {
                growth.needs_restart = true;
                Step::Idle
            }
            Step::Idle | Step::Commit(..) | Step::Reopen | Step::Recover => return,
        };
        growth.due_at = Some(now);
    }

    /// The next transfer of a running store. Commit and label I/O take priority.
    pub(super) fn poll_disk_with_growth(&mut self, now: Instant, out: &mut [Block]) -> Option<Transfer> {
        let (Some(growth), Lifecycle::Running(run)) = (self.growth.get_mut(), &mut self.lifecycle) else {
            return self.engine()?.poll_disk(now, out);
        };
        let mut engine = run.engine(self.memory.areas(), &mut self.notices)?;
        match (&growth.step, growth.label, growth.issued) {
            // One durable write at a time, so that the map precedes the checkpoint record (G4).
            (Step::Commit(new, written), _, None) => {
                growth.issued = engine.disk.commit_write(new, *written, out);
                if growth.issued.is_none() {
                    growth.step = Step::Reopen;
                    growth.due_at = Some(now);
                }
                growth.issued
            }
            (Step::Commit(..) | Step::Reopen, ..) => None,
            // The layout is final only once this generation's first checkpoint is confirmed.
            (_, Some((copy, action)), None) if engine.is_serving() => {
                growth.issued =
                    engine
                        .disk
                        .context
                        .label_transfer(copy, action, growth.site.blocks, &mut out[0]);
                // There is no transfer past the last copy, which ends the update of the labels.
                growth.label = growth.issued.and(growth.label);
                growth.issued.or_else(|| engine.poll_disk(now, out))
            }
            _ => engine.poll_disk(now, out),
        }
    }

    /// Counts a completed transfer. Returns whether it belonged to the growth, and so is handled.
    pub(super) fn handle_growth_disk(&mut self, now: Instant, tag: u8, outcome: DiskOutcome<'_>) -> bool {
        let Some(growth) = self.growth.get_mut() else {
            return false;
        };
        growth.outstanding = growth.outstanding.saturating_sub(1);
        if tag != GROWTH_TAG {
            return false;
        }

        let (Some(issued), Lifecycle::Running(run)) = (growth.issued.take(), &mut self.lifecycle) else {
            return true;
        };
        growth.due_at = Some(now);

        if let Step::Commit(_, written) = &mut growth.step {
            *written += u64::from(issued.count);
            if let Some(error) = outcome.write_error() {
                let first = BlockNo(growth.site.first.0 + issued.first);
                run.handle_event(DiskEvent::Failed(Fault::Disk {
                    first,
                    write: true,
                    error,
                }));
            }
        } else if let Some((copy, action)) = growth.label {
            // Each label copy is read, and rewritten only if it differs from what it should hold.
            let mut expected: Block = [0; _];
            run.context()
                .label_transfer(copy, action, growth.site.blocks, &mut expected);
            growth.label = match action {
                Action::Read if outcome != DiskOutcome::Read(&expected) => Some((copy, Action::WriteDurably)),
                // Stop, so that the other copies stay valid, even if outdated. The next leader retries.
                Action::WriteDurably if outcome.write_error().is_some() => None,
                _ => Some((copy + 1, Action::Read)),
            };
        }
        true
    }
}
