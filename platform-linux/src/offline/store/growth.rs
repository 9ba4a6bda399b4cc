//! Plans a larger store, and prepares a host's device for it.

use std::path::Path;

use ostrakon_core::bounds::{BLOCK_BYTES, DEVICE_BLOCKS_LIMIT};
use ostrakon_core::format::Geometry;
use ostrakon_core::store::{Dimensions, Layout, ONLINE_GROWTHS_MAX, REQUEST_BYTES_LIMIT};

use super::StoreError;
use crate::disk::{Access, DeviceFile};
use crate::offline::allocation::{allocate, extend_image};
use crate::offline::format::{Leaders, StoreOptions};
use crate::offline::mirror::require_capacity;
use crate::offline::volume::size_blocks;

/// The steps in which a growth looks for the smallest device that helps: 1 MiB.
pub(crate) const GROWTH_STEP_BLOCKS: u64 = 256;

/// The maps and rings of any store are smaller than so many steps.
const GROWTH_STEPS_MAX: usize = 1024;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Mode {
    Offline,
    Online,
}

/// The limits of a new store of that size, or else the present ones, if only these leave more room.
pub(super) fn plan_growth(
    present: &Layout,
    geometry: &Geometry,
    (mut options, leaders): (StoreOptions, Leaders),
    mode: Mode,
) -> Result<Layout, StoreError> {
    if present.version() == 1 {
        return Err(StoreError::NeedsUpgrade);
    }
    let leaders = if present.is_for_small_caches() {
        Leaders::Firmware
    } else {
        leaders
    };
    // Only a limit of about the default follows the size. Firmware has no memory for longer requests.
    let is_request_chosen: bool = options.request_bytes.is_some();
    if !is_request_chosen && (leaders == Leaders::Firmware || !present.has_default_request_bytes()) {
        options.request_bytes = Some(present.request_bytes());
    }
    let plan = |options: StoreOptions| options.plan(geometry, leaders).map_err(StoreError::Plan);
    if !present.is_large() && plan(options)?.request_bytes() > REQUEST_BYTES_LIMIT {
        if is_request_chosen {
            return Err(StoreError::RequestNeedsUpgrade);
        }
        options.request_bytes = Some(REQUEST_BYTES_LIMIT);
    }
    let (like, blocks) = (plan(options)?, options.blocks(geometry));
    let in_place: Option<Layout> = present
        .with_longer_requests(like.request_bytes())
        .filter(|_| is_request_chosen && mode == Mode::Offline);
    let with_history = |layout: Layout| {
        options
            .history_bytes
            .map_or(layout, |bytes| layout.with_history(bytes))
    };
    let grown = |blocks: u64| {
        let mut limits = [&like].into_iter().chain((!is_request_chosen).then_some(present));
        limits.find_map(|like| match mode {
            Mode::Offline => present.grown(blocks, like),
            Mode::Online => present.grown_online(blocks, like),
        })
    };
    let keeps_limits: bool = (!is_request_chosen || like.request_bytes() == present.request_bytes())
        && with_history(*present) == *present;
    let mut larger = (blocks..)
        .step_by(GROWTH_STEP_BLOCKS as usize)
        .take(GROWTH_STEPS_MAX);
    match (larger.find_map(|more| Some((more, grown(more)?))), in_place) {
        _ if keeps_limits && blocks < present.blocks() + GROWTH_STEP_BLOCKS => Ok(*present),
        (Some((needed, new)), _) if needed == blocks => Ok(with_history(new)),
        (_, Some(new)) => Ok(with_history(new)),
        (Some((needed, _)), None) => Err(StoreError::GrownTooLittle(
            (geometry.reserved.0 + needed) * BLOCK_BYTES as u64,
        )),
        // The store has the largest size.
        (None, None) => Ok(*present),
    }
}

/// Why this store can only grow offline, and what to do.
pub(crate) fn online_obstacle(layout: &Layout) -> Option<String> {
    const OFFLINE: &str = "Stop all nodes, and run `ostrakon grow` again";
    if !layout.is_large() && layout.is_for_firmware() {
        Some(format!(
            "the store is for firmware, which cannot follow an online growth. {OFFLINE}"
        ))
    } else if !layout.is_large() {
        Some(format!(
            "the store has format {}, and only format 4 grows online. Stop all nodes, and run `ostrakon upgrade` once. \
             A store on one disk can also grow offline as it is",
            layout.version()
        ))
    } else if layout.online_growths() == ONLINE_GROWTHS_MAX {
        Some(format!(
            "the store has grown online {ONLINE_GROWTHS_MAX} times, and only an offline growth frees the old logs. {OFFLINE}; \
             with replicas, between `ostrakon mirror undo` and `mirror convert`"
        ))
    } else {
        None
    }
}

/// The layout that a running store should end with, on a device of so many blocks. An interrupted
/// growth comes first.
pub(crate) fn plan_online(
    store: &Dimensions,
    mut geometry: Geometry,
    device_blocks: u64,
    options: StoreOptions,
) -> Result<Layout, String> {
    geometry.reserved_blocks = device_blocks
        .min(DEVICE_BLOCKS_LIMIT)
        .saturating_sub(geometry.reserved.0);
    let base: Layout = store.planned.unwrap_or(store.layout);
    let mib: u64 = (geometry.reserved.0 + base.blocks()).div_ceil(GROWTH_STEP_BLOCKS);
    let has_space: bool = options.blocks(&geometry) >= base.blocks() + GROWTH_STEP_BLOCKS;
    if let Some(why) = online_obstacle(&store.layout).filter(|_| has_space) {
        Err(why)
    } else if options.blocks(&geometry) < base.blocks() {
        Err(match store.planned {
            Some(_) => {
                format!("an interrupted growth to {mib} MiB must be completed. Ask for at least that size")
            }
            None => format!("the volume has {mib} MiB already, and cannot shrink"),
        })
    } else if options
        .request_bytes
        .is_some_and(|bytes| bytes < base.request_bytes())
    {
        Err(format!(
            "the request limit is {} bytes, and only an offline growth can lower it. Leave out --store-request-max",
            base.request_bytes()
        ))
    } else {
        plan_growth(&base, &geometry, (options, Leaders::Linux), Mode::Online)
            .map_err(|error| error.to_string())
    }
}

/// A device or a replica, as one host sees it now.
pub(crate) struct Storage(DeviceFile);

impl Storage {
    pub(crate) fn open(path: &Path) -> Result<Self, String> {
        DeviceFile::open(path, Access::Read)
            .map(Self)
            .map_err(|error| error.to_string())
    }

    pub(crate) fn blocks(&self) -> Result<u64, String> {
        size_blocks(&self.0).map_err(|error| error.to_string())
    }

    /// Fails unless the device has so many blocks, or the filesystem has room for them.
    pub(crate) fn check(&self, blocks: u64) -> Result<(), String> {
        require_capacity(&self.0, blocks).map_err(|error| error.to_string())
    }

    pub(crate) fn allocate(&self, blocks: u64) -> Result<(), String> {
        self.check(blocks)?;
        allocate(self.0.path(), blocks)
            .and_then(|()| extend_image(&self.0, blocks))
            .map_err(|error| error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB_BLOCKS: u64 = 1 << 18;

    fn plan(
        present: &Layout,
        reserved_blocks: u64,
        request_bytes: Option<usize>,
    ) -> Result<Layout, StoreError> {
        let geometry = Geometry {
            reserved_blocks,
            ..Geometry::plan(GIB_BLOCKS, 8).unwrap()
        };
        let options = StoreOptions {
            request_bytes,
            ..StoreOptions::default()
        };
        plan_growth(present, &geometry, (options, Leaders::Linux), Mode::Offline)
    }

    #[test]
    fn a_request_limit_that_the_rings_hold_needs_no_larger_device() {
        let old: Layout = Layout::plan_large(GIB_BLOCKS, Some(1 << 20)).unwrap();
        let new: Layout = plan(&old, GIB_BLOCKS, Some(4 << 20)).unwrap();
        assert!(new.request_bytes() >= 4 << 20 && new.blocks() == old.blocks());
        assert!(matches!(
            plan(&old, GIB_BLOCKS, Some(10 << 20)),
            Err(StoreError::GrownTooLittle(_))
        ));
    }

    #[test]
    fn format_3_keeps_its_format_and_refuses_a_limit_that_it_cannot_have() {
        let old: Layout = Layout::plan_large(4_000, None).unwrap().in_third_format();
        let new: Layout = plan(&old, GIB_BLOCKS, None).unwrap();
        assert_eq!((new.version(), new.request_bytes()), (3, REQUEST_BYTES_LIMIT));
        assert!(matches!(
            plan(&old, GIB_BLOCKS, Some(10 << 20)),
            Err(StoreError::RequestNeedsUpgrade)
        ));
        assert!(online_obstacle(&old).unwrap().contains("ostrakon upgrade"));
    }
}
