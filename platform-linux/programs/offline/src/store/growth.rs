//! Plans the store's new layout for `ostrakon grow`, and extends a host's device for it.
//!
//! `rewrite` applies an offline plan, and the running leader applies an online one.
//!
//! A growth needs a new write-ahead log, which takes some of the added space. Its *yield* is the share of the
//! added space that becomes capacity.

use std::path::Path;

use ostrakon_core::Geometry;
use ostrakon_core::bounds::{BLOCK_BYTES, DEVICE_BLOCKS_LIMIT};
use ostrakon_core::store::{Dimensions, Layout, ONLINE_GROWTHS_MAX, REQUEST_BYTES_LIMIT};
use ostrakon_linux_shim::disk::{Access, DeviceFile};

use super::StoreError;
use super::growth_yield::{MOST_PERCENT, held_back, is_held_back, with_affordable_log, yield_percent};
use super::limit::upgrade_to_format_4;
use crate::Volume;
use crate::allocation::{allocate, extend_image};
use crate::format::{Leaders, StoreOptions};
use crate::mirror::require_capacity;
use crate::volume::size_blocks;

/// The granularity of the search for the smallest sufficient device: 1 MiB.
pub const GROWTH_STEP_BLOCKS: u64 = 256;

/// Bounds that search. No store's allocation maps and logs are larger.
const GROWTH_STEPS_MAX: u64 = 1024;

/// Enough for the largest store: 32 GiB of pages, plus its logs.
pub const VOLUME_GIB_MAX: u64 = 33;

/// The smallest device size from `blocks` on, in whole steps, that suffices. It bisects, because the leader
/// plans on its event loop.
fn smallest_device(blocks: u64, suffices: impl Fn(u64) -> bool) -> Option<u64> {
    let first = blocks.div_ceil(GROWTH_STEP_BLOCKS);
    let sizes: Vec<u64> = (first..first + GROWTH_STEPS_MAX)
        .map(|steps| steps * GROWTH_STEP_BLOCKS)
        .collect();
    sizes.get(sizes.partition_point(|&size| !suffices(size))).copied()
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Mode {
    Offline,
    Online,
}

/// The grown layout within `geometry`. If the space is too small, the error has the smallest sufficient
/// device size.
pub(super) fn plan_growth(
    present: &Layout,
    geometry: &Geometry,
    options: StoreOptions,
    leaders: Leaders,
    mode: Mode,
) -> Result<Layout, StoreError> {
    let plan = |options: StoreOptions| Planner::new(present, geometry, options, leaders, mode)?.plan();
    let padded = options.with_encoding_margin();

    // Without space for the whole margin, keep what the store has of it.
    plan(padded).or_else(|error| match options.request_bytes.zip(padded.request_bytes) {
        Some((chosen, with_margin)) if chosen < with_margin => plan(StoreOptions {
            request_bytes: Some(present.request_bytes().clamp(chosen, with_margin)),
            ..options
        }),
        _ => Err(error),
    })
}

/// Plans one growth, without adding a margin to the request limit.
///
/// A grown store takes its log, allocation zones and request limit from a *model*. That is usually a new
/// store of the grown size. If its log would use up a small step, the log is *held back*: the model is then
/// a smaller store, or the present one (see `growth_yield`).
struct Planner<'a> {
    present: &'a Layout,
    geometry: &'a Geometry,
    options: StoreOptions,
    /// Either `Firmware` or `Linux`.
    leaders: Leaders,
    mode: Mode,
}

impl<'a> Planner<'a> {
    /// Fails if the store's format rules out the request at any size.
    fn new(
        present: &'a Layout,
        geometry: &'a Geometry,
        options: StoreOptions,
        leaders: Leaders,
        mode: Mode,
    ) -> Result<Self, StoreError> {
        let leaders = if present.is_for_small_caches() || leaders == Leaders::Firmware {
            Leaders::Firmware
        } else {
            Leaders::Linux
        };
        check_format(present, options, leaders)?;

        Ok(Self {
            present,
            geometry,
            options,
            leaders,
            mode,
        })
    }

    fn plan(&self) -> Result<Layout, StoreError> {
        let present = self.present;
        let blocks = self.options.blocks(self.geometry);
        // Planning keeps the operator's request limit within the store's fixed limits.
        let chosen_limit = self.options.request_bytes.map(|bytes| {
            self.usual_model(blocks)
                .map_or(bytes, |model| model.request_bytes())
        });

        let keeps_limits = chosen_limit.is_none_or(|bytes| bytes == present.request_bytes())
            && self.with_history(*present) == *present;
        if keeps_limits && blocks < present.blocks() + GROWTH_STEP_BLOCKS {
            return Ok(self.without_added_space(blocks));
        }

        if let Some(new) = self
            .grown(blocks)
            .or_else(|| self.with_limit_in_place(chosen_limit?))
        {
            return Ok(self.with_history(new));
        }

        let first = self.geometry.reserved.0;
        match smallest_device(first + blocks, |device| self.grown(device - first).is_some()) {
            Some(device) => Err(StoreError::GrownTooLittle(device * BLOCK_BYTES as u64)),
            // The store is already at its maximum size.
            None => Ok(*present),
        }
    }

    /// The present layout, except that an offline run reclaims the logs that online growths have left.
    fn without_added_space(&self, blocks: u64) -> Layout {
        let reclaims_logs = self.mode == Mode::Offline && self.present.online_growths() > 0;
        match self.grown_like(blocks, self.present) {
            Some(new) if reclaims_logs => new,
            _ => *self.present,
        }
    }

    /// The present blocks with a higher request limit, if the log holds such requests.
    fn with_limit_in_place(&self, request_bytes: usize) -> Option<Layout> {
        match self.mode {
            Mode::Offline => self.present.with_longer_requests(request_bytes),
            Mode::Online => None,
        }
    }

    /// Applies the operator's history size, if there is one.
    fn with_history(&self, layout: Layout) -> Layout {
        self.options
            .history_bytes
            .map_or(layout, |bytes| layout.with_history(bytes))
    }

    /// The store grown to `blocks`, with the model that suits the step. `None` if the step is too small.
    fn grown(&self, blocks: u64) -> Option<Layout> {
        let with_present_log = self.grown_like(blocks, self.present);
        let usual = match self.grown_like(blocks, &self.usual_model(blocks)?) {
            None if self.may_keep_log() => with_present_log,
            usual => usual,
        };

        let percent = |new: &Layout| -> u64 { yield_percent(self.present, new) };
        let may_hold_back = self.mode == Mode::Online || is_held_back(self.present);
        if !may_hold_back || usual.is_some_and(|new| percent(&new) >= MOST_PERCENT) {
            return usual;
        }

        // Holding the log back must not turn a refusal into a step that is mostly wasted.
        let percent_min = usual.as_ref().map_or(MOST_PERCENT / 2, percent);
        with_present_log
            .and_then(|with_present_log| self.with_log_held_back(blocks, with_present_log))
            .filter(|new| percent(new) > percent_min)
            .or(usual)
    }

    /// The growth with a smaller store's log. If that yields too little as well, it is `with_present_log`,
    /// provided that the store may keep its limits.
    fn with_log_held_back(&self, blocks: u64, with_present_log: Layout) -> Option<Layout> {
        let affordable = with_affordable_log(
            self.present,
            &with_present_log,
            |model_blocks| self.held_back_model(model_blocks),
            |model| self.grown_like(blocks, model),
        );

        // A limit that is already marked as held back still counts as a default if it stays.
        let may_keep_limits = self.may_keep_log() || (self.scales_limit() && is_held_back(self.present));
        if !may_keep_limits {
            return affordable;
        }

        affordable
            .filter(|new| yield_percent(self.present, new) >= MOST_PERCENT)
            .or(Some(with_present_log))
    }

    /// The store grown to `blocks`, with the limits of `model`. `None` if that adds no capacity.
    fn grown_like(&self, blocks: u64, model: &Layout) -> Option<Layout> {
        match self.mode {
            Mode::Offline => self.present.grown(blocks, model),
            Mode::Online => self.present.grown_online(blocks, model),
        }
    }

    /// A new store of this size, with the request limit that the grown store should have.
    fn usual_model(&self, blocks: u64) -> Option<Layout> {
        let request_bytes = match self.options.request_bytes {
            None if !self.scales_limit() => Some(self.present.request_bytes()),
            chosen => chosen,
        };
        let model = self.new_store(blocks, request_bytes)?;

        // Growing keeps the store's format, and only format 4 allows longer requests.
        if !self.present.is_large() && model.request_bytes() > REQUEST_BYTES_LIMIT {
            self.new_store(blocks, Some(REQUEST_BYTES_LIMIT))
        } else {
            Some(model)
        }
    }

    /// Like `usual_model`, but a default request limit is marked as held back, and never shrinks.
    fn held_back_model(&self, blocks: u64) -> Option<Layout> {
        let model = self.usual_model(blocks)?;
        if !self.scales_limit() {
            return Some(model);
        }

        let request_bytes = held_back(model.request_bytes().max(self.present.request_bytes()));
        self.new_store(blocks, Some(request_bytes))
    }

    /// The layout that `format` would choose for this size and request limit.
    fn new_store(&self, blocks: u64, request_bytes: Option<usize>) -> Option<Layout> {
        let geometry = Geometry {
            reserved_blocks: blocks,
            ..*self.geometry
        };
        let options = StoreOptions {
            request_bytes,
            bytes: None,
            ..self.options
        };
        options.plan(&geometry, self.leaders).ok()
    }

    /// Only a request limit near the default scales with the size. Firmware has no memory for longer ones.
    fn scales_limit(&self) -> bool {
        self.options.request_bytes.is_none()
            && self.leaders != Leaders::Firmware
            && (self.present.has_default_request_bytes() || is_held_back(self.present))
    }

    /// Whether the present store may serve as the model. A default request limit that failed to scale would
    /// look like the operator's choice from then on.
    fn may_keep_log(&self) -> bool {
        let must_scale_limit = self.scales_limit() && self.present.is_large();
        self.options.request_bytes.is_none() && !must_scale_limit
    }
}

/// A volume size in MiB to which `grow` can expand this store, so that it has at least this quota.
pub fn volume_mib_for(present: &Layout, mut geometry: Geometry, quota_bytes: u64) -> Option<u64> {
    // An online growth yields less, so its size suffices for both modes.
    let mode = match online_obstacle(present) {
        None => Mode::Online,
        Some(_) => Mode::Offline,
    };
    let present_mib = (geometry.reserved.0 + present.blocks()).div_ceil(GROWTH_STEP_BLOCKS);

    // Try sizes that rise by a sixteenth each, and last the maximum, so the result may exceed the minimum.
    std::iter::successors(Some(present_mib + 1), |mib| Some(mib + mib.div_ceil(16)))
        .take_while(|&mib| mib < VOLUME_GIB_MAX << 10)
        .chain([VOLUME_GIB_MAX << 10])
        .find(|mib| {
            geometry.reserved_blocks = mib * GROWTH_STEP_BLOCKS - geometry.reserved.0;
            plan_growth(
                present,
                &geometry,
                StoreOptions::default(),
                Leaders::default(),
                mode,
            )
            .is_ok_and(|grown| grown.capacity_bytes() >= quota_bytes)
        })
}

/// Refuses what a store of this format cannot have at any size.
pub fn check_format(present: &Layout, options: StoreOptions, leaders: Leaders) -> Result<(), StoreError> {
    let needs_format_4 = options.request_bytes > Some(REQUEST_BYTES_LIMIT) && !present.is_large();
    if present.version() == 1 {
        return Err(StoreError::NeedsUpgrade);
    }
    if leaders == Leaders::Firmware && present.is_large() {
        return Err(StoreError::NotForFirmware);
    }
    if !needs_format_4 {
        Ok(())
    } else if leaders == Leaders::Firmware || present.is_for_small_caches() {
        Err(StoreError::RequestNotForFirmware)
    } else {
        Err(StoreError::RequestNeedsUpgrade)
    }
}

/// Why this store can only grow offline, and what to do.
pub fn online_obstacle(layout: &Layout) -> Option<String> {
    const OFFLINE: &str = "Stop all nodes, and repeat this command";
    if !layout.is_large() && layout.is_for_firmware() {
        Some(format!(
            "the store is formatted for firmware, which does not support online growth. {OFFLINE}"
        ))
    } else if !layout.is_large() {
        Some(format!(
            "the store has format {}, and only format 4 grows online. Stop all nodes, and run `{}` once. A \
             store on one disk can also grow offline without an upgrade",
            layout.version(),
            upgrade_to_format_4(layout)
        ))
    } else if layout.online_growths() == ONLINE_GROWTHS_MAX {
        Some(format!(
            "the store has grown online {ONLINE_GROWTHS_MAX} times, and only growing it offline frees the \
             old write-ahead logs. {OFFLINE}; with replicas, do so between `ostrakon mirror undo` and \
             `mirror convert`"
        ))
    } else {
        None
    }
}

/// The target layout for a running store on a device of `device_blocks`. It builds on the plan of an
/// interrupted growth, if there is one.
pub fn plan_online(
    store: &Dimensions,
    mut geometry: Geometry,
    device_blocks: u64,
    options: StoreOptions,
) -> Result<Layout, String> {
    geometry.reserved_blocks = device_blocks
        .min(DEVICE_BLOCKS_LIMIT)
        .saturating_sub(geometry.reserved.0);
    let base = store.planned.unwrap_or(store.layout);
    let mib = (geometry.reserved.0 + base.blocks()).div_ceil(GROWTH_STEP_BLOCKS);
    let has_space = options.blocks(&geometry) >= base.blocks() + GROWTH_STEP_BLOCKS;

    if let Some(why) = online_obstacle(&store.layout)
        && has_space
    {
        Err(why)
    } else if options.blocks(&geometry) < base.blocks() {
        Err(match store.planned {
            Some(_) => {
                format!("an interrupted resize to {mib} MiB must be completed. Specify at least that size")
            }
            None => format!("the volume is already {mib} MiB, and cannot shrink"),
        })
    } else if options
        .with_encoding_margin()
        .request_bytes
        .is_some_and(|bytes| bytes < base.request_bytes())
    {
        Err(format!(
            "the request limit is {} bytes, and can only be lowered offline. Omit --store-request-max",
            base.request_bytes()
        ))
    // The request is acceptable. If the step is too small, the error suggests a size that is worthwhile.
    } else {
        plan_growth(&base, &geometry, options, Leaders::Linux, Mode::Online).map_err(|error| {
            match (&error, worthwhile_mib(&base, &geometry, options)) {
                (StoreError::GrownTooLittle(_), Some(mib)) => {
                    format!(
                        "{error}. To make most of the added space usable, run `ostrakon grow --size {mib}M`"
                    )
                }
                _ => error.to_string(),
            }
        })
    }
}

/// The smallest volume size to which an online growth adds most of its step as capacity.
fn worthwhile_mib(present: &Layout, geometry: &Geometry, options: StoreOptions) -> Option<u64> {
    let options = StoreOptions {
        bytes: None,
        ..options
    };
    let suffices = |device_blocks: u64| is_worthwhile(present, geometry, options, device_blocks);
    Some(smallest_device(geometry.reserved.0 + present.blocks(), suffices)? / GROWTH_STEP_BLOCKS)
}

/// Whether an online growth to a device of this size adds most of its step as capacity.
fn is_worthwhile(present: &Layout, geometry: &Geometry, options: StoreOptions, device_blocks: u64) -> bool {
    let larger = Geometry {
        reserved_blocks: device_blocks - geometry.reserved.0,
        ..*geometry
    };
    plan_growth(present, &larger, options, Leaders::Linux, Mode::Online)
        .is_ok_and(|new| yield_percent(present, &new) >= MOST_PERCENT)
}

/// What the operator should know about a finished online growth: a poor yield, or a lagging request limit.
pub fn remarks(old: &Layout, new: &Layout, volume: &Volume) -> Vec<String> {
    let mib = |bytes: u64| -> f64 { bytes as f64 / f64::from(1 << 20) };
    let gain = |from: &Layout, to: &Layout| -> f64 {
        mib(to.capacity_bytes().saturating_sub(from.capacity_bytes()))
    };
    let mut remarks: Vec<String> = Vec::new();
    if new.blocks() > old.blocks() && yield_percent(old, new) < MOST_PERCENT {
        let mut text = format!(
            "growing by {:.0} MiB added only {:.1} MiB of capacity, because each online resize needs a new \
             write-ahead log",
            mib((new.blocks() - old.blocks()) * BLOCK_BYTES as u64),
            gain(old, new)
        );
        if let Some(size) = worthwhile_mib(new, &volume.state().geometry, StoreOptions::default()) {
            text +=
                &format!(". Grow in larger steps; next time, use at least `ostrakon grow --size {size}M`");
        }
        let reclaimable = new
            .grown(new.blocks(), new)
            .map_or(0.0, |packed| gain(new, &packed));
        if reclaimable >= 1.0 {
            text += &format!(". Growing offline reclaims {reclaimable:.0} MiB: see docs/growing.md#offline");
        }
        remarks.push(text);
    }

    if is_held_back(new) && !new.has_default_request_bytes() {
        remarks.push(
            "the request limit is below the default for this size, which leaves more capacity. To raise it, \
             grow in a larger step, or use --store-request-max"
                .to_owned(),
        );
    }
    remarks
}

/// A device or a replica, as one host sees it now.
pub struct Storage(DeviceFile);

impl Storage {
    pub fn open(path: &Path) -> Result<Self, String> {
        DeviceFile::open(path, Access::Read)
            .map(Self)
            .map_err(|error| error.to_string())
    }

    pub fn blocks(&self) -> Result<u64, String> {
        size_blocks(&self.0).map_err(|error| error.to_string())
    }

    /// Fails unless the device, or the filesystem under an image, can hold `blocks`.
    pub fn check(&self, blocks: u64) -> Result<(), String> {
        require_capacity(&self.0, blocks).map_err(|error| error.to_string())
    }

    pub fn allocate(&self, blocks: u64) -> Result<(), String> {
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

    fn geometry(reserved_blocks: u64) -> Geometry {
        Geometry {
            reserved_blocks,
            ..Geometry::plan(GIB_BLOCKS, 8).unwrap()
        }
    }

    fn plan_in(
        mode: Mode,
        present: &Layout,
        blocks: u64,
        request_bytes: Option<usize>,
    ) -> Result<Layout, StoreError> {
        let options = StoreOptions {
            request_bytes,
            ..StoreOptions::default()
        };
        plan_growth(present, &geometry(blocks), options, Leaders::Linux, mode)
    }

    fn plan(present: &Layout, blocks: u64, request_bytes: Option<usize>) -> Result<Layout, StoreError> {
        plan_in(Mode::Offline, present, blocks, request_bytes)
    }

    /// Grows online by 1 MiB, or to the size in the refusal.
    fn smallest_growth(present: &Layout, request_bytes: Option<usize>) -> Layout {
        let plan = |blocks: u64| plan_in(Mode::Online, present, blocks, request_bytes);
        match plan(present.blocks() + GROWTH_STEP_BLOCKS) {
            Err(StoreError::GrownTooLittle(bytes)) => {
                plan(bytes / BLOCK_BYTES as u64 - geometry(0).reserved.0).unwrap()
            }
            planned => planned.unwrap(),
        }
    }

    #[test]
    fn advised_growth_size_works_and_old_logs_are_reclaimed() {
        let mut layout = Layout::plan_large(GIB_BLOCKS / 16, None).unwrap();
        for _ in 0..ONLINE_GROWTHS_MAX {
            assert!(smallest_growth(&layout, Some(10 << 20)).request_bytes() >= 10 << 20);
            layout = smallest_growth(&layout, None);
            let large = plan(&layout, 4 * GIB_BLOCKS, None).unwrap();
            assert!(large.has_default_request_bytes(), "{layout:?}");
        }
        let first = geometry(0).reserved.0;
        let same_device = (first + layout.blocks()).next_multiple_of(GROWTH_STEP_BLOCKS) - first;
        let reclaimed = plan(&layout, same_device, None).unwrap();
        assert!(reclaimed.online_growths() == 0 && reclaimed.capacity_bytes() > 2 * layout.capacity_bytes());
    }

    #[test]
    fn repeated_growth_is_efficient_and_keeps_custom_limit() {
        for (first_mib, step_mib, chosen) in [
            (16, 16, None),
            (64, 48, None),
            (64, 64, None),
            (64, 64, Some(1 << 20)),
            (256, 128, None),
            (256, 64, Some(100_000)),
            (1024, 256, None),
        ] {
            let mut old = Layout::plan_large(first_mib * GROWTH_STEP_BLOCKS, chosen).unwrap();
            for _ in 1..ONLINE_GROWTHS_MAX {
                let blocks = old.blocks() + step_mib * GROWTH_STEP_BLOCKS;
                let new = plan_in(Mode::Online, &old, blocks, None).unwrap();
                assert!(
                    yield_percent(&old, &new) >= MOST_PERCENT,
                    "{step_mib}: {old:?} {new:?}"
                );
                assert!(chosen.is_none_or(|bytes| bytes == new.request_bytes()), "{new:?}");
                // The leader plans again after the commit, to see that it is done.
                assert_eq!(plan_in(Mode::Online, &new, blocks, None).unwrap(), new);
                old = new;
            }
            let large = plan_in(Mode::Online, &old, 8 * GIB_BLOCKS, None).unwrap();
            assert_eq!(large.has_default_request_bytes(), chosen.is_none());
        }
    }

    #[test]
    fn advised_growth_step_yields_mostly_usable_space() {
        for mib in [8, 64, 384, 4096] {
            let old = smallest_growth(&Layout::plan_large(mib * GROWTH_STEP_BLOCKS, None).unwrap(), None);
            let advised = worthwhile_mib(&old, &geometry(0), StoreOptions::default()).unwrap();
            let blocks = advised * GROWTH_STEP_BLOCKS - geometry(0).reserved.0;
            assert!(yield_percent(&old, &plan_in(Mode::Online, &old, blocks, None).unwrap()) >= MOST_PERCENT);
        }
    }

    #[test]
    fn rejects_growth_beyond_firmware_limits() {
        let large = Layout::plan_large(4_000, None).unwrap();
        let options = StoreOptions::default();
        assert!(matches!(
            plan_growth(
                &large,
                &geometry(GIB_BLOCKS),
                options,
                Leaders::Firmware,
                Mode::Offline
            ),
            Err(StoreError::NotForFirmware)
        ));
        assert!(matches!(
            plan(&Layout::plan(4_000).unwrap(), GIB_BLOCKS, Some(10 << 20)),
            Err(StoreError::RequestNotForFirmware)
        ));
    }

    #[test]
    fn request_limit_within_log_size_needs_no_growth() {
        let old = Layout::plan_large(GIB_BLOCKS, Some(1 << 20)).unwrap();
        let new = plan(&old, GIB_BLOCKS, Some(4 << 20)).unwrap();
        assert!(new.request_bytes() >= 4 << 20 && new.blocks() == old.blocks());
        assert!(matches!(
            plan(&old, GIB_BLOCKS, Some(10 << 20)),
            Err(StoreError::GrownTooLittle(_))
        ));
    }

    #[test]
    fn format_3_growth_keeps_format_and_rejects_larger_limit() {
        let old = Layout::plan_large(4_000, None).unwrap().in_third_format();
        let new = plan(&old, GIB_BLOCKS, None).unwrap();
        assert_eq!((new.version(), new.request_bytes()), (3, REQUEST_BYTES_LIMIT));
        assert!(matches!(
            plan(&old, GIB_BLOCKS, Some(10 << 20)),
            Err(StoreError::RequestNeedsUpgrade)
        ));
        assert!(online_obstacle(&old).unwrap().contains("ostrakon upgrade"));
    }

    #[test]
    fn request_limit_margin_is_added_once_if_space_allows() {
        const CHOSEN: usize = 10 << 20;
        let old = Layout::plan_large(GIB_BLOCKS / 4, Some(CHOSEN)).unwrap();
        assert_eq!(
            plan_in(Mode::Online, &old, old.blocks(), Some(CHOSEN)).unwrap(),
            old
        );
        let new = plan_in(Mode::Online, &old, GIB_BLOCKS, Some(CHOSEN)).unwrap();
        assert_eq!(new.request_bytes(), CHOSEN + (64 << 10));
        assert_eq!(
            plan_in(Mode::Online, &new, GIB_BLOCKS, Some(CHOSEN)).unwrap(),
            new
        );
    }
}
