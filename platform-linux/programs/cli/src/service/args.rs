//! The options of `ostrakon run` that describe a service: its program, filesystems, addresses, health
//! checks and placement. They are converted to [`ServiceOptions`], which `setup` validates.

use std::ffi::{OsStr, OsString};
use std::time::Duration;

use clap::ValueEnum;
use clap::builder::{PossibleValue, TypedValueParser};
use ostrakon_daemon::setup::ServiceOptions;
use ostrakon_linux_shim::machine::{self, NAME_BYTES_MAX};
use ostrakon_placement::Policy;
use ostrakon_supervisor::service::{Address, Filesystem, Health, Launch, Ocf, Ready, Service, Timeouts};
use ostrakon_supervisor::{AnySignal, OnExit, ProcessSettings, StopSignal};

use super::file::ServiceFile;
use crate::help;
use crate::mount_args::milliseconds;

/// The default of --stop-timeout-ms in a planned stop. It equals systemd's.
const STOP_TIME: Duration = Duration::from_secs(90);

/// The default after a failure, when the service is down until the stop has ended.
const UNPLANNED_STOP_TIME: Duration = Duration::from_secs(10);

#[derive(clap::Args, Debug)]
#[group(skip)]
#[command(next_help_heading = "The service")]
pub(crate) struct Args {
    /// Mount this filesystem before PROGRAM starts.
    ///
    /// Only the service sees the mount. The device counts as a --disk. May be repeated.
    #[arg(long, value_name = "DEVICE=DIRECTORY[,type=TYPE][,OPTION...]")]
    pub(crate) filesystem: Vec<Filesystem>,
    /// Floating IP to add and announce after mounting the filesystems.
    ///
    /// If the interface loses its link, another host takes over. May be repeated.
    #[arg(long, value_name = "IP/PREFIX@NIC")]
    address: Vec<Address>,
    /// How long a link, this host's address or a --must-reach address may be down before the leader
    /// hands over to another host
    #[arg(long, value_name = "MS", default_value_t = ms(Address::CARRIER_DELAY), value_parser = milliseconds(0))]
    carrier_delay_ms: u64,
    /// Start, monitor and stop this OCF resource agent instead of PROGRAM
    #[arg(long, value_name = "PROVIDER:AGENT")]
    ocf: Option<Ocf>,
    /// A parameter for the OCF agent. May be repeated
    #[arg(long, value_name = "NAME=VALUE", requires = "ocf", value_parser = parse_parameter)]
    ocf_parameter: Vec<(String, String)>,
    /// Declare that the OCF agent starts its processes itself, as pgsql does.
    ///
    /// It must not delegate to a host daemon, such as systemd, docker or libvirt, and must not set up
    /// anything in the kernel.
    #[arg(long, requires = "ocf")]
    ocf_contained: bool,
    /// Start, monitor and stop this systemd unit instead of PROGRAM.
    ///
    /// The unit runs outside the namespaces of the service, so the host mounts the filesystems.
    /// Needs a fence agent or a watchdog.
    #[arg(long, value_name = "NAME")]
    unit: Option<String>,
    /// Run PROGRAM and --check as this user
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Run PROGRAM and --check with this primary group
    #[arg(long, value_name = "NAME", conflicts_with_all = ["ocf", "unit"])]
    group: Option<String>,
    /// Environment variable for PROGRAM and --check. May be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_variable, conflicts_with_all = ["ocf", "unit"])]
    environment: Vec<(String, String)>,
    /// How readiness is detected
    #[arg(long, help_heading = help::HEALTH, value_enum, value_name = "SIGN", default_value = "check")]
    ready: Ready,
    /// Startup timeout. Default: 300000, or what the OCF agent recommends.
    ///
    /// Allow for crash recovery. Mounting the filesystems beforehand gets the same time, but at least 5
    /// s.
    #[arg(long, help_heading = help::HEALTH, value_name = "MS", value_parser = milliseconds(1))]
    ready_timeout_ms: Option<u64>,
    /// Health check: a shell command that runs periodically.
    ///
    /// It must succeed while the service is healthy.
    #[arg(long, help_heading = help::HEALTH, value_name = "COMMAND")]
    check: Option<String>,
    /// Interval between health checks.
    ///
    /// A check also fails if an error has made a --filesystem read-only.
    #[arg(long, help_heading = help::HEALTH, value_name = "MS", default_value_t = ms(Health::default().interval), value_parser = milliseconds(10))]
    check_interval_ms: u64,
    /// Health check timeout. Default: 10000, or what the OCF agent recommends
    #[arg(long, help_heading = help::HEALTH, value_name = "MS", value_parser = milliseconds(10))]
    check_timeout_ms: Option<u64>,
    /// Consecutive failed checks after which the service is considered failed
    #[arg(long, help_heading = help::HEALTH, value_name = "N", default_value_t = Health::default().fall, value_parser = clap::value_parser!(u32).range(1..))]
    check_fall: u32,
    /// What to do when the service fails.
    ///
    /// The service fails if PROGRAM exits on its own, with any exit code. It also fails if its checks fail.
    #[arg(long, help_heading = help::PLACEMENT, value_enum, value_name = "POLICY", default_value = "resign")]
    pub(crate) on_exit: OnExit,
    /// Ban the service from this host after this many failures. 0 means no limit; with a service file
    /// the default is 3.
    ///
    /// If no other host is left, this one still tries again, 30 s after each failure.
    #[arg(long, help_heading = help::PLACEMENT, value_name = "N", default_value_t = 0)]
    failure_limit: u32,
    /// When this host's failure count expires.
    ///
    /// It is reset once the service has neither failed here nor started anywhere for this long, or by
    /// `ostrakon cleanup`.
    #[arg(long, help_heading = help::PLACEMENT, value_name = "MS", default_value_t = 600_000, value_parser = milliseconds(1))]
    failure_timeout_ms: u64,
    /// The name of this host, for `ostrakon move` and --preferred-nodes.
    ///
    /// The default is the host name without its domain.
    #[arg(long, help_heading = help::PLACEMENT, value_name = "NAME", value_parser = parse_node)]
    node: Option<String>,
    /// Preferred failover targets, best first.
    ///
    /// There is no automatic failback.
    #[arg(long, help_heading = help::PLACEMENT, value_name = "NAME,...", value_delimiter = ',', value_parser = parse_node)]
    preferred_nodes: Vec<String>,
    /// How long PROGRAM's processes may take to exit before they are killed. Default: 90000, or what the OCF agent recommends.
    ///
    /// After a failure, such as a failed check or a lost link, the default is 10000. If another host is
    /// taking over, PROGRAM has at most 2 s plus --io-timeout-ms, because the new leader then fences this
    /// host.
    #[arg(long, value_name = "MS", value_parser = milliseconds(0))]
    stop_timeout_ms: Option<u64>,
    /// Signal that stops PROGRAM. Common choices
    #[arg(long, value_name = "SIGNAL", default_value = "TERM", value_parser = SignalParser)]
    stop_signal: AnySignal,
    /// The program and its arguments
    #[arg(last = true, num_args = 1.., value_name = "PROGRAM")]
    pub(crate) command: Vec<OsString>,
}

/// Takes any signal, and offers the usual ones to the help and to completions.
#[derive(Clone)]
struct SignalParser;

impl TypedValueParser for SignalParser {
    type Value = AnySignal;

    fn parse_ref(
        &self,
        command: &clap::Command,
        option: Option<&clap::Arg>,
        value: &OsStr,
    ) -> Result<AnySignal, clap::Error> {
        str::parse::<AnySignal>.parse_ref(command, option, value)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        Some(Box::new(
            StopSignal::value_variants()
                .iter()
                .filter_map(ValueEnum::to_possible_value),
        ))
    }
}

const fn ms(time: Duration) -> u64 {
    time.as_millis() as u64
}

fn parse_parameter(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

fn parse_variable(text: &str) -> Result<(String, String), String> {
    let (name, value) = parse_parameter(text)?;
    if name.is_empty() || name.contains(char::is_whitespace) || text.contains('\0') {
        return Err("expected NAME=VALUE, with no whitespace in the name and no NUL".to_owned());
    }
    if name.starts_with("OSTRAKON_") || name == "NOTIFY_SOCKET" {
        return Err("this variable name is reserved for ostrakon; expected another name".to_owned());
    }
    Ok((name, value))
}

pub(super) fn parse_node(text: &str) -> Result<String, String> {
    // A list may have a blank after each comma.
    let text = text.trim();
    if machine::is_valid_name(text) {
        Ok(text.to_owned())
    } else {
        Err(format!(
            "expected 1 to {NAME_BYTES_MAX} letters, digits, dots, dashes or underscores"
        ))
    }
}

impl Args {
    pub(crate) const fn is_empty(&self) -> bool {
        let has_program = !self.command.is_empty() || self.ocf.is_some() || self.unit.is_some();
        !has_program && self.filesystem.is_empty() && self.address.is_empty()
    }

    /// The error says why the arguments describe no service.
    pub(crate) fn options(&self, file: &ServiceFile) -> Result<ServiceOptions, String> {
        let parts = self.service()?;
        let process = ProcessSettings {
            environment: self.environment.clone(),
            stop_signal: Some(self.stop_signal),
        };
        process.check_sizes(&parts, &self.command)?;

        Ok(ServiceOptions {
            name: file.name(),
            parts,
            user: self.user.clone(),
            group: self.group.clone(),
            process,
            command: self.command.clone(),
            on_exit: self.on_exit,
            policy: self.policy(file),
            carrier_delay: Duration::from_millis(self.carrier_delay_ms),
        })
    }

    fn service(&self) -> Result<Service, String> {
        let launch = match (&self.command[..], &self.ocf, &self.unit) {
            ([_, ..], None, None) => Launch::Exec,
            ([], None, None) if self.is_addresses_alone() => Launch::Exec,
            ([], Some(ocf), None) => Launch::Ocf(self.agent(ocf)),
            ([], None, Some(unit)) => Launch::Unit(unit.clone()),
            _ => {
                return Err(
                    "expected exactly one of PROGRAM, --ocf and --unit. In a service file these are exec, \
                     ocf and unit in [program]. A service with only floating IPs needs none"
                        .to_owned(),
                );
            }
        };

        let given = self.timeouts();
        let usual = Health::default();
        let stop_time = match &launch {
            Launch::Ocf(ocf) => ocf.timeouts.stop,
            Launch::Exec | Launch::Unit(_) => given.stop,
        };

        let mut addresses = self.address.clone();
        for address in &mut addresses {
            address.carrier_delay = Duration::from_millis(self.carrier_delay_ms);
        }

        Ok(Service {
            filesystems: self.filesystem.clone(),
            addresses,
            launch,
            user: None,
            // A placeholder: `ProcessSettings::stop_signal`, which can be any signal, overrides it.
            stop_signal: StopSignal::Term,
            stop_time: stop_time.unwrap_or(STOP_TIME),
            unplanned_stop_time: stop_time.unwrap_or(UNPLANNED_STOP_TIME),
            health: Health {
                ready: self.ready,
                ready_time: given.start.unwrap_or(usual.ready_time),
                check: self.check.clone(),
                interval: Duration::from_millis(self.check_interval_ms),
                check_time: given.monitor.unwrap_or(usual.check_time),
                fall: self.check_fall,
            },
        })
    }

    /// Whether the service is only floating IPs. A filesystem or a `--ready` method suggests a forgotten
    /// program.
    fn is_addresses_alone(&self) -> bool {
        !self.address.is_empty() && self.filesystem.is_empty() && self.ready == Ready::Check
    }

    fn timeouts(&self) -> Timeouts {
        Timeouts {
            start: self.ready_timeout_ms.map(Duration::from_millis),
            monitor: self.check_timeout_ms.map(Duration::from_millis),
            stop: self.stop_timeout_ms.map(Duration::from_millis),
        }
    }

    /// Configures the OCF agent. Timeouts that the operator has not set come from the agent's metadata.
    fn agent(&self, ocf: &Ocf) -> Ocf {
        let mut ocf = ocf.with(self.ocf_parameter.clone(), self.ocf_contained);
        ocf.timeouts = self.timeouts().or(ocf.advised_timeouts().unwrap_or_default());
        ocf
    }

    fn policy(&self, file: &ServiceFile) -> Policy {
        Policy {
            file_hash: file.hash,
            node: self.node.clone().unwrap_or_else(machine::name),
            preferred: self.preferred_nodes.clone(),
            failure_limit: Some(self.failure_limit).filter(|&limit| limit > 0),
            failure_time: ostrakon_core::Duration::from_millis(self.failure_timeout_ms),
        }
    }
}
