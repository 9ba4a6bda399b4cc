//! `ostrakon fence-kill`: a fence agent for tests and demos, which kills a node's process on this host.
//! This file implements the ClusterLabs agent protocol; `fence::kill` finds and kills the process.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Read};
use std::process::ExitCode;
use std::time::Duration;

use ostrakon_core::{Rid, VolumeId};
use ostrakon_fence::kill::{Killed, kill, look};
use ostrakon_sys::runtime::{Found, RuntimeDir};

use super::metadata::METADATA;
use super::show::print_line;

/// Exit code of `status` for a victim that is off. Other fence agents use the same.
const OFF: u8 = 2;

/// Longest input, in bytes.
const INPUT_BYTES_MAX: u64 = 64 * 1024;

/// Fence agent that kills a node on this host (for tests).
///
/// Use it for demos, tests and several nodes on one machine: --fence agent:'ostrakon fence-kill'. It
/// cannot reach another machine, and fails for an unknown node.
///
/// The agent finds the node by its lock in the runtime directory: $OSTRAKON_RUNTIME_DIR, /run for root,
/// or $XDG_RUNTIME_DIR or /tmp/ostrakon-UID for other users. It ignores directories that other users
/// can write to. It sends SIGKILL and confirms once the last thread has exited, after which no I/O is
/// possible.
///
/// Like a ClusterLabs fence agent, it reads key=value lines from standard input (action, ostrakon_rid
/// or plug, ostrakon_volume, timeout_ms), or takes them as options.
#[derive(clap::Args, Debug)]
#[command(
    after_help = "Exit codes:\n  0  success; for status: the node is running\n  1  not confirmed: assume \
        that the node is still running\n  2  for status: the node is not running"
)]
pub(super) struct Args {
    /// ID (rid) of the node, in hexadecimal. If omitted, parameters are read from standard input
    #[arg(long)]
    rid: Option<String>,
    /// One of off, reboot (the same as off), status, monitor, metadata and validate-all
    #[arg(short = 'o', long)]
    action: Option<String>,
    /// How long to wait for the process to exit [default: 10000]
    #[arg(long, value_name = "MS")]
    timeout_ms: Option<u64>,
}

pub(super) fn run(args: &Args) -> ExitCode {
    match run_action(args) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("ostrakon fence-kill: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run_action(args: &Args) -> Result<ExitCode, String> {
    let parameters = if args.rid.is_none() {
        read_input()?
    } else {
        BTreeMap::new()
    };
    let parameter = |key: &str| parameters.get(key).map(String::as_str);

    let action = args
        .action
        .as_deref()
        .or_else(|| parameter("action"))
        .unwrap_or("off");
    match action {
        "metadata" => {
            super::show::print_text(METADATA);
            return Ok(ExitCode::SUCCESS);
        }
        "monitor" | "validate-all" => return Ok(ExitCode::SUCCESS),
        "off" | "reboot" | "status" => {}
        other => {
            return Err(format!(
                "action {other:?}: expected off, reboot, status, monitor or metadata"
            ));
        }
    }

    // The other three are the standard names under which a fence agent gets its target.
    let victim = ["ostrakon_rid", "plug", "port", "nodename"]
        .into_iter()
        .find_map(parameter);
    let victim = args
        .rid
        .as_deref()
        .or(victim)
        .ok_or("no node to fence: expected ostrakon_rid= or --rid")?;
    let rid = parse_rid(victim)?;
    // A member of one volume must not be able to kill a node of another volume.
    let volume = parameter("ostrakon_volume").map(parse_volume).transpose()?;

    let dirs = RuntimeDir::candidates();
    if action == "status" {
        return match look(&dirs, volume, rid) {
            Found::Alive(_) => Ok(ExitCode::SUCCESS),
            Found::Dead => Ok(ExitCode::from(OFF)),
            Found::Unknown => Err(format!("node {rid} has no lock file on this host")),
        };
    }

    let limit = timeout(args, parameter("timeout_ms"))?;
    // The fence has succeeded even if printing fails.
    print_line(
        &match kill(&dirs, volume, rid, limit).map_err(|error| error.to_string())? {
            Killed::Before => format!("node {rid} had already exited"),
            Killed::Now(pid) => format!("node {rid}: process {pid} was killed and has exited"),
        },
    );
    Ok(ExitCode::SUCCESS)
}

/// `--timeout-ms` takes precedence over the `timeout_ms=` parameter on stdin.
fn timeout(args: &Args, parameter: Option<&str>) -> Result<Duration, String> {
    let parameter = parameter.map(|text| {
        text.parse()
            .map_err(|_| format!("timeout_ms={text}: expected milliseconds"))
    });
    let ms = match (args.timeout_ms, parameter) {
        (Some(ms), _) => ms,
        (None, Some(parameter)) => parameter?,
        (None, None) => 10_000,
    };
    Ok(Duration::from_millis(ms))
}

pub(super) fn parse_rid(text: &str) -> Result<Rid, String> {
    u64::from_str_radix(text, 16)
        .ok()
        .and_then(Rid::new)
        .ok_or_else(|| {
            format!("{text:?} is not a valid node ID (rid): expected up to 16 hexadecimal digits, not all 0")
        })
}

fn parse_volume(text: &str) -> Result<VolumeId, String> {
    match u128::from_str_radix(text, 16) {
        Ok(number) if text.len() == 32 => Ok(VolumeId(number.to_be_bytes())),
        _ => Err(format!("ostrakon_volume={text}: expected 32 hexadecimal digits")),
    }
}

fn read_input() -> Result<BTreeMap<String, String>, String> {
    let stdin = io::stdin();
    if stdin.is_terminal() {
        return Ok(BTreeMap::new());
    }

    let mut text = String::new();
    stdin
        .take(INPUT_BYTES_MAX)
        .read_to_string(&mut text)
        .map_err(|error| format!("cannot read standard input: {error}"))?;
    Ok(parse_lines(&text))
}

/// Like other agents, skips comments, empty lines and lines without `=`.
fn parse_lines(text: &str) -> BTreeMap<String, String> {
    text.lines()
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.split_once('='))
        .map(|(key, value)| (key.trim().to_owned(), value.trim().to_owned()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_standard_fence_agent_input() {
        let told = parse_lines("# comment=1\n\naction=off\nplug = 3\nnonsense\nkey=a=b\n");
        let expected = [("action", "off"), ("key", "a=b"), ("plug", "3")];
        assert_eq!(
            told,
            expected
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .into()
        );
    }

    #[test]
    fn node_id_is_hexadecimal_and_not_zero() {
        assert_eq!(parse_rid("00000000000000ff").unwrap().value(), 255);
        for text in ["", "0", "10.0.0.1", "1ffffffffffffffff", "-1"] {
            assert!(parse_rid(text).is_err(), "{text}");
        }
    }
}
