//! The stored member record of each gateway, and its conversion to etcd's `Member`. Wildcard and loopback
//! URLs are rewritten or omitted, depending on where the client connects from.

use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::MetadataExt;

use bytes::Buf;
use ostrakon_cli::front::{Settings, Target, Url};
use ostrakon_linux_shim::machine::{fnv1a, host_id};
use prost::Message;
use ring::digest::{SHA256, digest};

use crate::api::Origin;
use crate::proto::Member;

/// The member list, as kept in the store's metadata.
#[derive(Clone, PartialEq, Message)]
pub(in crate::api) struct Records {
    #[prost(message, repeated, tag = "1")]
    pub(super) all: Vec<Record>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Record {
    #[prost(fixed64, tag = "1")]
    pub(crate) id: u64,
    #[prost(string, tag = "2")]
    pub(super) name: String,
    #[prost(string, repeated, tag = "3")]
    advertised: Vec<String>,
    #[prost(string, repeated, tag = "4")]
    listening: Vec<String>,
    /// The voter's `--server-addr`. Empty for a gateway without a voter.
    #[prost(string, tag = "5")]
    voter: String,
    /// The voter's seat (leader slot) on a `--no-fence` volume: 1 or 2, or 0 for none.
    #[prost(uint32, tag = "6")]
    seat: u32,
    #[prost(string, tag = "7")]
    hostname: String,
    /// A hash of the machine and network namespace. Equal values indicate a shared loopback interface.
    #[prost(fixed64, tag = "8")]
    loopback: u64,
}

/// SHA-256, so that similar inputs give ids that operators can tell apart. 0 is reserved for "no member".
fn id_of(text: &str) -> u64 {
    digest(&SHA256, text.as_bytes()).as_ref().get_u64().max(1)
}

/// Derived from the voter's address, so that every gateway computes the same id for the leader.
pub(super) fn id_of_voter(cluster_id: u64, addr: SocketAddr) -> u64 {
    id_of(&format!("{cluster_id} {addr}"))
}

impl Record {
    pub(in crate::api) fn of_this_gateway(settings: &Settings, target: &Target) -> Self {
        let hostname = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let name = settings.name.clone().unwrap_or_else(|| hostname.clone());
        let texts = |urls: &[Url]| urls.iter().map(Url::to_string).collect::<Vec<_>>();
        let listening = texts(&settings.listen_client_urls);
        let network = std::fs::metadata("/proc/self/ns/net").map_or(0, |namespace| namespace.ino());
        // A gateway without a voter derives its id from this text.
        let alone = format!("{} {hostname} {name} {}", target.number, listening.concat());

        Self {
            id: target
                .voter
                .map_or(id_of(&alone), |addr| id_of_voter(target.number, addr)),
            advertised: texts(&settings.advertise_client_urls),
            voter: target.voter.map(|addr| addr.to_string()).unwrap_or_default(),
            seat: target.seat.map_or(0, |seat| seat.index() as u32 + 1),
            loopback: fnv1a(format!("{} {hostname} {network}", host_id()).as_bytes()),
            name,
            listening,
            hostname,
        }
    }

    pub(super) fn voter(&self) -> Option<SocketAddr> {
        self.voter.parse().ok()
    }

    /// Also compares addresses, because cloned hosts can share a host name and a machine id.
    fn shares_loopback_with(&self, other: &Self) -> bool {
        let ips = self
            .voter()
            .zip(other.voter())
            .map(|(one, other)| (one.ip(), other.ip()));
        self.loopback == other.loopback && ips.is_none_or(|(one, other)| one == other || one.is_loopback())
    }

    fn replaces(&self, other: &Self) -> bool {
        other.id == self.id
            || (self.seat != 0 && other.seat == self.seat)
            || (other.listening == self.listening && self.shares_loopback_with(other))
    }

    /// The URLs by which a client of the gateway `serving` reaches this member, and no other.
    fn urls_for(&self, urls: &[String], serving: &Self, origin: Origin) -> Vec<String> {
        urls.iter()
            .filter_map(|url| self.url_for(url.parse().ok()?, serving, origin))
            .collect()
    }

    /// Replaces a wildcard address in `url`. `None` if the client cannot reach this member by that URL.
    fn url_for(&self, mut url: Url, serving: &Self, origin: Origin) -> Option<String> {
        // `reached` is the address at which the client has reached the serving gateway, and
        // `is_client_here` says whether the client runs on that gateway's host.
        let (reached, is_client_here) = match origin {
            Origin::Unix => (Ipv4Addr::LOCALHOST.into(), true),
            Origin::Tcp { peer, reached } => (
                reached,
                reached.is_loopback() || peer.ip().to_canonical() == reached,
            ),
        };

        let is_same_host = self.shares_loopback_with(serving);
        if url.addr().is_some_and(|addr| addr.ip().is_unspecified()) {
            url.host = if is_same_host {
                reached.to_string()
            } else {
                match self.voter().map(|voter| voter.ip()) {
                    Some(ip) if !ip.is_loopback() => ip.to_string(),
                    _ => self.hostname.clone(),
                }
            };
        }

        // A Unix socket is offered only to a client that uses one. A local URL is offered only if the
        // member, the serving gateway and the client all share a host.
        let is_usable = url.path().is_none() || matches!(origin, Origin::Unix);
        (is_usable && (!url.is_local() || (is_same_host && is_client_here))).then(|| url.to_string())
    }

    pub(super) fn to_member(&self, serving: &Self, origin: Origin) -> Member {
        let mut client_urls = self.urls_for(&self.advertised, serving, origin);
        if client_urls.is_empty() {
            client_urls = self.urls_for(&self.listening, serving, origin);
        }

        let peer: Vec<_> = self
            .voter()
            .map(|addr| format!("http://{addr}"))
            .into_iter()
            .collect();
        Member {
            id: self.id,
            name: self.name.clone(),
            peer_urls: self.urls_for(&peer, serving, origin),
            client_urls,
        }
    }
}

impl Records {
    /// The list with `own` added, replacing any record with the same id, seat, or ports on the same host.
    pub(super) fn with(&self, own: &Record, may_rename: bool) -> Self {
        let (earlier, mut all): (Vec<_>, Vec<_>) =
            (self.all.iter().cloned()).partition(|other| own.replaces(other));
        // A member whose name is taken gets a suffix from its id, and keeps it when it registers again.
        let longer = format!("{}-{:04x}", own.name, own.id as u16);
        let is_taken =
            all.iter().any(|other| other.name == own.name) || earlier.iter().any(|same| same.name == longer);

        all.push(Record {
            name: if may_rename && is_taken {
                longer
            } else {
                own.name.clone()
            },
            ..own.clone()
        });
        all.sort_by_key(|record| record.id);
        Self { all }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gateway(host: u32, listening: &str) -> Record {
        Record {
            id: host.into(),
            name: "db".to_owned(),
            listening: listening.split(' ').map(str::to_owned).collect(),
            voter: format!("10.0.0.{host}:340"),
            seat: host,
            ..Record::default()
        }
    }

    #[test]
    fn loopback_url_is_advertised_only_to_local_clients() {
        let [first, second] =
            [1, 2].map(|host| gateway(host, "http://localhost:1 https://0.0.0.0:2 unix:///s"));
        let tcp = |peer: &str, reached: &str| Origin::Tcp {
            peer: peer.parse().unwrap(),
            reached: reached.parse().unwrap(),
        };
        for (record, origin, expected) in [
            (
                &first,
                tcp("127.0.0.1:9", "127.0.0.1"),
                "http://localhost:1 https://127.0.0.1:2",
            ),
            (
                &first,
                Origin::Unix,
                "http://localhost:1 https://127.0.0.1:2 unix:///s",
            ),
            (&first, tcp("10.1.0.9:9", "10.1.0.1"), "https://10.1.0.1:2"),
            (&second, tcp("127.0.0.1:9", "127.0.0.1"), "https://10.0.0.2:2"),
            (&second, tcp("10.1.0.9:9", "10.1.0.1"), "https://10.0.0.2:2"),
        ] {
            assert_eq!(
                record.to_member(&first, origin).client_urls.join(" "),
                expected,
                "{origin}"
            );
        }
    }

    #[test]
    fn new_seat_holder_replaces_old_member_and_names_are_stable() {
        let first = gateway(1, "");
        let second = gateway(2, "");
        let names = |records: &Records| {
            records
                .all
                .iter()
                .map(|record| record.name.clone())
                .collect::<Vec<_>>()
        };
        let both = Records::default().with(&first, true).with(&second, true);
        assert_eq!(names(&both), ["db", "db-0002"]);
        assert_eq!(both.with(&first, true).with(&second, true), both);
        let replaced = both.with(
            &Record {
                id: 3,
                name: "new".to_owned(),
                ..first
            },
            true,
        );
        assert_eq!(names(&replaced.with(&second, true)), ["db-0002", "new"]);
    }
}
