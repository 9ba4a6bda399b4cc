//! The benchmarks' firmware on the two boards of `ostrakon-testkit`. The serial link has 1 Mbit/s, and
//! computing takes no time.

#![forbid(unsafe_code)]

mod card;
#[cfg(test)]
mod card_search;
mod firmware;
mod hardware;
mod loss;
mod pair;
#[cfg(test)]
mod tests;

pub use loss::Loss;
use ostrakon_core::{Duration, FenceOutcome};
use ostrakon_testkit::Latency;
pub use pair::Pair;

const BITS_PER_SECOND: u32 = 1_000_000;

/// What the boards run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// Electors. A failover ends when the standby leads.
    Electors,
    /// Voters with a store. A failover ends with the standby's first acknowledged put.
    Voters,
    /// The same, and the serial cable has been dead for a while.
    VotersWithDeadCable,
}

/// How a board sleeps.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scheduler {
    /// For exactly the time that the kit asks for.
    Tickless,
    /// In ticks of 100 Hz, through the kit's `TickRate`.
    TickRate,
    /// In ticks of 100 Hz, rounded down, plus one.
    ExtraTick,
}

/// The timing of the shared disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Medium {
    /// A request of any size takes 1 ms, and the boards do not delay each other.
    #[default]
    Ideal,
    /// One request at a time. A read takes 0.5 ms plus 0.2 ms per block, and a write 2 ms plus 0.4 ms.
    SdCard,
    /// The same card on a bus of about 20 Mbit/s, where each block takes 1.6 ms.
    SpiBus,
    /// That card and bus at the level of bytes, under the kit's `Sdmmc` and embedded-sdmmc's `SdCard`.
    Sdmmc(CardUse),
    /// The test kit's FRAM, on SPI at 20 MHz. Each transfer also takes 0.4 ms of CPU time.
    Fram,
}

impl Medium {
    /// For a read and for a write.
    const fn latencies(self) -> (Latency, Latency) {
        const fn of(request_us: u64, block_us: u64) -> Latency {
            Latency::new(Duration(request_us), Duration(block_us))
        }

        match self {
            Self::Ideal | Self::Fram => (of(1_000, 0), of(1_000, 0)),
            Self::SdCard => (of(500, 200), of(2_000, 400)),
            Self::SpiBus | Self::Sdmmc(_) => (of(500, 1_600), of(2_000, 1_600)),
        }
    }
}

/// How a board sets `Sdmmc` up.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CardUse {
    /// With `as_only_shared_storage`, as in the guide.
    OnlyStorage,
    /// Without it, so that a successor waits for W.
    OneOfSeveral,
    /// The same, and it moves all sectors of each block, as on a card that is not converted.
    WholeBlocks,
}

/// The declared size of the volume, which decides the length of the store's log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Volume {
    /// 4 MiB.
    Small = 4,
    /// 12 MiB.
    Medium = 12,
    /// 64 MiB.
    Large = 64,
}

impl Volume {
    /// The value of `volume_bytes`.
    pub const fn bytes(self) -> u64 {
        (self as u64) << 20
    }
}

/// The settings of both boards.
#[derive(Clone, Copy, Debug)]
pub struct Setup {
    /// What the boards run.
    pub role: Role,
    /// `silence_max`; `None` for the default.
    pub silence_ms: Option<u64>,
    /// W; `None` for the default.
    pub write_time_ms: Option<u64>,
    /// The size of the disk buffer.
    pub buffer_kib: usize,
    /// The fence answers this at once.
    pub fence: FenceOutcome,
    /// Whether the boards use the heartbeat wire.
    pub has_wire: bool,
    /// How the boards sleep.
    pub scheduler: Scheduler,
    /// The timing of the disk.
    pub medium: Medium,
    /// The size of the volume.
    pub volume: Volume,
    /// Whether the boards use core's checksum routines instead of the test kit's faster ones. The times are the same.
    pub has_portable_checksums: bool,
}

impl Setup {
    /// Boards without the heartbeat wire or ticks, whose fence answers `Drained`.
    pub const fn new(role: Role, silence_ms: Option<u64>, buffer_kib: usize) -> Self {
        Self {
            role,
            silence_ms,
            write_time_ms: None,
            buffer_kib,
            fence: FenceOutcome::Drained,
            has_wire: false,
            scheduler: Scheduler::Tickless,
            medium: Medium::Ideal,
            volume: Volume::Small,
            has_portable_checksums: false,
        }
    }

    /// Electors that share an FRAM as in the first guide, but without the heartbeat wire.
    pub const fn on_fram() -> Self {
        Self {
            write_time_ms: Some(200),
            medium: Medium::Fram,
            ..Self::new(Role::Electors, None, 4)
        }
    }

    /// Boards that share an SD card as in the guide, whose fence only resets the peer.
    pub const fn on_card(role: Role, silence_ms: Option<u64>, usage: CardUse) -> Self {
        Self {
            write_time_ms: Some(12_000),
            fence: FenceOutcome::Done,
            medium: Medium::Sdmmc(usage),
            ..Self::new(role, silence_ms, 4)
        }
    }
}

/// The cost of one failover.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Failover {
    /// The time from the leader's loss of power.
    pub time: Duration,
    /// The blocks that the standby read in that time.
    pub blocks_read: u64,
    /// The blocks that it wrote.
    pub blocks_written: u64,
}

/// The wear that puts of 16 bytes cause.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Wear {
    /// The bytes written per put.
    pub bytes: u64,
    /// The writes to the most written block, per 100 puts.
    pub hottest_percent: f64,
}
