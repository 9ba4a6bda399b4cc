//! The errors of all parts.

use core::fmt;

use ostrakon_core::ConfigError;

/// Why a part cannot be made, or why an elector or a mount cannot start or go on.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Error {
    /// Core refuses the configuration.
    Config(ConfigError),
    /// `transfer_blocks` exceeds the disk's buffer, or the buffer holds no block.
    Buffer,
    /// An elector has no `voter` in its configuration.
    NoVoter,
    /// A mount has a `voter` in its configuration, but the kit lacks the feature `voter`.
    VoterFeature,
    /// The fence parameter is not the board's, or an elector without a lease has none.
    FenceParam,
    /// The board gave no random bytes, or constant ones.
    Entropy,
    /// The board has not stepped down from an earlier leadership.
    StillLeads,
    /// The counter has this many bits.
    CounterBits(u32),
    /// The counter has this frequency in Hz.
    CounterFrequency(u32),
    /// The counter may wrap unnoticed during one write or one lease.
    ClockWrapsTooSoon,
    /// The counter went back, or was not read for half of its period.
    ClockLost,
    /// The disk has sectors of this many bytes.
    SectorBytes(u32),
    /// The disk does not start.
    NoDisk,
    /// The disk refuses writes.
    ReadOnlyDisk,
    /// A request stayed unanswered, or all requests failed, for longer than a write may take.
    DiskLost,
    /// The network interface cannot have these addresses.
    Address,
    /// The serial line has this many bits a second.
    LineSpeed(u32),
    /// The network has not worked for too long.
    NetworkLost,
    /// The disk has too few sectors for any volume.
    SmallDisk,
    /// Another controller has this board's fence parameter.
    Twin,
    /// The link is [down](crate::LinkState::Down). The run goes on.
    LinkDown,
    /// The serial line [echoes](crate::LinkState::Echoes). The run goes on.
    LinkEchoes,
    /// The volume does not open, and the store's calls say why. The node tries again.
    #[cfg(feature = "kv")]
    NoVolume,
    /// This leader has found a block of the store damaged, unreadable or unwritable. The run goes on.
    #[cfg(feature = "kv")]
    StoreDamaged,
    /// This leader cannot serve a store that was formatted with other limits. The run goes on.
    #[cfg(feature = "kv")]
    StoreMismatch,
    /// This leader cannot serve a store of this format. The run goes on.
    #[cfg(feature = "kv")]
    StoreFormat(u32),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Config(error) => return error.fmt(f),
            Self::CounterBits(bits) => return write!(f, "a counter of {bits} bits, expected 16 to 64"),
            Self::CounterFrequency(hz) => return write!(f, "a counter of {hz} Hz, expected at least 100"),
            Self::SectorBytes(bytes) => return write!(f, "sectors of {bytes} bytes, expected 512 or 4096"),
            Self::LineSpeed(bits) => return write!(f, "a line of {bits} bit/s, expected at least 9600"),
            #[cfg(feature = "kv")]
            Self::StoreFormat(found) => {
                return write!(f, "the store has format {found}, expected at most 3: import its keys into a volume that is formatted with --store-for-firmware");
            }
            Self::Buffer => "the disk's buffer is too small, expected 4096 bytes for each of transfer_blocks",
            Self::NoVoter => "the configuration has no voter, which an elector needs",
            Self::VoterFeature => "the mount is to vote: enable the feature `voter` of ostrakon-kit",
            Self::FenceParam => {
                "the fence parameter is all zeros or not the board's: let Board::fence_param name this controller"
            }
            Self::Entropy => "the board gave no random bytes, or constant ones: give Board::random or WithRng a hardware source",
            Self::StillLeads => "the work of an earlier leadership may still run: reset the machine",
            Self::ClockWrapsTooSoon => {
                "the counter wraps too soon, expected a period of more than twice the sum of write_time_max, \
                 lease and linger (8 s by default): use a prescaler"
            }
            Self::ClockLost => {
                "the counter went back, or was not read for half its period: check that it counts up and has \
                 that many bits, and reset the machine"
            }
            Self::NoDisk => "the disk does not start, expected a block device that works",
            Self::ReadOnlyDisk => "the disk refuses writes, expected one that every controller may write",
            Self::DiskLost => "the disk is lost: it has not worked for longer than a write may take",
            Self::Address => {
                "wrong addresses, expected an Ethernet device, unicast addresses and a prefix of at most 32"
            }
            Self::NetworkLost => "the network is lost: the card has not worked for too long",
            Self::SmallDisk => "the disk holds no volume, expected at least 520 KiB: check Driver::sectors",
            Self::Twin => "the victim has this board's fence parameter, so it is not fenced: give each its own",
            Self::LinkDown => "the link is down: check the cable, the other controller and the speed of the ports",
            #[cfg(feature = "kv")]
            Self::NoVolume => "the volume does not open: see the error of a call to the store",
            #[cfg(feature = "kv")]
            Self::StoreDamaged => "a block of the store is damaged: verify and repair the store",
            #[cfg(feature = "kv")]
            Self::StoreMismatch => "the store does not fit the memory: declare the sizes that it was formatted with",
            Self::LinkEchoes => {
                "the serial line echoes, expected full duplex: check for a short circuit or a port in loopback"
            }
        })
    }
}

impl core::error::Error for Error {}
