//! Reads the superblock while a leader may be updating it (R10). A *pass* reads both copies. Passes
//! repeat until both copies are valid, or the only valid one is the same twice in a row.

use super::{Copies, Reading, SuperView};
use crate::format::ids::{Mark, VolumeId};
use crate::format::{BlockError, PackedEntry, SUPER_COPIES, SuperBlock};
use crate::platform::checksum::Checksum;
use crate::platform::disk::{DiskError, DiskOutcome, DiskRequest, IoId};
use crate::platform::time::Duration;
use crate::safety::{self, Rule};

/// Passes after which a read fails. An update writes each copy only once, so this many bad passes mean
/// corruption, or a leader that writes without pause.
pub(super) const PASSES_MAX: u32 = 32;

/// Why the superblock could not be read.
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

/// The content of one copy, or its fault. `None` if the medium is bad there.
type Found = Option<Result<SuperBlock, BlockError>>;

const fn valid(found: &Found) -> Option<&SuperBlock> {
    match found {
        Some(Ok(state)) => Some(state),
        _ => None,
    }
}

/// How far the read of one copy is in this pass.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Read {
    Due,
    Issued(IoId),
    Done,
}

/// The order of two states: a later leader has a higher ballot, and the updates of one leader are
/// numbered. A late write of a fenced leader may have the number of its successor's claim, and is
/// still the older state.
#[cfg_attr(not(target_pointer_width = "64"), inline(never))]
pub(super) fn compare(a: &SuperBlock, b: &SuperBlock) -> core::cmp::Ordering {
    rank(a).cmp(&rank(b))
}

/// The sort key of a state: its leader's ballot, and then its number.
fn rank(state: &SuperBlock) -> (Mark, u64) {
    let server = if safety::holds(Rule::BallotBeforeNumber) {
        state.server
    } else {
        None
    };
    (Mark::of(server), state.seq)
}

/// Decides whether a pass over both copies can be trusted (R10). `None` in `pass` is an invalid copy.
///
/// It can if both copies are valid, or if one is and the pass `repeats` the previous one. Otherwise
/// another pass is needed.
#[doc(alias = "validate")]
pub fn belief(pass: [Option<&SuperBlock>; 2], repeats: bool) -> Option<SuperView> {
    use core::cmp::Ordering::{Equal, Greater, Less};
    let (&state, copies) = match pass {
        [Some(a), Some(b)] => match compare(a, b) {
            Greater => (a, Copies::Newer(0)),
            Less => (b, Copies::Newer(1)),
            Equal if a == b => (a, Copies::Equal),
            // No leader writes two states with the same number, so neither copy is accepted.
            Equal => return None,
        },
        // A copy may be invalid only because it is being written. The other one may then be
        // outdated by now, so it counts only once a second pass has found the same.
        _ if !repeats && safety::holds(Rule::TwoPasses) => return None,
        [Some(a), None] => (a, Copies::Only(0)),
        [None, b] => (b?, Copies::Only(1)),
    };
    Some(SuperView { state, copies })
}

/// Reads both copies until a pass can be trusted.
///
/// Call [`start`](Self::start). Then call [`poll_disk`](Self::poll_disk) until it returns `None`,
/// and [`handle_disk`](Self::handle_disk) for each completion. Repeat these two until there is a
/// result.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct SuperReader {
    volume: Option<VolumeId>,
    running: bool,
    /// The passes of this read that could not be trusted.
    passes: u32,
    reads: [Read; 2],
    /// The content of each copy when it was read last.
    found: [Found; 2],
    /// This pass has found the same as the pass before, so far.
    repeats: bool,
}

impl SuperReader {
    /// A reader for the volume given, or for whatever volume it finds first.
    // Inlined to build the value in place: a firmware stack cannot hold a second copy.
    #[inline(always)]
    pub const fn new(volume: Option<VolumeId>) -> Self {
        Self {
            volume,
            running: false,
            passes: 0,
            reads: [Read::Due, Read::Due],
            found: [None, None],
            repeats: false,
        }
    }

    /// Begins a read; forgets an earlier one, whose completions are ignored from now on.
    pub const fn start(&mut self) {
        self.running = true;
        self.passes = 0;
        self.reads = [Read::Due, Read::Due];
        self.repeats = false;
    }

    /// Drops the read that is in progress.
    pub(super) const fn stop(&mut self) {
        self.running = false;
        self.reads = [Read::Due, Read::Due];
    }

    /// Whether a read is in progress.
    pub(crate) const fn is_running(&self) -> bool {
        self.running
    }

    /// The next read to issue, at most one for each copy and pass. `id` names it.
    pub fn poll_disk(&mut self, id: IoId, limit: Duration) -> Option<DiskRequest> {
        if !self.running {
            return None;
        }

        let copy = self.reads.iter().position(|&read| read == Read::Due)?;
        self.reads[copy] = Read::Issued(id);
        Some(DiskRequest::Read {
            id,
            first: SUPER_COPIES[copy],
            count: 1,
            limit,
        })
    }

    /// Handles a completion; `Some` when the read has ended. Unknown ids are ignored.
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
    pub(crate) fn handle_disk_and(
        &mut self,
        id: IoId,
        outcome: DiskOutcome<'_>,
        checksum: Checksum,
        merge: &mut dyn FnMut(&PackedEntry),
    ) -> Option<Result<Reading, SuperError>> {
        let copy = self.reads.iter().position(|&read| read == Read::Issued(id))?;
        self.reads[copy] = Read::Done;

        let found = match outcome {
            DiskOutcome::Read(bytes) => Some(SuperBlock::decode(
                bytes,
                SUPER_COPIES[copy],
                self.volume,
                checksum,
            )),
            DiskOutcome::Failed(DiskError::Medium) => None,
            DiskOutcome::Failed(error) => return self.fail(SuperError::Io(error)),
            DiskOutcome::Done => return self.fail(SuperError::Io(DiskError::Failed)),
        };

        if let (Some(_), DiskOutcome::Read(bytes)) = (valid(&found), outcome)
            && let Some(leader) = SuperBlock::leader(bytes)
        {
            merge(leader);
        }

        self.repeats &= valid(&self.found[copy]) == valid(&found);
        self.found[copy] = found;
        if self.reads[1 - copy] != Read::Done {
            return None;
        }
        self.finish_pass()
    }

    fn fail(&mut self, error: SuperError) -> Option<Result<Reading, SuperError>> {
        // The other read's completion would finish the pass with the failed copy's old content.
        self.stop();
        Some(Err(error))
    }

    /// Evaluates a completed pass, and starts another if needed.
    fn finish_pass(&mut self) -> Option<Result<Reading, SuperError>> {
        let [a, b] = &self.found;
        if let Some(view) = belief([valid(a), valid(b)], self.repeats) {
            self.running = false;
            self.volume = Some(view.state.volume);
            return Some(Ok(Reading::new(view)));
        }

        self.passes += 1;
        if self.passes < PASSES_MAX {
            self.reads = [Read::Due, Read::Due];
            // The flag starts out true for the next pass, and any copy that differs clears it.
            self.repeats = true;
            return None;
        }

        self.fail(match (a, b) {
            (&Some(Err(a)), &Some(Err(b))) => SuperError::Invalid([a, b]),
            // No copy is valid, and by the arm above at least one had a medium error.
            _ if valid(a).or(valid(b)).is_none() => SuperError::Medium,
            _ => SuperError::Unsettled,
        })
    }
}
