//! The options and the startup of the etcd gateway, `ostrakon-etcd`, which imports this as
//! `front`. Not for other programs.
//!
//! `ostrakon` passes its arguments on to that program, after expanding a configuration NAME and resolving
//! host names, so both read the same options. A running voter of the previous release restarts a newly installed
//! gateway with them. Nothing here uses the parser of any other command, so the gateway does not link those.

use std::ffi::OsString;
use std::fmt::Display;
use std::io::Read;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Command, FromArgMatches};
use ostrakon_core::store::{Layout, SeatNumber};
use ostrakon_daemon::node;
use ostrakon_linux_shim::machine;
use ostrakon_offline::mirror::select_temp_dir;
use ostrakon_sys::text_file;

pub use super::access::{Certificates, fingerprint, report_line};
pub use super::admission::Audience;
pub use super::args::{REQUEST_BYTES_MAX, Settings, Source, TlsVersion};
pub use super::auto_compaction::Retention;
pub use super::copied::Copied;
pub use super::log::{format_date, log, warn};
pub use super::url::{Scheme, Url};
use crate::kv::{self, import};
use crate::{Exit, usage_error};

/// Size limit for certificate and configuration files.
const TEXT_BYTES_MAX: u64 = 4 << 20;

/// The task that `ostrakon-etcd` was started for.
#[derive(Debug)]
#[allow(clippy::large_enum_variant)]
pub enum Job {
    /// Serve etcd clients.
    Serve(Settings, Target),
    /// Only validate the files that the gateway reads at startup, for `ostrakon check`.
    Examine(Settings),
    /// Print the content of an etcd, as [`Copied`] records.
    Copy(Source, Url),
    /// Print the content of the snapshot on standard input, in the same way.
    #[allow(missing_docs)]
    Load { checks_hash: bool },
}

/// The store that a gateway serves.
#[derive(Debug)]
#[non_exhaustive]
#[allow(missing_docs)]
pub struct Target {
    pub device: PathBuf,
    /// The etcd cluster ID: a hash of the volume ID.
    pub number: u64,
    /// The term of the last leader.
    pub term: u64,
    pub layout: Layout,
    /// The `--server-addr` of the voter that started this gateway.
    pub voter: Option<SocketAddr>,
    pub seat: Option<SeatNumber>,
}

/// Prepares this process, and returns its job.
///
/// # Errors
/// The exit code. The reason was printed.
pub fn begin() -> Result<Job, Exit> {
    crate::prepare_process();
    crate::forbid_core_dumps()?;

    // `ostrakon` always sets this variable, so without it the program was started by hand.
    let pause_ms = std::env::var(node::PAUSE_VARIABLE)
        .ok()
        .and_then(|text| text.parse().ok());
    std::thread::sleep(Duration::from_millis(pause_ms.ok_or_else(manual_start_error)?));

    let words: Vec<OsString> = std::env::args_os().skip(1).collect();
    match &words[..] {
        [command, words @ ..] if command == "etcd" => prepare_serve_job(words),
        [kv, command, words @ ..] if kv == "kv" && command == "import" => parse_import_job(words),
        _ => Err(manual_start_error()),
    }
}

fn parse_import_job(words: &[OsString]) -> Result<Job, Exit> {
    let args = import::Args::augment_args(Command::new("import").no_binary_name(true))
        .try_get_matches_from(words)
        .and_then(|matches| import::Args::from_arg_matches(&matches))
        .map_err(|error| Exit::Usage.because(usage_error::problem(&error)))?;

    Ok(match args.source.from_etcd.clone() {
        Some(url) => Job::Copy(args.source, url),
        None => Job::Load {
            checks_hash: !args.skip_hash_check,
        },
    })
}

fn manual_start_error() -> Exit {
    Exit::Usage.because(
        "this program is started by `ostrakon etcd`, and cannot be run directly: \
        see `ostrakon etcd --help`",
    )
}

/// Enough for the copies of a few requests or responses of etcd's largest size.
const SPARE_HEAP_BYTES: i32 = 8 << 20;

fn prepare_serve_job(words: &[OsString]) -> Result<Job, Exit> {
    let super::Parsed {
        options, settings, ..
    } = super::parse(words, &std::env::vars_os().collect::<Vec<_>>())
        .map_err(|why| Exit::Usage.because(why))?;
    if std::env::var_os(super::EXAMINE_VARIABLE).is_some() {
        return Ok(Job::Examine(settings));
    }

    node::raise_file_limit();
    ostrakon_sys::kernel::keep_freed_memory(SPARE_HEAP_BYTES);
    // Drop the OOM protection inherited from the voter's unit: the gateway should be killed first.
    let _ = std::fs::write("/proc/self/oom_score_adj", "0");

    let (state, layout) = kv::read_store_layout(&options.device)?;
    select_temp_dir(
        &options.device,
        options.replica.as_deref(),
        options.undo_dir.as_deref(),
    );
    for (option, limit, asked) in settings.chosen_limits() {
        if let Some(warning) = limit.warning(option, asked, &layout) {
            warn(warning);
        }
    }

    let target = Target {
        device: options.device,
        number: machine::fnv1a(&state.volume.0),
        term: state.server.map_or(0, |server| server.term.0),
        layout,
        voter: options.server_addr,
        seat: options.seat,
    };
    Ok(Job::Serve(settings, target))
}

/// Prints why the program has failed, and returns its exit code.
pub fn fail(why: impl Display) -> Exit {
    Exit::Failed.because(format_args!("etcd: {why}"))
}

/// Whether this process was started with `nohup`.
pub fn ignores_hangups() -> bool {
    node::ignores_hangups().unwrap_or(false)
}

/// Decodes a text file: UTF-8, or UTF-16 with a byte order mark.
///
/// # Errors
/// For any other file. The message has the line, the cause and the remedy.
pub fn decode_text(bytes: &[u8]) -> Result<String, String> {
    text_file::decode(bytes).map_err(|error| error.to_string())
}

/// The bytes of a short file.
///
/// # Errors
/// If the file cannot be read, or is too long.
pub fn read_bytes(path: &Path) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    // Reaching the limit means that the file may be longer, and was not read completely.
    if std::fs::File::open(path)?
        .take(TEXT_BYTES_MAX)
        .read_to_end(&mut bytes)? as u64
        == TEXT_BYTES_MAX
    {
        return Err(std::io::Error::other(format!(
            "expected less than {} MiB",
            TEXT_BYTES_MAX >> 20
        )));
    }
    Ok(bytes)
}
