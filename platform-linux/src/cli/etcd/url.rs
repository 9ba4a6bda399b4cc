//! The URLs of etcd's options.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::str::FromStr;

const EXAMPLE: &str = "as in http://127.0.0.1:2379 or https://[fd00::1]:2379";

/// Whether a URL asks for TLS.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
#[allow(missing_docs)]
pub enum Scheme {
    Http,
    Https,
}

/// A scheme, a host and a port.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
#[allow(missing_docs)]
pub struct Url {
    pub scheme: Scheme,
    /// A name, or an address without brackets.
    pub host: String,
    pub port: u16,
}

impl Url {
    /// The address, unless the host is a name that must be looked up.
    pub fn addr(&self) -> Option<SocketAddr> {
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
        let (scheme, rest) = match text.trim().to_ascii_lowercase().split_once("://") {
            Some(("http", rest)) => (Scheme::Http, rest.to_owned()),
            Some(("https", rest)) => (Scheme::Https, rest.to_owned()),
            _ => {
                return Err(format!(
                    "expected a URL that begins with http:// or https://, {EXAMPLE}"
                ));
            }
        };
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
        let scheme = match self.scheme {
            Scheme::Http => "http",
            Scheme::Https => "https",
        };
        match self.host.contains(':') {
            true => write!(f, "{scheme}://[{}]:{}", self.host, self.port),
            false => write!(f, "{scheme}://{}:{}", self.host, self.port),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_read_as_people_write_it() {
        for (text, clean) in [
            ("http://127.0.0.1:2379", "http://127.0.0.1:2379"),
            (" HTTPS://[FD00::1]:2379/", "https://[fd00::1]:2379"),
            ("https://db-1.example:1", "https://db-1.example:1"),
        ] {
            assert_eq!(text.parse::<Url>().unwrap().to_string(), clean);
        }
        for text in [
            "",
            "a:1",
            "unix://a:1",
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
