//! The errors that the block decoders return, and the field names that they and the wire decoders use to
//! say which value was invalid.

use core::fmt;

use super::ids::{BlockNo, VolumeId};
use super::{Kind, SHORT_VERSION, VERSION};

/// Why a block is invalid: what was found, and what was expected.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum BlockError {
    /// Not [`crate::bounds::BLOCK_BYTES`] long.
    Length {
        /// Bytes given.
        found: usize,
    },
    /// The block does not have ostrakon's magic number.
    Magic {
        /// The first bytes where the magic belongs.
        found: u32,
    },
    /// A format this build does not read.
    Version {
        /// Version in the block.
        found: u16,
    },
    /// The block is torn or corrupt.
    Checksum {
        /// Checksum in the block.
        found: u32,
        /// Checksum of its bytes.
        computed: u32,
    },
    /// A block of another kind.
    Kind {
        /// Kind number in the block.
        found: u16,
        /// Kind that belongs here.
        expected: Kind,
    },
    /// A block of another volume.
    Volume {
        /// Volume id in the block.
        found: VolumeId,
    },
    /// A block that belongs elsewhere: a misdirected write.
    Misplaced {
        /// Block number in the block.
        found: BlockNo,
        /// Where it was read.
        expected: BlockNo,
    },
    /// A field with a value that no writer writes.
    Field {
        /// Which field it is.
        name: Field,
        /// The value of the field, cut to 64 bits.
        found: u64,
    },
}

impl fmt::Display for BlockError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Length { found } => write!(f, "{found} bytes, expected {}", crate::bounds::BLOCK_BYTES),
            Self::Magic { found } => write!(f, "not an ostrakon block (magic {found:08x})"),
            Self::Version { found } => {
                write!(
                    f,
                    "format version {found}, this build reads {VERSION} and {SHORT_VERSION}"
                )
            }
            Self::Checksum { found, computed } => {
                write!(
                    f,
                    "checksum {found:08x}, but computed {computed:08x}: torn write or corruption"
                )
            }
            Self::Kind { found, expected } => write!(f, "block of kind {found}, expected {expected:?}"),
            Self::Volume { found } => write!(f, "block belongs to volume {found}"),
            Self::Misplaced { found, expected } => {
                write!(f, "block {found} found at block {expected}: misdirected write")
            }
            Self::Field { name, found } => write!(f, "field {name} has the invalid value {found}"),
        }
    }
}

impl core::error::Error for BlockError {}

macro_rules! fields {
    ($($field:ident $name:literal,)*) => {
        /// A field of a block or a message. A firmware links the names only if it prints them.
        #[cfg_attr(feature = "defmt", derive(defmt::Format))]
        #[derive(Clone, Copy, PartialEq, Eq, Hash)]
        #[non_exhaustive]
        pub enum Field {
            $(#[doc = concat!("`", $name, "`")] $field,)*
        }

        impl Field {
            /// The field's name in the format specification.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$field => $name,)*
                }
            }
        }
    };
}

// The number in a name such as `reserved_12` is the byte offset of those reserved bytes.
fields! {
    AddrFamily "addr.family",
    AddrIp "addr.ip",
    AddrPort "addr.port",
    AddrReserved "addr.reserved",
    AddrScope "addr.scope",
    AnswerIntervalUs "answer_interval_us",
    AnswerVoters "answer_voters",
    Clients "clients",
    ClientsBlocks "clients_blocks",
    ClientsMax "clients_max",
    Doorbell "doorbell",
    Doublings "doublings",
    Flags "flags",
    Head "head",
    Kind "kind",
    Leader "leader",
    Log "log",
    LogCount "log_count",
    LogRid "log.rid",
    LogTerm "log.term",
    OwnTerm "own_term",
    PingMs "ping_ms",
    QuorumCount "quorum_count",
    Record "record",
    RecordFlags "record.flags",
    RecordReserved84 "record.reserved_84",
    Region "region",
    Reserved "reserved",
    Reserved12 "reserved_12",
    Reserved140 "reserved_140",
    Reserved163 "reserved_163",
    Reserved176 "reserved_176",
    Reserved20 "reserved_20",
    Reserved28 "reserved_28",
    Reserved356 "reserved_356",
    Reserved40 "reserved_40",
    Reserved72 "reserved_72",
    Reserved88 "reserved_88",
    ReservedBlocks "reserved_blocks",
    Rid "rid",
    Ring "ring",
    Seq "seq",
    Server "server",
    ServerAddr "server_addr",
    ServerFingerprint "server_fingerprint",
    SilentRid "silent_rid",
    SilentTerm "silent_term",
    Status "status",
    Term "term",
    UnmountBarrier "unmount_barrier",
    VoidTerm "void_term",
    VotersMax "voters_max",
}

impl fmt::Display for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl fmt::Debug for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.name(), f)
    }
}
