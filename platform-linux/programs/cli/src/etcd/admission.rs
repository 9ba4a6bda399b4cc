//! Whom the options admit while authentication is off. The gateway program enforces it.

use std::collections::BTreeSet;

use ostrakon_daemon::setup::GatewayClients;
use ostrakon_linux_shim::untrusted::printable;
use ostrakon_placement::roster::Admitted;
use ostrakon_supervisor::service::User;

use super::gateway::{Settings, Url};

/// Whom a client URL serves while authentication is off.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Audience {
    /// Every client that can connect, which takes a certificate or access to a Unix socket.
    Verified,
    /// Root, the gateway's own user and `--allow-local-users`, on loopback.
    LocalUsers,
    /// Everybody, because of `--allow-plain-http`.
    PlainHttp,
    /// Everybody, because of `--allow-any-client`.
    AnyClient,
}

impl Audience {
    /// The option that admits everybody, if one does.
    pub const fn opened_by(self) -> Option<&'static str> {
        match self {
            Self::Verified | Self::LocalUsers => None,
            Self::PlainHttp => Some("--allow-plain-http"),
            Self::AnyClient => Some("--allow-any-client"),
        }
    }
}

impl Settings {
    /// The URLs that serve the etcd API.
    pub fn client_urls(&self) -> impl Iterator<Item = &Url> {
        self.listen_client_urls
            .iter()
            .chain(&self.listen_client_http_urls)
    }

    /// Whom one of those serves while authentication is off.
    pub fn audience(&self, url: &Url) -> Audience {
        if url.path().is_some() || (url.scheme.has_tls() && self.trusted_ca_file.is_some()) {
            Audience::Verified
        } else if self.allow_plain_http && !url.scheme.has_tls() && !url.is_local() {
            Audience::PlainHttp
        } else if self.allow_any_client {
            Audience::AnyClient
        } else {
            Audience::LocalUsers
        }
    }

    /// The UIDs of [`Audience::LocalUsers`]. This may wait for a directory service.
    ///
    /// # Errors
    /// If a name is unknown.
    pub fn local_uids(&self) -> Result<BTreeSet<u32>, String> {
        let mut uids = BTreeSet::from([0, rustix::process::geteuid().as_raw()]);
        for name in self.local_users() {
            // A container may have no account for a user of its host.
            let uid = name.parse().or_else(|_| User::find(name).map(|user| user.uid));
            uids.insert(uid.map_err(|why| format!("--allow-local-users {}: {why}", printable(name)))?);
        }
        Ok(uids)
    }

    fn local_users(&self) -> impl Iterator<Item = &str> {
        let names = self.allow_local_users.iter().map(|name| name.trim());
        names.filter(|name| !["", "root", "0"].contains(name))
    }

    /// For `ostrakon check`. An unknown user is left to the gateway program, which reports it.
    pub(crate) fn clients(&self) -> GatewayClients {
        let mut clients = GatewayClients {
            uids: self.local_uids().unwrap_or_default(),
            ..GatewayClients::default()
        };
        for url in self.client_urls() {
            let audience = self.audience(url);
            if audience == Audience::LocalUsers {
                clients.restricted.extend(url.addr());
            }
            clients.open.extend(url.addr().zip(audience.opened_by()));
        }
        clients
    }

    pub(super) fn admitted(&self, is_auth_off: bool) -> Admitted {
        let has = |audience| self.client_urls().any(|url| self.audience(url) == audience);
        let checks_users = has(Audience::LocalUsers);
        Admitted {
            is_auth_off,
            admits_any: has(Audience::AnyClient),
            refuses_network: self
                .client_urls()
                .any(|url| !url.is_local() && self.audience(url) == Audience::LocalUsers),
            local_users: checks_users.then(|| self.local_users().map(str::to_owned).collect()),
        }
    }
}
