//! Joins the gateway's options and the content of its certificates into its report to the voter.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use ostrakon_daemon::setup::GatewayFiles;
use ostrakon_linux_shim::machine;
use ostrakon_placement::GatewayReport;
use ostrakon_placement::roster::{ClientAccess, Fingerprint, Issuer, NameKind, TlsAccess, name_covers};
use ostrakon_sys::problem::Problem;
use serde::{Deserialize, Serialize};

use super::gateway::{Settings, TlsVersion, Url};

/// These bound the size of a voter's report.
const NAME_BYTES_MAX: usize = 240;
const CLIENT_CAS_MAX: usize = 8;

/// What the gateway program, which alone parses X.509, has found in its TLS files.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Certificates {
    /// The server's DNS names in lower case, and its IP addresses.
    pub names: Vec<String>,
    /// The issuers in the server's chain, the root last. Empty if it is self-signed.
    pub issuers: Vec<Issuer>,
    /// Whether `--trusted-ca-file` has one of them.
    pub trusts_issuer: bool,
    /// The valid certificates in that file.
    pub client_cas: BTreeSet<Fingerprint>,
    /// The revoked serial numbers, if there are any.
    pub revoked: Option<Fingerprint>,
    /// When the first certificate expires, in seconds since 1970.
    pub expires: i64,
    /// Why no client can connect with TLS.
    pub fault: Option<Problem>,
    /// Why that may soon be so.
    pub risk: Option<Problem>,
    /// An early warning, which does not degrade the verdict.
    pub warning: Option<Problem>,
}

/// The same for any order of the items, and in every build.
pub fn fingerprint(items: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Fingerprint {
    let hashes: BTreeSet<u64> = items
        .into_iter()
        .map(|item| machine::fnv1a(item.as_ref()))
        .collect();
    (hashes.into_iter()).fold(0, |sum, hash| {
        sum.wrapping_add((hash ^ (hash >> 32)) as Fingerprint)
    })
}

/// The line that a gateway sends to its voter, whose address is `voter`.
pub fn report_line(
    settings: &Settings,
    voter: Option<SocketAddr>,
    found: Option<&Certificates>,
    is_auth_off: bool,
    refused_client: Option<Problem>,
) -> String {
    let files = report(settings, voter, found, is_auth_off);
    let report = GatewayReport {
        access: files.access,
        fault: files.fault.map(String::from),
        risks: files
            .risk
            .into_iter()
            .chain(refused_client)
            .map(String::from)
            .collect(),
    };
    // The first newline ends whatever a killed predecessor has left.
    format!("\n{}\n", serde_json::json!(report))
}

pub(super) fn report(
    settings: &Settings,
    voter: Option<SocketAddr>,
    found: Option<&Certificates>,
    is_auth_off: bool,
) -> GatewayFiles {
    let mut report = GatewayFiles {
        access: ClientAccess {
            schemes: (settings.client_urls().filter(|url| !url.is_local()))
                .map(|url| if url.scheme.has_tls() { "https" } else { "http" }.to_owned())
                .collect(),
            tls: None,
            admitted: settings.admitted(is_auth_off),
        },
        fault: found.and_then(|report| report.fault.clone()),
        risk: found.and_then(|report| report.risk.clone()),
        warnings: found
            .and_then(|report| report.warning.clone())
            .into_iter()
            .collect(),
    };

    let found = match found {
        Some(found) if settings.client_urls().any(|url| url.scheme.has_tls()) => found,
        _ => {
            // No client URL uses TLS, so a fault affects at most the metrics, and is only a risk.
            report.risk = report.fault.take().or(report.risk);
            return report;
        }
    };

    let tls = tls_access(settings, &own_names(settings, voter, &found.names), found);
    // `uncovered` maps each kind of name to one that the certificate lacks, or to `None`.
    if let Some(Some(name)) = tls.uncovered.get(&NameKind::Advertised) {
        report.risk.get_or_insert(uncovered_name(name));
    } else if tls.uncovered.values().all(Option::is_some) {
        // The certificate fits no kind of name. Only warn: clients may use a DNS alias or floating IP.
        report.warnings.extend(
            tls.uncovered
                .values()
                .flatten()
                .next()
                .map(|name| uncovered_name(name)),
        );
    }

    report.access.tls = Some(tls);
    report
}

fn uncovered_name(name: &str) -> Problem {
    Problem::new(
        format!(
            "--cert-file: the certificate is not valid for {name}, so clients that use this name reject it"
        ),
        "Reissue it with that subjectAltName",
    )
    .on("cert-file")
}

/// The names by which TLS clients may address this host.
fn own_names(
    settings: &Settings,
    voter: Option<SocketAddr>,
    certified: &[String],
) -> Vec<(NameKind, String)> {
    let is_https = |url: &&Url| -> bool { url.scheme.has_tls() && url.path().is_none() };
    let mut names: Vec<(NameKind, String)> = (settings.advertise_client_urls.iter().filter(is_https))
        .filter(|url| !url.addr().is_some_and(|addr| addr.ip().is_unspecified()))
        .map(|url| (NameKind::Advertised, url.host.clone()))
        .collect();

    for addr in settings.client_urls().filter(is_https).filter_map(Url::addr) {
        let ip = addr.ip();
        if ip.is_unspecified() {
            names.extend(voter.map(|voter| (NameKind::Address, voter.ip().to_string())));
            names.push((NameKind::Loopback, "127.0.0.1".to_owned()));
        } else {
            let kind = if ip.is_loopback() {
                NameKind::Loopback
            } else {
                NameKind::Address
            };
            names.push((kind, ip.to_string()));
        }
        if ip.is_unspecified() || ip.is_loopback() {
            names.push((NameKind::Localhost, "localhost".to_owned()));
        }
    }

    // The host may not know its domain, so accept a certified name for its short name in any domain.
    let host = machine::name().to_lowercase();
    let short = host.split('.').next().unwrap_or_default();
    let mut qualified: Vec<String> = (certified.iter().map(|name| name.replacen('*', short, 1)))
        .filter(|name| name.split('.').next() == Some(short))
        .collect();
    if qualified.is_empty() {
        qualified.push(host);
    }
    names.extend(qualified.into_iter().map(|name| (NameKind::HostName, name)));
    names
}

fn tls_access(settings: &Settings, own: &[(NameKind, String)], found: &Certificates) -> TlsAccess {
    let mut uncovered: BTreeMap<NameKind, Option<String>> = BTreeMap::new();
    for (kind, host) in own {
        let missing = uncovered.entry(*kind).or_default();
        if !found.names.iter().any(|name| name_covers(name, host)) {
            *missing = Some(host.clone());
        }
    }

    let is_own = |name: &str| -> bool {
        ["localhost", "127.0.0.1", "::1"].contains(&name)
            || own.iter().any(|(_, host)| name_covers(name, host))
    };
    // Estimate the size of the names in the JSON report, and omit them all if it is too large.
    let name_bytes: usize = found
        .names
        .iter()
        .map(|name| name.len() + r#""":false,"#.len())
        .sum();
    let names = if name_bytes <= NAME_BYTES_MAX {
        found.names.as_slice()
    } else {
        &[]
    };

    TlsAccess {
        expires: found.expires,
        has_plain_url: settings.client_urls().any(|url| !url.scheme.has_tls()),
        uncovered,
        names: names.iter().map(|name| (name.clone(), is_own(name))).collect(),
        issuers: found.issuers.clone(),
        trusts_issuer: found.trusts_issuer,
        client_cas: match found.client_cas.len() {
            0..=CLIENT_CAS_MAX => found.client_cas.clone(),
            _ => [fingerprint(
                found.client_cas.iter().map(|authority| authority.to_le_bytes()),
            )]
            .into(),
        },
        restrictions: restrictions(settings, found),
    }
}

/// A fingerprint of each access restriction in effect, by option. One without a list of values gets 0.
fn restrictions(settings: &Settings, found: &Certificates) -> BTreeMap<String, Fingerprint> {
    let list = |items: &[String]| -> Option<Fingerprint> {
        (!items.is_empty()).then(|| fingerprint(items.iter().map(|item| item.trim())))
    };
    let ignores_users = !found.client_cas.is_empty() && !settings.has_certificate_users();
    [
        ("client-cert-auth", ignores_users.then_some(0)),
        ("client-crl-file", found.revoked),
        ("client-cert-allowed-cn", list(&settings.client_cert_allowed_cn)),
        (
            "client-cert-allowed-hostname",
            list(&settings.client_cert_allowed_hostname),
        ),
        ("cipher-suites", list(&settings.cipher_suites)),
        (
            "tls-min-version",
            (settings.tls_min_version > TlsVersion::V12).then_some(0),
        ),
        (
            "tls-max-version",
            (settings.tls_max_version < TlsVersion::V13).then_some(0),
        ),
    ]
    .into_iter()
    .filter_map(|(option, value)| Some((option.to_owned(), value?)))
    .collect()
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use ostrakon_placement::roster::{Role, Roster, Voter};

    use super::*;

    const TLS: &str = "--listen-client-urls=https://0.0.0.0:2379 --cert-file=c --key-file=k";

    fn voter(number: u8, options: &str, change: fn(&mut Certificates)) -> Voter {
        let addr: SocketAddr = ([10, 0, 0, number], 340).into();
        let words: Vec<OsString> = format!("DEVICE {options}")
            .split(' ')
            .map(OsString::from)
            .collect();
        let mut found = Certificates {
            names: vec![addr.ip().to_string(), "etcd.example".to_owned()],
            issuers: vec![Issuer(number.into(), None), Issuer(7, Some(7))],
            client_cas: [1].into(),
            ..Certificates::default()
        };
        change(&mut found);
        let settings: Settings = super::super::parse(&words, &[]).unwrap().settings;
        Voter {
            access: Some(report(&settings, Some(addr), Some(&found), true).access),
            ..Voter::new(format!("h{number}"), addr, Role::Server)
        }
    }

    fn gap(options: &str, change: fn(&mut Certificates)) -> String {
        let mut roster = Roster::default();
        roster.voters.insert(0, voter(1, TLS, |_| {}));
        (roster
            .access_gap(&voter(2, options, change))
            .map(|it| it.to_string()))
        .unwrap_or_default()
    }

    #[test]
    fn reports_tls_differences_that_would_reject_clients_after_failover() {
        for (found, expected) in [
            (
                gap(TLS, |it| it.names[0] = "10.0.0.1".into()),
                "not valid for 10.0.0.2",
            ),
            (gap(TLS, |it| it.names.truncate(1)), "not valid for etcd.example"),
            (gap(TLS, |it| it.issuers[1].1 = Some(8)), "another CA"),
            (gap(TLS, |it| it.issuers.truncate(1)), "intermediate"),
            (gap(TLS, |it| it.issuers.clear()), "another CA"),
            (gap(TLS, |it| it.client_cas = [2].into()), "trusted-ca-file"),
            (gap(TLS, |it| it.revoked = Some(1)), "client-crl-file"),
            (
                gap(&format!("{TLS} --tls-min-version=TLS1.3"), |_| {}),
                "tls-min-version",
            ),
            (gap(&TLS.replace("0.0.0.0", "127.0.0.1"), |_| {}), "no https URL"),
            (
                gap("--listen-client-urls=http://0.0.0.0:1 --allow-plain-http", |_| {}),
                "no https URL",
            ),
        ] {
            assert!(found.contains(expected), "{expected}: {found}");
        }
    }

    #[test]
    fn standby_that_is_only_stricter_remains_a_successor() {
        let successors = |change: fn(&mut Certificates)| {
            let mut roster = Roster {
                leader: 1,
                ..Roster::default()
            };
            roster.voters.insert(1, voter(1, TLS, |it| it.client_cas.clear()));
            roster.voters.insert(2, voter(2, TLS, change));
            assert!(roster.access_gap(&roster.voters[&2]).is_some());
            ostrakon_placement::ClusterView::new(1, Some(&roster), None)
                .successors()
                .len()
        };

        assert_eq!(successors(|_| {}), 1);
        assert_eq!(successors(|it| it.issuers.clear()), 0);
    }

    fn gap_between(own: &Voter, peer: Voter) -> String {
        let mut roster = Roster::default();
        roster.voters.insert(0, peer);
        roster
            .access_gap(own)
            .map(|it| it.to_string())
            .unwrap_or_default()
    }

    #[test]
    fn reports_gateway_that_admits_fewer_clients_while_authentication_is_off() {
        for (own, peer, expected) in [
            ("--name=a", "--allow-local-users=postgres", "allow-local-users"),
            (
                "--allow-local-users=app",
                "--allow-local-users=postgres",
                "allow-local-users",
            ),
            (
                "--allow-local-users=105",
                "--allow-local-users=app,postgres",
                "allow-local-users",
            ),
            (
                "--allow-local-users=app",
                "--allow-any-client",
                "allow-any-client",
            ),
            (
                "--allow-local-users=app,postgres",
                "--allow-local-users=postgres",
                "",
            ),
            ("--allow-local-users=105", "--allow-local-users=107", ""),
            ("--allow-local-users=postgres", "--allow-local-users=107", ""),
            ("--allow-any-client", "--allow-local-users=postgres", ""),
            ("--name=a", "--allow-local-users=root", ""),
        ] {
            let mut own = voter(2, own, |_| {});
            let found = gap_between(&own, voter(1, peer, |_| {}));
            assert!(found.contains(expected), "{peer}: {found}");
            assert_eq!(found.is_empty(), expected.is_empty(), "{peer}: {found}");

            own.access.as_mut().unwrap().admitted.is_auth_off = false;
            assert_eq!(gap_between(&own, voter(1, peer, |_| {})), "");
        }
    }

    #[test]
    fn accepts_harmless_tls_differences_between_hosts() {
        assert_eq!(gap(TLS, |_| {}), "");
        assert_eq!(gap(TLS, |it| it.names[1] = "*.example".into()), "");
        assert_eq!(gap(TLS, |it| it.names[1] = "alias.example".into()), "");
        assert_eq!(gap(TLS, |it| it.issuers[1].1 = None), "");
        assert_eq!(gap(TLS, |it| it.client_cas = [1, 2].into()), "");
    }
}
