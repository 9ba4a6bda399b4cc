//! The error type shared by the kit and its adapters. Constructors and run loops return fatal errors.
//! Non-fatal ones go to `Board::warn`.

use core::fmt;

use ostrakon_core::ConfigError;

/// A setup error, a fatal runtime error, or a warning passed to [`Board::warn`](crate::Board::warn).
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Error {
    /// The configuration is invalid.
    Config(ConfigError),
    /// `transfer_blocks` exceeds the disk buffer, or the buffer is smaller than one block.
    Buffer,
    /// An elector has no `voter` in its configuration.
    NoVoter,
    /// A mount has a `voter` in its configuration, but the kit lacks the feature `voter`.
    VoterFeature,
    /// The configured fence parameter differs from the board's, or is all zeros where one is required. Or the
    /// peer's is all zeros, or the board's own.
    FenceParam,
    /// The board's random source failed, returned constant bytes, or repeated a mount's earlier node ID.
    Entropy,
    /// The board has not stepped down from an earlier leadership.
    StillLeads,
    /// The configuration has a lease, which the board cannot enforce.
    Lease,
    /// The counter width, given here, is outside 16 to 64 bits.
    CounterBits(u32),
    /// The counter frequency, given here, is below 100 Hz.
    CounterFrequency(u32),
    /// The counter may wrap unnoticed during one write or one lease.
    ClockWrapsTooSoon,
    /// The counter went backwards, or was not read for half of its period.
    ClockLost,
    /// The sector size, given here, is neither 512 nor 4096.
    SectorBytes(u32),
    /// The disk failed to initialize.
    NoDisk,
    /// The disk is read-only.
    ReadOnlyDisk,
    /// A timed-out request stayed outstanding, or all requests failed, for `write_time_max`. Or the disk
    /// was swapped. Shared memory is lost after at least 4 s of failures, or when it is swapped. A leader that
    /// [keeps working](crate::Board::peer) gets this only after a swap, or once it has stepped down.
    DiskLost,
    /// The network interface's address configuration is invalid.
    Address,
    /// The serial line speed, given here, is below 9600 bit/s.
    LineSpeed(u32),
    /// The network has been down for longer than its configured limit.
    NetworkLost,
    /// The disk has too few sectors for any volume.
    SmallDisk,
    /// Warning: the leader has this board's fence parameter, or its slot on a link. This board is not ready.
    #[doc(alias = "duplicate")]
    Twin,
    /// Warning: the link is [down](crate::LinkState::Down).
    LinkDown,
    /// Warning: the serial line [echoes](crate::LinkState::Echoes).
    LinkEchoes,
    /// Warning: the volume cannot be opened. Store calls return the cause, and the node retries.
    #[cfg(feature = "kv")]
    NoVolume,
    /// Warning: this leader found a corrupt, unreadable or unwritable store block.
    #[cfg(feature = "kv")]
    StoreDamaged,
    /// Warning: this node cannot serve the store, which was formatted with different limits.
    #[cfg(feature = "kv")]
    StoreMismatch,
    /// Warning: this leader does not support the store's format version, given here.
    #[cfg(feature = "kv")]
    StoreFormat(u32),
    /// The fence parameter has this many bytes before its zero padding, and shared memory stores 8.
    #[cfg(feature = "shared-memory")]
    FenceParamLength(u32),
    /// Shared memory needs `can_fence`, and stores no lease, host ID, boot ID or address.
    #[cfg(feature = "shared-memory")]
    SharedMemoryConfig,
    /// Warning, at most once a minute: a disk request has exceeded `write_time_max`.
    #[cfg(feature = "kv")]
    WriteTime,
    /// Warning, at most once a minute: the peer keeps hanging on the bus, so the arbiter holds it in reset.
    #[cfg(feature = "embedded-hal")]
    PeerHangs,
    /// Warning: a store node's network cannot listen. The node retries, and leads only if its peer cannot.
    ///
    /// It retries several times per second, also as a standby. Until that succeeds, it counts as unreachable,
    /// and is not reported as a ready standby. A voter without the store steps down if it cannot listen.
    #[cfg(feature = "kv")]
    CannotListen,
    /// Warning: the reset line reads low while the peer runs. Until it has been high, this board confirms no fence,
    /// and is not ready.
    ResetLine,
    /// Warning, on the standby and at most once a minute: a heartbeat wire is faulty, or the leader's firmware does
    /// not use it. Failures are then detected through the disk or the link.
    HeartbeatWire,
    /// Warning, after each open: the chip has layout 1, in which one stray write can destroy the settings.
    #[cfg(feature = "shared-memory")]
    OldLayout,
    /// Warning, at most every 10 s: a store node's disk has confirmed writes that it does not return.
    #[cfg(feature = "kv")]
    WritesDropped,
    /// The SD card rejects CMD59, which turns on its CRC checks.
    #[cfg(feature = "sdmmc")]
    NoCardCrc,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Config(error) => return error.fmt(f),
            Self::CounterBits(bits) => return write!(f, "the counter has {bits} bits, expected 16 to 64"),
            Self::CounterFrequency(hz) => return write!(f, "counter rate is {hz} Hz, expected at least 100"),
            Self::SectorBytes(bytes) => return write!(f, "sector size is {bytes}, expected 512 or 4096"),
            Self::LineSpeed(bits) => return write!(f, "link speed is {bits} bit/s, expected at least 9600"),
            #[cfg(feature = "kv")]
            Self::StoreFormat(found) => {
                return write!(f, "the store has format {found}, expected 2 or 3: run `ostrakon upgrade` on \
                    format 1, or import the keys into a volume formatted with --store-for-firmware");
            }
            #[cfg(feature = "shared-memory")]
            Self::FenceParamLength(bytes) => {
                return write!(f, "the fence parameter has {bytes} bytes, expected at most 8 on shared \
                    memory: use a slot number");
            }
            #[cfg(feature = "shared-memory")]
            Self::SharedMemoryConfig => "shared memory needs the defaults of can_fence, lease, host, boot and server_addr",
            #[cfg(feature = "embedded-hal")]
            Self::PeerHangs => "the peer keeps hanging on the bus, and is held in reset: repair or replace that board",
            Self::HeartbeatWire => "the leader runs, but its heartbeat wire does not pulse as expected: check both wires and its firmware",
            Self::ResetLine => "the reset line is low while the peer runs, expected high: check its wire and pull-up",
            #[cfg(feature = "shared-memory")]
            Self::OldLayout => "the chip has the fragile layout 1, expected 2: update both boards, and call convert_area",
            #[cfg(feature = "kv")]
            Self::WritesDropped => "the disk confirms writes but does not store them: replace it",
            #[cfg(feature = "sdmmc")]
            Self::NoCardCrc => "the card rejects CMD59, expected support for CRC checks: use another card",
            Self::Buffer => "the disk buffer is too small, expected 4096 * transfer_blocks bytes",
            Self::NoVoter => "an elector needs a voter configuration",
            Self::VoterFeature => "a voter needs the `voter` feature of ostrakon-kit",
            Self::FenceParam => {
                "a fence parameter is all zeros or another board's: check Board::fence_param and Board::peer"
            }
            Self::Entropy => "the RNG failed, or its bytes are constant or repeat an earlier boot's: give \
                Board::random or WithRng a hardware source",
            Self::Lease => "this board cannot enforce a lease: disable it, or implement Board::guard and \
                supports_lease",
            Self::StillLeads => "tasks of an earlier term may still be running: reset the board",
            Self::ClockWrapsTooSoon => {
                "the counter wraps too soon, expected a period of more than twice the sum of write_time_max, \
                 lease and linger (8 s by default): use a prescaler"
            }
            Self::ClockLost => {
                "the counter went backwards, or was not read for half its period: check its direction and \
                 width, and reset the board"
            }
            Self::NoDisk => "cannot initialize the disk: check the device",
            Self::ReadOnlyDisk => "the disk is read-only: every controller needs write access",
            Self::DiskLost => "the disk is lost: it was down for longer than the write timeout",
            Self::Address => {
                "invalid network setup, expected an Ethernet device, unicast addresses and a prefix of at \
                 most 32"
            }
            Self::NetworkLost => "the network is lost: the interface was down for too long",
            Self::SmallDisk => "the disk is too small, expected at least 520 KiB: check Driver::sectors",
            Self::Twin => "the peer has this board's fence parameter, slot or address: give each board its own",
            Self::LinkDown => "the link is down: check the cable, the other controller and the baud rate",
            #[cfg(feature = "kv")]
            Self::NoVolume => "cannot open the volume: a store call returns the cause",
            #[cfg(feature = "kv")]
            Self::StoreDamaged => "a store block is corrupt: verify and repair the store",
            #[cfg(feature = "kv")]
            Self::StoreMismatch => "the store does not fit in memory: declare the sizes it was formatted \
                with",
            #[cfg(feature = "kv")]
            Self::WriteTime => "a disk request took longer than write_time_max: raise it, or check the disk",
            #[cfg(feature = "kv")]
            Self::CannotListen => "cannot listen for the peer: check the address and the free sockets",
            Self::LinkEchoes => {
                "the serial line echoes, expected full duplex: check for a short circuit or a port in loopback"
            }
        })
    }
}

impl core::error::Error for Error {}
