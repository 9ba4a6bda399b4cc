//! Client certificate verification, compatible with etcd.
//!
//! rustls follows WebPKI rules. etcd also accepts X.509 v1 certificates, CA certificates, and any
//! certificate that is itself in the trusted file. The gateway accepts these too, unless they need an
//! intermediate CA.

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
use x509_parser::oid_registry::{OID_PKCS1_SHA1WITHRSA, OID_SHA1_WITH_RSA};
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
    let is_unread = |extension: &x509_parser::extensions::X509Extension<'_>| {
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
    } else if certificate.extensions().iter().any(is_unread) {
        Err(CertificateError::UnhandledCriticalExtension.into())
    } else {
        Ok(())
    }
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
            return Some(check_usable(&certificate, now));
        }
        let trusted = self.trusted.iter().filter_map(|authority| parse(authority).ok());
        let signers = trusted.filter(|authority| has_signed(authority, &certificate));
        let best = signers
            .map(|authority| check_usable(&authority, now))
            .min_by_key(Result::is_err)?;
        Some(best.and_then(|()| check_usable(&certificate, now)))
    }

    fn is_for_allowed_host(&self, presented: &CertificateDer<'_>) -> bool {
        let is_for = |name| {
            ParsedCertificate::try_from(presented)
                .is_ok_and(|parsed| verify_server_name(&parsed, name).is_ok())
        };
        self.hostnames.is_empty() || self.hostnames.iter().any(is_for)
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
        if let Err(error) = chained.unwrap_or(Err(CertificateError::UnknownIssuer.into())) {
            self.verify_without_chain(presented, now).unwrap_or(Err(error))?;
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
        if self.is_for_allowed_host(presented) {
            Ok(ClientCertVerified::assertion())
        } else {
            Err(refused(
                "no subjectAltName of the certificate matches --client-cert-allowed-hostname",
            ))
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        presented: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let certificate = parse(presented)?;
        if certificate.version() != X509Version::V1 {
            return verify_tls12_signature(message, presented, signed, &self.algorithms);
        }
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
        if certificate.version() != X509Version::V1 {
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
