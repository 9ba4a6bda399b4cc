//! Flattens core's `Event` enum into the `ostrakon_event` structure that the `tell` callback receives.
//!
//! A *mount* is a node, the *server* is the leader, and a *ballot* is a term plus its candidate's node ID
//! (*rid*). A former leader is *silenced* once it is known to issue no more writes.

use ostrakon_core::format::wire::Status;
use ostrakon_core::{Ballot, DiskTrouble, Event, Fault, GaveUp, Silenced, SuperError, Unmounted};

use crate::{ostrakon_address, ostrakon_ballot};

/// The kind of an event. Names in backticks are fields of `ostrakon_event`.
#[repr(u32)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ostrakon_event_kind {
    /// The mount has read the volume's superblock.
    Started = 0,
    /// Connected to the leader `ballot` at `address` (family 0 if this mount leads). The mount is durably
    /// recorded in the client table.
    Connected = 1,
    /// The connection to the leader `ballot` was lost.
    Disconnected = 2,
    /// The volume already has enough voters, so this mount stays a plain client.
    PlainClient = 3,
    /// No leader is reachable. This mount has `count` of the `needed` votes.
    Asking = 4,
    /// This mount won the votes for `ballot`.
    Elected = 5,
    /// `ballot` is sealed: every later read of the quorum region will see it, unless the volume has seats.
    Sealed = 6,
    /// This mount abandoned `ballot` before serving. `detail` gives the reason, and may refer to `other`.
    GaveUp = 7,
    /// The predecessor `ballot` is being fenced, for the `count`th time.
    Fencing = 8,
    /// The predecessor `ballot` will issue no more writes. `detail` says how that is known.
    Silenced = 9,
    /// The fence of the predecessor `ballot` was refused or not confirmed, `count` times so far.
    FenceFailed = 10,
    /// This mount serves as leader under `ballot`, and has published its `address`.
    Serving = 11,
    /// All previously known clients have reconnected or been evicted. `count` are mounted.
    Recovered = 12,
    /// `other` takes over from this mount's `ballot`.
    Superseded = 13,
    /// This mount stopped serving under `ballot`. `count` is 1 if it recorded a clean stop, so that it
    /// need not be fenced.
    StoppedServing = 14,
    /// The client `rid` was evicted because it did not reconnect in time.
    ClientEvicted = 15,
    /// This mount was evicted and ends; a new one needs a new rid.
    Evicted = 16,
    /// This mount has started to shut down.
    Unmounting = 17,
    /// A clean shutdown needs a leader, but only `count` of the `needed` votes are available.
    WaitingForQuorum = 18,
    /// This mount has ended; `detail` says how. The last event.
    Unmounted = 19,
    /// The response to `request` has arrived. `count` is its status, 0 for success. `ostrakon_answer`
    /// returns its `length` bytes.
    Answered = 20,
    /// A fault that may need an operator: see `detail`.
    Fault = 21,
    /// `count` is one of `OSTRAKON_NEWS_*`, or 0 if this version of the header has no name for the
    /// event.
    Other = 22,
    /// A voter slot became free, and this mount was promoted from plain client to voter.
    VoterAfterAll = 23,
}

/// The detail of an event. Each description starts with the event kind that it applies to.
#[repr(u32)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ostrakon_detail {
    /// No detail.
    None = 0,
    /// GAVE_UP: not enough votes in time.
    TooFewVotes = 1,
    /// GAVE_UP: the ballot `other` is higher, or is already taking over.
    Higher = 2,
    /// GAVE_UP: a successor has already recorded this ballot as unable to write.
    Overtaken = 3,
    /// GAVE_UP: the predecessor `other` could not be fenced.
    FenceRefused = 4,
    /// GAVE_UP: the predecessor `other` has no lease, and this host cannot fence.
    CannotFence = 5,
    /// GAVE_UP: a leader became reachable.
    ServerReached = 6,
    /// GAVE_UP: an unmount was requested.
    ToldToLeave = 7,
    /// GAVE_UP: the server could not start.
    ServerFailed = 8,
    /// SILENCED: the predecessor recorded on disk that it abandoned its ballot.
    Void = 9,
    /// SILENCED: the predecessor stopped cleanly.
    Stopped = 10,
    /// SILENCED: the predecessor's fence was confirmed.
    Fenced = 11,
    /// SILENCED: the predecessor's lease expired. FAULT: this mount's own lease expired.
    LeaseRanOut = 12,
    /// UNMOUNTED: clean shutdown, acknowledged by the leader.
    Farewell = 13,
    /// UNMOUNTED: clean shutdown, confirmed by the unmount barrier in the superblock.
    Barrier = 14,
    /// UNMOUNTED: no leader ever admitted the mount.
    NeverMounted = 15,
    /// UNMOUNTED: the shutdown timed out. The next leader evicts the mount's client record, or ensures
    /// that its ballot can no longer write.
    LeftRecord = 16,
    /// UNMOUNTED: the mount was stopped by force.
    Forced = 17,
    /// UNMOUNTED: the mount was evicted.
    WasEvicted = 18,
    /// FAULT: both superblock copies are unreadable or invalid. `count` is one of `OSTRAKON_SUPER_*`.
    SuperDamaged = 19,
    /// FAULT: a disk request failed; `block` says where, `count` is 1 for a write.
    Disk = 20,
    /// FAULT: `block` of the quorum region is corrupt. Later writes repair it.
    DamagedBlock = 21,
    /// FAULT: a log entry in `block` has an impossibly high term, and is ignored.
    AbsurdTerm = 22,
    /// FAULT: the election log is full until pending fences are confirmed.
    LogFull = 23,
    /// FAULT: the election log has too many leftover entries for another candidacy.
    LogAlmostFull = 24,
    /// FAULT: `count` voters are active, more than the volume admits: this one abstains.
    TooManyVoters = 25,
    /// FAULT: both copies of `block` of the client table are invalid.
    TableDamaged = 26,
    /// FAULT: the volume is formatted for `needed` clients, but this mount has memory for only `count`.
    TableTooLarge = 27,
    /// FAULT: the server cannot listen at `address`.
    CannotListen = 28,
    /// FAULT: the leader rejected the handshake. `count` is the status code.
    Refused = 29,
    /// FAULT: `count` is one of `OSTRAKON_FAULT_*`, or 0 if this version of the header has no name
    /// for the fault.
    OtherFault = 30,
    /// UNMOUNTED: the mount was leader, and could neither stop cleanly nor void its ballot. Start a new
    /// mount with a new rid.
    WasSuperseded = 31,
    /// FAULT: the leader is authenticated, but its protocol versions or features are incompatible.
    /// `count` is its oldest wire version, and `needed` its newest.
    ServerSpeaks = 32,
    /// FAULT: like SERVER_SPEAKS, for a client of this server.
    PeerSpeaks = 33,
    /// FAULT: the peer at `address` failed to authenticate with the volume key.
    Unproven = 34,
    /// SILENCED: the log says that an earlier candidate has fenced the predecessor.
    FencedBefore = 35,
    /// UNMOUNTED: `follow` returned SOMETHING, or did not confirm the step-down in time. The next leader
    /// fences this machine, or waits for its lease to expire.
    NotSteppedDown = 36,
    /// FAULT: an authenticated peer claimed to be the client `rid`, and was rejected.
    Impostor = 37,
    /// FAULT: the volume was formatted for 0 clients, so only electors can use it. This mount ends.
    VolumeForElectors = 38,
    /// FAULT: the volume was formatted for clients, so only mounts can use it. This elector ends.
    VolumeForMounts = 39,
}

/// The `count` of SUPER_DAMAGED: a read failed, so the volume may still be intact.
pub const OSTRAKON_SUPER_UNREADABLE: u32 = 1;

/// The `count` of SUPER_DAMAGED: the disk is readable, and is blank, foreign or corrupt.
pub const OSTRAKON_SUPER_INVALID: u32 = 2;

/// The `count` of OTHER_FAULT: the clock went backwards, perhaps because a 32-bit counter wrapped. The
/// mount or elector steps down and ends.
pub const OSTRAKON_FAULT_CLOCK_WENT_BACK: u32 = 1;

/// The `count` of OTHER_FAULT: another machine or an earlier start has written under this rid. The
/// mount or elector steps down and ends.
pub const OSTRAKON_FAULT_RID_IN_USE: u32 = 2;

/// The `count` of OTHER_FAULT: disk reads take more than a second. `OSTRAKON_NEWS_DISK_RETURNED` clears
/// this fault and the next two.
pub const OSTRAKON_FAULT_DISK_SLOW: u32 = 3;

/// The `count` of OTHER_FAULT: disk reads time out.
pub const OSTRAKON_FAULT_DISK_HANGS: u32 = 4;

/// The `count` of OTHER_FAULT: disk reads fail, or find no superblock.
pub const OSTRAKON_FAULT_DISK_FAILS: u32 = 5;

/// The `count` of OTHER_FAULT: writes of the leader `ballot` are not visible, so this disk is a clone and
/// not shared. This voter does not lead until `OSTRAKON_NEWS_DISK_SHARED`.
pub const OSTRAKON_FAULT_DISK_NOT_SHARED: u32 = 6;

/// The `count` of OTHER_FAULT: this library cannot serve store format `needed`. The store stays offline,
/// and the mount hands over to any voter that is ready.
pub const OSTRAKON_FAULT_STORE_FORMAT: u32 = 7;

/// The `count` of OTHER_FAULT: the shared memory chip refuses writes. It is write-protected, or worn out.
pub const OSTRAKON_FAULT_WRITE_PROTECTED: u32 = 8;

/// The `count` of OTHER_FAULT: another shared memory chip was swapped in. The run ends with DISK_LOST.
pub const OSTRAKON_FAULT_DISK_SWAPPED: u32 = 9;

/// The `count` of OTHER_FAULT: the leader has repaired a part of a shared memory chip, and nothing was lost.
/// `needed` is 1 for the settings, 2 for a label, 3 for the superblock, and 4 for a vote block.
pub const OSTRAKON_FAULT_REPAIRED: u32 = 10;

/// The `count` of OTHER_FAULT: an SPI chip's status register protects a part of the area. `needed` has its
/// bits WPEN (0x80), BP1 (0x08) and BP0 (0x04).
pub const OSTRAKON_FAULT_BLOCK_PROTECTION: u32 = 11;

/// The `count` of OTHER: the disk has recovered.
pub const OSTRAKON_NEWS_DISK_RETURNED: u32 = 1;

/// The `count` of OTHER: this voter has now seen a write of the leader.
pub const OSTRAKON_NEWS_DISK_SHARED: u32 = 2;

/// The `count` of OTHER: this leader is unreachable, and resigns in favour of a reachable voter.
pub const OSTRAKON_NEWS_HANDING_OVER: u32 = 3;

/// The `count` of OTHER: failover is possible. `length` standbys could lead, and the quorum is `needed`
/// votes.
pub const OSTRAKON_NEWS_SPARES_SUFFICE: u32 = 4;

/// The `count` of OTHER: the known standbys could not replace this leader. The fields are as for
/// `OSTRAKON_NEWS_SPARES_SUFFICE`.
pub const OSTRAKON_NEWS_SPARES_LACK: u32 = 5;

/// An event from a mount or elector. Fields that its kind does not use are 0.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct ostrakon_event {
    /// The kind of the event.
    pub kind: ostrakon_event_kind,
    /// The cause or the result.
    pub detail: ostrakon_detail,
    /// The ballot that the event is about.
    pub ballot: ostrakon_ballot,
    /// A second ballot, such as that of a successor.
    pub other: ostrakon_ballot,
    /// The address of a server.
    pub address: ostrakon_address,
    /// The rid of a client.
    pub rid: u64,
    /// A block of the device.
    pub block: u64,
    /// A request ID from `ostrakon_submit`.
    pub request: u64,
    /// A number, whose meaning depends on `kind` and `detail`.
    pub count: u32,
    /// A second number, usually the value that `count` must reach.
    pub needed: u32,
    /// The length of a response, or the number of standbys.
    pub length: u32,
    /// 0.
    pub reserved: u32,
}

impl ostrakon_event {
    const fn new(kind: ostrakon_event_kind) -> Self {
        Self {
            kind,
            detail: ostrakon_detail::None,
            ballot: ostrakon_ballot { term: 0, rid: 0 },
            other: ostrakon_ballot { term: 0, rid: 0 },
            address: ostrakon_address {
                ip: [0; 16],
                scope: 0,
                port: 0,
                family: 0,
                reserved: 0,
            },
            rid: 0,
            block: 0,
            request: 0,
            count: 0,
            needed: 0,
            length: 0,
            reserved: 0,
        }
    }

    fn with_ballot(kind: ostrakon_event_kind, ballot: Ballot) -> Self {
        Self {
            ballot: ballot.into(),
            ..Self::new(kind)
        }
    }

    const fn with_counts(self, count: u32, needed: u32) -> Self {
        Self {
            count,
            needed,
            ..self
        }
    }
}

impl From<&Event> for ostrakon_event {
    fn from(event: &Event) -> Self {
        use ostrakon_event_kind as Kind;
        match event {
            Event::Started => Self::new(Kind::Started),
            Event::Connected { server, addr } => Self {
                address: addr.map_or_else(ostrakon_address::default, Into::into),
                ..Self::with_ballot(Kind::Connected, *server)
            },
            Event::Disconnected { server } => Self::with_ballot(Kind::Disconnected, *server),
            Event::PlainClient => Self::new(Kind::PlainClient),
            Event::VoterAfterAll => Self::new(Kind::VoterAfterAll),
            &Event::Asking { votes, needed } => {
                Self::new(Kind::Asking).with_counts(votes.into(), needed.into())
            }
            Event::Elected(ballot) => Self::with_ballot(Kind::Elected, *ballot),
            Event::Sealed(ballot) => Self::with_ballot(Kind::Sealed, *ballot),
            &Event::GaveUp { ballot, why } => gave_up(ballot, why),
            &Event::Fencing { victim, attempt } => {
                Self::with_ballot(Kind::Fencing, victim).with_counts(attempt, 0)
            }
            &Event::Silenced { victim, how } => Self {
                detail: how.into(),
                ..Self::with_ballot(Kind::Silenced, victim)
            },
            &Event::FenceFailed { victim, attempt } => {
                Self::with_ballot(Kind::FenceFailed, victim).with_counts(attempt, 0)
            }
            Event::Serving { ballot, addr } => Self {
                address: (*addr).into(),
                ..Self::with_ballot(Kind::Serving, *ballot)
            },
            &Event::Recovered { clients } => Self::new(Kind::Recovered).with_counts(clients, 0),
            Event::Superseded { ballot, by } => Self {
                other: (*by).into(),
                ..Self::with_ballot(Kind::Superseded, *ballot)
            },
            &Event::StoppedServing { ballot, clean } => {
                Self::with_ballot(Kind::StoppedServing, ballot).with_counts(clean.into(), 0)
            }
            Event::ClientEvicted(rid) => Self {
                rid: rid.value(),
                ..Self::new(Kind::ClientEvicted)
            },
            Event::Evicted => Self::new(Kind::Evicted),
            Event::Unmounting => Self::new(Kind::Unmounting),
            &Event::WaitingForQuorum { votes, needed } => {
                Self::new(Kind::WaitingForQuorum).with_counts(votes.into(), needed.into())
            }
            &Event::Unmounted(how) => Self {
                detail: how.into(),
                ..Self::new(Kind::Unmounted)
            },
            &Event::Answered { id, status, length } => Self {
                request: id.0,
                length: length as u32,
                ..Self::new(Kind::Answered).with_counts(status_code(status), 0)
            },
            Event::Fault(fault) => fault.into(),
            Event::DiskReturned => Self::new(Kind::Other).with_counts(OSTRAKON_NEWS_DISK_RETURNED, 0),
            Event::DiskShared => Self::new(Kind::Other).with_counts(OSTRAKON_NEWS_DISK_SHARED, 0),
            Event::HandingOver => Self::new(Kind::Other).with_counts(OSTRAKON_NEWS_HANDING_OVER, 0),
            Event::Spares(spares) => {
                let code = if spares.suffice() {
                    OSTRAKON_NEWS_SPARES_SUFFICE
                } else {
                    OSTRAKON_NEWS_SPARES_LACK
                };
                Self {
                    length: spares.ready.into(),
                    ..Self::new(Kind::Other).with_counts(code, spares.needed.into())
                }
            }
            _ => Self::new(Kind::Other),
        }
    }
}

const fn status_code(status: Status) -> u32 {
    status as u32
}

fn gave_up(ballot: Ballot, why: GaveUp) -> ostrakon_event {
    use ostrakon_detail as Detail;
    let (detail, other) = match why {
        GaveUp::TooFewVotes => (Detail::TooFewVotes, None),
        GaveUp::Higher(other) => (Detail::Higher, Some(other)),
        GaveUp::Overtaken => (Detail::Overtaken, None),
        GaveUp::FenceRefused(other) => (Detail::FenceRefused, Some(other)),
        GaveUp::CannotFence(other) => (Detail::CannotFence, Some(other)),
        GaveUp::ServerReached => (Detail::ServerReached, None),
        GaveUp::Unmounting => (Detail::ToldToLeave, None),
        GaveUp::ServerFailed => (Detail::ServerFailed, None),
    };
    ostrakon_event {
        detail,
        other: other.map_or_else(ostrakon_ballot::default, Into::into),
        ..ostrakon_event::with_ballot(ostrakon_event_kind::GaveUp, ballot)
    }
}

impl From<Silenced> for ostrakon_detail {
    fn from(how: Silenced) -> Self {
        match how {
            Silenced::Void => Self::Void,
            Silenced::Stopped => Self::Stopped,
            Silenced::Fenced => Self::Fenced,
            Silenced::FencedBefore => Self::FencedBefore,
            Silenced::LeaseRanOut => Self::LeaseRanOut,
        }
    }
}

impl From<Unmounted> for ostrakon_detail {
    fn from(how: Unmounted) -> Self {
        match how {
            Unmounted::Farewell => Self::Farewell,
            Unmounted::Barrier => Self::Barrier,
            Unmounted::NeverMounted => Self::NeverMounted,
            Unmounted::LeftRecord => Self::LeftRecord,
            Unmounted::Forced => Self::Forced,
            Unmounted::Evicted => Self::WasEvicted,
            Unmounted::Superseded => Self::WasSuperseded,
            Unmounted::NotSteppedDown => Self::NotSteppedDown,
        }
    }
}

impl From<&Fault> for ostrakon_event {
    fn from(fault: &Fault) -> Self {
        use ostrakon_detail as Detail;
        let new = Self::new(ostrakon_event_kind::Fault);
        let with = |detail| Self { detail, ..new };
        match fault {
            Fault::Super(error) => {
                let count = match error {
                    SuperError::Invalid(_) => OSTRAKON_SUPER_INVALID,
                    _ => OSTRAKON_SUPER_UNREADABLE,
                };
                with(Detail::SuperDamaged).with_counts(count, 0)
            }
            Fault::Disk { first, write, .. } => Self {
                block: first.0,
                count: (*write).into(),
                ..with(Detail::Disk)
            },
            Fault::DamagedBlock(at) => Self {
                block: at.0,
                ..with(Detail::DamagedBlock)
            },
            Fault::AbsurdTerm(at) => Self {
                block: at.0,
                ..with(Detail::AbsurdTerm)
            },
            Fault::LogFull => with(Detail::LogFull),
            Fault::LogAlmostFull => with(Detail::LogAlmostFull),
            &Fault::TooManyVoters { active } => with(Detail::TooManyVoters).with_counts(active.into(), 0),
            Fault::TableDamaged(at) => Self {
                block: at.0,
                ..with(Detail::TableDamaged)
            },
            &Fault::TableTooLarge { volume, memory } => {
                with(Detail::TableTooLarge).with_counts(memory, volume)
            }
            Fault::CannotListen(addr) => Self {
                address: (*addr).into(),
                ..with(Detail::CannotListen)
            },
            &Fault::Refused(status) => with(Detail::Refused).with_counts(status_code(status), 0),
            &Fault::ServerSpeaks(offer) => {
                with(Detail::ServerSpeaks).with_counts(offer.oldest.into(), offer.newest.into())
            }
            &Fault::PeerSpeaks(offer) => {
                with(Detail::PeerSpeaks).with_counts(offer.oldest.into(), offer.newest.into())
            }
            Fault::Unproven(addr) => Self {
                address: (*addr).into(),
                ..with(Detail::Unproven)
            },
            Fault::Impostor(rid) => Self {
                rid: rid.value(),
                ..with(Detail::Impostor)
            },
            Fault::LeaseRanOut => with(Detail::LeaseRanOut),
            Fault::VolumeForElectors => with(Detail::VolumeForElectors),
            Fault::VolumeForMounts => with(Detail::VolumeForMounts),
            Fault::ClockWentBack => with(Detail::OtherFault).with_counts(OSTRAKON_FAULT_CLOCK_WENT_BACK, 0),
            Fault::RidInUse => with(Detail::OtherFault).with_counts(OSTRAKON_FAULT_RID_IN_USE, 0),
            Fault::DiskTrouble(trouble) => {
                let count = match trouble {
                    DiskTrouble::Slow => OSTRAKON_FAULT_DISK_SLOW,
                    DiskTrouble::Hangs => OSTRAKON_FAULT_DISK_HANGS,
                    _ => OSTRAKON_FAULT_DISK_FAILS,
                };
                with(Detail::OtherFault).with_counts(count, 0)
            }
            &Fault::DiskNotShared { server } => Self {
                ballot: server.into(),
                ..with(Detail::OtherFault).with_counts(OSTRAKON_FAULT_DISK_NOT_SHARED, 0)
            },
            #[cfg(feature = "store")]
            &Fault::StoreFormat(format) => {
                with(Detail::OtherFault).with_counts(OSTRAKON_FAULT_STORE_FORMAT, format)
            }
            Fault::WriteProtected => with(Detail::OtherFault).with_counts(OSTRAKON_FAULT_WRITE_PROTECTED, 0),
            Fault::DiskSwapped => with(Detail::OtherFault).with_counts(OSTRAKON_FAULT_DISK_SWAPPED, 0),
            &Fault::Repaired(part) => {
                // `ChipPart` counts from 0, but in an event 0 marks an unused field, so C counts from 1.
                with(Detail::OtherFault).with_counts(OSTRAKON_FAULT_REPAIRED, part as u32 + 1)
            }
            &Fault::BlockProtection { status } => {
                with(Detail::OtherFault).with_counts(OSTRAKON_FAULT_BLOCK_PROTECTION, status.into())
            }
            _ => with(Detail::OtherFault),
        }
    }
}
