//! `ostrakon state`: backs up and restores a durable application's state. `offline::state` reads and writes it.

use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};

use ostrakon_linux_shim::disk::Access;
use ostrakon_offline::Volume;
use ostrakon_offline::exclusive::write_durably;
use ostrakon_offline::state::{self, ImportError, file};

use super::Exit;
use super::exit::refusal;
use super::kv::destination::Destination;
use super::show::print_line;

/// Back up or restore the state of an application's own server.
#[derive(clap::Subcommand, Debug)]
pub(super) enum Command {
    /// Back up an application's state: write it to standard output.
    ///
    /// The application may keep running. The export has every request that was acknowledged before this
    /// command began, and ends with a checksum. An output file is synced before the command exits.
    Export {
        /// Block device or image file
        device: PathBuf,
        /// Write to this file. An existing file is replaced only by a complete export
        #[arg(long, value_name = "FILE")]
        output: Option<PathBuf>,
    },
    /// Restore an application's state from an export.
    ///
    /// Stop all voters and clients first, including those of a volume that this one replaces. The next leader
    /// tells the application of the restore, so that it can advance its IDs. If the command is interrupted,
    /// run it again with --force.
    Import {
        /// Block device or image file
        device: PathBuf,
        /// The export [default: standard input]
        file: Option<PathBuf>,
        /// Replace the state that the volume has
        #[arg(long)]
        force: bool,
    },
}

pub(super) fn run(command: &Command) -> Result<Exit, Exit> {
    match command {
        Command::Export { device, output } => export(device, output.as_deref()),
        Command::Import { device, file, force } => import(device, file.as_deref(), *force),
    }
}

fn export(device: &Path, output: Option<&Path>) -> Result<Exit, Exit> {
    if output.is_none() && io::stdout().is_terminal() {
        return Err(
            Exit::Usage.because("the export is binary: redirect standard output, or add --output FILE")
        );
    }

    let volume = Volume::open(device, Access::Read).map_err(|error| Exit::of(&error).because(error))?;
    let state = state::read_state(&volume)
        .map_err(|problem| Exit::Failed.because(format_args!("{}: {problem}", device.display())))?
        .ok_or_else(|| {
            Exit::NoVolume.because(format_args!(
                "{} has no application's state. For a key-value store, use `ostrakon kv export`",
                device.display()
            ))
        })?;

    let written = Destination::open(output, device).and_then(|mut destination| {
        destination.write_all(&file::encode(&state))?;
        destination.commit()
    });
    written.map(|()| Exit::Done).map_err(|error| {
        let name = output.unwrap_or("standard output".as_ref());
        Exit::Failed.because(format_args!("cannot write to {}: {error}", name.display()))
    })
}

fn import(device: &Path, input: Option<&Path>, replaces: bool) -> Result<Exit, Exit> {
    // Report a wrong device before waiting for the input.
    Volume::open(device, Access::Read).map_err(|error| Exit::of(&error).because(error))?;

    let decoded = match input.filter(|path| path.as_os_str() != "-") {
        Some(path) => File::open(path)
            .map_err(|error| error.to_string())
            .and_then(file::decode),
        None => file::decode(io::stdin()),
    };
    let name = input.unwrap_or("standard input".as_ref()).display();
    let state = decoded.map_err(|why| Exit::Failed.because(format_args!("{name}: {why}")))?;

    state::import(device, &state, replaces, &mut write_durably).map_err(|error| match error {
        ImportError::Change(error) => refusal(device, error),
        ImportError::Refused(why) => Exit::Refused.because(format_args!("{}: {why}", device.display())),
    })?;
    Ok(print_line(&format!(
        "{}: imported {} bytes of {}. A voter serves it only if the application implements `restored`, which must \
         advance its IDs",
        device.display(),
        state.state_bytes(),
        state.label()
    )))
}
