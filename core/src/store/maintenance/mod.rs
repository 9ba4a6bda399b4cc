//! Online verify, repair and factory reset, run by the store's own leader (rules M1 to M6).
//!
//! [`Maintained`] wraps the [`Store`], intercepts maintenance requests, and pauses the scheduler while
//! one runs. Firmware that does not use the wrapper links none of this code.
//!
//! A reset, and a repair that has discarded a page, are marked as unfinished in the checkpoint record.
//! After a power cut, the next leader finds that mark, and completes the work before it serves a request
//! (M2, M6). `disk::reset` and `serve::inspection` have the steps.

mod commands;

use super::disk::{Layout, MAINTENANCE_TAG, Reset};
use super::protocol::frames::ClientFrame;
use super::protocol::maintenance::{Finding, Maintenance};
use super::serve::Inspection;
use super::{Lifecycle, Store, StoreMemory};
use crate::format::ids::{BlockNo, Rid};
use crate::platform::disk::DiskOutcome;
use crate::platform::time::{Instant, earliest};
use crate::server::stream::{
    Backend, BadFrame, FrameBuffer, IsMounted, Membership, Phase, Seat, Site, Transfer,
};
use commands::{Commands, FrameKind, kind_of};

#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant)]
enum Task {
    None,
    /// A verify or repair.
    Inspect(Inspection),
    /// Waits until the store may be reset.
    Drain,
    Reset(Reset),
    /// The empty store is starting. Holds the first bad block that could not be overwritten.
    Reopen(Option<BlockNo>),
}

/// A [`Store`] that also executes [`Maintenance`] requests, and finishes those that a power cut
/// interrupted. Use it as the backend on all voters of a volume.
///
/// A store with seats has no fence, and refuses these requests.
#[derive(Clone, Debug)]
#[repr(C)]
pub struct Maintained<M> {
    /// `None` while this mount does not lead, or has a seat.
    site: Option<Site>,
    /// After this time, no write of an earlier leader can land.
    quiet_at: Instant,
    /// When the task needs its next poll.
    due_at: Option<Instant>,
    /// The wrapped store's transfers in flight.
    outstanding: u32,
    /// The store has lost its open calls, so clients must reconnect and resend them.
    needs_restart: bool,
    layout: Layout,
    commands: Commands,
    task: Task,
    store: Store<M>,
}

impl<M> AsMut<Store<M>> for Maintained<M> {
    fn as_mut(&mut self) -> &mut Store<M> {
        &mut self.store
    }
}

impl<M: StoreMemory> Maintained<M> {
    /// A factory reset keeps the layout of the store. It uses `layout` only if the volume has no
    /// store, or no usable label.
    pub const fn new(store: Store<M>, layout: Layout) -> Self {
        Self {
            site: None,
            quiet_at: Instant::NEVER,
            due_at: None,
            outstanding: 0,
            needs_restart: false,
            layout,
            commands: Commands::NONE,
            task: Task::None,
            store,
        }
    }

    const fn is_resetting(&self) -> bool {
        matches!(self.task, Task::Drain | Task::Reset(_) | Task::Reopen(_))
    }

    /// Resumes a reset or repair that the newest checkpoint record marks as unfinished, or starts the
    /// next request.
    fn choose_task(&mut self, now: Instant, site: &Site) {
        let next = self.commands.next();
        let is_opening = matches!(&self.store.lifecycle, Lifecycle::Opening(opening) if !opening.is_retry());
        let Some(mut engine) = self.store.engine() else {
            // The store is not running. Once that is final, only a factory reset can succeed.
            if is_opening || self.outstanding > 0 || self.failure().is_some() {
                return;
            } else if next == Some(Maintenance::FactoryReset) {
                self.store.start(site);
                self.task = Task::Drain;
            } else if next.is_some() {
                self.commands
                    .end(next, 0, false, Some(Finding::Unrepairable(site.first)));
                self.due_at = Some(now);
            }
            return;
        };

        let resumes = engine.disk.checkpoint.is_under_repair();
        // An *intent* is the checkpoint record with which a reset begins. The old data may be partly erased
        // since, so the reset must be finished (M2).
        if engine.disk.has_reset_intent() || next == Some(Maintenance::FactoryReset) {
            self.task = Task::Drain;
        } else if let Some(kind) = resumes.then_some(Maintenance::Repair).or(next) {
            self.commands
                .listen(kind, resumes.then_some(Finding::Interrupted));
            self.task = Task::Inspect(Inspection::begin(
                &mut engine,
                now,
                kind == Maintenance::Repair,
                site.blocks,
                self.quiet_at,
            ));
        }
    }

    fn inspect(&mut self, now: Instant, is_mounted: IsMounted<'_>) {
        let (Task::Inspect(inspection), Some(mut engine)) = (&mut self.task, self.store.engine()) else {
            return;
        };

        self.due_at = inspection.poll(&mut engine, now, is_mounted);
        let is_under_repair = engine.disk.checkpoint.is_under_repair();
        if is_under_repair {
            self.commands
                .listen(Maintenance::Repair, Some(Finding::Interrupted));
        }

        let is_undeliverable = inspection.finding().is_some() && !self.commands.has_listener();
        if let Some(succeeded) = inspection.result() {
            self.commands.end(None, engine.counters.revision, succeeded, None);
            self.task = Task::None;
            self.due_at = Some(now);
        } else if is_undeliverable {
            inspection.drop_finding();
            self.due_at = Some(now);
            // Do not start discarding data before a client has received the finding (M5).
            if !is_under_repair {
                self.task = Task::None;
            }
        }
    }

    /// Begins the reset when no other write can land (M1).
    fn drain(&mut self, now: Instant, site: &Site) {
        if let Lifecycle::Opening(opening) = &mut self.store.lifecycle {
            if !opening.is_done(now) {
                self.due_at = opening.next_deadline();
                return;
            }
            opening.assume(self.layout);
            self.store.poll(now, None);
        }

        let Some(mut engine) = self.store.engine() else {
            return self.end_reset(now, Err(site.first), None);
        };
        self.due_at = earliest(&[
            engine.stay_paused(now),
            self.quiet_at.if_ever().filter(|&at| at > now),
        ]);

        // A write still in flight, this leader's or a fenced predecessor's, could land after the erasure
        // and bring old data back.
        if engine.disk.may_reset() && self.outstanding == 0 && now >= self.quiet_at {
            self.task = Task::Reset(engine.disk.begin_reset(engine.counters, site.blocks));
            self.store.stop();
        }
    }

    /// `result` is the revision of the empty store, or the block that keeps it from starting.
    fn end_reset(&mut self, now: Instant, result: Result<u64, BlockNo>, bad_block: Option<BlockNo>) {
        if self.failure().is_none() {
            let note = result
                .err()
                .map(Finding::Unrepairable)
                .or(bad_block.map(Finding::Block));
            self.commands.end(
                Some(Maintenance::FactoryReset),
                result.unwrap_or(0),
                note.is_none(),
                note,
            );
            self.task = Task::None;
            self.due_at = Some(now);
            self.needs_restart = true;
        }
    }

    fn failure(&self) -> Option<Phase> {
        Some(self.store.phase()).filter(|phase| matches!(phase, Phase::Failed(_)))
    }

    fn finding(task: &Task) -> Option<Finding<'_>> {
        let Task::Inspect(inspection) = task else {
            return None;
        };
        inspection.finding()
    }
}

impl<M: StoreMemory> Backend for Maintained<M> {
    fn start(&mut self, site: &Site) {
        self.stop();
        // Without a fence, a deposed leader may write at any time, so no reset could wait for it (M1).
        self.site = (!self.store.has_seat()).then_some(*site);
        self.store.start(site);
    }

    fn expect_late_writes(&mut self, until: Instant) {
        self.quiet_at = until;
        self.store.expect_late_writes(until);
    }

    fn has_seat(&self) -> bool {
        self.store.has_seat()
    }

    fn is_unfit(&self) -> bool {
        self.store.is_unfit()
    }

    fn unsupported_format(&self) -> Option<u32> {
        self.store.unsupported_format()
    }

    fn recheck_fitness(&mut self) {
        self.store.recheck_fitness();
    }

    fn finish(&mut self) -> bool {
        self.site = None;
        matches!(self.task, Task::None) && self.store.finish()
    }

    fn stop(&mut self) {
        self.site = None;
        self.quiet_at = Instant::NEVER;
        self.due_at = None;
        self.outstanding = 0;
        self.needs_restart = false;
        self.commands = Commands::NONE;
        self.task = Task::None;
        self.store.stop();
    }

    fn poll(&mut self, now: Instant, is_mounted: Option<IsMounted<'_>>) -> Phase {
        self.due_at = None;
        let Some(site) = self.site else {
            return self.store.poll(now, is_mounted);
        };

        // Recovery may discover unfinished maintenance after an inspection has started.
        if let (Task::Inspect(inspection), Some(engine)) = (&self.task, self.store.engine())
            && inspection.is_outdated(&engine)
        {
            self.commands.unlisten();
            self.task = Task::None;
        }
        if let Task::None = self.task {
            self.choose_task(now, &site);
        }

        match (&self.task, is_mounted) {
            (Task::Inspect(_), Some(is_mounted)) => self.inspect(now, is_mounted),
            (Task::Drain, _) => self.drain(now, &site),
            (Task::Reset(reset), _) if reset.is_done() => {
                self.task = Task::Reopen(reset.bad_block);
                self.store.start(&site);
            }
            _ => {}
        }

        if let Task::None | Task::Reopen(_) = self.task {
            // A store that stops by itself loses its open calls, so its clients must reconnect and resend.
            let was_running = matches!(self.store.lifecycle, Lifecycle::Running(_));
            let phase = self.store.poll(now, is_mounted);
            self.needs_restart |= was_running && phase == Phase::Off;
            match (&self.task, phase) {
                (Task::None, Phase::Starting) => return Phase::Starting,
                (&Task::Reopen(bad_block), Phase::Off | Phase::Unavailable) => {
                    self.end_reset(now, Err(site.first), bad_block);
                }
                (&Task::Reopen(bad_block), _) => {
                    if let Some(result) = self.store.engine().and_then(|engine| engine.recovery_result()) {
                        self.end_reset(now, result, bad_block);
                    }
                }
                _ => {}
            }
        }

        // A store that is off can still be reset.
        self.failure().unwrap_or(Phase::Running)
    }

    fn next_deadline(&self) -> Option<Instant> {
        let store = match self.task {
            Task::None | Task::Reopen(_) => self.store.next_deadline(),
            _ => None,
        };
        earliest(&[self.due_at, store])
    }

    fn take_restart(&mut self) -> bool {
        // `|` evaluates both sides, so that both flags are cleared.
        core::mem::take(&mut self.needs_restart) | self.store.take_restart()
    }

    fn grown_blocks(&self) -> u64 {
        self.store.grown_blocks()
    }

    fn accepts(&self, frame: &[u8]) -> bool {
        match &ClientFrame::decode(frame) {
            Some((
                _,
                begin @ ClientFrame::Begin {
                    is_requested_resend, ..
                },
            )) if self.site.is_some() => match kind_of(begin) {
                // A resend that the leader asked for acknowledges a finding, and needs no new queue entry.
                Some(_) => *is_requested_resend || self.commands.has_capacity(),
                None => self.is_resetting() || matches!(self.store.lifecycle, Lifecycle::Running(_)),
            },
            _ => true,
        }
    }

    fn take(&mut self, seat: Seat, client: Rid, frame: &[u8]) -> Result<(), BadFrame> {
        if self.site.is_none() {
            return self.store.take(seat, client, frame);
        }

        let (lane, decoded) = ClientFrame::decode(frame).ok_or(BadFrame)?;
        match (
            self.commands.handle_frame(seat, client, lane, &decoded),
            &mut self.task,
        ) {
            (FrameKind::ForStore, Task::None | Task::Inspect(_))
                if matches!(self.store.lifecycle, Lifecycle::Running(_)) =>
            {
                return self.store.take(seat, client, frame);
            }
            (FrameKind::Confirmation, Task::Inspect(inspection)) => inspection.drop_finding(),
            // After a reset, the clients send their requests again.
            _ => {}
        }

        // A time in the past asks for a poll at once.
        self.due_at = Some(Instant(0));
        Ok(())
    }

    fn end_stream(&mut self, seat: Seat) {
        self.commands.end_stream(seat);
        self.store.end_stream(seat);
    }

    fn client_gone(&mut self) {
        self.store.client_gone();
    }

    fn handle_membership(&mut self, change: Membership) {
        self.store.handle_membership(change);
    }

    fn choose_seat(&mut self, can_send: &mut dyn FnMut(Seat) -> bool) -> Option<Seat> {
        match (
            self.commands
                .choose_seat(Self::finding(&self.task).is_some(), can_send),
            &self.task,
        ) {
            (None, Task::None) => self.store.choose_seat(can_send),
            (seat, _) => seat,
        }
    }

    fn give(&mut self, frame: &mut FrameBuffer) -> Option<usize> {
        self.commands
            .next_frame(Self::finding(&self.task), frame)
            .or_else(|| self.store.give(frame))
    }

    fn is_write_due(&self) -> bool {
        matches!(self.task, Task::Reset(_)) || self.store.is_write_due()
    }

    fn poll_disk(&mut self, now: Instant, buffer: &mut [u8]) -> Option<Transfer> {
        match (&mut self.task, self.store.engine()) {
            (Task::Reset(reset), _) => return reset.poll_disk(buffer.as_chunks_mut().0),
            // Issue nothing more, so that the transfers in flight run out (M1).
            (Task::Drain, Some(engine)) if engine.disk.may_reset() => return None,
            (Task::Inspect(inspection), Some(engine)) => {
                if let transfer @ Some(_) =
                    inspection
                        .block_check
                        .poll_disk(now, &engine.disk, buffer.first_chunk_mut()?)
                {
                    return transfer;
                }
            }
            _ => {}
        }

        let transfer = self.store.poll_disk(now, buffer)?;
        self.outstanding += 1;
        Some(transfer)
    }

    fn handle_disk(&mut self, now: Instant, tag: u8, outcome: DiskOutcome<'_>) {
        self.due_at = Some(now);
        if tag != MAINTENANCE_TAG {
            self.outstanding = self.outstanding.saturating_sub(1);
            return self.store.handle_disk(now, tag, outcome);
        }

        match (&mut self.task, self.store.engine()) {
            (Task::Inspect(inspection), Some(mut engine)) => {
                inspection.block_check.handle_disk(now, &mut engine.disk, outcome);
            }
            (Task::Reset(reset), _) => {
                if let Err(fault) = reset.handle_disk(outcome) {
                    self.task = Task::None;
                    self.store.lifecycle = Lifecycle::Failed(fault);
                }
            }
            _ => {}
        }
    }
}
