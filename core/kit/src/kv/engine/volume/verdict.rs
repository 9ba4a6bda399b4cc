//! Decides from the superblock and the store's labels whether this pair can serve a volume (V6).

use ostrakon_core::format::intact_header;
use ostrakon_core::platform::checksum::Checksum;
use ostrakon_core::store::HeadBlock;
use ostrakon_core::store::tools::{Codec, HeadEvidence};
use ostrakon_core::volume::OpenError;
use ostrakon_core::{BlockNo, Geometry, SuperBlock};

use crate::kv::Error;
use crate::kv::memory::CLIENTS;
use crate::kv::pool::Pool;

/// A pair has no more votes.
const QUORUM_MAX: u16 = 2;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Servable,
    /// The node mounts the volume, because a factory reset or a Linux leader can bring up its store. Calls
    /// fail with this error while the leader has none.
    NoStore(Error),
    /// A pair with this declaration cannot serve the volume.
    Mismatch,
    /// A newer release wrote the store. The node never erases it.
    Newer(Error),
}

/// What a node can do for a volume.
#[derive(Clone, Copy)]
pub(super) struct Capacity {
    pub(super) declared_blocks: u64,
    pub(super) declared_store_blocks: u64,
    pub(super) disk_blocks: u64,
    /// Its network may have other voters than the peer.
    pub(super) is_networked: bool,
}

impl Capacity {
    /// Whether the node joins this volume even if the pair cannot serve it, because other hosts may.
    pub(super) fn joins_as_guest(&self, geometry: &Geometry) -> bool {
        self.is_networked
            && client_table_fits(geometry)
            && geometry.reserved_blocks <= self.declared_store_blocks
    }
}

pub(super) fn client_table_fits(geometry: &Geometry) -> bool {
    (1..=CLIENTS as u32).contains(&geometry.clients_max)
}

/// What the copies of the label have shown. Later variants outrank earlier ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Labels {
    Absent,
    /// The volume has a store, but no usable label.
    Lost,
    /// An offline layout change was interrupted. The Linux tool can complete it.
    Closed,
    TooLarge,
    Fitting,
    Unsupported(u32),
    Newer(u32),
    /// An intact block whose header, of this version, only a newer release accepts.
    NewerHeader(u16),
}

impl Labels {
    pub(super) fn of(bytes: &[u8], at: BlockNo, state: &SuperBlock, checksum: Checksum, pool: &Pool) -> Self {
        let index = at.0 - state.geometry.reserved.0;
        match HeadEvidence::of(bytes, index, state, checksum) {
            None => Self::Absent,
            Some(HeadEvidence::Label(layout)) if pool.cache_pages_for(&layout).is_some() => Self::Fitting,
            Some(HeadEvidence::Label(_)) => Self::TooLarge,
            Some(HeadEvidence::UnsupportedLabel(format)) => Self::Unsupported(format),
            Some(HeadEvidence::NewerLabel(format)) => Self::Newer(format),
            Some(HeadEvidence::Other) if Codec::LABELS.contains(&index) => {
                match (
                    HeadBlock::decode(bytes, at, state, checksum),
                    intact_header(bytes, at, checksum),
                ) {
                    (Ok(HeadBlock::Unknown), _) => Self::Closed,
                    (Err(_), Some((version, _))) => Self::NewerHeader(version),
                    _ => Self::Lost,
                }
            }
            Some(_) => Self::Lost,
        }
    }

    pub(super) const fn are_found(self) -> bool {
        !matches!(self, Self::Absent | Self::Lost)
    }

    pub(super) fn verdict(self, state: &SuperBlock, capacity: &Capacity) -> Verdict {
        let geometry = &state.geometry;
        let can_elect = client_table_fits(geometry)
            && state.quorum_count <= QUORUM_MAX
            && !geometry.has_seats()
            && geometry.total_blocks() <= capacity.disk_blocks;

        match self {
            Self::Newer(format) => Verdict::Newer(Error::StoreFormat(format)),
            Self::NewerHeader(version) => Verdict::Newer(Error::Volume(OpenError::Version(version))),
            _ if !can_elect => Verdict::Mismatch,
            Self::Fitting => Verdict::Servable,
            Self::TooLarge => Verdict::Mismatch,
            // A factory reset would overwrite blocks beyond the declared size.
            _ if geometry.total_blocks() > capacity.declared_blocks => Verdict::Mismatch,
            Self::Unsupported(format) => Verdict::NoStore(Error::StoreFormat(format)),
            Self::Lost | Self::Closed => Verdict::NoStore(Error::Damaged),
            Self::Absent => Verdict::NoStore(Error::VolumeMismatch),
        }
    }
}
