//! The steps of the model, and the violations.

use std::fmt;

/// One step. The numbers are processes, blocks or ballots.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// A process reads the superblock. `Some` names one copy, and says whether it was being written.
    ReadSuper(u8, Option<(u8, bool)>),
    /// A process reads a block.
    Read(u8, u8),
    /// A sealing candidate reads only the block that it overwrites next.
    Probe(u8, u8),
    /// A process leaves an invalid block out of its collect.
    LeaveOut(u8, u8),
    /// A process treats an invalid block as empty.
    TreatAsEmpty(u8, u8),
    /// A process writes a block. With a ballot, it declares itself elected, and the block has its
    /// log entry.
    Write(u8, u8, Option<u8>),
    /// A process begins to write a block.
    BeginWrite(u8, u8, Option<u8>),
    /// The write of a process completes.
    EndWrite(u8),
    /// The write of a process lands, and the process retries it.
    RetryWrite(u8),
    /// The write of a process tears and fails.
    Tear(u8, u8),
    /// A process dies while its write is in flight.
    DieWriting(u8, u8),
    /// A process dies, and comes back as a new node.
    Crash(u8),
    /// A process gives up its ballot.
    GiveUp(u8, u8),
    /// A process fences a predecessor.
    Fence(u8, u8, bool),
    /// A process writes to the log that a fence was confirmed, before that is true.
    MarkEarly(u8, u8),
    /// A process takes the ballots whose fence was confirmed out of its log.
    Purge(u8),
    /// A process has waited until the leases of its predecessors have ended.
    WaitedOut(u8),
    /// A process's write to the superblock completes.
    EndUpdate(u8),
    /// A process's write to the superblock fails.
    FailUpdate(u8, bool),
    /// A process dies during a write to the superblock.
    DieUpdating(u8, bool),
    /// A leader begins to stop.
    Stop(u8),
    /// A process begins a cycle.
    Cycle(u8),
    /// A write of a dead process lands.
    LateWrite(u8),
    /// A write to the superblock lands late.
    LateUpdate,
    /// A late write to the superblock is dropped.
    DropUpdate,
    /// Every block of the region is lost.
    LoseRegion,
}

/// A violation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Violation {
    /// A ballot can still write outside the region, though the superblock names a higher one.
    NotSilent(u8),
    /// Two ballots can write outside the region at once.
    TwoLeaders,
    /// `silent_up_to` or the server of the newest state regressed.
    Regressed,
    /// An update was overwritten by one that did not include it.
    LostUpdate,
    /// Too few blocks carry a live, sealed ballot, so a collect may miss it.
    Forgotten(u8),
    /// A reader accepted a superblock state that was already stale when its read began.
    Stale,
    /// No election can follow from this device.
    Stuck,
}

fn name(process: u8) -> char {
    char::from(b'A' + process)
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::ReadSuper(p, None) => write!(f, "{} reads the superblock", name(p)),
            Self::ReadSuper(p, Some((copy, false))) => write!(f, "{} reads superblock copy {copy}", name(p)),
            Self::ReadSuper(p, Some((copy, true))) => {
                write!(
                    f,
                    "{} reads superblock copy {copy} while it is written: invalid",
                    name(p)
                )
            }
            Self::Read(p, at) => write!(f, "{} reads block {at}", name(p)),
            Self::Probe(p, at) => write!(f, "{} probes block {at}", name(p)),
            Self::LeaveOut(p, at) => write!(f, "{} skips block {at}", name(p)),
            Self::TreatAsEmpty(p, at) => write!(f, "{} treats invalid block {at} as empty", name(p)),
            Self::Write(p, at, None) => write!(f, "{} writes block {at}", name(p)),
            Self::Write(p, at, Some(ballot)) => {
                write!(
                    f,
                    "{} is elected with ballot {ballot} and writes block {at}",
                    name(p)
                )
            }
            Self::BeginWrite(p, at, None) => write!(f, "{} begins to write block {at}", name(p)),
            Self::BeginWrite(p, at, Some(ballot)) => {
                write!(
                    f,
                    "{} is elected with ballot {ballot} and begins to write block {at}",
                    name(p)
                )
            }
            Self::EndWrite(p) => write!(f, "the write of {} lands", name(p)),
            Self::RetryWrite(p) => write!(f, "the write of {} lands and is retried", name(p)),
            Self::Tear(p, at) => write!(f, "the write of {} to block {at} tears", name(p)),
            Self::DieWriting(p, at) => write!(f, "{} dies, its write to block {at} in flight", name(p)),
            Self::Crash(p) => write!(f, "{} crashes and restarts", name(p)),
            Self::GiveUp(p, ballot) => write!(f, "{} gives up ballot {ballot}", name(p)),
            Self::Fence(p, ballot, false) => write!(f, "{} fences ballot {ballot}", name(p)),
            Self::Fence(p, ballot, true) => {
                write!(
                    f,
                    "{} fences ballot {ballot}, whose superblock write tears",
                    name(p)
                )
            }
            Self::MarkEarly(p, ballot) => {
                write!(
                    f,
                    "{} writes that the fence of ballot {ballot} was confirmed, but it is still pending",
                    name(p)
                )
            }
            Self::Purge(p) => write!(f, "{} purges the fenced ballots from its log", name(p)),
            Self::WaitedOut(p) => write!(f, "{} has waited out the leases", name(p)),
            Self::EndUpdate(p) => write!(f, "the superblock write of {} lands", name(p)),
            Self::FailUpdate(p, false) => {
                write!(f, "the superblock write of {} fails and never lands", name(p))
            }
            Self::FailUpdate(p, true) => {
                write!(
                    f,
                    "the superblock write of {} fails, and is still in flight",
                    name(p)
                )
            }
            Self::DieUpdating(p, false) => write!(f, "{} dies, its superblock write tears", name(p)),
            Self::DieUpdating(p, true) => write!(f, "{} dies, its superblock write in flight", name(p)),
            Self::Stop(p) => write!(f, "{} stops leading", name(p)),
            Self::Cycle(p) => write!(f, "{} begins a cycle", name(p)),
            Self::LateWrite(at) => write!(f, "a late write lands in block {at}"),
            Self::LateUpdate => f.write_str("a late superblock write lands"),
            Self::DropUpdate => f.write_str("a late superblock write is dropped"),
            Self::LoseRegion => f.write_str("the region is lost"),
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotSilent(ballot) => write!(
                f,
                "ballot {ballot} can still write though the superblock names a higher one"
            ),
            Self::TwoLeaders => f.write_str("two ballots can write at once"),
            Self::Regressed => f.write_str("silent_up_to or the recorded leader regressed"),
            Self::Forgotten(ballot) => {
                write!(
                    f,
                    "too few blocks carry ballot {ballot}, which is sealed and live"
                )
            }
            Self::Stale => f.write_str("a stale superblock read was accepted"),
            Self::Stuck => f.write_str("no election can follow from this region"),
            Self::LostUpdate => f.write_str("an update of the superblock was lost"),
        }
    }
}
