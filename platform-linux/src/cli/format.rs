//! `ostrakon format`.

use std::io::ErrorKind;
use std::path::PathBuf;

use ostrakon_core::bounds::{CLIENTS_DEFAULT, CLIENTS_LIMIT, VOTERS_MAX};
use ostrakon_core::store::{Layout, REQUEST_BYTES_LIMIT};

use super::Exit;
use super::show::print_line;
use super::size::parse_size;
use crate::offline::format::{Exposed, FormatError, FormatOptions, Leaders, StoreOptions, format_for};

/// Create a volume on a device or image file.
///
/// This command refuses a device that is in use on this host, or that is not empty: the first and
/// the last 2 MiB may contain only zeros. If `wipefs` is installed, the error names what the device
/// holds. With --force, the device is formatted anyway.
///
/// The device then holds the key of the cluster. Every host that can read the device, or a backup
/// or snapshot of it, can join the cluster. Only the owner can read a new image file (mode 0600).
#[derive(clap::Args, Debug)]
#[command(mut_group("StoreArgs", |limits| limits.requires("store")))]
pub(super) struct Args {
    /// Block device or image file
    device: PathBuf,
    /// Votes that elect a leader. Choose more than half of your voters, so that a minority that is
    /// cut off cannot take over. Choose 1 for two voters
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=VOTERS_MAX as i64))]
    quorum_count: u16,
    /// Largest number of mounted clients. With 0, the volume is for firmware without a network
    /// (electors), and `ostrakon mount` refuses it
    #[arg(long, value_name = "M", default_value_t = CLIENTS_DEFAULT,
          value_parser = clap::value_parser!(u32).range(..=i64::from(CLIENTS_LIMIT)))]
    clients_max: u32,
    /// Make a new image file of this size, such as 64M. Refused if the file exists
    #[arg(long, value_name = "S", value_parser = parse_size)]
    size: Option<u64>,
    /// Overwrite the device, even if it holds something or is in use
    #[arg(long)]
    force: bool,
    /// Put a key-value store on the volume, for `ostrakon kv` and `ostrakon lock`
    #[arg(long)]
    store: bool,
    /// Let two hosts serve that store without a fence, each with its --seat. Such a volume runs no
    /// program
    #[arg(long, requires = "store", conflicts_with = "store_for_firmware")]
    no_fence: bool,
    #[command(flatten)]
    limits: StoreArgs,
}

// The options of a store, for `format` and `grow`.
#[derive(clap::Args, Debug)]
pub(super) struct StoreArgs {
    /// Largest size of the store [default: the rest of the device, up to 32G]
    #[arg(long, value_name = "S", value_parser = parse_size)]
    store_size: Option<u64>,
    /// Longest request, with its keys and values [default: a 32nd of the store, up to 1600K]
    #[arg(long, value_name = "S", value_parser = parse_request_size)]
    store_request_max: Option<usize>,
    /// Size of the history above which the store forgets old revisions [default: about an eighth of
    /// the store, up to 256M]
    #[arg(long, value_name = "S", value_parser = parse_size)]
    store_history: Option<u64>,
    /// Keep the recovery short for a leader with little memory. A large store is then slower
    #[arg(long)]
    store_for_firmware: bool,
}

impl StoreArgs {
    pub(super) const fn options(&self) -> StoreOptions {
        StoreOptions {
            bytes: self.store_size,
            request_bytes: self.store_request_max,
            history_bytes: self.store_history,
        }
    }

    pub(super) const fn leaders(&self) -> Leaders {
        if self.store_for_firmware {
            Leaders::Firmware
        } else {
            Leaders::Linux
        }
    }
}

fn parse_request_size(text: &str) -> Result<usize, String> {
    let bytes = usize::try_from(parse_size(text)?).ok();
    bytes
        .filter(|&bytes| bytes <= REQUEST_BYTES_LIMIT)
        .ok_or_else(|| format!("expected at most {}K", REQUEST_BYTES_LIMIT >> 10))
}

pub(super) fn run(args: &Args) -> Exit {
    let options = FormatOptions {
        quorum_count: args.quorum_count,
        clients_max: args.clients_max,
        size: args.size,
        force: args.force,
    };
    if options.size.is_none() && !args.device.exists() {
        return Exit::Usage.because(format_args!(
            "{} does not exist; --size makes a new image file",
            args.device.display()
        ));
    }
    if args.store && args.clients_max == 0 {
        return Exit::Usage.because("--store needs a server, and a volume with --clients-max 0 has none");
    }
    let leaders = if args.no_fence {
        Leaders::Seats
    } else {
        args.limits.leaders()
    };
    let store = args.store.then_some((args.limits.options(), leaders));
    match format_for(&args.device, &options, store) {
        Ok(formatted) => {
            let (state, device) = (&formatted.state, args.device.display());
            let mut lines: Vec<_> = formatted
                .destroyed
                .iter()
                .map(|destroyed| format!("destroyed: {destroyed}"))
                .collect();
            lines.extend(formatted.exposed.map(|exposed| match exposed {
                Exposed::Closed => {
                    format!("{device}: its mode is 0600 now, because it holds the volume's key")
                }
                Exposed::Still => format!(
                    "WARNING: {device} holds the volume's key, and others may read it: its owner should run `chmod 600`"
                ),
            }));
            lines.push(format!(
                "{device}: volume {}, quorum count {}, room for {} clients",
                state.volume, state.quorum_count, state.geometry.clients_max
            ));
            lines.extend(
                formatted
                    .store
                    .map(|layout| format!("{device}: {}", describe(&layout))),
            );
            if args.no_fence {
                lines.push(format!(
                    "{device}: no fence; give --seat 1 to the voter of one host, and --seat 2 to the other"
                ));
            }
            print_line(&lines.join("\n"))
        }
        Err(error) => exit_of(&error).because(error),
    }
}

pub(super) fn describe(layout: &Layout) -> String {
    format!(
        "store with room for {} KiB, requests of up to {} bytes",
        layout.capacity_bytes() >> 10,
        layout.request_bytes()
    )
}

pub(super) fn exit_of(error: &FormatError) -> Exit {
    match error {
        FormatError::Create { error, .. } if error.kind() == ErrorKind::AlreadyExists => Exit::Refused,
        FormatError::Holds { .. } | FormatError::InUse { .. } => Exit::Refused,
        FormatError::TooSmall { .. } | FormatError::StoreTooSmall { .. } => Exit::Usage,
        FormatError::Volume(_) | FormatError::Create { .. } => Exit::Failed,
    }
}
