//! Client certificate verification, compatible with etcd.
//!
//! rustls follows WebPKI rules. etcd also accepts X.509 v1 certificates, CA certificates, those with critical
//! certificate policies, and any certificate that is itself in the trusted file. The gateway accepts these too,
//! unless they need an intermediate CA.

use std::collections::HashSet;
use std::sync::Arc;

use tokio::sync::watch;
use tokio_rustls::rustls::client::danger::HandshakeSignatureValid;
use tokio_rustls::rustls::client::verify_server_name;
use tokio_rustls::rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
    verify_tls13_signature_with_raw_key,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{ParsedExtension, X509Extension};
use x509_parser::oid_registry::{OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA, OID_SIG_ECDSA_WITH_SHA512};
use x509_parser::time::ASN1Time;
use x509_parser::x509::X509Version;

/// The serial numbers in `--client-crl-file`.
pub(super) type Revoked = Arc<HashSet<Vec<u8>>>;

/// The verified certificate of an open connection.
pub(crate) struct ClientCertificate {
    pub(crate) common_name: Option<String>,
    /// Those of its whole chain.
    serials: Vec<Vec<u8>>,
    revoked: watch::Receiver<Revoked>,
}

impl ClientCertificate {
    pub(super) fn new(chain: &[CertificateDer<'_>], revoked: watch::Receiver<Revoked>) -> Option<Self> {
        let parsed = chain.iter().filter_map(|certificate| parse(certificate).ok());
        Some(Self {
            common_name: common_name(chain.first()?),
            serials: parsed
                .map(|certificate| certificate.serial.to_bytes_be())
                .collect(),
            revoked,
        })
    }

    /// Resolves when a new revocation list has it.
    pub(crate) async fn revoked(mut self) {
        let is_listed = |revoked: &Revoked| self.serials.iter().any(|serial| revoked.contains(serial));
        let _ = self.revoked.wait_for(is_listed).await;
    }
}

#[derive(Clone, Debug)]
pub(super) struct Verifier {
    /// The standard verifier, with the trusted certificates that are CAs. `None` if there are none.
    webpki: Option<Arc<dyn ClientCertVerifier>>,
    subjects: Vec<DistinguishedName>,
    pub(super) trusted: Vec<CertificateDer<'static>>,
    pub(super) revoked: Revoked,
    /// If there are any, a certificate must be valid for one of them.
    pub(super) hostnames: Vec<ServerName<'static>>,
    /// If there are any, a certificate must have one of them.
    pub(super) common_names: Vec<String>,
    algorithms: WebPkiSupportedAlgorithms,
}

pub(super) fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, Error> {
    match x509_parser::parse_x509_certificate(certificate) {
        Ok(([], parsed)) => Ok(parsed),
        _ => Err(CertificateError::BadEncoding.into()),
    }
}

/// The common name, which serves as the user name. As in Go, the last of several is used.
fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let parsed = parse(certificate).ok()?;
    let name = parsed.subject().iter_common_name().last()?;
    name.as_str().ok().map(str::to_owned)
}

fn refused(why: &str) -> Error {
    Error::General(why.to_owned())
}

/// Checks the validity period, extended key usage and critical extensions, but not the signature.
fn check_usable(certificate: &X509Certificate<'_>, now: UnixTime) -> Result<(), Error> {
    let now = ASN1Time::from_timestamp(now.as_secs() as i64).map_err(|_| Error::FailedToGetCurrentTime)?;
    let purposes = certificate
        .extended_key_usage()
        .map_err(|_| CertificateError::BadEncoding)?;
    let is_unread = |extension: &&X509Extension<'_>| {
        let parsed = extension.parsed_extension();
        extension.critical && (parsed.unsupported() || parsed.error().is_some())
    };

    if !certificate.validity().is_valid_at(now) {
        Err(refused(
            "the certificate or its CA has expired, or is not valid yet",
        ))
    } else if purposes.is_some_and(|purposes| !purposes.value.client_auth && !purposes.value.any) {
        Err(refused(
            "not a client certificate: its extendedKeyUsage lacks clientAuth",
        ))
    } else if let Some(extension) = certificate.extensions().iter().find(is_unread) {
        Err(unknown_extension(extension))
    } else {
        Ok(())
    }
}

/// Like [`check_usable`], for the client's own certificate.
fn check_leaf(certificate: &X509Certificate<'_>, now: UnixTime) -> Result<(), Error> {
    check_usable(certificate, now)?;

    let mut critical = certificate.extensions().iter().filter(|found| found.critical);
    match critical.find(|extension| !may_be_critical(extension)) {
        Some(extension) => Err(unknown_extension(extension)),
        None => Ok(()),
    }
}

/// The extensions that rustls understands, and the policies. Like etcd, the gateway requires no particular policy.
fn may_be_critical(extension: &X509Extension<'_>) -> bool {
    matches!(
        extension.parsed_extension(),
        ParsedExtension::BasicConstraints(_)
            | ParsedExtension::CRLDistributionPoints(_)
            | ParsedExtension::CertificatePolicies(_)
            | ParsedExtension::ExtendedKeyUsage(_)
            | ParsedExtension::KeyUsage(_)
            | ParsedExtension::NameConstraints(_)
            | ParsedExtension::SubjectAlternativeName(_)
    )
}

fn unknown_extension(extension: &X509Extension<'_>) -> Error {
    refused(&format!(
        "the certificate or its CA has the critical extension {}, which the gateway does not support. Reissue it \
         without `critical`",
        extension.oid
    ))
}

fn has_critical_policies(certificate: &X509Certificate<'_>) -> bool {
    certificate.extensions().iter().any(|extension| {
        extension.critical
            && matches!(
                extension.parsed_extension(),
                ParsedExtension::CertificatePolicies(_)
            )
    })
}

/// Whether rustls refuses to parse this certificate, so that it must be given the bare public key.
fn needs_raw_key(certificate: &X509Certificate<'_>) -> bool {
    certificate.version() == X509Version::V1 || has_critical_policies(certificate)
}

/// Why rustls cannot verify a chain with this certificate, although etcd could.
fn unsupported_feature(certificate: &X509Certificate<'_>) -> Option<Error> {
    if certificate.signature_algorithm.algorithm == OID_SIG_ECDSA_WITH_SHA512 {
        return Some(refused(
            "the certificate or an intermediate one is signed with ECDSA and SHA-512, which the gateway cannot \
             verify. Sign it again with SHA-256 or SHA-384, as with `openssl x509 -req -sha384`",
        ));
    }

    has_critical_policies(certificate).then(|| {
        refused(
            "the certificate or an intermediate one has a critical certificatePolicies extension, so the CA that \
             has signed the client's certificate must itself be in --trusted-ca-file, and have no name constraints. \
             Otherwise reissue the certificate without `critical`",
        )
    })
}

/// Whether this is a CA. X.509 v1 has no such flag, so there a self-issued certificate counts as one.
fn may_sign(certificate: &X509Certificate<'_>) -> bool {
    let is_old_root =
        certificate.version() == X509Version::V1 && certificate.subject() == certificate.issuer();
    (certificate.is_ca() || is_old_root)
        && certificate
            .key_usage()
            .is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign()))
}

fn has_signed(authority: &X509Certificate<'_>, certificate: &X509Certificate<'_>) -> bool {
    may_sign(authority)
        // Name constraints are enforced only on the rustls path.
        && matches!(authority.name_constraints(), Ok(None))
        && authority.subject().as_raw() == certificate.issuer().as_raw()
        && ![OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA].contains(&certificate.signature_algorithm.algorithm)
        && certificate.verify_signature(Some(authority.public_key())).is_ok()
}

impl Verifier {
    /// Only CAs become trust anchors. rustls lets any anchor sign, so a directly trusted client could
    /// otherwise issue itself a certificate for root.
    pub(super) fn trusting(trusted: Vec<CertificateDer<'static>>) -> Result<Self, Error> {
        let mut authorities = RootCertStore::empty();
        let mut subjects = Vec::new();
        for certificate in &trusted {
            let parsed = parse(certificate)?;
            subjects.push(parsed.subject().as_raw().to_vec().into());
            if may_sign(&parsed) {
                authorities.add(certificate.clone())?;
            }
        }

        Ok(Self {
            webpki: WebPkiClientVerifier::builder_with_provider(authorities.into(), super::ciphers())
                .build()
                .ok(),
            subjects,
            trusted,
            revoked: Revoked::default(),
            hostnames: Vec::new(),
            common_names: Vec::new(),
            algorithms: super::ciphers().signature_verification_algorithms,
        })
    }

    /// `None` unless the certificate or its direct issuer is in the trusted file.
    fn verify_without_chain(
        &self,
        presented: &CertificateDer<'_>,
        now: UnixTime,
    ) -> Option<Result<(), Error>> {
        let certificate = parse(presented).ok()?;
        if self.trusted.contains(presented) {
            return Some(check_leaf(&certificate, now));
        }

        let trusted = self.trusted.iter().filter_map(|authority| parse(authority).ok());
        let signers = trusted.filter(|authority| has_signed(authority, &certificate));
        // Several trusted certificates may match, such as a CA and its renewal. One usable one is enough.
        let best = signers
            .map(|authority| check_usable(&authority, now))
            .min_by_key(Result::is_err)?;
        Some(best.and_then(|()| check_leaf(&certificate, now)))
    }

    /// A more precise cause than rustls gives for a chain that it has refused.
    fn diagnose(&self, presented: &CertificateDer<'_>, chain: &[CertificateDer<'_>]) -> Option<Error> {
        (std::iter::once(presented).chain(chain))
            .filter(|certificate| !self.trusted.contains(certificate))
            .find_map(|certificate| unsupported_feature(&parse(certificate).ok()?))
    }

    fn check_hostname(&self, presented: &CertificateDer<'_>) -> Result<(), Error> {
        let is_for = |name| {
            ParsedCertificate::try_from(presented)
                .is_ok_and(|parsed| verify_server_name(&parsed, name).is_ok())
        };

        if self.hostnames.is_empty() || self.hostnames.iter().any(is_for) {
            Ok(())
        } else if has_critical_policies(&parse(presented)?) {
            Err(refused(
                "--client-cert-allowed-hostname cannot be checked for a certificate with a critical \
                 certificatePolicies extension. Reissue it without `critical`",
            ))
        } else {
            Err(refused(
                "no subjectAltName of the certificate matches --client-cert-allowed-hostname",
            ))
        }
    }
}

impl ClientCertVerifier for Verifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        presented: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let chained = self
            .webpki
            .as_ref()
            .map(|verifier| verifier.verify_client_cert(presented, chain, now));
        // If rustls refuses, apply etcd's wider rules. If those do not apply, report the best known cause.
        if let Err(error) = chained.unwrap_or(Err(CertificateError::UnknownIssuer.into())) {
            self.verify_without_chain(presented, now)
                .unwrap_or_else(|| Err(self.diagnose(presented, chain).unwrap_or(error)))?;
        }

        if !self.revoked.is_empty() {
            for certificate in chain.iter().chain([presented]) {
                if self.revoked.contains(&parse(certificate)?.serial.to_bytes_be()) {
                    return Err(refused("the certificate is revoked in --client-crl-file"));
                }
            }
        }

        let is_allowed = |name| self.common_names.contains(&name);
        if !self.common_names.is_empty() && !common_name(presented).is_some_and(is_allowed) {
            return Err(refused("the common name of the certificate is not in allowed-cn"));
        }
        self.check_hostname(presented)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        presented: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let certificate = parse(presented)?;
        if !needs_raw_key(&certificate) {
            return verify_tls12_signature(message, presented, signed, &self.algorithms);
        }

        // rustls has a raw-key function only for TLS 1.3, so try each algorithm of the signature scheme.
        let key = &certificate.public_key().subject_public_key.data;
        let of_scheme = self
            .algorithms
            .mapping
            .iter()
            .filter(|(scheme, _)| *scheme == signed.scheme);
        let mut algorithms = of_scheme.flat_map(|(_, algorithms)| *algorithms);
        if algorithms.any(|algorithm| {
            algorithm
                .verify_signature(key, message, signed.signature())
                .is_ok()
        }) {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        presented: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let certificate = parse(presented)?;
        if !needs_raw_key(&certificate) {
            return verify_tls13_signature(message, presented, signed, &self.algorithms);
        }
        verify_tls13_signature_with_raw_key(
            message,
            &certificate.public_key().raw.into(),
            signed,
            &self.algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
