//! The arguments of `ostrakon etcd` and `kv import --from-etcd`, and the validation of their URLs and TLS
//! settings. `sources` merges etcd's variables and configuration file in before these are parsed.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{ArgAction, Command};
use ostrakon_core::store::LIST_LENGTH_MAX;
use ostrakon_offline::store::limit::Limit;
use ostrakon_sys::problem::Problem;
use ostrakon_sys::root::Root;

use super::auto_compaction::Retention;
use super::url::{Scheme, Url};
use crate::{help, mount_args, time};

/// Shorter intervals would only waste the gateway's CPU time.
const TIME_MIN: Duration = Duration::from_millis(10);

/// The default of `--max-request-bytes`, as in etcd. The store may allow less.
pub const REQUEST_BYTES_MAX: usize = 1536 * 1024;

const PROGRESS_INTERVAL: &str = "10m";

const METRICS_OPTION: &str = "--listen-metrics-urls";

/// Options of `mount` that are rarely useful here, and hidden from the help.
const RARE: [&str; 4] = ["on_elected", "on_deposed", "on_connected", "disk"];

const ABOUT: &str = "Serve the etcd v3 API to etcdctl, Kubernetes or Patroni";

const DETAILS: &str = "\
With --server-addr this command is also a voter, and takes all options of `ostrakon mount`. Otherwise it \
runs only the etcd gateway. Run it on each host, and point each client at its local endpoint.

The gateway is the program `ostrakon-etcd`, which serves gRPC and JSON on one port. It stops with the \
voter, and is restarted if it dies.

With a NAME, the options come from /etc/ostrakon/NAME.toml. etcd's own options and ETCD_ variables are recognized. The log lists those that have no effect here. \
Details: docs/etcd.md, and docs/etcd-compatibility.md#options for the options that are not shown below.";

// The doc comment of `mount` would override one here, so `explain` sets the help text.
#[derive(clap::Args, Debug)]
#[group(id = "etcd")]
pub(crate) struct Args {
    #[command(flatten)]
    pub(super) gateway: Settings,
    #[command(flatten)]
    pub(super) mount: mount_args::Args,
}

/// Sets the help text of `ostrakon etcd`.
pub(crate) fn explain(command: Command) -> Command {
    let hide = |command: Command, id: &&str| command.mut_arg(id, |option| option.hide(true));
    RARE.iter()
        .fold(command, hide)
        .about(ABOUT)
        .long_about(format!("{ABOUT}.\n\n{DETAILS}"))
}

// The gateway's options, named as in etcd.
#[derive(clap::Args, Debug)]
#[non_exhaustive]
#[allow(missing_docs)]
pub struct Settings {
    /// Comma-separated URLs to listen on
    #[arg(long, help_heading = help::CLIENTS, value_name = "URLS", default_value = "http://localhost:2379", value_delimiter = ',')]
    pub listen_client_urls: Vec<Url>,
    /// URLs to show in the member list [default: --listen-client-urls]
    #[arg(long, help_heading = help::CLIENTS, value_name = "URLS", value_delimiter = ',')]
    pub advertise_client_urls: Vec<Url>,
    /// URLs that serve only /metrics and /health. An http URL needs no client certificate
    #[arg(long, help_heading = help::CLIENTS, value_name = "URLS", value_delimiter = ',')]
    pub listen_metrics_urls: Vec<Url>,
    /// etcd configuration file (YAML)
    #[arg(long, help_heading = help::CLIENTS, value_name = "FILE")]
    config_file: Option<PathBuf>,
    /// Name in the member list [default: the host name]
    #[arg(long, help_heading = help::CLIENTS)]
    pub name: Option<String>,
    /// Server certificate chain for https URLs (PEM). Reloaded when it changes
    #[arg(long, help_heading = help::CLIENTS, value_name = "FILE", requires = "key_file")]
    pub cert_file: Option<PathBuf>,
    /// Private key of the server certificate (PEM)
    #[arg(long, help_heading = help::CLIENTS, value_name = "FILE", requires = "cert_file")]
    pub key_file: Option<PathBuf>,
    /// Require https clients to present a certificate from these CAs (mTLS)
    #[arg(long, help_heading = help::CLIENTS, value_name = "FILE", requires = "cert_file")]
    pub trusted_ca_file: Option<PathBuf>,
    /// Use the name in a client certificate as the user. --trusted-ca-file alone already requires
    /// certificates
    #[arg(long, help_heading = help::CLIENTS, value_name = "BOOL", default_value = "false", hide_default_value = true)]
    #[arg(action = ArgAction::Set, num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = parse_switch)]
    client_cert_auth: bool,
    /// Allow http on non-loopback addresses. Anyone who reaches the port can read and change all keys
    #[arg(long, help_heading = help::CLIENTS, value_name = "BOOL", default_value = "false", hide_default_value = true)]
    #[arg(action = ArgAction::Set, num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = parse_switch)]
    pub(super) allow_plain_http: bool,
    /// Local users to serve on loopback while authentication is off, beside root and the gateway's own.
    /// Comma-separated names or UIDs
    #[arg(long, help_heading = help::CLIENTS, value_name = "USERS", value_delimiter = ',')]
    pub(super) allow_local_users: Vec<String>,
    /// Serve every client while authentication is off. Anyone who reaches a port can read and change all keys
    #[arg(long, help_heading = help::CLIENTS, value_name = "BOOL", default_value = "false", hide_default_value = true)]
    #[arg(action = ArgAction::Set, num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = parse_switch)]
    pub(super) allow_any_client: bool,
    /// Interval of progress notifications, for idle watches that request them
    #[arg(long, help_heading = help::CLIENTS, value_name = "TIME", default_value = PROGRESS_INTERVAL, value_parser = parse_interval)]
    #[arg(alias = "experimental-watch-progress-notify-interval")]
    pub watch_progress_notify_interval: Duration,
    /// Report "no leader" to clients after this long. Set it above the failover time
    #[arg(long, help_heading = help::CLIENTS, value_name = "TIME", default_value = "15s", value_parser = parse_time)]
    pub no_leader_timeout: Duration,
    /// URLs that serve the JSON API. --listen-client-urls then serves only gRPC
    #[arg(long, hide = true, value_name = "URLS", value_delimiter = ',')]
    pub listen_client_http_urls: Vec<Url>,
    /// Certificate revocation lists: one in DER, or any number in PEM
    #[arg(long, hide = true, value_name = "FILE")]
    pub client_crl_file: Option<PathBuf>,
    /// A client certificate must be valid for one of these names or addresses
    #[arg(long, hide = true, value_name = "NAMES", value_delimiter = ',')]
    pub client_cert_allowed_hostname: Vec<String>,
    // etcd accepts this only in its configuration file.
    /// A client certificate must have one of these common names
    #[arg(long, hide = true, value_name = "NAMES", value_delimiter = ',')]
    pub client_cert_allowed_cn: Vec<String>,
    /// The allowed cipher suites, by Go's names
    #[arg(long, hide = true, value_name = "NAMES", value_delimiter = ',')]
    pub cipher_suites: Vec<String>,
    /// The oldest allowed TLS version
    #[arg(long, hide = true, value_name = "VERSION", default_value = "TLS1.2")]
    pub tls_min_version: TlsVersion,
    /// The newest allowed TLS version
    #[arg(long, hide = true, value_name = "VERSION", default_value = "TLS1.3")]
    pub tls_max_version: TlsVersion,
    /// The only allowed hosts for JSON requests and probes over plain HTTP/1
    #[arg(long, hide = true, value_name = "NAMES", value_delimiter = ',')]
    pub host_whitelist: Vec<String>,
    /// The origins from which a browser may call the JSON API [default: none]
    #[arg(long, hide = true, value_name = "ORIGINS", value_delimiter = ',')]
    pub cors: Vec<String>,
    /// Serve the JSON API
    #[arg(long, hide = true, value_name = "BOOL", default_value = "true")]
    #[arg(action = ArgAction::Set, num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = parse_switch)]
    pub enable_grpc_gateway: bool,
    /// The most operations in one list of a transaction
    #[arg(long, hide = true, value_name = "N", default_value_t = LIST_LENGTH_MAX)]
    pub max_txn_ops: usize,
    /// The maximum size of a request
    #[arg(long, hide = true, value_name = "N", default_value_t = REQUEST_BYTES_MAX)]
    pub max_request_bytes: usize,
    /// A lower limit for the concurrent calls of one connection
    #[arg(long, hide = true, value_name = "N")]
    pub max_concurrent_streams: Option<u32>,
    /// How long an authentication token is valid
    #[arg(long, hide = true, value_name = "SECONDS", default_value_t = 300, value_parser = parse_seconds)]
    pub auth_token_ttl: u32,
    /// The cost of hashing a password, from 4 to 31
    #[arg(long, hide = true, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(4..=31))]
    pub bcrypt_cost: u32,
    /// How --auto-compaction-retention is counted: periodic (a time) or revision (a number of revisions)
    #[arg(
        long,
        hide = true,
        value_name = "MODE",
        default_value = "periodic",
        alias = "experimental-auto-compaction-mode"
    )]
    auto_compaction_mode: String,
    /// How much history automatic compaction keeps. 0 turns it off
    #[arg(
        long,
        hide = true,
        value_name = "RETENTION",
        default_value = "0",
        alias = "experimental-auto-compaction-retention"
    )]
    auto_compaction_retention: String,
}

#[derive(clap::ValueEnum, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[non_exhaustive]
#[allow(missing_docs)]
pub enum TlsVersion {
    #[value(name = "TLS1.2")]
    V12,
    #[value(name = "TLS1.3")]
    V13,
}

// How to connect to the etcd that is imported. The options are named as in etcdctl.
#[derive(clap::Args, Clone, Debug)]
#[non_exhaustive]
#[allow(missing_docs)]
pub struct Source {
    /// Import a snapshot of the etcd cluster at this URL, instead of a file. Stop its clients first, or the
    /// exit code is 10
    #[arg(long, value_name = "URL", conflicts_with_all = ["file", "edited"])]
    pub from_etcd: Option<Url>,
    /// CA certificates for verifying the source etcd (PEM). Required for https
    #[arg(long, value_name = "FILE", requires = "from_etcd")]
    pub cacert: Option<PathBuf>,
    /// Client certificate to present to the source etcd (PEM)
    #[arg(long, value_name = "FILE", requires_all = ["cacert", "key"])]
    pub cert: Option<PathBuf>,
    /// Private key of the client certificate (PEM)
    #[arg(long, value_name = "FILE", requires = "cert")]
    pub key: Option<PathBuf>,
}

fn parse_time(text: &str) -> Result<Duration, String> {
    match time::parse(text)? {
        time if time < TIME_MIN => Err(format!("expected at least {TIME_MIN:?}")),
        time => Ok(time),
    }
}

/// Accepts a bare number of seconds, like etcd, or a duration with a unit, like the rest of NAME.toml.
fn parse_seconds(text: &str) -> Result<u32, String> {
    match text
        .parse()
        .or_else(|_| time::parse(text).map(|time| time.as_secs() as u32))?
    {
        0 => Err("expected at least 1 second".to_owned()),
        seconds => Ok(seconds),
    }
}

/// As in etcd, 0 means the default.
fn parse_interval(text: &str) -> Result<Duration, String> {
    let is_zero = text == "0" || time::parse(text) == Ok(Duration::ZERO);
    parse_time(if is_zero { PROGRESS_INTERVAL } else { text })
}

pub(super) fn parse_switch(text: &str) -> Result<bool, &'static str> {
    match text.to_lowercase().as_str() {
        "true" | "t" | "1" | "yes" | "y" | "on" => Ok(true),
        "false" | "f" | "0" | "no" | "n" | "off" => Ok(false),
        _ => Err("expected true or false"),
    }
}

/// Whether a socket at `[::]` also accepts IPv4.
fn is_dual_stack() -> bool {
    Root::default().text("/proc/sys/net/ipv6/bindv6only") == "0"
}

fn remove_covered(urls: &mut Vec<Url>, covers: impl Fn(&Url, &Url) -> bool) {
    for url in std::mem::take(urls) {
        if !urls.iter().any(|kept| covers(kept, &url)) {
            urls.retain(|kept| !covers(&url, kept));
            urls.push(url);
        }
    }
}

impl Args {
    /// Rejects options that conflict, or that would accidentally expose the store.
    pub(super) fn check(&self) -> Result<(), Problem> {
        let mount = self.mount.options();
        self.gateway
            .check_urls()
            .and_then(|()| self.gateway.check_tls())?;
        self.gateway.parse_retention()?;

        if !mount.is_voter() && (mount.metrics_file.is_some() || mount.on_connected.is_some()) {
            let why = "--metrics-file and --on-connected apply only to a voter. Add --server-addr, or \
                read the gateway's /metrics";
            return Err(Problem::from(why).on(if mount.metrics_file.is_some() {
                "metrics-file"
            } else {
                "on-connected"
            }));
        }
        Ok(())
    }
}

impl Settings {
    /// Whether the name in a client's certificate counts as a user.
    pub fn has_certificate_users(&self) -> bool {
        self.client_cert_auth
    }

    /// How much history automatic compaction keeps. `None` if it is off.
    pub fn retention(&self) -> Option<Retention> {
        self.parse_retention().ok().flatten()
    }

    fn parse_retention(&self) -> Result<Option<Retention>, Problem> {
        Retention::parse(
            self.auto_compaction_mode.trim(),
            self.auto_compaction_retention.trim(),
        )
    }

    /// Each URL to listen at, with its option.
    pub(crate) fn listeners(&self) -> impl Iterator<Item = (&'static str, &Url)> {
        let lists = [
            ("--listen-client-urls", &self.listen_client_urls),
            ("--listen-client-http-urls", &self.listen_client_http_urls),
            (METRICS_OPTION, &self.listen_metrics_urls),
        ];
        lists
            .into_iter()
            .flat_map(|(option, urls)| urls.iter().map(move |url| (option, url)))
    }

    /// Each file that the gateway reads, with its option.
    pub(crate) fn files(&self) -> impl Iterator<Item = (&'static str, &Path)> {
        [
            ("--config-file", &self.config_file),
            ("--cert-file", &self.cert_file),
            ("--key-file", &self.key_file),
            ("--trusted-ca-file", &self.trusted_ca_file),
            ("--client-crl-file", &self.client_crl_file),
        ]
        .into_iter()
        .filter_map(|(option, path)| Some((option, path.as_deref()?)))
    }

    /// Drops each URL that another one of the same option already serves.
    pub(super) fn remove_redundant_urls(&mut self) {
        let is_dual_stack = is_dual_stack();
        for urls in [
            &mut self.listen_client_urls,
            &mut self.listen_client_http_urls,
            &mut self.listen_metrics_urls,
        ] {
            remove_covered(urls, |one, other| {
                one.scheme == other.scheme && one.covers(other, is_dual_stack)
            });
        }
        remove_covered(&mut self.advertise_client_urls, Url::eq);
    }

    fn check_urls(&self) -> Result<(), Problem> {
        let is_dual_stack = is_dual_stack();
        for (index, (option, url)) in self.listeners().enumerate() {
            // A metrics URL serves no keys, so it may use plain HTTP on any address.
            let is_open = !url.is_local() && !url.scheme.has_tls() && option != METRICS_OPTION;
            let is_same =
                |(_, other): (_, &Url)| url.covers(other, is_dual_stack) || other.covers(url, is_dual_stack);
            let why = if url.addr().is_none() && url.path().is_none() {
                "expected an IP address or localhost. Use host names only in --advertise-client-urls"
            } else if is_open && !self.allow_plain_http {
                "anyone who can reach this port could read and change all keys, or read user passwords. Use \
                 127.0.0.1, or https with --cert-file, --key-file and --trusted-ca-file. To accept the \
                 risk, add --allow-plain-http"
            } else if url.scheme.has_tls() && self.cert_file.is_none() {
                "an https URL needs --cert-file and --key-file"
            } else if self.listeners().take(index).any(is_same) {
                "another URL has the same address and port. Use a different one for each URL"
            } else {
                continue;
            };
            return Err(Problem::from(format!("{option} {url}: {why}")).on(option));
        }

        let is_unreachable = |url: &&Url| url.path().is_none() && url.port == 0;
        match self.advertise_client_urls.iter().find(is_unreachable) {
            Some(url) => Err(format!(
                "--advertise-client-urls {url}: clients cannot connect to port 0; expected a URL by which \
                 clients reach this host"
            )
            .into()),
            None => Ok(()),
        }
    }

    fn check_tls(&self) -> Result<(), Problem> {
        let has_tls = self.listeners().any(|(_, url)| url.scheme.has_tls());
        let has_authorities = self.trusted_ca_file.is_some();
        let (option, why) = if self.cert_file.is_some() && !has_tls {
            (
                "cert-file",
                "--cert-file would have no effect, because each URL begins with http://. Use an https URL in \
                 --listen-client-urls",
            )
        } else if self.client_cert_auth
            && !self
                .listeners()
                .any(|(option, url)| option != METRICS_OPTION && url.scheme.has_tls())
        {
            (
                "client-cert-auth",
                "--client-cert-auth would have no effect, because no client URL uses TLS. Use an https URL \
                 in --listen-client-urls",
            )
        } else if self.client_cert_auth && !has_authorities {
            (
                "client-cert-auth",
                "--client-cert-auth needs --trusted-ca-file, with the CAs that sign client certificates",
            )
        } else if !has_authorities
            && (self.client_crl_file.is_some()
                || !self.client_cert_allowed_hostname.is_empty()
                || !self.client_cert_allowed_cn.is_empty())
        {
            (
                "client-crl-file",
                "--client-crl-file and lists of allowed names need --trusted-ca-file. Without it, clients \
                 present no certificate",
            )
        } else if self.tls_min_version > self.tls_max_version {
            ("tls-min-version", "--tls-min-version is above --tls-max-version")
        } else {
            return Ok(());
        };
        Err(Problem::from(why).on(option))
    }

    /// The size limits that differ from etcd's defaults, for comparison with the store's own limits.
    pub(crate) fn chosen_limits(&self) -> Vec<(&'static str, Limit, usize)> {
        let ops =
            (self.max_txn_ops != LIST_LENGTH_MAX).then_some(("--max-txn-ops", Limit::List, self.max_txn_ops));
        let bytes = (self.max_request_bytes != REQUEST_BYTES_MAX).then_some((
            "--max-request-bytes",
            Limit::Request,
            self.max_request_bytes,
        ));
        ops.into_iter().chain(bytes).collect()
    }

    /// Warnings about options that will not have the expected effect.
    pub(super) fn notes(&self) -> Vec<Problem> {
        let mut notes = Vec::new();

        let restricts_tls = !self.cipher_suites.is_empty() || self.tls_min_version > TlsVersion::V12;
        if restricts_tls && self.cert_file.is_none() {
            notes.push("--cipher-suites and --tls-min-version have no effect without an https URL".into());
        }

        // In etcd, 0.0.0.0 also accepts IPv6, so warn unless the port has an IPv6 listener too.
        for (option, url) in self.listeners() {
            let for_ipv6 = Url {
                host: "::".to_owned(),
                ..url.clone()
            };
            if url.addr().is_some_and(|addr| addr.ip() == Ipv4Addr::UNSPECIFIED)
                && self.listeners().all(|(_, other)| *other != for_ipv6)
            {
                notes.push(
                    Problem::new(
                        format!("{option} {url} serves only IPv4, unlike in etcd"),
                        format!("To serve IPv6 too, add {for_ipv6}"),
                    )
                    .on(option),
                );
            }
        }
        notes
    }
}

impl Source {
    pub(crate) fn check(&self) -> Result<(), String> {
        match (self.from_etcd.as_ref().map(|url| url.scheme), &self.cacert) {
            (Some(Scheme::Https), None) => {
                Err("an https URL needs --cacert, with the CA that signed etcd's certificate")
            }
            (Some(Scheme::Http), Some(_)) => {
                Err("--cacert is for an https URL, but --from-etcd has an http URL")
            }
            (Some(Scheme::Unix | Scheme::Unixs), _) => Err("--from-etcd needs an http or https URL"),
            _ => Ok(()),
        }
        .map_err(str::to_owned)
    }
}
