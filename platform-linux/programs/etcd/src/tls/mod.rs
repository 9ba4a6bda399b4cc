//! TLS with rustls, for the gateway's listeners and for importing from a running etcd.
//!
//! - `files`: loads certificates and keys.
//! - `clients`: verifies client certificates.
//! - `acceptor`: the server's configuration and handshake.
//! - `validity`, `report`: whether clients would accept the certificates, and the report on that.

mod acceptor;
mod clients;
mod files;
mod report;
mod validity;

use std::sync::Arc;

pub(crate) use acceptor::Acceptor;
pub(crate) use clients::ClientCertificate;
use files::TlsFile;
use ostrakon_cli::front::Source;
use ostrakon_linux_shim::untrusted::printable;
pub(crate) use report::{examine, keep_reporting};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::{self, CertificateError, ClientConfig};

const HTTP2: &[u8] = b"h2";

const HAS_VERSIONS: &str = "ring has ciphers for TLS 1.2 and 1.3";

const KINDS_OF_KEYS: &str = "RSA with at least 2,048 bits, P-256, P-384 or Ed25519, and a signature \
    with neither SHA-1 nor ECDSA with SHA-512";

// rustls prefers aws-lc for its post-quantum key exchange. ring builds faster, and with fewer tools.
#[allow(deprecated)]
fn ciphers() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// The cause of a certificate error for which rustls has no variant.
fn explain_parser_error(error: &webpki::Error) -> String {
    match error {
        webpki::Error::UnsupportedCertVersion => {
            "the certificate has version 1, expected 3. Sign it again with an extension, as with `openssl x509 -req \
             -extfile FILE`"
                .to_owned()
        }
        webpki::Error::CaUsedAsEndEntity => {
            "this is a CA certificate (CA:TRUE). Use a certificate that the CA has signed".to_owned()
        }
        webpki::Error::UnsupportedCriticalExtension => {
            "a certificate has a critical extension that the gateway does not support there, such as \
             certificatePolicies. Reissue it without `critical`"
                .to_owned()
        }
        error => format!("a certificate is invalid: {error}"),
    }
}

/// Formats a TLS error, with a remedy for the common causes.
pub(crate) fn explain(error: &(dyn std::error::Error + 'static)) -> String {
    use rustls::Error::{General, InconsistentKeys, InvalidCertificate, NoCertificatesPresented};

    // The source of an I/O error skips the error that it wraps.
    let wrapped = error.downcast_ref().and_then(std::io::Error::get_ref);
    let cause = wrapped.map_or_else(|| error.downcast_ref(), |wrapped| wrapped.downcast_ref());

    match cause {
        Some(InvalidCertificate(CertificateError::Other(other))) => other
            .0
            .downcast_ref()
            .map_or_else(|| printable(other.to_string()), explain_parser_error),
        Some(InvalidCertificate(
            CertificateError::BadSignature
            | CertificateError::UnsupportedSignatureAlgorithmContext { .. }
            | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
        )) => format!(
            "a certificate signature is invalid or uses an unsupported algorithm. Expected {KINDS_OF_KEYS}"
        ),
        Some(InconsistentKeys(_)) => "the key does not match the first certificate".to_owned(),
        Some(General(text)) if text.contains("private key") => {
            "unsupported key type, expected RSA with 2,048 to 4,096 bits, P-256, P-384 or Ed25519".to_owned()
        }
        Some(General(text)) => printable(text),
        Some(NoCertificatesPresented) => format!(
            "the client sent no certificate. It needs one signed by a CA in --trusted-ca-file, using \
             {KINDS_OF_KEYS}"
        ),
        Some(InvalidCertificate(CertificateError::UnknownIssuer)) => {
            "the certificate is not signed by a trusted CA (UnknownIssuer), or an intermediate certificate \
             is missing"
                .to_owned()
        }
        _ => printable(error.to_string()),
    }
}

/// The TLS client for importing from a running etcd. `None` for an http URL.
pub(crate) fn connector(source: &Source) -> Result<Option<TlsConnector>, String> {
    let Some(authorities) = &source.cacert else {
        return Ok(None);
    };

    let builder = ClientConfig::builder_with_provider(ciphers()).with_safe_default_protocol_versions();
    let builder = builder
        .expect(HAS_VERSIONS)
        .with_root_certificates(TlsFile("--cacert", authorities).authorities()?);
    let mut config = match source.cert.as_ref().zip(source.key.as_ref()) {
        None => builder.with_no_client_auth(),
        Some((cert, key)) => {
            let cert = TlsFile("--cert", cert);
            let config = builder.with_client_auth_cert(cert.certificates()?, TlsFile("--key", key).key()?);
            config.map_err(|error| cert.error(explain(&error)))?
        }
    };

    config.alpn_protocols = vec![HTTP2.to_vec()];
    Ok(Some(Arc::new(config).into()))
}
