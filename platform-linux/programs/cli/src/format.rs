//! `ostrakon format`: validates the options, calls `offline::format`, and describes the new volume.
//! The store options defined here are shared with `grow` and `mirror create`.

use std::io::ErrorKind;
use std::path::PathBuf;

use ostrakon_core::bounds::{BLOCK_BYTES, CLIENTS_DEFAULT, CLIENTS_LIMIT, VOTERS_MAX};
use ostrakon_core::format::VolumeFormat;
use ostrakon_core::store::{LARGE_REQUEST_BYTES_LIMIT, Layout, REQUEST_BYTES_LIMIT};
use ostrakon_daemon::setup::{Hazard, require_private_owner};
use ostrakon_linux_shim::untrusted::printable_lines;
use ostrakon_offline::format::{Exposed, FormatError, FormatOptions, Leaders, StoreOptions, format_within};
use ostrakon_offline::store::declaration;

use super::Exit;
use super::show::print_text;
use super::size::parse_size;
pub(super) use ostrakon_offline::format::describe;

/// The default `value_bytes` of a memory declaration.
const KV_VALUE_BYTES_DEFAULT: u64 = 256;

/// Create a volume on a device or image file.
///
/// Without --force, the device must be unused on this host and empty: its first and last 2 MiB must be
/// zero. If `wipefs` is installed, the error says what the device contains.
///
/// The volume contains the cluster's key, so any host that can read the device, or a backup or snapshot
/// of it, can join. A new image file gets mode 0600.
///
/// If the command is interrupted, run it again with --force, and omit --size if the file exists by then.
#[derive(clap::Args, Debug)]
#[command(mut_group("StoreArgs", |limits| limits.requires("store")))]
pub(super) struct Args {
    /// Block device or image file
    device: PathBuf,
    /// Votes needed to elect a leader. Use 1 for two voters; otherwise a majority, so that a
    /// partitioned minority cannot take over
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=VOTERS_MAX as i64))]
    quorum_count: u16,
    /// Maximum number of nodes (clients). Use 0 for firmware without a network (electors); `ostrakon mount`
    /// refuses such a volume.
    ///
    /// Each client costs the leader a file descriptor and half a kilobyte. With thousands, keep
    /// `net.core.somaxconn` at 2048 or more.
    #[arg(long, value_name = "M", default_value_t = CLIENTS_DEFAULT,
          value_parser = clap::value_parser!(u32).range(..=i64::from(CLIENTS_LIMIT)))]
    clients_max: u32,
    /// Create an image file of this size, such as 64M. Fails if the file exists
    #[arg(long, value_name = "S", value_parser = parse_size)]
    size: Option<u64>,
    /// Overwrite the device even if it contains data or is in use. Most of its old data stays readable
    #[arg(long)]
    force: bool,
    /// Continue despite this known hazard: see docs/hazards.md. Only nobody-owner applies here
    #[arg(long, value_name = "NAME", value_delimiter = ',', hide_possible_values = true)]
    accept_hazard: Vec<Hazard>,
    /// Add a key-value store, for `ostrakon kv`, `lock` and `etcd`
    #[arg(long)]
    store: bool,
    /// Let two hosts, each with its own --seat, serve the store without fencing. Such a volume cannot
    /// run a service
    #[arg(long, requires = "store", conflicts_with = "store_for_firmware")]
    no_fence: bool,
    #[command(flatten)]
    limits: StoreArgs,
    /// Prepare a storage card for a firmware pair (kv::Node or OSTRAKON_KV_MEMORY) that declares this
    /// volume_bytes. This sets the store's options and --clients-max
    #[arg(long, value_name = "S", value_parser = parse_size,
          conflicts_with_all = ["clients_max", "no_fence", "store_size", "store_request_max", "store_history", "store_for_linux"])]
    kv_volume_bytes: Option<u64>,
    /// The value_bytes that the firmware declares, for --kv-volume-bytes [default: 256]
    #[arg(long, value_name = "S", value_parser = parse_size, requires = "kv_volume_bytes")]
    kv_value_bytes: Option<u64>,
    /// Limit a volume for firmware to 4 voters, which speeds up its elections
    ///
    /// Nothing can stop a fifth elector, so use this only if the hardware serves exactly two boards
    #[arg(long)]
    pair: bool,
}

impl Args {
    /// Only firmware gains from short blocks, so other volumes keep the version that every release opens.
    fn format(&self) -> Result<VolumeFormat, &'static str> {
        let is_for_firmware = self.kv_volume_bytes.is_some() || self.clients_max == 0;
        match (is_for_firmware, self.pair) {
            (true, true) => Ok(VolumeFormat::Pair),
            (true, false) => Ok(VolumeFormat::Short),
            (false, true) => {
                Err("--pair is for a firmware volume: add --kv-volume-bytes, or --clients-max 0")
            }
            (false, false) => Ok(VolumeFormat::Original),
        }
    }

    /// The store that a firmware pair would format itself, if one is declared.
    fn declared_store(&self) -> Result<Option<(StoreOptions, Leaders)>, String> {
        let Some(volume_bytes) = self.kv_volume_bytes else {
            return Ok(None);
        };

        let value_bytes = self.kv_value_bytes.unwrap_or(KV_VALUE_BYTES_DEFAULT);
        let value_bytes_max = (volume_bytes / 512).min(declaration::VALUE_BYTES_MAX as u64);
        if !(2 << 20..=1 << 30).contains(&volume_bytes) {
            return Err(format!(
                "--kv-volume-bytes: found {volume_bytes}, expected 2M to 1G, as in the firmware"
            ));
        } else if value_bytes > value_bytes_max {
            return Err(format!(
                "--kv-value-bytes: found {value_bytes}, expected at most {value_bytes_max} for this volume"
            ));
        } else if self.quorum_count != 1 {
            return Err(format!(
                "--quorum-count: found {}, expected 1, so that a firmware pair can fail over",
                self.quorum_count
            ));
        }

        let options = StoreOptions {
            request_bytes: Some(declaration::request_bytes(value_bytes as usize)),
            ..StoreOptions::default()
        };
        Ok(Some((options, Leaders::Firmware)))
    }
}

/// Each voter needs a record in the client table. Electors have no such table.
pub(super) fn check_quorum_fits(
    quorum_count: u16,
    clients_max: u32,
    format: VolumeFormat,
) -> Result<(), Exit> {
    if usize::from(quorum_count) > format.voters_max() {
        return Err(Exit::Usage.because(format_args!(
            "a quorum of {quorum_count} voters exceeds this volume's limit of {}. Lower the quorum",
            format.voters_max()
        )));
    }

    // The range starts at 1, because a volume for electors has `clients_max` 0, and is exempt.
    if (1..quorum_count.into()).contains(&clients_max) {
        return Err(Exit::Usage.because(format_args!(
            "a quorum of {quorum_count} voters does not fit into --clients-max {clients_max}, which counts voters \
             too. Lower the quorum, or format with a higher limit"
        )));
    }
    Ok(())
}

// The options of a store, for `format`, `grow` and `mirror create`.
#[derive(clap::Args, Debug)]
pub(super) struct StoreArgs {
    /// Maximum store size [default: the rest of the device, up to 32G]
    #[arg(long, value_name = "S", value_parser = parse_size)]
    store_size: Option<u64>,
    /// Maximum request size, including keys and values [default: 1/32 of the store up to 1600K, or 1/64
    /// if that is more]
    ///
    /// It can be up to 10368K, or 1600K for firmware. The write-ahead log takes eight times this size.
    #[arg(long, value_name = "S", value_parser = parse_request_size)]
    store_request_max: Option<usize>,
    /// Fixed history size, above which old revisions are compacted [default: the free space; about 1/8
    /// of a store for firmware]
    #[arg(long, value_name = "S", value_parser = parse_size)]
    store_history: Option<u64>,
    /// Let firmware lead the store (format 3). It needs fencing, is limited to keys of 592 bytes and 128
    /// operations, and is slower if large
    #[arg(long)]
    store_for_firmware: bool,
    /// Let only Linux hosts lead the store (format 4) [default, except for a fenced store of up to 128M
    /// with at most 64 clients]
    #[arg(long, conflicts_with = "store_for_firmware")]
    store_for_linux: bool,
}

impl StoreArgs {
    pub(super) const fn options(&self) -> StoreOptions {
        StoreOptions {
            bytes: self.store_size,
            request_bytes: match self.store_request_max {
                Some(bytes) => Some(ostrakon_offline::store::growth_yield::as_chosen(bytes)),
                None => None,
            },
            history_bytes: self.store_history,
        }
    }

    /// Rejects `--store-for-linux` together with a request limit so low that it marks a new fenced store
    /// as a firmware store.
    pub(super) fn check_fenced(&self) -> Result<(), &'static str> {
        // Plan a store of ample size, so that only the request limit decides the result.
        let is_for_firmware = |bytes: usize| {
            Layout::plan_large(u64::from(u32::MAX), Some(bytes)).is_ok_and(|layout| layout.is_for_firmware())
        };
        if self.store_for_linux && self.store_request_max.is_some_and(is_for_firmware) {
            Err(
                "--store-request-max: expected more than 32K with --store-for-linux, because a lower limit marks a fenced store as one for firmware",
            )
        } else {
            Ok(())
        }
    }

    pub(super) const fn leaders(&self) -> Leaders {
        chosen_leaders(self.store_for_firmware, self.store_for_linux)
    }
}

/// Which kind of host may lead the store. That selects its on-disk format.
pub(super) const fn chosen_leaders(is_for_firmware: bool, is_for_linux: bool) -> Leaders {
    match (is_for_firmware, is_for_linux) {
        (true, _) => Leaders::Firmware,
        (_, true) => Leaders::Linux,
        _ => Leaders::Unspecified,
    }
}

fn parse_request_size(text: &str) -> Result<usize, String> {
    let bytes = usize::try_from(parse_size(text)?).ok();
    bytes
        .filter(|&bytes| bytes <= LARGE_REQUEST_BYTES_LIMIT)
        .ok_or_else(|| format!("expected at most {}K", LARGE_REQUEST_BYTES_LIMIT >> 10))
}

pub(super) fn run(args: &Args) -> Exit {
    let declared = match args.declared_store() {
        Ok(declared) => declared,
        Err(why) => return Exit::Usage.because(why),
    };
    let format = match args.format() {
        Ok(format) => format,
        Err(why) => return Exit::Usage.because(why),
    };
    let options = FormatOptions {
        quorum_count: args.quorum_count,
        clients_max: declared.map_or(args.clients_max, |_| declaration::CLIENTS),
        size: args.size,
        force: args.force,
    };

    if let Err(error) = ostrakon_offline::witness::probe_if_known(&args.device) {
        return Exit::Failed.because(error);
    }
    if options.size.is_none() && !args.device.exists() {
        return Exit::Usage.because(format_args!(
            "{} does not exist; add --size to create a new image file",
            args.device.display()
        ));
    }

    if let Err(exit) = check_quorum_fits(options.quorum_count, options.clients_max, format) {
        return exit;
    }
    if args.store && args.clients_max == 0 {
        return Exit::Usage
            .because("--store needs networked nodes, which a volume with --clients-max 0 does not allow");
    }
    // `None` is below every `Some`, so an unset limit passes.
    if args.limits.store_for_firmware && args.limits.store_request_max > Some(REQUEST_BYTES_LIMIT) {
        return Exit::Usage.because(format_args!(
            "--store-request-max: expected at most {}K with --store-for-firmware",
            REQUEST_BYTES_LIMIT >> 10
        ));
    }
    if !args.no_fence
        && let Err(why) = args.limits.check_fenced()
    {
        return Exit::Usage.because(why);
    }

    if let Err(failure) = require_private_owner(&[&args.device], &args.accept_hazard) {
        return Exit::Refused.because(failure.why);
    }

    let leaders = if args.no_fence {
        Leaders::Seats
    } else {
        args.limits.leaders()
    };
    let store = args.store.then_some((args.limits.options(), leaders));
    let volume_blocks = args.kv_volume_bytes.map(|bytes| bytes / BLOCK_BYTES as u64);

    match format_within(&args.device, &options, declared.or(store), volume_blocks, format) {
        Ok(formatted) => {
            let state = &formatted.state;
            let device = args.device.display();
            let mut lines: Vec<_> = formatted
                .destroyed
                .iter()
                .map(|destroyed| format!("destroyed: {destroyed}"))
                .collect();
            lines.extend(formatted.exposed.map(|exposed| match exposed {
                Exposed::Closed => {
                    format!("{device}: changed its mode to 0600, because it holds the cluster key")
                }
                Exposed::Still => format!(
                    "WARNING: {device} holds the cluster key, and other users can read it. A voter refuses a file \
                     that is open to all. Its owner should run `chmod 600`. On a filesystem without modes, set \
                     them in the mount options, or use another directory"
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
                    "{device}: no fence; start one host's voter with --seat 1, and the other's with --seat 2"
                ));
            } else if formatted.store.is_some_and(|layout| layout.is_large()) {
                lines.push(format!(
                    "{device}: only Linux hosts can lead this store; firmware needs --store-for-firmware"
                ));
            } else if formatted.store.is_some_and(|layout| !layout.is_for_firmware()) {
                lines.push(format!(
                    "{device}: firmware can lead this store (format 3); --store-for-linux gives higher limits"
                ));
            }
            if args.limits.store_for_firmware && declared.is_none() {
                lines.push(format!("{device}: for firmware that uses kv::Node or OSTRAKON_KV_MEMORY, format with --kv-volume-bytes"));
            }

            print_text(&printable_lines(lines))
        }
        Err(error) => exit_of(&error).because(error),
    }
}

pub(super) fn exit_of(error: &FormatError) -> Exit {
    match error {
        FormatError::Create { error, .. } if error.kind() == ErrorKind::AlreadyExists => Exit::Refused,
        FormatError::Holds { .. } | FormatError::InUse { .. } => Exit::Refused,
        FormatError::TooSmall { .. } | FormatError::StoreTooSmall { .. } => Exit::Usage,
        FormatError::Volume(_) | FormatError::Create { .. } => Exit::Failed,
    }
}
