//! The names of the steps on the device.

use std::fmt;

use super::device::{At, Copies};
use super::leader::Stage;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Act {
    Elected,
    Begins,
    BeginsHandOver,
    Reads(Stage),
    Writes(At, Copies),
    LosesWrite(At),
    WritesPart(At, Copies),
    Tears(At, Copies),
    WritesPages,
    Flushes,
    Executes(u8),
    BeginsCheckpoint,
    Announces(u8),
    BeginsCommit(u8),
    /// A leadership check. If it confirms a response, that covers this many requests.
    ChecksLeadership(Option<u8>),
    ReportsPage,
    Lands(At, Copies),
    LandsTorn(At, Copies),
    LandsInCache(At),
    LostFromCache(At),
    Damaged(At, Copies),
}

/// One event, with the id of the leader that causes it, or 0. With seats, that is the id of its
/// host.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Step(pub(super) u8, pub(super) Act);

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0 > 0 {
            write!(out, "leader {}: ", self.0)?;
        }
        match self.1 {
            Act::Elected => write!(out, "is elected"),
            Act::Reads(stage) => write!(out, "reads, in stage {stage:?}"),
            Act::Begins => write!(out, "restarts, and reads the epoch records"),
            Act::BeginsHandOver => write!(out, "begins the handover of seat 0"),
            Act::Writes(at, copies) => write!(out, "writes {}{at:?}", of(copies)),
            Act::LosesWrite(at) => write!(out, "writes {at:?}, and the disk drops that"),
            Act::WritesPart(at, copies) => write!(out, "its pending write lands on {}{at:?}", of(copies)),
            Act::Tears(at, copies) => write!(out, "its pending write tears {}{at:?}", of(copies)),
            Act::WritesPages => write!(out, "writes its page and its map"),
            Act::Flushes => write!(out, "flushes"),
            Act::Executes(request) => write!(out, "executes request {request}"),
            Act::BeginsCheckpoint => write!(out, "begins a checkpoint"),
            Act::Announces(layout) => write!(out, "begins the checkpoint that announces layout {layout}"),
            Act::BeginsCommit(layout) => write!(out, "begins to commit layout {layout}"),
            Act::ChecksLeadership(None) => write!(out, "looks"),
            Act::ChecksLeadership(Some(requests)) => {
                write!(out, "checks its leadership, and acknowledges {requests} requests")
            }
            Act::ReportsPage => write!(out, "reads its page, and reports corruption"),
            Act::Lands(at, copies) => write!(out, "its late write lands on {}{at:?}", of(copies)),
            Act::LandsTorn(at, copies) => write!(out, "its late write tears {}{at:?}", of(copies)),
            Act::Damaged(at, copies) => write!(out, "the medium corrupts {}{at:?}", of(copies)),
            Act::LandsInCache(at) => write!(out, "its late write of {at:?} reaches only the cache"),
            Act::LostFromCache(at) => write!(out, "the cache loses its write of {at:?}"),
        }
    }
}

const fn of(copies: Copies) -> &'static str {
    match copies {
        Copies::Both => "",
        Copies::First => "the first copy of ",
        Copies::Second => "the second copy of ",
    }
}
