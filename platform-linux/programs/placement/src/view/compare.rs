//! Compares the hosts' settings and certificates.

use std::collections::{BTreeMap, BTreeSet};

use super::{ClusterView, HostView};
use crate::roster::{Settings, TlsAccess};

/// For each key, the name and the value of each host.
pub(crate) type Disagreements<'a> = BTreeMap<&'a str, BTreeSet<(String, &'a str)>>;

impl<'a> ClusterView<'a> {
    /// The settings that differ among the hosts that may lead. A host that reports none is not compared.
    pub fn disagreements(&self) -> Disagreements<'a> {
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
    pub fn only_gateway(&self) -> Option<HostView<'a>> {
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

    /// The hosts whose gateway listens on the network, but refuses all clients there.
    pub fn refusing_gateways(&self) -> impl Iterator<Item = HostView<'a>> {
        self.hosts.iter().copied().filter(|host| {
            let access = host.voter.and_then(|voter| voter.access.as_ref());
            access.is_some_and(|access| access.admitted.is_auth_off && access.admitted.refuses_network)
        })
    }

    /// What the verdict cannot cover about the gateways' clients.
    pub fn unchecked_admission(&self) -> Option<&'static str> {
        let mut gateways = self.hosts.iter().filter_map(|host| host.voter?.access.as_ref());
        let is_any_open = gateways.any(|access| {
            access.admitted.is_auth_off && (access.admitted.admits_any || access.schemes.contains("http"))
        });

        is_any_open.then_some(
            "who can reach the gateways. Authentication is off, so allow-any-client or allow-plain-http gives \
             them all keys",
        )
    }

    /// What the verdict cannot cover about the gateways' certificates.
    pub fn unchecked(&self) -> Option<&'static str> {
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
                // The gateway is starting, or its part did not fit into the report.
                None => {
                    voter.gateway.as_ref()?.get("client-tls").map(
                        |_| "whether all gateways accept the same TLS clients, because one has not reported which it accepts",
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
}
