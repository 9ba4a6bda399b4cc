//! Parses one line of the fence map, whose format the parent module describes. Error messages avoid
//! echoing values, which may be passwords.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use ostrakon_core::{LogEntry, Rid};
use ostrakon_sys::problem::Problem;
use ostrakon_sys::text_file::{LONE_CARRIAGE_RETURN, is_typographic_quote};

use crate::keys;
use crate::params::{Pairs, PublishedPlug, pair, pair_for_all, published};

fn no_key() -> Problem {
    Problem::new(
        "found a value without a key, expected key=value",
        "Quote values that contain spaces: plug=\"db 2\"",
    )
}

/// The most parameters in a host's line, or in all `*` lines of a section.
const PAIRS_MAX: usize = 100;

pub(super) enum Parsed {
    Nothing,
    Section(String),
    AllHosts(Pairs),
    Host(HostSelector, Pairs),
    /// A host that may also be fenced as an application's client.
    Client(HostSelector, Pairs),
}

/// The victim that a line is for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum HostSelector {
    /// The random id of one run of a node.
    Rid(Rid),
    /// The addresses of one host, at least one.
    Addresses(Vec<Address>),
    /// The text that the victim published with `--fence-param`.
    Param(String),
}

/// One name of a host in a [`HostSelector`].
#[derive(PartialEq, Eq, Hash)]
pub(super) enum HostKey {
    Rid(Rid),
    Address(Address),
    Param(String),
}

/// `None` stands for any port.
type Address = (IpAddr, Option<u16>);

pub(super) fn parse(line: &str) -> Result<Parsed, Problem> {
    // With CR as its line ending, the whole file would be one line, and perhaps one comment.
    if line.contains('\r') {
        return Err(LONE_CARRIAGE_RETURN.into());
    }
    if is_end_of_line(line) {
        return Ok(Parsed::Nothing);
    }

    let (first, rest) = word(line);
    let name = first.strip_prefix('[').and_then(|name| name.strip_suffix(']'));
    if let Some(name) = name
        // An IPv6 address in brackets looks like a section name.
        && addresses(first).is_none()
        && is_end_of_line(rest)
    {
        return Ok(Parsed::Section(name.to_owned()));
    }

    if first == "client" {
        return match parse_host(rest)? {
            (HostSelector::Addresses(all), pairs) if all.iter().all(|(_, port)| port.is_none()) => {
                Ok(Parsed::Client(HostSelector::Addresses(all), pairs))
            }
            _ => Err("expected a host's IP addresses after client, without a port".into()),
        };
    }
    if first == "*" {
        return pairs(rest, pair_for_all).map(Parsed::AllHosts);
    }
    parse_host(line).map(|(selector, pairs)| Parsed::Host(selector, pairs))
}

fn parse_host(line: &str) -> Result<(HostSelector, Pairs), Problem> {
    let (first, mut rest) = word(line);
    let mut selector = first.to_owned();
    // A list of addresses may have blanks around its commas.
    while !is_end_of_line(rest) && (selector.ends_with(',') || rest.trim_start().starts_with(',')) {
        let (more, after) = word(rest);
        selector += more;
        rest = after;
    }
    Ok((HostSelector::parse(&selector)?, pairs(rest, pair)?))
}

/// Whether only blanks or a comment follow.
fn is_end_of_line(text: &str) -> bool {
    text.trim_start().chars().next().is_none_or(|first| first == '#')
}

/// The next word, and the rest.
fn word(text: &str) -> (&str, &str) {
    let text = text.trim_start();
    text.split_at(text.find(char::is_whitespace).unwrap_or(text.len()))
}

fn pairs(mut text: &str, check: fn(&str) -> Result<(String, String), Problem>) -> Result<Pairs, Problem> {
    let mut pairs = Pairs::new();
    while !is_end_of_line(text) {
        let (before, after) = text.trim_start().split_once('=').ok_or_else(no_key)?;
        let key = before.trim_end();
        if !key
            .chars()
            .all(|letter| letter.is_alphanumeric() || "_-.".contains(letter))
        {
            return Err(no_key());
        }

        // `a = b` is one pair, but `a= b=c` are two.
        let (value, rest) = value(key, if key == before { after } else { after.trim_start() })?;
        if value.is_empty() && keys::names_machine(key) {
            return Err(format!("{key}= has no value; expected one right after the =").into());
        }
        let (key, value) = check(&format!("{key}={value}"))?;
        add(&mut pairs, key, value)?;
        text = rest;
    }
    Ok(pairs)
}

/// Adds a pair, unless it is there already.
pub(super) fn add(pairs: &mut Pairs, key: String, value: String) -> Result<(), Problem> {
    match pairs.iter().find(|pair| pair.0 == key) {
        None if pairs.len() == PAIRS_MAX => {
            return Err(Problem::new(
                format!("found more than {PAIRS_MAX} parameters for one host"),
                "Remove those that the agent does not read",
            ));
        }
        None => pairs.push((key, value)),
        Some(pair) if pair.1 == value => {}
        Some(_) => {
            return Err(Problem::new(
                format!("{key}= has two values, expected one"),
                "Remove one",
            ));
        }
    }
    Ok(())
}

/// Splits off the value at the start of `text`. Quotes are special only around a whole value, so a
/// password without spaces needs no quoting.
fn value<'a>(key: &str, text: &'a str) -> Result<(String, &'a str), Problem> {
    if text.starts_with(is_typographic_quote) {
        return Err(Problem::new(
            format!("{key}= begins with a typographic quote, expected \" or '"),
            "Put plain quotes around the value",
        ));
    }

    let is_secret = keys::is_secret(&keys::canonical(key));
    if let Some(quote @ ('"' | '\'')) = text.chars().next() {
        match quoted(&text[1..], quote) {
            Some(found) => return Ok(found),
            // A password may begin with a quote, so it is taken literally.
            None if is_secret => {}
            None => {
                return Err(
                    format!("{key}= begins with a quote; expected {quote} at the end of its value").into(),
                );
            }
        }
    }

    let (value, rest) = text.split_at(text.find(char::is_whitespace).unwrap_or(text.len()));
    let mut later = value.split([',', ';']).skip(1);
    // A comma may separate the plugs of a list, but an empty part or a `=` suggests a second pair.
    if keys::names_machine(key) && later.any(|part| part.is_empty() || part.contains('=')) {
        return Err(format!(
            "found a comma or semicolon after the value of {key}=, expected spaces between pairs"
        )
        .into());
    }
    Ok((value.to_owned(), rest))
}

/// The text before the closing quote, and the rest. Within double quotes, `\"` and `\\` stand for
/// their second character.
fn quoted(text: &str, close: char) -> Option<(String, &str)> {
    let mut value = String::new();
    let mut letters = text.chars();
    loop {
        match letters.next()? {
            '\\' if close == '"' && letters.as_str().starts_with(['"', '\\']) => value.push(letters.next()?),
            letter if letter == close => break,
            letter => value.push(letter),
        }
    }

    let rest = letters.as_str();
    letters
        .next()
        .is_none_or(char::is_whitespace)
        .then_some((value, rest))
}

fn addresses(text: &str) -> Option<Vec<Address>> {
    text.split(',').map(address).collect()
}

fn address(text: &str) -> Option<Address> {
    if let Ok(addr) = text.parse::<SocketAddr>() {
        return Some((addr.ip().to_canonical(), Some(addr.port())));
    }

    let bracketed = text.strip_prefix('[').and_then(|text| text.split_once(']'));
    let (ip, port) = match bracketed.unwrap_or((text, "")) {
        (ip, "") => (ip, None),
        (ip, port) => (ip, Some(port.strip_prefix(':')?.parse().ok()?)),
    };
    // The zone of a link-local address differs from host to host.
    let ip: IpAddr = ip.split('%').next()?.parse().ok()?;
    Some((ip.to_canonical(), port))
}

fn covers(&(ip, port): &Address, other: &Address) -> bool {
    ip == other.0 && (port.is_none() || port == other.1)
}

impl HostSelector {
    fn parse(text: &str) -> Result<Self, Problem> {
        if let Some(param) = text.strip_prefix("param:") {
            return Ok(Self::Param(param.to_owned()));
        }
        if let Some(addresses) = addresses(text) {
            return Ok(Self::Addresses(addresses));
        }

        let rid = match u64::from_str_radix(text, 16) {
            Ok(number) if text.len() == 16 => Rid::new(number),
            _ => None,
        };
        rid.map(Self::Rid).ok_or_else(|| {
            // The word is not shown: in a line that an editor has wrapped, it may be the end of a password.
            Problem::new(
                "its first word names no host; expected an address as in --server-addr, a rid of 16 \
                 hexadecimal digits, param:TEXT, *, or [AGENT] on its own line",
                "For a host, write its IP address and not its name. A comment begins with #",
            )
        })
    }

    pub(super) fn matches(&self, victim: &LogEntry) -> bool {
        let addr = (victim.addr.ip().to_canonical(), Some(victim.addr.port()));
        match self {
            Self::Rid(rid) => *rid == victim.ballot.rid,
            Self::Addresses(addresses) => addresses.iter().any(|own| covers(own, &addr)),
            Self::Param(param) => PublishedPlug::of(published(&victim.fence_param)).text == *param,
        }
    }

    /// Each name under which this selector finds a host.
    pub(super) fn keys(&self) -> Vec<HostKey> {
        match self {
            Self::Rid(rid) => vec![HostKey::Rid(*rid)],
            Self::Addresses(addresses) => addresses.iter().copied().map(HostKey::Address).collect(),
            Self::Param(param) => vec![HostKey::Param(param.clone())],
        }
    }

    /// `None` unless the host is named by its addresses.
    pub(crate) fn ips(&self) -> Option<BTreeSet<IpAddr>> {
        match self {
            Self::Addresses(addresses) => Some(addresses.iter().map(|(ip, _)| *ip).collect()),
            Self::Rid(_) | Self::Param(_) => None,
        }
    }
}

impl HostKey {
    /// This key, and the one that also matches its host: the same address with any port.
    pub(super) fn with_wider(self) -> impl Iterator<Item = Self> {
        let wider = match self {
            Self::Address((ip, Some(_))) => Some(Self::Address((ip, None))),
            _ => None,
        };
        std::iter::once(self).chain(wider)
    }
}

impl fmt::Display for HostSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rid(rid) => rid.fmt(f),
            Self::Param(param) => write!(f, "param:{}", ostrakon_linux_shim::untrusted::printable(param)),
            Self::Addresses(addresses) => match addresses[0] {
                (ip, Some(port)) => SocketAddr::new(ip, port).fmt(f),
                (ip, None) => ip.fmt(f),
            },
        }
    }
}
