//! The arguments of `ostrakon etcd`, and of `kv import --from-etcd`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgAction, Command};

use super::url::{Scheme, Url};
use crate::cli::{help, mount_args, time};

/// Shorter times would only keep the front busy.
const TIME_MIN: Duration = Duration::from_millis(10);

/// These options of `mount` matter little here. The man page of `mount` has them.
const RARE: [&str; 4] = ["on_elected", "on_deposed", "on_connected", "disk"];

/// Options that a user may bring along from etcd's command line.
const OF_ETCD_ONLY: [&str; 24] = [
    "data-dir",
    "wal-dir",
    "config-file",
    "listen-peer-urls",
    "listen-metrics-urls",
    "initial-advertise-peer-urls",
    "initial-cluster",
    "initial-cluster-state",
    "initial-cluster-token",
    "force-new-cluster",
    "discovery",
    "peer-cert-file",
    "peer-key-file",
    "peer-trusted-ca-file",
    "peer-client-cert-auth",
    "heartbeat-interval",
    "election-timeout",
    "snapshot-count",
    "quota-backend-bytes",
    "max-request-bytes",
    "auto-compaction-mode",
    "auto-compaction-retention",
    "enable-v2",
    "log-level",
];

const ABOUT: &str = "Serve the store to etcd clients, such as etcdctl, Kubernetes and Patroni";

const DETAILS: &str = "\
With --server-addr this command is also a voter, and takes all options of `ostrakon mount`. Without, it \
runs only the front. Run it on each host, and let each client name the front of its own host.

The front is the program `ostrakon-etcd`. It speaks etcd v3, as gRPC and as JSON on one port. It stops with \
the voter, and is started again if it dies. Details: docs/etcd.md.";

// A doc comment would give way to that of `mount`: see `explain`.
#[derive(clap::Args, Debug)]
#[group(id = "etcd")]
pub(in crate::cli) struct Args {
    #[command(flatten)]
    pub(super) front: Settings,
    #[command(flatten)]
    pub(super) mount: mount_args::Args,
    // Accepted only to be refused. Otherwise clap would advise to put `--` before such an option.
    #[arg(long = OF_ETCD_ONLY[0], aliases = OF_ETCD_ONLY[1..].iter().copied(), hide = true)]
    #[arg(num_args = 0..=1, default_missing_value = "")]
    of_etcd_only: Vec<OsString>,
}

pub(in crate::cli) fn explain(command: Command) -> Command {
    let hide = |command: Command, id: &&str| command.mut_arg(id, |option| option.hide(true));
    RARE.iter()
        .fold(command, hide)
        .about(ABOUT)
        .long_about(format!("{ABOUT}.\n\n{DETAILS}"))
}

// The options of the front. They have etcd's names.
#[derive(clap::Args, Debug)]
#[non_exhaustive]
#[allow(missing_docs)]
pub struct Settings {
    /// Where to listen, such as http://127.0.0.1:2379. Commas separate several URLs
    #[arg(long, help_heading = help::CLIENTS, value_name = "URLS", required = true, value_delimiter = ',')]
    pub listen_client_urls: Vec<Url>,
    /// The URLs in the list of members [default: those of --listen-client-urls]
    #[arg(long, help_heading = help::CLIENTS, value_name = "URLS", value_delimiter = ',')]
    pub advertise_client_urls: Vec<Url>,
    /// The name in the list of members [default: the name of this host]
    #[arg(long, help_heading = help::CLIENTS)]
    pub name: Option<String>,
    /// The certificate for https URLs, with its chain, as PEM. It is read again when it changes
    #[arg(long, help_heading = help::CLIENTS, value_name = "FILE", requires = "key_file")]
    pub cert_file: Option<PathBuf>,
    /// The private key of that certificate, as PEM
    #[arg(long, help_heading = help::CLIENTS, value_name = "FILE", requires = "cert_file")]
    pub key_file: Option<PathBuf>,
    /// Accept only https clients with a certificate from these authorities
    #[arg(long, help_heading = help::CLIENTS, value_name = "FILE", requires = "cert_file")]
    pub trusted_ca_file: Option<PathBuf>,
    /// Demand client certificates. As in etcd, --trusted-ca-file alone does so too
    #[arg(long, help_heading = help::CLIENTS, value_name = "BOOL", action = ArgAction::Set, num_args = 0..=1)]
    #[arg(require_equals = true, default_missing_value = "true")]
    client_cert_auth: Option<bool>,
    /// Allow http URLs beyond loopback. Everybody who reaches the port can read and change all keys
    #[arg(long, help_heading = help::CLIENTS)]
    allow_plain_http: bool,
    /// How often a quiet watch is told the revision, if it has asked for that
    #[arg(long, help_heading = help::CLIENTS, value_name = "TIME", default_value = "10m", value_parser = parse_time)]
    #[arg(alias = "experimental-watch-progress-notify-interval")]
    pub watch_progress_notify_interval: Duration,
    /// After this time without a leader, clients are told so. Choose more than a fail-over takes
    #[arg(long, help_heading = help::CLIENTS, value_name = "TIME", default_value = "15s", value_parser = parse_time)]
    pub no_leader_timeout: Duration,
}

// A running etcd. The options have the names of etcdctl's.
#[derive(clap::Args, Clone, Debug)]
#[non_exhaustive]
#[allow(missing_docs)]
pub struct Source {
    /// Copy the keys and leases of the etcd at this URL, in place of a file. Stop its clients first
    #[arg(long, value_name = "URL", conflicts_with_all = ["file", "edited"])]
    pub from_etcd: Option<Url>,
    /// The authorities of that etcd's certificate, as PEM. An https URL needs them
    #[arg(long, value_name = "FILE", requires = "from_etcd")]
    pub cacert: Option<PathBuf>,
    /// The certificate to show to that etcd, as PEM
    #[arg(long, value_name = "FILE", requires_all = ["cacert", "key"])]
    pub cert: Option<PathBuf>,
    /// The private key of that certificate, as PEM
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub key: Option<PathBuf>,
}

fn parse_time(text: &str) -> Result<Duration, String> {
    match time::parse(text)? {
        time if time < TIME_MIN => Err(format!("expected at least {TIME_MIN:?}")),
        time => Ok(time),
    }
}

/// clap does not tell which aliases it has found.
fn refuse_options_of_etcd() -> String {
    let given = std::env::args_os().filter_map(|word| {
        let name = word.to_str()?.strip_prefix("--")?.split('=').next()?;
        OF_ETCD_ONLY.contains(&name).then(|| format!("--{name}"))
    });
    format!(
        "{}: such an option of etcd does not apply here. Leave it out, and see `ostrakon etcd --help`",
        Vec::from_iter(given).join(", ")
    )
}

impl Args {
    /// Refuses options that cannot work together, or that would open the store by mistake.
    pub(super) fn check(&self) -> Result<(), String> {
        if !self.of_etcd_only.is_empty() {
            return Err(refuse_options_of_etcd());
        }
        let (front, mount) = (&self.front, self.mount.options());
        front
            .listen_client_urls
            .iter()
            .try_for_each(|url| front.check_listener(url))?;
        let is_unreachable =
            |url: &&Url| url.port == 0 || url.addr().is_some_and(|addr| addr.ip().is_unspecified());
        if let Some(url) = front.advertise_client_urls.iter().find(is_unreachable) {
            return Err(format!(
                "--advertise-client-urls {url}: expected a URL by which clients reach this host"
            ));
        }
        let has_https = front
            .listen_client_urls
            .iter()
            .any(|url| url.scheme == Scheme::Https);
        let why = if front.cert_file.is_some() && !has_https {
            "--cert-file would protect nothing, because each URL begins with http://. Give --listen-client-urls an \
             https URL"
        } else if front.client_cert_auth == Some(true) && front.trusted_ca_file.is_none() {
            "--client-cert-auth needs --trusted-ca-file, with the authorities of the clients' certificates"
        } else if !mount.is_voter() && (mount.metrics_file.is_some() || mount.on_connected.is_some()) {
            "--metrics-file and --on-connected are for the voter. Give --server-addr too, or read the front's /metrics"
        } else {
            return Ok(());
        };
        Err(why.to_owned())
    }
}

impl Settings {
    fn check_listener(&self, url: &Url) -> Result<(), String> {
        let why = match (url.addr(), url.scheme) {
            (None, _) => "expected an IP address or localhost. Give names to --advertise-client-urls",
            (Some(addr), Scheme::Http)
                if !addr.ip().to_canonical().is_loopback() && !self.allow_plain_http =>
            {
                "everybody who reaches this port could read and change all keys, because the store has no users. Use \
                 127.0.0.1, or https with --cert-file, --key-file and --trusted-ca-file. Or give --allow-plain-http"
            }
            (_, Scheme::Https) if self.cert_file.is_none() => "an https URL needs --cert-file and --key-file",
            _ => return Ok(()),
        };
        Err(format!("--listen-client-urls {url}: {why}"))
    }
}

impl Source {
    pub(in crate::cli) fn check(&self) -> Result<(), String> {
        match (self.from_etcd.as_ref().map(|url| url.scheme), &self.cacert) {
            (Some(Scheme::Https), None) => {
                Err("an https URL needs --cacert, with the authority of etcd's certificate")
            }
            (Some(Scheme::Http), Some(_)) => {
                Err("--cacert is for an https URL, but --from-etcd has an http URL")
            }
            _ => Ok(()),
        }
        .map_err(str::to_owned)
    }
}
