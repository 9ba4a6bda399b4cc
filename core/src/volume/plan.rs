//! The parameters with which `Opener` formats a blank disk: size, client count, quorum and store. They
//! are validated when the plan is built, and do not apply to an existing volume.

use core::fmt;
use core::num::NonZeroU16;

use crate::bounds::CLIENTS_LIMIT;
use crate::format::VolumeFormat;
#[cfg(feature = "store")]
use crate::store::{Layout, REQUEST_BYTES_LIMIT};
use crate::{BlockNo, Geometry, SuperBlock, VolumeId, VolumeKey};

/// The parameters of a new volume. All methods are `const`, so a plan can size static memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VolumePlan {
    geometry: Geometry,
    quorum: NonZeroU16,
    #[cfg(feature = "store")]
    layout: Option<Layout>,
}

/// Why a plan's parameters are invalid.
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum PlanError {
    /// The volume is too small.
    TooSmall {
        /// Its blocks.
        found: u64,
        /// The minimum number of blocks.
        needed: u64,
    },
    /// This number of clients is above [`CLIENTS_LIMIT`], or is 0 for a volume with a store.
    Clients(u32),
    /// This request size exceeds the store's limit.
    #[cfg(feature = "store")]
    RequestBytes(usize),
}

impl VolumePlan {
    /// A volume in the first `blocks` of a disk, with a quorum of one and no store. A volume with zero
    /// clients is for electors.
    ///
    /// # Errors
    /// If there are too few blocks, or too many clients.
    pub const fn new(blocks: u64, clients_max: u32) -> Result<Self, PlanError> {
        if clients_max > CLIENTS_LIMIT {
            return Err(PlanError::Clients(clients_max));
        }

        match Geometry::plan(blocks, clients_max) {
            Ok(geometry) => Ok(Self {
                geometry: geometry.in_format(VolumeFormat::Short),
                quorum: NonZeroU16::MIN,
                #[cfg(feature = "store")]
                layout: None,
            }),
            Err(needed) => Err(PlanError::TooSmall {
                found: blocks,
                needed,
            }),
        }
    }

    /// Gives the rest of the volume to a store that takes requests of `request_bytes`.
    ///
    /// # Errors
    /// If the volume is too small or is for electors, or if the requests are too long.
    #[cfg(feature = "store")]
    pub const fn with_store(self, request_bytes: usize) -> Result<Self, PlanError> {
        if self.geometry.is_for_electors() {
            return Err(PlanError::Clients(0));
        } else if request_bytes > REQUEST_BYTES_LIMIT {
            return Err(PlanError::RequestBytes(request_bytes));
        }

        let first = self.geometry.reserved.0;
        let blocks = self.geometry.reserved_blocks;
        match Layout::plan_for(blocks, request_bytes) {
            Ok(layout) => Ok(Self {
                layout: Some(layout),
                ..self
            }),
            Err(needed) => Err(PlanError::TooSmall {
                found: first + blocks,
                needed: first + needed,
            }),
        }
    }

    /// Sets the number of votes that elect a leader.
    #[must_use]
    pub const fn with_quorum(self, quorum: NonZeroU16) -> Self {
        Self { quorum, ..self }
    }

    /// Sets the format. The default is [`VolumeFormat::Short`]. Nothing can stop a fifth elector, so choose
    /// [`VolumeFormat::Pair`] only if the hardware serves exactly two boards.
    #[must_use]
    pub const fn in_format(mut self, format: VolumeFormat) -> Self {
        self.geometry.format = format;
        self
    }

    /// The volume's layout.
    pub const fn geometry(&self) -> Geometry {
        self.geometry
    }

    /// The size and the limits of the store, if the volume has one.
    #[cfg(feature = "store")]
    pub const fn layout(&self) -> Option<Layout> {
        self.layout
    }

    /// The block of the store's first page, if the volume has a store.
    pub(super) fn first_page(&self) -> Option<BlockNo> {
        #[cfg(feature = "store")]
        if let Some(layout) = &self.layout {
            return Some(BlockNo(self.geometry.reserved.0 + layout.first_page_block()));
        }
        None
    }

    pub(super) const fn super_block(&self, volume: VolumeId, key: VolumeKey) -> SuperBlock {
        SuperBlock::of_new_volume(volume, key, self.quorum.get(), self.geometry)
    }
}

impl fmt::Display for PlanError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooSmall { found, needed } => write!(
                f,
                "a volume of {found} blocks is too small: expected at least {needed}"
            ),
            Self::Clients(found) => write!(
                f,
                "{found} clients, expected at most {CLIENTS_LIMIT}, and at least 1 for a store"
            ),
            #[cfg(feature = "store")]
            Self::RequestBytes(found) => write!(
                f,
                "request size is {found}, expected at most {REQUEST_BYTES_LIMIT}"
            ),
        }
    }
}

impl core::error::Error for PlanError {}
