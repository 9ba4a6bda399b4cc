//! Parses the URLs in etcd's options, such as `--listen-client-urls`.
//! A URL names a TCP endpoint or a Unix socket, with or without TLS.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::str::FromStr;

const EXAMPLE: &str = "as in http://127.0.0.1:2379 or https://[fd00::1]:2379";

/// The kind of socket, and whether it has TLS.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
#[allow(missing_docs)]
pub enum Scheme {
    Http,
    Https,
    Unix,
    Unixs,
}

const SCHEMES: [(&str, Scheme); 4] = [
    ("http", Scheme::Http),
    ("https", Scheme::Https),
    ("unix", Scheme::Unix),
    ("unixs", Scheme::Unixs),
];

impl Scheme {
    /// Whether connections use TLS.
    pub const fn has_tls(self) -> bool {
        matches!(self, Self::Https | Self::Unixs)
    }
}

/// A scheme, a host and a port.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
#[allow(missing_docs)]
pub struct Url {
    pub scheme: Scheme,
    /// A name, an address without brackets, or the path of a Unix socket.
    pub host: String,
    pub port: u16,
}

impl Url {
    /// The file of a Unix socket.
    pub fn path(&self) -> Option<&Path> {
        matches!(self.scheme, Scheme::Unix | Scheme::Unixs).then(|| Path::new(&self.host))
    }

    /// Whether only this machine can reach the URL.
    pub fn is_local(&self) -> bool {
        self.path().is_some()
            || self
                .addr()
                .is_some_and(|addr| addr.ip().to_canonical().is_loopback())
    }

    /// Whether a listener at this URL gets all connections for `other`.
    pub(super) fn covers(&self, other: &Self, is_dual_stack: bool) -> bool {
        let (Some(own), Some(theirs)) = (self.addr(), other.addr()) else {
            return self.path().is_some() && self.path() == other.path();
        };
        // A wildcard address covers its own family. On a dual-stack host, the IPv6 one covers IPv4 too.
        let has_family = own.is_ipv4() == theirs.is_ipv4() || (own.is_ipv6() && is_dual_stack);
        // Port 0 lets the kernel choose, so two such listeners never overlap.
        own.port() != 0
            && own.port() == theirs.port()
            && (own == theirs || (own.ip().is_unspecified() && has_family))
    }

    /// The address, unless the host is a name that must be looked up.
    pub fn addr(&self) -> Option<SocketAddr> {
        if self.path().is_some() {
            return None;
        }
        let ip: IpAddr = match self.host.as_str() {
            "localhost" => Ipv4Addr::LOCALHOST.into(),
            host => host.parse().ok()?,
        };
        Some(SocketAddr::new(ip, self.port))
    }
}

impl FromStr for Url {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, rest) = text.trim().split_once("://").unwrap_or_default();
        let known = SCHEMES.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
        let &(_, scheme) = known.ok_or_else(|| {
            format!("expected a URL that begins with http://, https:// or unix://, {EXAMPLE}")
        })?;

        if matches!(scheme, Scheme::Unix | Scheme::Unixs) {
            let url = Self {
                scheme,
                host: rest.to_owned(),
                port: 0,
            };
            return (!rest.is_empty())
                .then_some(url)
                .ok_or_else(|| "expected a path, as in unix:///run/etcd.sock".to_owned());
        }

        let rest = rest.to_ascii_lowercase();
        let rest = rest.trim_end_matches('/');
        let is_name = |host: &str| {
            let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "-._".contains(letter);
            !host.is_empty() && host.chars().all(is_allowed)
        };
        let named = || {
            let (host, port) = rest.rsplit_once(':').filter(|(host, _)| is_name(host))?;
            Some((host.to_owned(), port.parse().ok()?))
        };

        let numbered = rest
            .parse()
            .ok()
            .map(|addr: SocketAddr| (addr.ip().to_string(), addr.port()));
        let (host, port) = numbered
            .or_else(named)
            .ok_or_else(|| format!("expected a host and a port, and nothing else, {EXAMPLE}"))?;
        Ok(Self { scheme, host, port })
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = SCHEMES.iter().find(|&&(_, scheme)| scheme == self.scheme);
        let (scheme, _) = named.expect("each scheme has a name");
        if self.path().is_some() {
            write!(f, "{scheme}://{}", self.host)
        } else if self.host.contains(':') {
            write!(f, "{scheme}://[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{scheme}://{}:{}", self.host, self.port)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_normalizes_urls() {
        for (text, clean) in [
            ("http://127.0.0.1:2379", "http://127.0.0.1:2379"),
            (" HTTPS://[FD00::1]:2379/", "https://[fd00::1]:2379"),
            ("UNIX:///run/Etcd.sock", "unix:///run/Etcd.sock"),
            ("https://db-1.example:1", "https://db-1.example:1"),
        ] {
            assert_eq!(text.parse::<Url>().unwrap().to_string(), clean);
        }
        for text in [
            "",
            "a:1",
            "unix://",
            "http://a",
            "http://:1",
            "http://a:1/v3",
            "http://::1:1",
            "http://u@a:1",
        ] {
            assert!(text.parse::<Url>().is_err(), "{text}");
        }
    }
}
