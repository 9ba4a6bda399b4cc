//! `ostrakon grow`: expands a store, or adds one to a volume.
//! If a leader is running, it grows the store online (`service::growth`). Otherwise this command rewrites
//! the volume offline.

use std::path::Path;

use ostrakon_core::Duration;
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::store::Layout;
use ostrakon_linux_shim::disk::Access;
use ostrakon_linux_shim::stderr_log::log_error;
use ostrakon_offline::exclusive::write_durably;
use ostrakon_offline::format::Leaders;
use ostrakon_offline::reserved::application_label;
use ostrakon_offline::store::growth::{VOLUME_GIB_MAX, check_format, online_obstacle, remarks};
use ostrakon_offline::store::rewrite::{GrowOptions, Voters, grow};
use ostrakon_offline::{StoreHead, Volume};

use super::Exit;
use super::exit::store_refusal;
use super::format::{StoreArgs, describe};
use super::mount_args::milliseconds;
use super::seat::Stopped;
use super::service::growth::{self, Outcome, Request};
use super::show::print_line;
use super::size::parse_size;
use super::target::Target;

const UNCHANGED: &str = "no additional space to use, so the size and limits are unchanged";

const FIRMWARE_MEMORY: &str = "a leader of this store now needs more memory. Firmware cannot lead it unless its \
    memory declaration covers the new sizes. To return to the old ones, export the keys, and `format` the volume again";

/// Expand the store or an application's volume.
///
/// Enlarge the block device first, or use --size for files. With replicas, run this once, on either
/// host. Clients of a running store see a short pause. If a running host cannot use the new size,
/// nothing is changed.
///
/// Firmware needs more memory for a larger store, so the volume of a firmware pair grows only with --force.
///
/// Keys, revisions and history are preserved. If the command is interrupted, run it again.
#[derive(clap::Args, Debug)]
pub(super) struct Args {
    #[command(flatten)]
    target: Target,
    /// New size of the volume or of each replica, such as 4G. Files are extended [default: the size of
    /// the device, or of the smaller replica]
    #[arg(long, value_name = "S", value_parser = parse_volume_size)]
    size: Option<u64>,
    /// Add a key-value store, if the volume has none. All nodes must be stopped
    #[arg(long)]
    store: bool,
    /// With --store, destroy other data in the store's space. For a firmware pair's volume, confirm that both
    /// controllers declare the new sizes
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    limits: StoreArgs,
    #[command(flatten)]
    stopped: Stopped,
    /// How long to wait for each step of an online resize
    #[arg(long, value_name = "MS", default_value_t = 120_000, value_parser = milliseconds(1_000))]
    wait_ms: u64,
}

fn parse_volume_size(text: &str) -> Result<u64, String> {
    match parse_size(text)? {
        bytes if bytes <= VOLUME_GIB_MAX << 30 => Ok(bytes),
        _ => Err(format!(
            "expected at most {VOLUME_GIB_MAX}G, the maximum volume size"
        )),
    }
}

pub(super) fn run(args: &Args) -> Result<Exit, Exit> {
    let (device, _) = args.target.paths()?;
    super::hung_devices::refuse(&device, super::hung_devices::ACTION_TIMEOUT)?;
    if args.store {
        args.limits
            .check_fenced()
            .map_err(|why| Exit::Usage.because(why))?;
    }

    let growth = GrowOptions {
        adds_store: args.store,
        overwrites: args.force,
        ignores_declaration: args.force,
        device_blocks: args.size.map(|bytes| bytes / BLOCK_BYTES as u64),
        options: args.limits.options(),
        leaders: args.limits.leaders(),
        voters: args.stopped.voters(),
    };

    let refuse = |why: String| Exit::Refused.because(format_args!("{}: {why}", device.display()));
    let summary = if is_online(&device, &growth).map_err(refuse)? {
        grow_online(&device, &growth, Duration::from_millis(args.wait_ms))?
    } else {
        grow_offline(&device, growth)?
    };
    Ok(print_line(&format!("{}: {summary}", device.display())))
}

/// Whether to grow online, through the leader. An unreadable volume yields `false`, so that the offline
/// path reports the error.
fn is_online(device: &Path, growth: &GrowOptions) -> Result<bool, String> {
    let Ok(volume) = Volume::open(device, Access::Read) else {
        return Ok(false);
    };

    let layout = StoreHead::read(&volume).and_then(|head| head.layout());
    if let Some(layout) = &layout {
        if growth.leaders == Leaders::Linux && !layout.is_large() {
            return Err(
                "--store-for-linux: growing does not change the store's format. Omit this option, \
                or see `ostrakon upgrade --help`"
                    .to_owned(),
            );
        }
        check_format(layout, growth.options, growth.leaders).map_err(|error| error.to_string())?;
    }

    let is_running = volume.view().live_server().is_some() && growth.voters != Voters::Stopped;
    // A replicated volume grows only online, so it goes on to the checks below even when stopped.
    if (volume.mirror().is_none() || volume.replaces_witness()) && !is_running {
        return Ok(false);
    }

    if let Some(why) = layout.as_ref().and_then(online_obstacle) {
        Err(why)
    } else if volume.replica_label().is_some() && !volume.replaces_witness() {
        Err(
            "this is one replica of a replicated volume. Specify the witness or the configuration to grow \
             both replicas"
                .to_owned(),
        )
    } else if !is_running {
        Err("a replicated volume grows online. Start both voters, and omit --voters-are-stopped".to_owned())
    } else {
        Ok(layout.is_some())
    }
}

fn grow_online(device: &Path, growth: &GrowOptions, step_timeout: Duration) -> Result<String, Exit> {
    let request = Request {
        device_blocks: growth.device_blocks,
        options: growth.options,
        step_timeout,
    };

    let read = || -> Option<(Layout, Volume)> {
        let volume = Volume::open(device, Access::Read).ok()?;
        Some((StoreHead::read(&volume)?.layout()?, volume))
    };
    let before = read().map(|(layout, _)| layout);

    let Outcome { has_grown, store } = growth::grow(device, request)?;
    if has_grown && let Some((old, (new, volume))) = before.zip(read()) {
        for remark in remarks(&old, &new, &volume) {
            log_error(super::advice::complete(&remark));
        }
    }

    Ok(match (has_grown, growth.device_blocks) {
        (true, _) => store,
        (false, Some(_)) => format!("{UNCHANGED}: {store}"),
        (false, None) => format!("{UNCHANGED}: {store}. Enlarge the device, or add --size for files"),
    })
}

fn grow_offline(device: &Path, growth: GrowOptions) -> Result<String, Exit> {
    // The result holds the store's layout before and after. `None` means that there is no store.
    match grow(device, growth, &mut write_durably) {
        Ok([_, None]) => Ok(describe_without_store(device)),
        Ok([old, Some(new)]) if old == Some(new) => Ok(format!("{UNCHANGED}: {}", describe(&new))),
        Ok([old, Some(new)]) => {
            if old.is_some_and(|old| needs_more_firmware_memory(&old, &new)) {
                log_error(FIRMWARE_MEMORY);
            }
            Ok(describe(&new))
        }
        Err(error) => Err(store_refusal(device, error)),
    }
}

fn needs_more_firmware_memory(old: &Layout, new: &Layout) -> bool {
    let needs_more = new.map_bytes() > old.map_bytes()
        || new.request_bytes() > old.request_bytes()
        || new.cache_pages_min() > old.cache_pages_min();
    needs_more && (old.is_for_small_caches() || old.may_have_firmware_leader())
}

fn describe_without_store(device: &Path) -> String {
    const NO_STORE: &str = "the volume has no store; --store adds one";
    let Ok(volume) = Volume::open(device, Access::Read) else {
        return NO_STORE.to_owned();
    };
    let kib = volume.state().geometry.total_blocks() * BLOCK_BYTES as u64 / 1024;
    match application_label(&volume) {
        Some(label) => format!("the volume now has {kib} KiB for the application {label}"),
        None => format!("{NO_STORE}. Its size is now {kib} KiB"),
    }
}
