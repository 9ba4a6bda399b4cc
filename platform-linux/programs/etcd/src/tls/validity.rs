//! Inspects the loaded certificates as a client would, for the voter's health report and `ostrakon check`.

use std::net::IpAddr;

use ostrakon_cli::front::{Certificates, fingerprint, format_date};
use ostrakon_placement::roster::{Fingerprint, Issuer};
use ostrakon_sys::problem::Problem;
use tokio_rustls::rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, ParsedExtension};

use super::clients::parse;

const DAY_SECONDS: i64 = 86_400;
const WARNING_SECONDS: i64 = 30 * DAY_SECONDS;

/// A certificate is reported as a risk from this long before its expiry, but only within the last fifth of
/// its lifetime, because automatic renewal usually happens when a third is left.
const RISK_SECONDS: i64 = 14 * DAY_SECONDS;

const CHAIN_LENGTH_MAX: usize = 4;

/// The public content of the TLS files.
#[derive(Clone, Default)]
pub(super) struct TlsContent {
    pub(super) chain: Vec<CertificateDer<'static>>,
    pub(super) trusted: Vec<CertificateDer<'static>>,
    pub(super) revoked: Option<Fingerprint>,
}

fn period(certificate: &X509Certificate<'_>) -> std::ops::Range<i64> {
    certificate.validity().not_before.timestamp()..certificate.validity().not_after.timestamp()
}

/// The certificate that stays valid for longest.
fn best<'a>(all: impl Iterator<Item = &'a X509Certificate<'a>>, now: i64) -> Option<&'a X509Certificate<'a>> {
    all.max_by_key(|certificate| (period(certificate).contains(&now), period(certificate).end))
}

fn has_issued(authority: &X509Certificate<'_>, certificate: &X509Certificate<'_>) -> bool {
    use x509_parser::error::X509Error::SignatureVerificationError;
    // Clients may support more algorithms than this parser, so only a wrong signature counts.
    authority.subject().as_raw() == certificate.issuer().as_raw()
        && certificate.verify_signature(Some(authority.public_key())) != Err(SignatureVerificationError)
}

fn issuer(certificate: &X509Certificate<'_>) -> Issuer {
    let key = certificate
        .extensions()
        .iter()
        .find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::AuthorityKeyIdentifier(id) => Some(fingerprint([id.key_identifier.as_ref()?.0])),
            _ => None,
        });
    Issuer(fingerprint([certificate.issuer().as_raw()]), key)
}

/// `None` unless it is a DNS name or an IP address.
fn name_text(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(name) => Some(name.to_lowercase()),
        GeneralName::IPAddress(bytes) => (<[u8; 4]>::try_from(bytes).map(IpAddr::from))
            .or(<[u8; 16]>::try_from(bytes).map(IpAddr::from))
            .map(|ip| ip.to_string())
            .ok(),
        _ => None,
    }
}

fn names(certificate: &X509Certificate<'_>) -> Vec<String> {
    (certificate.subject_alternative_name().into_iter().flatten())
        .flat_map(|names| names.value.general_names.iter().filter_map(name_text))
        .collect()
}

/// A certificate that `is_required` cannot be replaced by one in the client's own CA bundle.
fn check_period(
    found: &mut Certificates,
    what: &str,
    period: std::ops::Range<i64>,
    is_required: bool,
    now: i64,
) {
    let start = format_date(period.start);
    let end = format_date(period.end);
    found.expires = found.expires.min(period.end);

    // Choose the severity: a fault, a risk or a warning. Each keeps only the first problem found.
    let finding = if !period.contains(&now) && is_required {
        &mut found.fault
    } else {
        match period.end - now {
            left if now < period.start || left < RISK_SECONDS.min((period.end - period.start) / 5) => {
                &mut found.risk
            }
            ..WARNING_SECONDS => &mut found.warning,
            _ => return,
        }
    };

    finding.get_or_insert(if now < period.start {
        Problem::new(
            format!("{what} is not valid until {start}, so TLS clients cannot connect"),
            "Check the clocks, or replace the certificate",
        )
    } else if now >= period.end {
        Problem::new(
            format!("{what} expired at {end}, so TLS clients cannot connect"),
            "Renew it: no restart is needed",
        )
    } else {
        Problem::new(
            format!("{what} expires at {end}"),
            "Renew it before then: no restart is needed",
        )
    });
}

impl TlsContent {
    /// `now` is in seconds since 1970.
    pub(super) fn inspect(&self, now: i64) -> Certificates {
        let [chain, trusted]: [Vec<X509Certificate<'_>>; 2] =
            [&self.chain, &self.trusted].map(|all| all.iter().map_while(|der| parse(der).ok()).collect());
        let mut found = Certificates::default();
        let Some(server) = chain.first() else {
            found.risk = Some(Problem::new(
                "--cert-file: the certificate cannot be parsed, so its validity is unknown",
                "Reissue it",
            ));
            return found;
        };

        found.names = names(server);
        found.revoked = self.revoked;
        found.expires = i64::MAX;
        check_period(
            &mut found,
            "--cert-file: the certificate",
            period(server),
            true,
            now,
        );

        if matches!(server.extended_key_usage(), Ok(Some(usage)) if !usage.value.server_auth && !usage.value.any)
        {
            found.fault = Some(Problem::new(
                "--cert-file: the certificate's extendedKeyUsage lacks serverAuth, so TLS clients reject it",
                "Reissue it",
            ));
        }

        // Follow the chain upwards. An `anchor` is an issuer from --trusted-ca-file, and `sent` is one that
        // clients receive with the certificate.
        let mut current: &X509Certificate<'_> = server;
        for depth in 0..CHAIN_LENGTH_MAX {
            let anchor: Option<&X509Certificate<'_>> =
                best(trusted.iter().filter(|issuer| has_issued(issuer, current)), now);
            found.trusts_issuer |= anchor.is_some();
            // A self-signed certificate is a root, and ends the chain.
            if has_issued(current, current) {
                break;
            }

            found.issuers.push(issuer(current));
            let sent: Option<&X509Certificate<'_>> =
                best(chain.iter().filter(|issuer| has_issued(issuer, current)), now);
            if let Some(ca) = best(sent.into_iter().chain(anchor), now) {
                // Clients may have their own, valid copy of a root or of a higher issuer.
                let is_required = depth == 0 && !has_issued(ca, ca);
                check_period(
                    &mut found,
                    "--cert-file: the issuer's certificate",
                    period(ca),
                    is_required,
                    now,
                );
            }

            let Some(next) = sent else { break };
            current = next;
        }

        if let Some(ca) = best(trusted.iter(), now) {
            // rustls ignores the validity of a trust anchor, but clients that use the same CA do not.
            check_period(
                &mut found,
                "--trusted-ca-file: the newest certificate",
                period(ca),
                false,
                now,
            );
            found.client_cas = (trusted
                .iter()
                .filter(|authority| period(authority).contains(&now))
                .chain([ca]))
            .map(|authority| fingerprint([authority.subject().as_raw(), authority.public_key().raw]))
            .collect();
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn severity_rises_as_certificate_nears_expiry() {
        for (lifetime_days, day, expected) in [
            (365, -1, [true, false, false]),
            (365, 300, [false; 3]),
            (365, 340, [false, false, true]),
            (365, 355, [false, true, false]),
            (365, 365, [true, false, false]),
            (6, 4, [false, false, true]),
            (6, 5, [false, true, false]),
        ] {
            let mut found = Certificates::default();
            check_period(
                &mut found,
                "it",
                0..lifetime_days * DAY_SECONDS,
                true,
                day * DAY_SECONDS,
            );
            assert_eq!(
                [found.fault, found.risk, found.warning].map(|it| it.is_some()),
                expected,
                "{day}"
            );
        }
    }
}
