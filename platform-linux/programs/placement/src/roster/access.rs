//! Which clients an etcd gateway admits, and whether it would reject those of another host.
//!
//! No host knows which names its clients use, or which CAs they trust. So the gateways are compared.
//!
//! A host that admits fewer clients than another reports `setup`, and fails `drill`. `move` still works, because such
//! a difference is normal during a CA rotation. Unless the host is [only stricter](AccessGap::is_restriction), it is
//! also no successor, and fails `check`.
//!
//! | compared | this host is reported if |
//! |---|---|
//! | URLs | it lacks TLS, or a non-local `http` or `https` URL, that another host has. Ports may differ |
//! | own names | its certificate lacks its address, host name, advertised name or `localhost`, while another's has the equivalent |
//! | shared names | it lacks a further name that another's has, such as a load balancer's, and has no other DNS name or address in its place |
//! | server CA | its chain does not reach another's root, unless each host has its issuer in `trusted-ca-file` |
//! | client CA | its `trusted-ca-file` lacks one of another's CAs, or only it requires client certificates |
//! | restrictions | it has a different revocation list, list of allowed names or cipher suites, or fewer TLS versions, or only it lacks `client-cert-auth` |
//! | admitted clients | authentication is off, and it lacks another's `allow-any-client`, or one of its `allow-local-users`. A UID may stand for any user |
//!
//! DNS is not consulted, so a host's alias is checked only if it is in `advertise-client-urls`. Shared names are
//! compared only in certificates with up to about ten names.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use ostrakon_sys::problem::Problem;
use serde::{Deserialize, Serialize};

/// A short hash. It detects configuration mistakes, and authenticates nothing.
pub type Fingerprint = u32;

/// A CA as a certificate names it: its subject, and its key identifier if there is one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Issuer(pub Fingerprint, pub Option<Fingerprint>);

impl Issuer {
    fn matches(self, other: Self) -> bool {
        self.0 == other.0 && self.1.zip(other.1).is_none_or(|(own, theirs)| own == theirs)
    }
}

/// A way in which a client may address a gateway.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NameKind {
    Advertised,
    Address,
    HostName,
    Loopback,
    Localhost,
    #[serde(other)]
    Other,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientAccess {
    /// The schemes of the URLs that other machines can reach.
    pub schemes: BTreeSet<String>,
    /// `None` if no client URL has TLS.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsAccess>,
    pub admitted: Admitted,
}

/// Which clients without a certificate a gateway serves while authentication is off.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Admitted {
    /// Whether the gateway has seen that it is off. Otherwise the other fields have no effect.
    pub is_auth_off: bool,
    /// Whether `--allow-any-client` opens a URL.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub admits_any: bool,
    /// Whether a URL that other hosts can reach serves only local users.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub refuses_network: bool,
    /// The names and UIDs in `--allow-local-users`. `None` if no URL is limited to local users.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub local_users: Option<BTreeSet<String>>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TlsAccess {
    /// When the first certificate expires, in seconds since 1970.
    pub expires: i64,
    /// Whether some clients can do without the certificate.
    pub has_plain_url: bool,
    /// For each kind of name that this host has, one that its certificate lacks, or `None` if it has all.
    pub uncovered: BTreeMap<NameKind, Option<String>>,
    /// The certificate's names, and whether each is known to be this host's. Empty if there are too many.
    pub names: BTreeMap<String, bool>,
    /// The issuers in the server's chain, the root last. Empty if it is self-signed.
    pub issuers: Vec<Issuer>,
    /// Whether `--trusted-ca-file` has one of them.
    pub trusts_issuer: bool,
    /// Empty if clients need no certificate.
    pub client_cas: BTreeSet<Fingerprint>,
    /// The other options that exclude clients.
    pub restrictions: BTreeMap<String, Fingerprint>,
}

/// Why some clients of the host `peer` could not use this gateway.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AccessGap<'a> {
    pub(super) peer: &'a str,
    pub(super) cause: GapCause<'a>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum GapCause<'a> {
    Scheme(&'a str),
    Name(&'a str),
    Issuer,
    ClientCa,
    Restriction(&'a str),
    AnyClient,
    LocalUsers,
}

/// Whether a subjectAltName, which may have a wildcard, is valid for `host`. Both are in lower case.
pub fn name_covers(name: &str, host: &str) -> bool {
    name == host
        || (name.strip_prefix("*.").zip(host.split_once('.'))).is_some_and(|(own, (_, domain))| own == domain)
}

impl ClientAccess {
    /// Why this gateway could reject a client that `peer` serves. `None` if no cause is known.
    pub(super) fn gap<'a>(&'a self, peer: &'a Self) -> Option<GapCause<'a>> {
        let transport = match (
            peer.schemes.difference(&self.schemes).next(),
            &self.tls,
            &peer.tls,
        ) {
            (Some(scheme), ..) => Some(GapCause::Scheme(scheme)),
            (None, None, Some(_)) => Some(GapCause::Scheme("https")),
            (None, Some(own), Some(theirs)) => own.gap(theirs),
            (None, _, None) => None,
        };
        transport.or_else(|| self.admission_gap(peer))
    }

    fn admission_gap(&self, peer: &Self) -> Option<GapCause<'static>> {
        // Only a gateway without authentication that has a URL limited to local users can fall short.
        if !self.admitted.is_auth_off {
            return None;
        }
        let own_users = self.admitted.local_users.as_ref()?;

        let theirs = &peer.admitted;
        if theirs.admits_any {
            return Some(GapCause::AnyClient);
        }

        // A user's UID may differ between hosts, so a number can stand for any name.
        let is_uid = |user: &&String| user.parse::<u32>().is_ok();
        let their_users = theirs.local_users.as_ref()?;
        let missing_names = their_users.difference(own_users).filter(|user| !is_uid(user));
        let lacks_user = own_users.len() < their_users.len()
            || missing_names.count() > own_users.iter().filter(is_uid).count();
        lacks_user.then_some(GapCause::LocalUsers)
    }
}

impl TlsAccess {
    fn gap<'a>(&'a self, peer: &'a Self) -> Option<GapCause<'a>> {
        let has_same_root = if self.trusts_issuer && peer.trusts_issuer {
            // Clients usually get the same CA bundle as the servers.
            true
        } else {
            match peer.issuers.last() {
                Some(&root) => self.issuers.iter().any(|issuer| issuer.matches(root)),
                None => true,
            }
        };
        // Either this gateway asks for no client certificate, or it trusts every CA that the peer does.
        let admits_clients = self.client_cas.is_empty()
            || (!peer.client_cas.is_empty() && peer.client_cas.is_subset(&self.client_cas));
        let restriction = (self.restrictions.keys())
            .find(|&option| peer.restrictions.get(option) != self.restrictions.get(option));

        (self.missing_name(peer).map(GapCause::Name))
            .or((!has_same_root).then_some(GapCause::Issuer))
            .or((!admits_clients).then_some(GapCause::ClientCa))
            .or(restriction.map(|option| GapCause::Restriction(option)))
    }

    fn missing_name<'a>(&'a self, peer: &'a Self) -> Option<&'a str> {
        // `Some(&None)` means that the peer has names of this kind, and its certificate covers them all.
        let own = (self.uncovered.iter())
            .filter(|(kind, _)| peer.uncovered.get(kind) == Some(&None))
            .find_map(|(_, name)| name.as_deref());

        // Next, look for a shared name that only the peer's certificate has. If each certificate has an
        // extra name of the same type (IP address or DNS name), those are taken for aliases of the hosts.
        let is_ip = |name: &str| -> bool { name.parse::<IpAddr>().is_ok() };
        own.or_else(|| {
            peer.extra_names(self).find(|name| {
                self.extra_names(peer)
                    .all(|own_name| is_ip(own_name) != is_ip(name))
            })
        })
    }

    /// Whether clients may depend on a name of which it is unknown which host it stands for.
    pub(crate) fn has_unattributed_name(&self, peer: &Self) -> bool {
        self.uncovered.values().all(Option::is_some) || self.extra_names(peer).next().is_some()
    }

    /// The names that `other` lacks, and that may be shared, such as a load balancer's.
    fn extra_names<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a str> {
        (self.names.iter())
            .filter(|&(_, &is_own)| !is_own && !other.names.is_empty())
            .map(|(name, _)| name.as_str())
            .filter(|name| !other.names.keys().any(|pattern| name_covers(pattern, name)))
    }
}

impl AccessGap<'_> {
    /// Whether the gateway turns clients away because its options say so. Every rolling change that adds a
    /// restriction passes through this state, and could not continue without a successor.
    pub const fn is_restriction(&self) -> bool {
        match self.cause {
            GapCause::ClientCa | GapCause::Restriction(_) | GapCause::AnyClient | GapCause::LocalUsers => {
                true
            }
            GapCause::Scheme(_) | GapCause::Name(_) | GapCause::Issuer => false,
        }
    }

    pub fn problem(&self) -> Problem {
        let cause = match self.cause {
            GapCause::Scheme(scheme) => Problem::new(
                format!("it has no {scheme} URL for them"),
                "Use the same URL schemes in listen-client-urls on all hosts",
            ),
            GapCause::Name(name) if !name.contains(['.', ':']) && name != "localhost" => Problem::new(
                format!("its certificate is not valid for {name}"),
                "Reissue it with that subjectAltName, in the domain that clients use",
            ),
            GapCause::Name(name) => Problem::new(
                format!("its certificate is not valid for {name}"),
                "Reissue it with that subjectAltName",
            ),
            GapCause::Issuer => Problem::new(
                "its certificate chain leads to another CA",
                "Use one CA, and include any intermediate in cert-file",
            ),
            GapCause::ClientCa => Problem::new(
                "it requires client certificates that those clients may not have",
                "Use the same trusted-ca-file on all hosts",
            ),
            GapCause::AnyClient => Problem::new(
                "that host serves everybody while authentication is off, and this one only local users",
                "Enable authentication, or use trusted-ca-file or allow-any-client on all hosts",
            ),
            GapCause::LocalUsers => Problem::new(
                "its allow-local-users lacks one of that host's users",
                "Use the same value on all hosts",
            ),
            GapCause::Restriction(option) => {
                Problem::new(format!("its {option} differs"), "Use the same value on all hosts")
            }
        };

        cause.after(format_args!(
            "clients of {} may be unable to use this etcd gateway, because ",
            self.peer
        ))
    }
}

impl fmt::Display for AccessGap<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.problem().fmt(f)
    }
}
