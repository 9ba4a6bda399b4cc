//! Resolves host names in a command line, once and before it is parsed.
//!
//! systemd does not restart a unit that exits with a usage error, so no lookup result may cause one: at
//! boot, DNS may not be up yet, and other name sources then return different addresses. Such results are
//! reported as host errors instead.
//!
//! `localhost` always means 127.0.0.1. The placeholders for the host's own name, 127.0.1.1 and 127.0.0.2, are
//! refused. Any other loopback address causes a warning.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs};

use ostrakon_daemon::setup::{Cause, Failure};
use ostrakon_linux_shim::machine;
use ostrakon_linux_shim::stderr_log::log_error;
use ostrakon_sys::problem::Problem;

const OPTIONS: [&str; 2] = ["--server-addr", "--copy-addr"];

/// Debian's installer gives the host's own name this address in `/etc/hosts`.
const DEBIAN_PLACEHOLDER: Ipv4Addr = Ipv4Addr::new(127, 0, 1, 1);

/// nss-myhostname and systemd-resolved give the host's own name this address until the network is up.
const SYSTEMD_PLACEHOLDER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

/// Replaces the host name in each of [`OPTIONS`] by its IP address.
pub(super) fn resolve(words: &mut [OsString]) -> Result<(), Failure> {
    resolve_with(words, |name| {
        Ok((name, 0)
            .to_socket_addrs()?
            .map(|addr| addr.ip().to_canonical())
            .collect())
    })
}

fn resolve_with(
    words: &mut [OsString],
    look_up: impl Fn(&str) -> io::Result<BTreeSet<IpAddr>>,
) -> Result<(), Failure> {
    let mut previous = String::new();
    let mut resolved: Vec<SocketAddr> = Vec::new();
    let mut given: Vec<String> = Vec::new();

    for word in words.iter_mut().take_while(|word| *word != "--") {
        let text = word.to_string_lossy().into_owned();
        // The value is either in `--option=value`, or a word of its own after the option.
        let (option, value) = text.split_once('=').unwrap_or((&previous, &text));
        if let Some((name, port)) = name_and_port(value)
            && OPTIONS.contains(&option)
        {
            let ip = if name.eq_ignore_ascii_case("localhost") {
                Ipv4Addr::LOCALHOST.into()
            } else {
                only_address(name, look_up(name)).map_err(|why: String| {
                    Cause::Host.because(
                        Problem::new(
                            format!("{option} {value}: {why}"),
                            "Specify the IP address by which the other hosts reach this one, or correct \
                             /etc/hosts or DNS",
                        )
                        .on(option),
                    )
                })?
            };
            *word = text.replace(value, &SocketAddr::new(ip, port).to_string()).into();
            resolved.push(SocketAddr::new(ip, port));
        } else if OPTIONS.contains(&option) || option == "--must-reach" {
            // Collect the literal addresses, for the duplicate check below.
            given.extend(value.split(',').map(|address| address.trim().to_owned()));
        }
        previous = text;
    }

    // Catch duplicate addresses here, because option validation would report them as a usage error.
    let is_taken = |addr: &&SocketAddr| {
        given.contains(&addr.to_string())
            || given.contains(&addr.ip().to_string())
            || resolved.iter().filter(|other| other == addr).count() > 1
    };
    resolved.iter().find(is_taken).map_or(Ok(()), |addr| {
        Err(Cause::Host.because(Problem::new(
            format!(
                "a host name resolves to {addr}, but --server-addr, --copy-addr and --must-reach must all \
                 differ"
            ),
            "Correct these options, /etc/hosts or DNS",
        )))
    })
}

/// `None` for an IP address, even a mistyped one: the resolver would take 10.0.1 for 10.0.0.1.
fn name_and_port(value: &str) -> Option<(&str, u16)> {
    let (name, port) = value.split_once(':')?;
    let mut labels = name.trim_end_matches('.').rsplit('.');
    let is_number = |label: &str| label.starts_with("0x") || label.bytes().all(|byte| byte.is_ascii_digit());
    // A name whose last label is a number is taken for a mistyped IP address.
    let is_name = labels.clone().all(machine::is_valid_name) && !labels.next().is_some_and(is_number);
    is_name.then_some((name, port.parse().ok()?))
}

/// Requires exactly one address. Also rejects unreachable ones, which option validation would later
/// report as a usage error.
fn only_address(name: &str, found: io::Result<BTreeSet<IpAddr>>) -> Result<IpAddr, String> {
    let found = found.map_err(|error| format!("cannot resolve this name ({error})"))?;
    let list = found.iter().map(IpAddr::to_string).collect::<Vec<_>>().join(", ");
    let [ip] = found.into_iter().collect::<Vec<_>>()[..] else {
        return Err(format!(
            "this name is ambiguous; found the addresses {list}, expected one"
        ));
    };

    let is_own_name = name
        .split('.')
        .next()
        .is_some_and(|host| host.eq_ignore_ascii_case(&machine::name()));
    let is_placeholder = ip == DEBIAN_PLACEHOLDER || (ip == SYSTEMD_PLACEHOLDER && is_own_name);
    let is_link_local = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());

    let kind = if ip.is_loopback() {
        "loopback address"
    } else {
        "address"
    };
    let unreachable = format!("resolves to the {kind} {ip}, which other hosts cannot reach");
    if is_placeholder
        || is_link_local
        || ip.is_unspecified()
        || ip.is_multicast()
        || ip == Ipv4Addr::BROADCAST
    {
        return Err(format!("this name {unreachable}"));
    } else if ip.is_loopback() {
        log_error(format_args!("warning: {name} {unreachable}"));
    }
    Ok(ip)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolved(line: &str) -> Result<OsString, Cause> {
        let mut words: Vec<_> = line.split(' ').map(OsString::from).collect();
        let look_up = |name: &str| {
            let found: &[&str] = match name {
                "a.example" => &["10.0.0.1"],
                "six" => &["fd00::1"],
                "both" => &["10.0.0.1", "fd00::1"],
                "debian" => &["127.0.1.1"],
                "no-dns" => &["10.0.0.1", "fe80::1"],
                "link-local" => &["fe80::1"],
                "blocked" => &["0.0.0.0"],
                "second-loopback" => &["127.0.0.2"],
                _ => return Err(io::ErrorKind::NotFound.into()),
            };
            Ok(found.iter().map(|ip| ip.parse().unwrap()).collect())
        };
        resolve_with(&mut words, look_up).map_err(|failure| failure.cause)?;
        Ok(words.join(" ".as_ref()))
    }

    #[test]
    fn host_name_must_resolve_to_one_address() {
        for (line, expected) in [
            (
                "--server-addr a.example:1 --copy-addr=six:2",
                Ok("--server-addr 10.0.0.1:1 --copy-addr=[fd00::1]:2"),
            ),
            ("--server-addr localhost:1", Ok("--server-addr 127.0.0.1:1")),
            ("--server-addr second-loopback:1", Ok("--server-addr 127.0.0.2:1")),
            ("--server-addr both:1", Err(Cause::Host)),
            ("--server-addr debian:1", Err(Cause::Host)),
            ("--server-addr no-dns:1", Err(Cause::Host)),
            ("--copy-addr link-local:1", Err(Cause::Host)),
            ("--server-addr blocked:1", Err(Cause::Host)),
            (
                "--server-addr a.example:1 --copy-addr 10.0.0.1:1",
                Err(Cause::Host),
            ),
            (
                "--server-addr a.example:1 --must-reach 10.0.0.1",
                Err(Cause::Host),
            ),
            ("--server-addr unknown:1", Err(Cause::Host)),
        ] {
            assert_eq!(resolved(line), expected.map(OsString::from), "{line}");
        }
        let own = || Ok(BTreeSet::from([SYSTEMD_PLACEHOLDER.into()]));
        assert!(only_address(&format!("{}.example", machine::name()), own()).is_err());
        let untouched = "six:1 --server-addr 10.0.1:1 --copy-addr [::1]:2 -- program --server-addr six:1";
        assert_eq!(resolved(untouched), Ok(untouched.into()));
    }
}
