//! Compares the hosts' settings and releases.

use std::collections::{BTreeMap, BTreeSet};

use super::{ClusterView, HostView};
use crate::placement::roster::{Role, Settings, TlsAccess};

/// For each key, the name and the value of each host.
pub(crate) type Disagreements<'a> = BTreeMap<&'a str, BTreeSet<(String, &'a str)>>;

impl<'a> ClusterView<'a> {
    /// The settings that differ among the hosts that may lead. A host that reports none is not compared.
    pub(crate) fn disagreements(&self) -> Disagreements<'a> {
        let gateway_keys: BTreeSet<&'a String> = self
            .hosts
            .iter()
            .filter_map(|host| host.voter?.gateway.as_ref())
            .flat_map(Settings::keys)
            .collect();
        let mut keys = Disagreements::new();
        for host in self.leader().into_iter().chain(self.standbys()) {
            let mut add = |key: &'a str, value: &'a str| {
                keys.entry(key).or_default().insert((self.name_of(host), value));
            };
            let reports = [
                host.profile.map(|profile| &profile.settings),
                host.voter.map(|voter| &voter.settings),
            ];
            for (key, value) in reports.into_iter().flatten().flatten() {
                add(key, value);
            }
            if let Some(gateway) = host.voter.and_then(|voter| voter.gateway.as_ref()) {
                for &key in &gateway_keys {
                    add(key, gateway.get(key).map_or("the default", String::as_str));
                }
            }
        }
        keys.retain(|_, hosts| {
            hosts
                .iter()
                .map(|(_, value)| value)
                .collect::<BTreeSet<_>>()
                .len()
                > 1
        });
        keys
    }

    /// The host with the only etcd gateway, if all other voters report that they have none.
    pub(crate) fn only_gateway(&self) -> Option<HostView<'a>> {
        let host = *self
            .hosts
            .iter()
            .find(|host| host.voter.is_some_and(|voter| voter.gateway.is_some()))?;
        let is_alone = self
            .hosts
            .iter()
            .all(|other| other.id == host.id || other.has_no_gateway());
        (is_alone && self.standbys().next().is_some()).then_some(host)
    }

    /// What the verdict cannot cover, because a host runs an older release, or only clients can judge its certificate.
    pub(crate) fn unchecked(&self) -> Option<&'static str> {
        let is_older = |host: HostView<'_>| -> bool {
            // A host that is missing from a roster may be starting or stopping.
            let is_unlisted = self.roster.is_none() || host.voter.is_none() && host.profile.is_none();
            is_unlisted
                || host.stopping().is_none() && host.voter.is_some_and(|voter| voter.release.is_none())
        };
        if is_older(self.leader()?) {
            Some("ports, the leader's gateway, and risky or differing settings, until the leader is upgraded")
        } else if self.followers().any(is_older) {
            Some("the gateways and settings of hosts that run a release before 0.7.0")
        } else {
            self.unchecked_tls()
        }
    }

    /// What a leader before 0.9.0 does not check about itself.
    pub(crate) fn unchecked_on_leader(&self) -> Option<&'static str> {
        let leader = self.leader()?.voter.filter(|voter| !voter.checks_as_leader)?;
        if leader.store.is_some() {
            Some("whether the store accepts writes, until the leader runs 0.9.0")
        } else {
            (leader.role == Role::Service)
                .then_some("whether the service can stop cleanly, until the leader runs 0.9.0")
        }
    }

    fn unchecked_tls(&self) -> Option<&'static str> {
        let all: Vec<&TlsAccess> = self
            .hosts
            .iter()
            .filter_map(|host| host.voter?.access.as_ref()?.tls.as_ref())
            .collect();
        if all
            .iter()
            .any(|own| all.iter().any(|peer| own.has_unattributed_name(peer)))
        {
            return Some(
                "whether each certificate has the names that clients use. List those in advertise-client-urls",
            );
        }
        self.hosts
            .iter()
            .filter_map(|host| host.voter)
            .find_map(|voter| match &voter.access {
                None => {
                    voter.gateway.as_ref()?.get("client-tls").map(
                        |_| "whether all gateways accept the same TLS clients, until all hosts run 0.8.0",
                    )
                }
                Some(access) => access
                    .tls
                    .as_ref()?
                    .issuers
                    .is_empty()
                    .then_some("whether clients trust each self-signed certificate"),
            })
    }

    /// A host's release. Hosts before 0.7.0 neither report nor relay it, so it is then inferred from the
    /// fields that they do.
    pub(crate) fn release_of(&self, host: HostView<'a>) -> Option<&'a str> {
        let voter = host.voter?;
        let leader = self.leader()?.voter?;
        match (&voter.release, voter.grows) {
            (Some(release), _) => Some(release),
            (None, _) if voter.stopping.is_some() => None,
            (None, true) if host.leads || leader.release.is_some() => Some("0.6.0"),
            (None, true) => Some("0.6.0 or later"),
            (None, false) => (host.leads || leader.grows).then_some("0.5.0 or earlier"),
        }
    }
}
