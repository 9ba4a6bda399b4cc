//! `ostrakon upgrade`: converts a stopped volume, and then its store, to the current on-disk format.
//! Firmware cannot lead a format 4 store, so a store that firmware may lead stops at format 3 by default.

use std::path::Path;

use ostrakon_core::Geometry;
use ostrakon_core::format::VolumeFormat;
use ostrakon_core::store::Layout;
use ostrakon_daemon::setup::late_write_time;
use ostrakon_linux_shim::disk::Access;
use ostrakon_linux_shim::stderr_log::log_error;
use ostrakon_offline::change::ChangeError;
use ostrakon_offline::exclusive::write_durably;
use ostrakon_offline::format::{Leaders, may_have_firmware_leader};
use ostrakon_offline::store::quota;
use ostrakon_offline::store::rewrite::{self, Voters};
use ostrakon_offline::upgrade::{Idle, Upgrade, upgrade};
use ostrakon_offline::{StoreHead, Volume, mirror};
use ostrakon_sys::root::Root;

use super::Exit;
use super::exit::{refusal, store_refusal};
use super::format::{chosen_leaders, describe};
use super::seat::Stopped;
use super::show::print_text;
use super::target::{Target, refuse_replicated};

/// Convert a volume to the current on-disk format.
///
/// Install this release on all hosts first, because older ones cannot serve the result, and stop all
/// nodes. The volume ID, quorum count, terms, revisions and history are preserved. If the command is
/// interrupted, run it again. A store of format 1 is not served until it is converted. If its last leader
/// crashed, add --voters-are-stopped.
///
/// Firmware may lead a fenced store of up to 128M, or one for at most 64 clients. Such a store stops at
/// format 3 without --store-for-linux.
///
/// On a replicated volume, run it on the host that stopped last. The other replica is converted by its
/// next resync. Details: docs/upgrading.md.
#[derive(clap::Args, Debug)]
pub(super) struct Args {
    #[command(flatten)]
    target: Target,
    /// Keep the store in a format that firmware can lead, also in later upgrades
    #[arg(long, conflicts_with = "copy")]
    store_for_firmware: bool,
    /// Confirm that no firmware leads this store, and convert it to format 4. This cannot be undone
    #[arg(long, conflicts_with = "store_for_firmware")]
    store_for_linux: bool,
    /// Convert even if the store then refuses puts until it is expanded
    #[arg(long)]
    allow_full: bool,
    /// For a volume from before 0.1.0 that still lists nodes: confirm that ostrakon is stopped on all hosts
    #[arg(long)]
    confirmed: bool,
    #[command(flatten)]
    stopped: Stopped,
}

pub(super) fn run(args: &Args) -> Exit {
    convert(args).unwrap_or_else(|exit| exit)
}

fn convert(args: &Args) -> Result<Exit, Exit> {
    let (device, replica) = args.target.paths()?;
    let name = device.display();
    let voters = args.stopped.voters();
    let leaders = chosen_leaders(args.store_for_firmware, args.store_for_linux);
    let store: &Path = replica.as_ref().unwrap_or(&device);

    // This is the store before the conversion. It is `None` if its label cannot be read yet.
    let present = layout_of(store);
    if let Some((layout, _)) = present
        && leaders == Leaders::Linux
        // `is_large` means format 4.
        && layout.is_for_firmware()
        && !layout.is_large()
    {
        let why = if layout.is_for_small_caches() {
            "was formatted for firmware, and stays in format 3. Import its keys into a volume that is \
                 formatted with --store-for-linux"
        } else {
            "has a request limit of 32K or less, which keeps it in format 3. Raise the limit first, with \
                 `ostrakon grow --store-request-max 64K`"
        };
        return Err(Exit::Refused.because(format_args!("{name}: this store {why}")));
    }

    let suits_firmware = |(layout, geometry): &(Layout, Geometry)| may_have_firmware_leader(layout, geometry);
    let keeps_firmware = leaders == Leaders::Firmware
        || (leaders == Leaders::Unspecified && present.as_ref().is_some_and(suits_firmware));
    if !args.allow_full && !keeps_firmware {
        quota::check_upgrade(store).map_err(|error| store_refusal(store, error))?;
    }

    let is_converted = if let Some(replica) = &replica {
        mirror::upgrade(&device, replica, voters, &mut write_durably)
            .map_err(|error| super::mirror::refusal(&error))?
    } else {
        refuse_replicated(&device)?;
        let volume = upgrade_volume(&device, args)?;
        let has_seats = present.is_some_and(|(_, geometry)| geometry.has_seats());
        let voters = if !has_seats && (args.confirmed || voters == Voters::Stopped) {
            Voters::StoppedOrCrashed(late_write_time(&Root::default(), &device, None))
        } else {
            voters
        };
        rewrite::upgrade(&device, voters, leaders, &mut write_durably)
            .map_err(|error| store_refusal(&device, error))?
            || volume == Upgrade::Converted
    };

    let result = layout_of(&device);
    let layout = result.map(|(layout, _)| layout);
    if result.is_some_and(|store| suits_firmware(&store) && !store.0.is_for_firmware()) {
        log_error(format_args!(
            "{name}: firmware may lead this store, so it is not upgraded beyond format 3. If only Linux \
             hosts lead it, add --store-for-linux for format 4"
        ));
    }

    let scope = match layout {
        Some(layout) if !layout.is_large() => " for firmware",
        _ => "",
    };
    if !is_converted {
        let is_older_card = result.is_some_and(|(layout, geometry)| {
            layout.is_for_firmware() && geometry.format == VolumeFormat::Original
        });
        let hint = if is_older_card {
            ". Its firmware can still convert it: see docs/firmware/cards.md#convert-an-older-card"
        } else {
            ""
        };
        return Ok(print_text(&format!(
            "{name} is in the newest format{scope} already{hint}"
        )));
    }

    let mut text = format!("{name}: converted to the newest format{scope}");
    text.extend(layout.map(|layout| format!("\n{name}: {}", describe(&layout))));
    text.extend(replica.map(|_| "\nStart both voters. The other replica is converted by its resync"));
    Ok(print_text(&text))
}

fn layout_of(path: &Path) -> Option<(Layout, Geometry)> {
    let volume = Volume::open(path, Access::Read).ok()?;
    Some((StoreHead::read(&volume)?.layout()?, volume.state().geometry))
}

/// Converts the volume's own metadata. The caller converts the store afterwards.
fn upgrade_volume(path: &Path, args: &Args) -> Result<Upgrade, Exit> {
    let idle = if args.confirmed {
        Idle::Confirmed
    } else {
        Idle::ShownByDevice
    };
    let device = path.display();
    let found = match upgrade(path, idle) {
        Ok(volume) => return Ok(volume),
        Err(ChangeError::ServerLive(leader) | ChangeError::EntryLive(leader)) => {
            format!("leader {leader} has not stopped cleanly, and may still be running")
        }
        Err(ChangeError::Mounted(count)) => format!("registered nodes: {count}"),
        Err(ChangeError::Damaged(what)) => format!("{what}, which could hide a running node"),
        Err(error) => return Err(refusal(path, error)),
    };

    Err(Exit::Refused.because(format_args!(
        "{device}: {found}; expected a volume that all hosts have left. Stop ostrakon on every host. If the \
         error persists after that, add --confirmed"
    )))
}
