//! A leading elector's table of followers, from which it counts its standbys. Each follower periodically
//! writes a report to the second doorbell block, and the leader reads that block before its next
//! heartbeat there.
//!
//! Both sides count beats and not time, so a slow disk causes no false alarm.

use crate::bounds::VOTERS_MAX;
use crate::format::ids::Rid;
use crate::platform::event::Spares;

/// The fewest rounds of both doorbells between two reports of a follower: a second.
const REPORT_ROUNDS_MIN: u8 = 5;

/// The leader forgets a follower after this many rounds: 20 s. A report is lost if another write
/// comes before the leader's read, so this allows for about ten.
const FORGET_ROUNDS: u8 = 100;

/// The sequence number of a leaving follower's reports. No other report has it, because writes count from 1.
pub(super) const FAREWELL: u64 = ring_number(0, false);

/// The rounds until a follower's next report. They vary, or two followers would always collide.
pub(super) const fn rounds_to_report(rid: Rid, written: u64) -> u8 {
    let mixed = (rid.value() as u32 | 1)
        .wrapping_mul(written as u32)
        .wrapping_mul(0x9e37_79b9);
    REPORT_ROUNDS_MIN + (mixed >> 29) as u8
}

/// The sequence number in a follower's report. It is odd if the follower would not lead.
pub(super) const fn ring_number(written: u64, would_lead: bool) -> u64 {
    2 * written + !would_lead as u64
}

/// Whether the follower that has reported this sequence number would lead.
pub(super) const fn would_lead(number: u64) -> bool {
    number.is_multiple_of(2)
}

/// A leaving follower's progress in telling its leader. The leader reads the second doorbell before it writes
/// there, so its next beat acknowledges a report, unless the report landed between the two.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Farewell {
    /// The beats to await in the second doorbell. A report follows each but the last.
    beats_left: u8,
    /// Bounds the farewell if that doorbell is bad.
    reads_left: u8,
}

impl Farewell {
    /// Two reports, because one may be lost.
    pub(super) const BEGUN: Self = Self {
        beats_left: 3,
        reads_left: 16,
    };

    pub(super) const fn is_running(self) -> bool {
        self.beats_left > 0 && self.reads_left > 0
    }

    /// Counts a doorbell read. Returns whether a report is due.
    pub(super) const fn note_read(&mut self, has_second_beat: bool) -> bool {
        self.reads_left -= 1;
        self.beats_left -= has_second_beat as u8;
        has_second_beat && self.is_running()
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Follower {
    /// The low half of the rid.
    short_rid: u32,
    /// 0 for a free slot.
    rounds_left: u8,
    would_lead: bool,
}

/// The followers that have reported recently.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Followers([Follower; VOTERS_MAX - 1]);

impl Followers {
    /// Ages all entries by one round: a beat in each doorbell, at the default interval.
    pub(super) fn age(&mut self) {
        for follower in &mut self.0 {
            follower.rounds_left = follower.rounds_left.saturating_sub(1);
        }
    }

    /// Records a follower's report in its own slot, or else in the one that expires first. A farewell frees it.
    pub(super) fn note(&mut self, rid: Rid, number: u64) {
        let short_rid = rid.value() as u32;
        let slot = crate::base::least(self.0.iter_mut(), |follower| {
            if follower.short_rid == short_rid {
                0
            } else {
                follower.rounds_left + 1
            }
        });
        if let Some(slot) = slot {
            *slot = Follower {
                short_rid,
                rounds_left: if number == FAREWELL { 0 } else { FORGET_ROUNDS },
                would_lead: would_lead(number),
            };
        }
    }

    pub(super) fn standbys(&self, needed: u16) -> Spares {
        let mut spares = Spares {
            needed,
            ..Spares::default()
        };
        for follower in self.0.iter().filter(|follower| follower.rounds_left > 0) {
            if follower.would_lead {
                spares.ready += 1;
            } else {
                spares.voting += 1;
            }
        }
        spares
    }
}
