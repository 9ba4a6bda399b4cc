//! `ostrakon trust-disk`: clears this host's record that its disk may be a clone, and accepts restored
//! filesystems.

use std::path::PathBuf;

use ostrakon_core::VolumeId;
use ostrakon_host::Part;
use ostrakon_linux_shim::disk::Access;
use ostrakon_offline::Volume;
use ostrakon_placement::roster::AdminClient;
use ostrakon_placement::{CloneRecord, ClusterView, StateDir};

use super::Exit;
use super::show::print_line;

/// Accept a disk or a filesystem that looks like a clone.
///
/// A service does not start on a filesystem that lacks the stamp of its last run. After a deliberate
/// restore, run this on one host. Its next start then accepts the filesystems as they are.
///
/// Likewise, a voter does not lead after it has found a leader that its disk does not show. Run this on its host, as
/// its user, if that leader serves another volume. The voter needs no restart.
///
/// If the disk really is a clone, all writes since it was cloned are lost, and a leader that still runs on
/// the original disk causes split brain.
#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// Block device or image file
    device: PathBuf,
    /// Also trust a disk or filesystem if another one may have newer writes, or clear a record from before 0.8.0
    #[arg(long)]
    accept_loss: bool,
}

pub(super) fn run(args: &Args) -> Result<Exit, Exit> {
    let device: std::path::Display<'_> = args.device.display();
    let volume = Volume::open(&args.device, Access::Read).map_err(|error| Exit::of(&error).because(error))?;
    let reply = (AdminClient::of(&args.device).query()).map_err(|why| Exit::Failed.because(why))?;
    if reply
        .as_ref()
        .is_some_and(|reply| reply.shares_disk == Some(false))
    {
        return Err(Exit::Refused.because(format_args!(
            "{device}: this volume's leader is running, and {}",
            Part::copied_disk()
        )));
    }
    let view = reply.as_ref().map(|reply| reply.view());

    match CloneRecord::find(&volume) {
        None => {
            let result = if waive_stamps(args, volume.state().volume, view.as_ref())? {
                "if the service next starts on this host, it accepts its filesystems as they are"
            } else {
                "nothing to do, because no voter of this user on this host has recorded it as a clone"
            };
            Ok(print_line(&format!("{device}: {result}")))
        }
        Some(CloneRecord::Proven) if !args.accept_loss => Err(Exit::Refused.because(format_args!(
            "{device} is a clone: it lacks writes of this volume's leader. Attach the original disk. If the \
             original is permanently lost, run `ostrakon trust-disk NAME --accept-loss` on this host. All \
             writes since the disk was cloned are then lost"
        ))),
        Some(CloneRecord::Unexplained) if !args.accept_loss => Err(Exit::Refused.because(format_args!(
            "{device} was recorded as a clone, for an unknown reason. Trusting a clone loses all writes \
             since it was cloned. If this is the original disk, or the original is permanently lost, run \
             `ostrakon trust-disk NAME --accept-loss` on this host"
        ))),
        Some(_) => {
            StateDir::set_trusted(volume.state().volume, Some(volume.state().seq))
                .and_then(|()| {
                    StateDir::all(volume.state().volume)
                        .try_for_each(|state_dir| state_dir.set_clone_record(None))
                })
                .map_err(|error| Exit::Failed.because(error))?;
            Ok(print_line(&format!(
                "{device}: the clone record is cleared, so this host may lead"
            )))
        }
    }
}

/// Lets the next start on this host skip the check of the filesystems' stamps. Returns whether there was a
/// reason for that: a refused start, or a stopped service, whose filesystems may have been restored.
fn waive_stamps(args: &Args, volume: VolumeId, view: Option<&ClusterView<'_>>) -> Result<bool, Exit> {
    let service_works = view.is_some_and(ClusterView::service_works);
    // Then no host has the newer data, as after a restore of the shared disk.
    let is_refused_everywhere = view.is_some_and(|view| {
        let mut hosts = view.hosts.iter().filter(|host| host.report.is_some());
        hosts.clone().count() > 1
            && hosts.all(|host| host.voter.is_some_and(|voter| voter.has_refused_filesystem))
    });

    let mut has_waived = false;
    for state_dir in StateDir::all(volume) {
        let record = state_dir.stamp_record();
        let is_refused = record.refusal().is_some();
        let Some(stamp) = record.newest() else { continue };
        if service_works && !is_refused {
            continue;
        }

        if is_refused && !record.is_own() && !is_refused_everywhere && !args.accept_loss {
            return Err(Exit::Refused.because(format_args!(
                "{}: a filesystem of this host lacks writes that another host may still have. Attach the shared \
                 disk. To discard those writes, run `ostrakon trust-disk NAME --accept-loss` on this host",
                args.device.display()
            )));
        }
        state_dir
            .waive_stamp(stamp)
            .map_err(|error| Exit::Failed.because(error))?;
        has_waived = true;
    }
    Ok(has_waived)
}
