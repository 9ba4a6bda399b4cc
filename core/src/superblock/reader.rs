//! Reading the super block in passes over its copies (rule R10).

use super::{Copies, Reading, SuperView};
use crate::format::ids::{Ballot, VolumeId};
use crate::format::{BlockError, PackedEntry, SUPER_COPIES, SuperBlock};
use crate::platform::checksum::Checksum;
use crate::platform::disk::{DiskError, DiskOutcome, DiskRequest, IoId};
use crate::platform::time::Duration;
use crate::safety::{self, Rule};

/// Passes after which a reading fails. An update writes each copy only once. So this many bad
/// passes mean damage, or a leader that writes without pause.
pub(super) const PASSES_MAX: u32 = 32;

/// Why the super block could not be read.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum SuperError {
    /// An I/O error. The content of the device is unknown.
    Io(DiskError),
    /// Both copies are invalid, for these reasons.
    Invalid([BlockError; 2]),
    /// The device reports a bad medium for one copy, and the other copy is unreadable or invalid.
    Medium,
    /// No two passes agreed: the device is being overwritten, or returns unstable content.
    Unsettled,
}

/// The state of one copy in one pass.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Look {
    Valid,
    Invalid(BlockError),
    Medium,
}

/// The only valid copy of a pass: which one it is, and what it says.
pub type OnlyCopy = (usize, SuperBlock);

/// The result of one pass over both copies (rule R10).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Belief {
    /// The pass may be believed.
    Believed(SuperView),
    /// Another pass is needed. It is compared with the only valid copy of this one.
    Again(Option<OnlyCopy>),
}

/// The order of two states: a later leader has a higher ballot, and the updates of one leader are
/// numbered. A late write of a fenced leader may have the number of its successor's claim, and is
/// still the older state.
fn order(state: &SuperBlock) -> (Option<Ballot>, u64) {
    let server = state.server.filter(|_| safety::holds(Rule::BallotBeforeNumber));
    (server, state.seq)
}

/// Judges a pass over both copies; `None` stands for an invalid copy. The pass is believed if both
/// copies are valid. It is also believed if one copy is valid and the pass before found the same.
pub fn belief(first: Option<&SuperBlock>, second: Option<&SuperBlock>, previous: Option<OnlyCopy>) -> Belief {
    use core::cmp::Ordering::{Equal, Greater, Less};
    let believed = |state, copies| Belief::Believed(SuperView { state, copies });
    let only = match (first, second) {
        (Some(&a), Some(&b)) => match (order(&a).cmp(&order(&b)), a == b) {
            (Equal, true) => return believed(a, Copies::Equal),
            (Greater, _) => return believed(a, Copies::Newer(0)),
            (Less, _) => return believed(b, Copies::Newer(1)),
            // No leader writes two states with the same number, so neither copy is accepted.
            (Equal, false) => None,
        },
        (Some(&a), None) => Some((0, a)),
        (None, Some(&b)) => Some((1, b)),
        (None, None) => None,
    };
    match only {
        Some((copy, state)) if only == previous || safety::left_out(Rule::TwoPasses) => {
            believed(state, Copies::Only(copy))
        }
        _ => Belief::Again(only),
    }
}

/// Reads both copies until a pass may be believed.
///
/// Call [`start`](Self::start). Then call [`poll_disk`](Self::poll_disk) until it returns `None`,
/// and [`handle_disk`](Self::handle_disk) for each completion. Repeat these two until there is a
/// result.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct SuperReader {
    volume: Option<VolumeId>,
    running: bool,
    passes: u32,
    issued: [Option<IoId>; 2],
    /// The copy that arrived first in this pass, and its state. A valid copy is in `kept`.
    found: Option<(usize, Look)>,
    /// The first copy of this pass if it is valid, or else the only valid copy of the previous
    /// pass. One place is enough, because the new copy is compared with the old one when it
    /// replaces it.
    kept: Option<OnlyCopy>,
    /// The first copy of this pass equals the only valid copy of the previous pass.
    repeats: bool,
}

impl SuperReader {
    /// A reader for the volume given, or for whatever volume it finds first.
    pub const fn new(volume: Option<VolumeId>) -> Self {
        Self {
            volume,
            running: false,
            passes: 0,
            issued: [None; 2],
            found: None,
            kept: None,
            repeats: false,
        }
    }

    /// Begins a reading; forgets an earlier one, whose completions are ignored from now on.
    pub const fn start(&mut self) {
        *self = Self {
            running: true,
            ..Self::new(self.volume)
        };
    }

    /// Whether a reading is under way.
    pub const fn is_running(&self) -> bool {
        self.running
    }

    /// The next read to issue, at most one for each copy and pass. `id` names it.
    pub fn poll_disk(&mut self, id: IoId, limit: Duration) -> Option<DiskRequest> {
        if !self.running {
            return None;
        }
        let copy = (0..2).find(|&copy| self.issued[copy].is_none() && !self.has_found(copy))?;
        self.issued[copy] = Some(id);
        Some(DiskRequest::Read {
            id,
            first: SUPER_COPIES[copy],
            count: 1,
            limit,
        })
    }

    /// Takes a completion; `Some` when the reading has ended. Unknown ids are ignored.
    pub fn handle_disk(
        &mut self,
        id: IoId,
        outcome: DiskOutcome<'_>,
        checksum: Checksum,
    ) -> Option<Result<Reading, SuperError>> {
        self.handle_disk_and(id, outcome, checksum, &mut |_| {})
    }

    /// Like [`handle_disk`](Self::handle_disk). Also calls `merge` with the server's log entry from
    /// each valid copy, in every pass.
    pub fn handle_disk_and(
        &mut self,
        id: IoId,
        outcome: DiskOutcome<'_>,
        checksum: Checksum,
        merge: &mut dyn FnMut(&PackedEntry),
    ) -> Option<Result<Reading, SuperError>> {
        let copy = (0..2).find(|&copy| self.issued[copy] == Some(id))?;
        self.issued[copy] = None;
        let (look, state) = match outcome {
            DiskOutcome::Read(bytes) => {
                match SuperBlock::decode(bytes, SUPER_COPIES[copy], self.volume, checksum) {
                    Ok(state) => {
                        SuperBlock::leader(bytes).into_iter().for_each(merge);
                        (Look::Valid, Some(state))
                    }
                    Err(error) => (Look::Invalid(error), None),
                }
            }
            DiskOutcome::Failed(DiskError::Medium) => (Look::Medium, None),
            DiskOutcome::Failed(error) => return Some(self.end(Err(SuperError::Io(error)))),
            DiskOutcome::Done => return Some(self.end(Err(SuperError::Io(DiskError::Failed)))),
        };
        match self.found.take() {
            Some(first) => self.judge(first, (copy, look), state),
            None => {
                self.found = Some((copy, look));
                if let Some(state) = state {
                    let before = self.kept.replace((copy, state));
                    self.repeats = before == self.kept;
                }
                None
            }
        }
    }

    fn has_found(&self, copy: usize) -> bool {
        matches!(self.found, Some((first, _)) if first == copy)
    }

    fn end(&mut self, result: Result<SuperView, SuperError>) -> Result<Reading, SuperError> {
        self.running = false;
        let view = result?;
        self.volume = Some(view.state.volume);
        Ok(Reading::new(view))
    }

    /// Judges a completed pass. `state` is the content of the second copy, if that is valid.
    fn judge(
        &mut self,
        (at, first): (usize, Look),
        (_, second): (usize, Look),
        state: Option<SuperBlock>,
    ) -> Option<Result<Reading, SuperError>> {
        let is_valid = first == Look::Valid;
        let kept = self.kept.as_ref();
        let of_first = kept.map(|(_, state)| state).filter(|_| is_valid);
        let previous = self.kept.filter(|_| !is_valid || self.repeats);
        let (a, b) = if at == 0 {
            (of_first, state.as_ref())
        } else {
            (state.as_ref(), of_first)
        };
        match belief(a, b, previous) {
            Belief::Believed(view) => return Some(self.end(Ok(view))),
            Belief::Again(only) => self.kept = only,
        }
        self.repeats = false;
        self.passes += 1;
        if self.passes < PASSES_MAX {
            return None;
        }
        let (a, b) = if at == 0 { (first, second) } else { (second, first) };
        Some(self.end(Err(match (a, b) {
            (Look::Invalid(a), Look::Invalid(b)) => SuperError::Invalid([a, b]),
            (Look::Medium, Look::Medium | Look::Invalid(_)) | (Look::Invalid(_), Look::Medium) => {
                SuperError::Medium
            }
            _ => SuperError::Unsettled,
        })))
    }
}
