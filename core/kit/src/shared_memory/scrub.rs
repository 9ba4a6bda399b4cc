//! Decides when the leader checks which redundant structure. `repair` has the checks.
//!
//! A flipped address bit sends a write to the wrong place, and its retry hides that. So the leader keeps
//! making *passes* over the area, in short steps between the elector's requests.

use ostrakon_core::{ChipPart, DiskError, Duration, Elector, Fault, Instant, Leadership};

use super::MemoryDisk;
use super::blocks::BlockKind;
use super::bus::Bus;
use super::frame::{MARKER_AT, marker};
use super::layout::{DOORBELL_FRAME, SUPER_FRAME};
use super::repair::Finding;
use super::settings_check::SettingsCheck;
use super::verify::Operation;
use crate::Clock;
use crate::retry::Effect;

/// Steps take at most one part in this many of the time, which is 3.6 %.
const PACE: u64 = 28;
/// Added to each step's pause, so that a fast bus is not kept busy for nothing.
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// Pays for core's read of the whole region, which precedes its repair.
const REGION_REPAIR_PAUSE: Duration = Duration::from_secs(10);
/// Steps run only when the elector is polled, so they may make up for this much idle time.
const CATCH_UP_MAX: Duration = Duration::from_millis(150);
/// A step begins only this long before the elector's next deadline. One chunk takes that long at 400 kHz.
const IDLE_TIME_MIN: Duration = Duration::from_millis(3);

// The steps of a pass count down. Those from 0 to 67 check the frame with that number.
const FIRST_LABEL: u8 = DOORBELL_FRAME + 1;
const LAST_LABEL: u8 = DOORBELL_FRAME;
const SETTINGS: u8 = u8::MAX;

// `repr(C)` keeps the flags first, where small offsets allow shorter machine instructions.
#[repr(C)]
pub(super) struct Scrub {
    /// A load or a save is running.
    pub(super) is_paused: bool,
    /// As of the last turn.
    leads: bool,
    /// The structure to check next: a label, a frame's number, or [`SETTINGS`].
    step: u8,
    /// The last attempt at this step did not fit before the elector's deadline.
    needs_more_time: bool,
    /// A vote block was damaged in this pass.
    has_damage: bool,
    next_step_at: Instant,
    /// One bit for each vote block that was damaged when it was last read.
    damaged: [u8; SUPER_FRAME as usize / 8],
    pub(super) settings: SettingsCheck,
}

impl Scrub {
    pub(super) const NEW: Self = Self {
        is_paused: false,
        leads: false,
        step: FIRST_LABEL,
        needs_more_time: false,
        has_damage: false,
        next_step_at: Instant(0),
        damaged: [0; _],
        settings: SettingsCheck::NEW,
    };

    /// Drops the check of the settings, because they may change.
    pub(super) const fn skip_settings(&mut self) {
        if self.step == SETTINGS {
            self.step = FIRST_LABEL;
        }
    }

    /// Records the state of a vote block. Returns whether it was repaired since the last pass.
    fn note_vote_block(&mut self, frame: u8, is_damaged: bool) -> bool {
        let bits = &mut self.damaged[usize::from(frame % SUPER_FRAME / 8)];
        let was_damaged = *bits >> (frame % 8) & 1 == 1;
        *bits ^= u8::from(was_damaged != is_damaged) << (frame % 8);
        self.has_damage |= is_damaged;
        was_damaged && !is_damaged
    }
}

/// Whether this board may write data.
fn leads(now: Instant, elector: &Elector) -> bool {
    matches!(elector.leadership(now), Leadership::Lead { .. }) && !elector.has_outage()
}

impl<M: Bus> MemoryDisk<'_, M> {
    /// Called after every turn, so that only what was learned about the settings under the current ballot is
    /// kept.
    pub(super) fn follow_leadership(&mut self, now: Instant, elector: &Elector) {
        let has_led = core::mem::replace(&mut self.scrub.leads, leads(now, elector));
        if !(has_led && self.scrub.leads) {
            // Another leader may save at any time, so forget the header and how much of each copy is in use.
            self.chip.commit.header = None;
            self.used_bytes = u16::MAX;
            self.scrub.skip_settings();
        }
    }

    /// Runs the steps that are due, while the elector has nothing to do. A turn must just have confirmed the
    /// ballot, and none runs until this returns.
    pub(super) fn scrub(&mut self, clock: &impl Clock, elector: &mut Elector) -> impl Future<Output = ()> {
        async move {
            while self.scrub.leads && !self.scrub.is_paused && !self.swap.is_swapped && holds!(RepairChip) {
                let now = clock.now();
                let idle_until = elector.next_deadline().unwrap_or(now);
                if self.pending.is_some() || idle_until < now + IDLE_TIME_MIN || now < self.scrub.next_step_at
                {
                    return;
                }

                // On a slow bus, a step may never fit. It then delays the elector as a chunk of a save does.
                let is_retry = core::mem::take(&mut self.scrub.needs_more_time);
                let deadline = if is_retry {
                    now + self.write_time_max
                } else {
                    idle_until
                };
                let operation = &mut Operation::until(deadline);

                let found = &mut Finding::new();
                // The ranges are open-ended, so the arms must stay in descending order.
                let (part, result) = match self.scrub.step {
                    SETTINGS => (
                        ChipPart::Settings,
                        self.check_settings(clock, operation, found).await,
                    ),
                    step @ LAST_LABEL.. => (
                        ChipPart::Label,
                        self.check_label(clock, operation, found, step.into()).await,
                    ),
                    frame @ SUPER_FRAME.. => (
                        ChipPart::Superblock,
                        self.check_superblock(clock, operation, found, elector, frame)
                            .await,
                    ),
                    frame => (
                        ChipPart::VoteBlock,
                        self.check_vote_block(clock, operation, found, elector, frame)
                            .await,
                    ),
                };

                // After any other error, the next pass tries again.
                self.scrub.needs_more_time = result == Err(DiskError::TimedOut) && !is_retry;
                found.is_last &= !self.scrub.needs_more_time;

                // The checks only read. The repair that one has prepared is written here.
                if found.length > 0 {
                    let operation = &mut Operation::until(clock.now() + self.write_time_max);
                    let bytes = &self.block[..found.length];
                    // The reads have taken time, so the leadership may have ended. The ballot is still the
                    // same, because the elector has not run meanwhile.
                    if !leads(clock.now(), elector) {
                        return self.scrub.skip_settings();
                    }
                    let written = self
                        .chip
                        .write(clock, operation, found.offset, bytes, Effect::Harmless)
                        .await;
                    if let Err(error) = written {
                        self.has_refused |= error == DiskError::Medium;
                        *found = Finding::new();
                    }
                }
                if found.is_repaired {
                    elector.report_fault(Fault::Repaired(part));
                }

                let scrub = &mut self.scrub;
                if found.is_last {
                    scrub.settings.restart();
                    // Frame 0 wraps around to `SETTINGS`, after which the next pass begins.
                    scrub.step = scrub.step.wrapping_sub(1);
                    if scrub.step == SETTINGS - 1 {
                        scrub.step = FIRST_LABEL;
                    }
                }

                // No clock reaches times at which these overflow, and saturating sums take more code.
                let pause_us = clock
                    .now()
                    .0
                    .wrapping_sub(now.0)
                    .wrapping_mul(PACE)
                    .wrapping_add(PAUSE_MIN.0);
                let earliest_us = scrub.next_step_at.0.max(now.0.saturating_sub(CATCH_UP_MAX.0));
                scrub.next_step_at = Instant(earliest_us.wrapping_add(pause_us));
            }
        }
    }

    /// Asks core to repair corrupt vote blocks, once per pass. A write from here could erase a vote: the
    /// election's safety depends on each voter having only one such write in flight (R2).
    fn check_vote_block(
        &mut self,
        clock: &impl Clock,
        operation: &mut Operation,
        found: &mut Finding,
        elector: &mut Elector,
        frame: u8,
    ) -> impl Future<Output = Result<(), DiskError>> {
        async move {
            let payload = self
                .chip
                .read_frames(clock, operation, BlockKind::Region, frame)
                .await?;

            // No vote repairs a frame beyond a pair's region, but an open may need its marker.
            if usize::from(frame) >= self.chip.area.layout.volume_format().region_blocks() {
                if payload.is_none() {
                    let mut unused = [0; MARKER_AT + 1];
                    unused[MARKER_AT] = marker(frame);
                    let offset = self.chip.area.frame_offset(frame);
                    self.chip
                        .write(clock, operation, offset, &unused, Effect::Harmless)
                        .await?;
                    found.is_repaired = true;
                }
                return Ok(());
            }

            found.is_repaired = self.scrub.note_vote_block(frame, payload.is_none());

            let now = clock.now();
            // Frame 0 is the last vote block of a pass. Ask for no repair soon after the chip has refused a
            // write, because a leader stops if the chip refuses two of its writes to the region.
            if frame == 0 && core::mem::take(&mut self.scrub.has_damage) && now >= self.reports_refusal_from {
                self.scrub.next_step_at = now + REGION_REPAIR_PAUSE;
                elector.repair_region(now);
            }
            Ok(())
        }
    }
}
