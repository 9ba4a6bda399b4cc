//! `ostrakon etcd`: runs the etcd gateway (`ostrakon-etcd`) as a child process, and optionally a voter.
//!
//! - `args`, `url`: the options.
//! - `sources`, `config_file`, `ignored`: compatibility with etcd's flags, variables and configuration file.
//! - `compared`: the options that should agree on all hosts.
//! - `admission`, `access`: which clients the gateway admits, and its report on that.
//! - `gateway`: the interface that the gateway program uses.
//! - `log`: the gateway's log lines.
//! - `copied`: the records that the gateway program sends to `kv import`.

mod access;
mod admission;
mod args;
mod auto_compaction;
mod compared;
mod config_file;
mod copied;
pub mod gateway;
mod ignored;
mod log;
mod sources;
mod url;

use std::ffi::OsString;
use std::io;
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

pub(super) use args::{Args, Source, explain};
use clap::{Args as _, FromArgMatches};
use ostrakon_daemon::node::{self, GatewayProcess, GatewayStartError};
use ostrakon_daemon::setup::{Failure, GatewayFiles, Options, Setup};
use ostrakon_linux_shim::disk::Access;
use ostrakon_sys::bounded;
use ostrakon_sys::child::describe;
use ostrakon_sys::problem::Problem;
pub(super) use sources::{
    gateway_options, is_gateway_option, is_switch, mentions_restriction, option_name, takes_one_value,
};

use super::service::file::ServiceFile;
use super::{Exit, kv, mount, usage_error};

const GATEWAY_PROGRAM: &str = "ostrakon-etcd";

/// If set, the gateway only validates its files, and exits.
const EXAMINE_VARIABLE: &str = "OSTRAKON_EXAMINE";

/// How long to wait for the store's layout before the gateway is started anyway.
const LAYOUT_TIME: Duration = Duration::from_secs(1);

/// The options of `ostrakon etcd`, from all their sources.
#[derive(Debug)]
pub(super) struct Parsed {
    pub(super) options: Options,
    pub(super) settings: gateway::Settings,
    /// Warnings about options that have no effect.
    pub(super) notes: Vec<Problem>,
    /// The variables and the file from which options were taken.
    origins: Vec<String>,
}

/// Parses and validates the arguments after `ostrakon etcd`, with `variables` as the environment.
pub(super) fn parse(words: &[OsString], variables: &[(OsString, OsString)]) -> Result<Parsed, Problem> {
    let sources::Joined {
        words,
        mut notes,
        origins: taken,
    } = sources::join(words, variables)?;

    let command = Args::augment_args(clap::Command::new("etcd").no_binary_name(true));
    let args = command
        .try_get_matches_from(words)
        .and_then(|matches| Args::from_arg_matches(&matches));
    let args = args
        .map_err(|error| usage_error::problem(&usage_error::sanitize(error)))
        .and_then(|mut args| {
            args.gateway.remove_redundant_urls();
            args.check().map(|()| args)
        });
    let args = args.map_err(|why| match &taken[..] {
        [] => why,
        taken => with_origins(why, taken),
    })?;

    notes.extend(args.gateway.notes());
    Ok(Parsed {
        options: args.mount.options(),
        settings: args.gateway,
        notes,
        origins: taken,
    })
}

/// Ends a problem with the variables and the file from which options were taken.
fn with_origins(mut problem: Problem, origins: &[String]) -> Problem {
    let end = problem.remedy.as_mut().unwrap_or(&mut problem.text);
    *end += &format!(" (with options from {})", origins.join(", "));
    problem
}

/// Rewrites an `ostrakon etcd` command line into one that clap accepts. Other commands pass unchanged.
pub(super) fn expand(arguments: Vec<OsString>) -> Result<Vec<OsString>, Problem> {
    match &arguments[..] {
        [_, command, words @ ..]
            if command == "etcd" && !words.iter().any(|word| word == "--help" || word == "-h") =>
        {
            let joined = sources::join(words, &std::env::vars_os().collect::<Vec<_>>())?;
            Ok([&arguments[..2], &joined.words].concat())
        }
        _ => Ok(arguments),
    }
}

/// Runs the gateway just to validate its certificates. It opens no port and no device.
pub(super) fn check_gateway_files(
    parsed: &Parsed,
    words: &[OsString],
    variables: &[(OsString, OsString)],
) -> Result<GatewayFiles, Problem> {
    let mut command = installed_gateway()?;
    command
        .env_clear()
        .envs(variables.iter().cloned())
        .arg("etcd")
        .args(words);
    command.env(node::PAUSE_VARIABLE, "0").env(EXAMINE_VARIABLE, "1");
    let output = command
        .stdin(Stdio::null())
        .output()
        .map_err(|error| cannot_start(&error))?;

    let stderr = String::from_utf8_lossy(&output.stderr);
    if output.status.success() {
        // The gateway prints its result as JSON. `None` means that it has no server certificate.
        let examined: Result<Option<access::Certificates>, Problem> = serde_json::from_slice(&output.stdout)
            .map_err(|_| {
                format!("{GATEWAY_PROGRAM} is from another release. Install both programs together")
            })?;
        Ok(access::report(
            &parsed.settings,
            parsed.options.server_addr,
            examined?.as_ref(),
            false,
        ))
    } else {
        match stderr.lines().last() {
            Some(line) => Err(line.into()),
            None => Err(format!("{GATEWAY_PROGRAM}: {}", describe(output.status)).into()),
        }
    }
}

fn installed_gateway() -> Result<Command, String> {
    let own = std::env::current_exe()
        .map_err(|error| format!("cannot determine the path of this executable: {error}"))?;
    let path = own.with_file_name(GATEWAY_PROGRAM);
    if !path.exists() {
        return Err(format!(
            "{} is missing. Install it beside `ostrakon`, as the Debian package and `cargo install` do",
            path.display()
        ));
    }
    Ok(Command::new(path))
}

/// The program `ostrakon-etcd`, with the command line of this process.
pub(super) fn gateway_program() -> Result<Command, String> {
    gateway_with(std::env::args_os().skip(1))
}

fn gateway_with(arguments: impl Iterator<Item = OsString>) -> Result<Command, String> {
    let mut command = installed_gateway()?;
    // The gateway sleeps this many milliseconds at startup, and refuses to run without the variable.
    command.args(arguments).env(node::PAUSE_VARIABLE, "0");
    Ok(command)
}

pub(super) fn cannot_start(error: &io::Error) -> String {
    format!("cannot start {GATEWAY_PROGRAM}: {error}")
}

/// Checks the device early. Every mount repeats the check, but only after the gateway has logged that it
/// is serving.
fn examine_device(setup: &Setup) -> Result<(), Failure> {
    let _wait = node::DiskWait::for_volume(&setup.options);
    match setup.options.open(Access::ReadWrite, || true)? {
        Some((volume, stack)) => {
            setup.protect_images()?;
            setup.examine_device(&volume, &stack).accept().map(drop)
        }
        None => Ok(()),
    }
}

/// `words` are the arguments, with `file` expanded and host names resolved. The gateway gets the same
/// arguments, so restarting it depends on neither that file nor DNS.
pub(super) fn run(words: &[OsString], file: &ServiceFile) -> Result<ExitCode, ExitCode> {
    let refused = |failure: Failure| mount::failed(failure.cause.because(file.locate(failure.why)));
    let Parsed {
        mut options,
        settings,
        notes,
        origins: taken,
    } = parse(words, &std::env::vars_os().collect::<Vec<_>>())
        .map_err(|why| Exit::Usage.because(file.locate(why)))?;

    if !taken.is_empty() {
        log::log(format_args!("options are taken from {}", taken.join(", ")));
    }
    for note in &notes {
        log::warn(note);
    }

    options.gateway_settings = Some(compared::changed_settings(&settings));
    options.client_addr = options
        .server_addr
        .and_then(|own| compared::client_addr(&settings, own.ip()));

    let prepared = node::prepare(options).map_err(refused)?;
    let is_voter = prepared.setup.options.is_voter();
    if is_voter {
        examine_device(&prepared.setup).map_err(refused)?;
    }

    // The gateway makes the same check, but cannot complete the commands in its advice. It also reports a device
    // that hangs.
    if let Ok(Err(exit)) = bounded::call(&prepared.setup.options.device, LAYOUT_TIME, kv::read_store_layout) {
        return Err(exit.into());
    }

    let program = gateway_with(std::iter::once("etcd".into()).chain(words.iter().cloned()))
        .map_err(|why| Exit::Failed.because(why))?;
    // Start the gateway first, so that a bad port or certificate fails before any election.
    let gateway = GatewayProcess::start(program).map_err(|failure| match failure {
        GatewayStartError::CannotStart(error) => Exit::Failed.because(cannot_start(&error)).into(),
        GatewayStartError::Ended(status) => match status.code() {
            // The gateway has printed its own error, so only pass on its exit code.
            Some(code) => ExitCode::from(code as u8),
            None => Exit::Failed
                .because(format_args!("{GATEWAY_PROGRAM}: {}", describe(status)))
                .into(),
        },
    })?;

    let outcome = if is_voter {
        node::run(prepared, Some(gateway.clone()), None)
    } else {
        node::run_gateway_only(gateway.clone())
    };
    if gateway.finish() {
        Ok(mount::exit_code(outcome))
    } else {
        Err(Exit::Failed.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Parsed {
        let words = ["DEVICE"].into_iter().chain(line.split_whitespace());
        parse(&words.map(OsString::from).collect::<Vec<_>>(), &[]).unwrap()
    }

    #[test]
    fn equivalent_option_forms_give_one_listener() {
        for line in [
            "",
            "--listen-client-urls http://127.0.0.1:2379,http://localhost:2379/",
            "--listen-client-urls http://127.0.0.1:2379 --listen-client-urls http://127.0.0.1:2379",
            "--auto-tls --auto-tls=no --proxy=Off --auth-token-ttl 0",
            "--client-cert-auth=false --client-cert-auth=0",
        ] {
            let urls = parsed(line).settings.listen_client_urls;
            assert_eq!(
                urls.iter().map(gateway::Url::addr).collect::<Vec<_>>(),
                ["127.0.0.1:2379".parse().ok()],
                "{line}"
            );
        }
        assert_eq!(parsed("--name a -name b").settings.name.as_deref(), Some("b"));
    }

    #[test]
    fn ipv4_wildcard_stays_ipv4_and_suggests_ipv6() {
        let line = "--allow-plain-http --listen-client-urls http://127.0.0.1:1,http://0.0.0.0:1";
        let Parsed { settings, notes, .. } = parsed(line);
        assert_eq!(settings.listen_client_urls, ["http://0.0.0.0:1".parse().unwrap()]);
        assert!(notes[0].to_string().ends_with("add http://[::]:1"), "{notes:?}");
        assert!(parsed(&format!("{line},http://[::]:1")).notes.is_empty());
    }

    #[test]
    fn each_url_serves_only_those_whom_its_options_name() {
        use gateway::Audience::{AnyClient, LocalUsers, PlainHttp, Verified};

        let urls = "--cert-file=c --key-file=k --allow-plain-http \
            --listen-client-urls=http://127.0.0.1:1,http://10.0.0.1:1,https://10.0.0.1:2,unix:///s";
        for (more, expected) in [
            ("", [LocalUsers, PlainHttp, LocalUsers, Verified]),
            ("--trusted-ca-file=a", [LocalUsers, PlainHttp, Verified, Verified]),
            ("--allow-any-client", [AnyClient, PlainHttp, AnyClient, Verified]),
        ] {
            let settings = parsed(&format!("{urls} {more}")).settings;
            let found: Vec<_> = settings.client_urls().map(|url| settings.audience(url)).collect();
            assert_eq!(found, expected, "{more}");
        }
    }

    #[test]
    fn static_pod_manifest_has_valid_options_and_probe_port() {
        let pod = yaml_rust2::YamlLoader::load_from_str(include_str!("../../packaging/ostrakon-etcd.yaml"))
            .unwrap();
        let container = &pod[0]["spec"]["containers"][0];
        let options = container["args"].as_vec().unwrap()[2..]
            .iter()
            .map(|word| word.as_str().unwrap());
        let Parsed { settings, notes, .. } = parsed(&options.into_iter().collect::<Vec<_>>().join(" "));
        assert!(notes.is_empty(), "{notes:?}");
        for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
            assert_eq!(
                container[probe]["httpGet"]["port"].as_i64(),
                Some(settings.listen_metrics_urls[0].port.into())
            );
        }
    }
}
