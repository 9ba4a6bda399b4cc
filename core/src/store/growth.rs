//! Grows a store while it serves. `docs/internals/growth.md` has the rules G1 to G5.
//!
//! A root announces the new layout. The leader then empties its log, commits the layout with a second
//! root, and begins a new generation. Clients reconnect and send their open requests again.

use super::disk::{Context, GROWTH_TAG, Layout, News, Opening, Recovery};
use super::limits::Block;
use super::{Life, Store, StoreMemory};
use crate::format::ids::BlockNo;
use crate::platform::disk::DiskOutcome;
use crate::platform::event::Fault;
use crate::platform::time::{Duration, Instant};
use crate::server::stream::{Action, Phase, Site, Transfer};

/// A closing generation sets no timers, but may have to repeat a read.
const CLOSING_TICK: Duration = Duration::from_millis(10);

/// The layout of a store that serves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Dimensions {
    /// The present layout.
    pub layout: Layout,
    /// The layout of an interrupted growth. No other can follow.
    pub planned: Option<Layout>,
}

/// Why a growth has not begun.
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
    /// Waits for the late writes of a fenced predecessor (G5), and for a settled announcement (G1).
    Announce(Layout),
    /// Waits for the last checkpoint. Requests wait from here on.
    Close(Layout),
    /// So many blocks of the commit are durable.
    Commit(Layout, u64),
    /// The store opens again when its transfers have ended.
    Reopen,
    /// A generation recovers that does not know the calls of its clients.
    Recover,
}

/// The state that outlasts the generations of one leadership.
#[derive(Clone, Debug)]
pub(super) struct Growth {
    site: Site,
    step: Step,
    /// The copy of the label that is compared or rewritten next.
    label: Option<(usize, Action)>,
    /// No write of a fenced predecessor can land from then on.
    pub(super) quiet_at: Instant,
    pub(super) due_at: Option<Instant>,
    /// The blocks of the largest layout so far.
    pub(super) blocks: u64,
    /// All transfers that are under way, and the one of the growth.
    pub(super) outstanding: u32,
    issued: Option<Transfer>,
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

    /// Whether no frames come or go.
    pub(super) const fn pauses(&self) -> bool {
        !matches!(self.step, Step::Idle | Step::Announce(_))
    }

    /// Gives the growth up for a clean stop. Returns whether the generation can still make one.
    pub(super) const fn cancel(&mut self) -> bool {
        let serves: bool = !self.pauses();
        if serves {
            (self.step, self.label, self.due_at) = (Step::Idle, None, None);
        }
        serves
    }
}

impl<M: StoreMemory> Store<M> {
    /// `None` unless the store serves, and no growth is under way. It needs the feature `store-large`.
    pub fn dimensions(&mut self) -> Option<Dimensions> {
        self.growth
            .get()
            .filter(|growth| matches!(growth.step, Step::Idle) && growth.label.is_none())?;
        let parts = self.parts().filter(|parts| parts.is_serving())?;
        Some(Dimensions {
            layout: parts.disk.context.layout,
            planned: parts.disk.planned_layout(),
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
        (growth.step, growth.due_at) = (Step::Announce(new), Some(Instant(0)));
        growth.blocks = growth.blocks.max(new.blocks());
        Ok(())
    }

    pub(super) fn is_paused(&self) -> bool {
        self.growth.get().is_some_and(Growth::pauses)
    }

    /// Takes the next step, after the generation has had its poll.
    pub(super) fn poll_growth(&mut self, now: Instant) {
        let Some(growth) = self.growth.get_mut() else {
            return;
        };
        growth.due_at = None;
        let Life::Running(run) = &mut self.life else {
            if !matches!(&self.life, Life::Opening(opening) if !opening.is_repeated()) {
                growth.needs_restart |= growth.pauses();
                growth.step = Step::Idle;
            }
            return;
        };
        let is_closed: bool = run.phase() == Phase::Off;
        let Some(mut parts) = run.parts(self.memory.areas(), &mut self.notices) else {
            return;
        };
        if let Some(layout) = parts
            .disk
            .needed_layout()
            .filter(|_| growth.outstanding == 0 && !is_closed)
        {
            let (context, opening) = (
                Context {
                    layout,
                    ..*parts.disk.context
                },
                Opening::new(&growth.site, self.seat),
            );
            (growth.step, growth.due_at) = (Step::Recover, Some(now));
            self.memory.release();
            self.life = self.run(now, context, Recovery::after_marker(), &opening);
            return self.poll_growth(now);
        }
        growth.step = match growth.step {
            Step::Announce(_) if !parts.is_serving() => Step::Idle,
            Step::Announce(_) if self.seat.is_none() && now < growth.quiet_at => {
                return growth.due_at = growth.quiet_at.if_ever();
            }
            Step::Announce(_) if !parts.disk.checkpoint.is_settled() => return,
            Step::Announce(new)
                if self
                    .rules
                    .may_commit_growth(parts.disk.planned_layout() == Some(new), true) =>
            {
                run.close();
                Step::Close(new)
            }
            Step::Announce(new) => {
                parts.disk.begin_checkpoint(parts.counters, parts.log_from());
                parts.disk.announce(new);
                Step::Announce(new)
            }
            Step::Close(_) if !is_closed => return growth.due_at = Some(now + CLOSING_TICK),
            Step::Close(new) if parts.disk.may_commit(&new) => Step::Commit(new, 0),
            Step::Close(_) => Step::Reopen,
            Step::Reopen if growth.outstanding == 0 => {
                self.memory.release();
                self.life = Life::Opening(Opening::new(&growth.site, self.seat));
                Step::Recover
            }
            Step::Recover if parts.recovery_result().is_some() => {
                growth.needs_restart = true;
                Step::Idle
            }
            Step::Idle | Step::Commit(..) | Step::Reopen | Step::Recover => return,
        };
        growth.due_at = Some(now);
    }

    /// The next transfer of a running store.
    pub(super) fn poll_disk_with_growth(&mut self, now: Instant, out: &mut [Block]) -> Option<Transfer> {
        let (Some(growth), Life::Running(run)) = (self.growth.get_mut(), &mut self.life) else {
            return self.parts()?.poll_disk(now, out);
        };
        let mut parts = run.parts(self.memory.areas(), &mut self.notices)?;
        match (&growth.step, growth.label, growth.issued) {
            (Step::Commit(new, written), _, None) => {
                growth.issued = parts.disk.commit_write(new, *written, out);
                if growth.issued.is_none() {
                    (growth.step, growth.due_at) = (Step::Reopen, Some(now));
                }
                growth.issued
            }
            (Step::Commit(..) | Step::Reopen, ..) => None,
            // Only a settled root makes the layout final.
            (_, Some(label), None) if parts.is_serving() => {
                growth.issued = parts
                    .disk
                    .context
                    .label_transfer(label, growth.site.blocks, &mut out[0]);
                growth.label = growth.issued.and(growth.label);
                growth.issued.or_else(|| parts.poll_disk(now, out))
            }
            _ => parts.poll_disk(now, out),
        }
    }

    /// Counts the end of a transfer. Returns whether it was one of the growth.
    pub(super) fn handle_growth_disk(&mut self, now: Instant, tag: u8, outcome: DiskOutcome<'_>) -> bool {
        let Some(growth) = self.growth.get_mut() else {
            return false;
        };
        growth.outstanding = growth.outstanding.saturating_sub(1);
        let (Some(issued), Life::Running(run)) =
            (growth.issued.take_if(|_| tag == GROWTH_TAG), &mut self.life)
        else {
            return tag == GROWTH_TAG;
        };
        growth.due_at = Some(now);
        if let Step::Commit(_, written) = &mut growth.step {
            *written += u64::from(issued.count);
            if let Some(error) = outcome.write_error() {
                let (first, write) = (BlockNo(growth.site.first.0 + issued.first), true);
                run.hear(News::Failed(Fault::Disk { first, write, error }));
            }
        } else if let Some((copy, action)) = growth.label {
            let mut expected: Block = [0; _];
            run.context()
                .label_transfer((copy, action), growth.site.blocks, &mut expected);
            growth.label = match action {
                Action::Read if outcome != DiskOutcome::Read(&expected) => Some((copy, Action::WriteDurably)),
                // The other copies must stay valid, however old they are. The next leader tries again.
                Action::WriteDurably if outcome.write_error().is_some() => None,
                _ => Some((copy + 1, Action::Read)),
            };
        }
        true
    }
}
