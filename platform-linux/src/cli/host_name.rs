//! Resolves host names in a command line, once and before it is parsed.
//!
//! A parse error has the exit code after which systemd does not restart a unit. A failed lookup must
//! not have it, because DNS may be late at boot.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs};

use crate::complain::complain;
use crate::machine;
use crate::setup::{Cause, Failure};

const OPTIONS: [&str; 2] = ["--server-addr", "--copy-addr"];

/// Debian's installer gives the host's own name this address in `/etc/hosts`.
const DEBIAN_PLACEHOLDER: Ipv4Addr = Ipv4Addr::new(127, 0, 1, 1);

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
    for word in words.iter_mut().take_while(|word| *word != "--") {
        let text: String = word.to_string_lossy().into_owned();
        let (option, value) = text.split_once('=').unwrap_or((&previous, &text));
        if let Some((name, port)) = name_and_port(value).filter(|_| OPTIONS.contains(&option)) {
            let ip: IpAddr = match name.eq_ignore_ascii_case("localhost") {
                true => Ipv4Addr::LOCALHOST.into(),
                false => only_address(&format!("{option} {value}"), look_up(name))?,
            };
            *word = text.replace(value, &SocketAddr::new(ip, port).to_string()).into();
        }
        previous = text;
    }
    Ok(())
}

/// `None` for an IP address, even a mistyped one: the resolver would take 10.0.1 for 10.0.0.1.
fn name_and_port(value: &str) -> Option<(&str, u16)> {
    let (name, port) = value.split_once(':')?;
    let mut labels = name.trim_end_matches('.').rsplit('.');
    let is_number = |label: &str| label.starts_with("0x") || label.bytes().all(|byte| byte.is_ascii_digit());
    let is_name: bool = labels.clone().all(machine::is_name) && !labels.next().is_some_and(is_number);
    is_name.then_some((name, port.parse().ok()?))
}

fn only_address(setting: &str, found: io::Result<BTreeSet<IpAddr>>) -> Result<IpAddr, Failure> {
    const REMEDY: &str =
        "Give the IP address by which the other hosts reach this one, or correct /etc/hosts or DNS";
    let found: BTreeSet<IpAddr> = found.map_err(|error| {
        Cause::Host.because(format_args!(
            "{setting}: cannot resolve this name ({error}). {REMEDY}"
        ))
    })?;
    let list: String = Vec::from_iter(found.iter().map(IpAddr::to_string)).join(", ");
    let unreachable: String = format!(
        "{setting}: this name resolves to the loopback address {list}, which other hosts cannot reach"
    );
    match Vec::from_iter(found)[..] {
        [ip] if ip == DEBIAN_PLACEHOLDER => {
            Err(Cause::Options.because(format_args!("{unreachable}. {REMEDY}")))
        }
        [ip] => {
            if ip.is_loopback() {
                complain(format_args!("warning: {unreachable}"));
            }
            Ok(ip)
        }
        _ => Err(Cause::Options.because(format_args!(
            "{setting}: this name is ambiguous; found the addresses {list}, expected one. {REMEDY}"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolved(line: &str) -> Result<OsString, Cause> {
        let mut words = Vec::from_iter(line.split(' ').map(OsString::from));
        let look_up = |name: &str| {
            let found: &[&str] = match name {
                "a.example" => &["10.0.0.1"],
                "six" => &["fd00::1"],
                "both" => &["10.0.0.1", "fd00::1"],
                "debian" => &["127.0.1.1"],
                _ => return Err(io::ErrorKind::NotFound.into()),
            };
            Ok(found.iter().map(|ip| ip.parse().unwrap()).collect())
        };
        resolve_with(&mut words, look_up).map_err(|failure| failure.cause)?;
        Ok(words.join(" ".as_ref()))
    }

    #[test]
    fn only_a_name_with_one_address_is_accepted_and_a_failed_lookup_may_be_retried() {
        for (line, expected) in [
            (
                "--server-addr a.example:1 --copy-addr=six:2",
                Ok("--server-addr 10.0.0.1:1 --copy-addr=[fd00::1]:2"),
            ),
            ("--server-addr localhost:1", Ok("--server-addr 127.0.0.1:1")),
            ("--server-addr both:1", Err(Cause::Options)),
            ("--server-addr debian:1", Err(Cause::Options)),
            ("--server-addr unknown:1", Err(Cause::Host)),
        ] {
            assert_eq!(resolved(line), expected.map(OsString::from), "{line}");
        }
        let untouched = "six:1 --server-addr 10.0.1:1 --copy-addr [::1]:2 -- program --server-addr six:1";
        assert_eq!(resolved(untouched), Ok(untouched.into()));
    }
}
