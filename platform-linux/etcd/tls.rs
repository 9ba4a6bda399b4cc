//! Certificates and keys from their files, and the handshake of the front.

use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use ostrakon_linux::cli::front::{Settings, Source, log, read_text};
use ostrakon_linux::untrusted::printable;
use tokio::net::TcpStream;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{self, ClientConfig, RootCertStore, ServerConfig};
use tokio_rustls::server::TlsStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::log::Seldom;

const HTTP2: &[u8] = b"h2";
const HTTP1: &[u8] = b"http/1.1";

const HAS_VERSIONS: &str = "ring has ciphers for TLS 1.2 and 1.3";

static OLD_VERSION: Seldom = Seldom::new();
static NO_HANDSHAKE: Seldom = Seldom::new();

// rustls prefers aws-lc for its post-quantum key exchange. ring builds faster, and with fewer tools.
#[allow(deprecated)]
fn ciphers() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// A file, and the option that names it.
#[derive(Clone, Copy)]
struct Named<'a>(&'static str, &'a Path);

impl Named<'_> {
    fn fault(self, why: impl std::fmt::Display) -> String {
        format!("{} {}: {why}", self.0, self.1.display())
    }

    /// Blanks around the lines are removed, because a file that was copied from YAML has them.
    fn pem(self) -> Result<String, String> {
        let text = read_text(self.1).map_err(|error| self.fault(error))?;
        let text = text.ok_or_else(|| {
            self.fault("found bytes that are no text, expected PEM. Convert DER with `openssl`")
        })?;
        Ok(String::from_iter(
            text.lines().flat_map(|line| [line.trim(), "\n"]),
        ))
    }

    fn certificates(self) -> Result<Vec<CertificateDer<'static>>, String> {
        let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(self.pem()?.as_bytes()).collect();
        let found = found.map_err(|_| self.fault("a certificate is cut or damaged. Copy the file again"))?;
        let none =
            || self.fault("found no certificate, expected one that begins with -----BEGIN CERTIFICATE-----");
        (!found.is_empty()).then_some(found).ok_or_else(none)
    }

    fn key(self) -> Result<PrivateKeyDer<'static>, String> {
        let text = self.pem()?;
        if text.contains("BEGIN ENCRYPTED") || text.contains("4,ENCRYPTED") {
            return Err(self.fault("the key has a password, expected none. Remove it with `openssl pkey`"));
        }
        PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|_| {
            self.fault(
                "found no whole private key, expected one that begins like -----BEGIN PRIVATE KEY-----",
            )
        })
    }

    fn authorities(self) -> Result<Arc<RootCertStore>, String> {
        let mut roots = RootCertStore::empty();
        for certificate in self.certificates()? {
            roots
                .add(certificate)
                .map_err(|error| self.fault(explain(&error)))?;
        }
        Ok(Arc::new(roots))
    }
}

fn is_of_version_1(error: &dyn std::fmt::Debug) -> bool {
    // rustls has no variant for this, and passes on the error of its parser.
    format!("{error:?}").contains("UnsupportedCertVersion")
}

/// An error of TLS, with a remedy if its cause is a usual one.
pub(crate) fn explain(error: &(dyn std::error::Error + 'static)) -> String {
    match error.downcast_ref() {
        _ if is_of_version_1(&error) => "the certificate has version 1, expected 3. Sign it again with an extension, as with `openssl x509 -req -extfile FILE`"
            .to_owned(),
        Some(rustls::Error::InconsistentKeys(_)) => "the key does not belong to the first certificate".to_owned(),
        _ => printable(error.to_string()),
    }
}

/// The client that copies a running etcd. `None` for an http URL.
pub(crate) fn connector(source: &Source) -> Result<Option<TlsConnector>, String> {
    let Some(authorities) = &source.cacert else {
        return Ok(None);
    };
    let builder = ClientConfig::builder_with_provider(ciphers()).with_safe_default_protocol_versions();
    let builder = builder
        .expect(HAS_VERSIONS)
        .with_root_certificates(Named("--cacert", authorities).authorities()?);
    let mut config = match source.cert.as_ref().zip(source.key.as_ref()) {
        None => builder.with_no_client_auth(),
        Some((cert, key)) => {
            let cert = Named("--cert", cert);
            let config = builder.with_client_auth_cert(cert.certificates()?, Named("--key", key).key()?);
            config.map_err(|error| cert.fault(explain(&error)))?
        }
    };
    config.alpn_protocols = vec![HTTP2.to_vec()];
    Ok(Some(Arc::new(config).into()))
}

struct Files {
    cert: PathBuf,
    key: PathBuf,
    authorities: Option<PathBuf>,
}

/// For each file its inode, its length and the time of its last change.
type Stamps = Vec<Option<(u64, u64, i64, i64)>>;

impl Files {
    fn stamps(&self) -> Stamps {
        let stamp = |path: &PathBuf| {
            path.metadata()
                .ok()
                .map(|file| (file.ino(), file.len(), file.ctime(), file.ctime_nsec()))
        };
        [&self.cert, &self.key]
            .into_iter()
            .chain(&self.authorities)
            .map(stamp)
            .collect()
    }

    fn read(&self) -> Result<TlsAcceptor, String> {
        let verifier = match self
            .authorities
            .as_deref()
            .map(|path| Named("--trusted-ca-file", path))
        {
            None => WebPkiClientVerifier::no_client_auth(),
            Some(file) => WebPkiClientVerifier::builder_with_provider(file.authorities()?, ciphers())
                .build()
                .map_err(|error| file.fault(error))?,
        };
        let (cert, key) = (Named("--cert-file", &self.cert), Named("--key-file", &self.key));
        let builder = ServerConfig::builder_with_provider(ciphers()).with_safe_default_protocol_versions();
        let config = builder
            .expect(HAS_VERSIONS)
            .with_client_cert_verifier(verifier)
            .with_single_cert(cert.certificates()?, key.key()?);
        let mut config = config.map_err(|error| {
            format!(
                "{} (with --key-file {})",
                cert.fault(explain(&error)),
                self.key.display()
            )
        })?;
        config.alpn_protocols = vec![HTTP2.to_vec(), HTTP1.to_vec()];
        Ok(Arc::new(config).into())
    }
}

/// Reads its files again when they change, so that a renewed certificate needs no restart.
pub(crate) struct Acceptor {
    files: Files,
    loaded: Mutex<(Stamps, TlsAcceptor)>,
}

impl Acceptor {
    /// `None` if the front has no certificate.
    pub(crate) fn new(settings: &Settings) -> Result<Option<Arc<Self>>, String> {
        let Some((cert, key)) = settings.cert_file.clone().zip(settings.key_file.clone()) else {
            return Ok(None);
        };
        let files = Files {
            cert,
            key,
            authorities: settings.trusted_ca_file.clone(),
        };
        let loaded = Mutex::new((files.stamps(), files.read()?));
        Ok(Some(Arc::new(Self { files, loaded })))
    }

    fn current(&self) -> TlsAcceptor {
        let (stamps, acceptor) = &mut *self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        let now = self.files.stamps();
        if std::mem::replace(stamps, now.clone()) != now {
            match self.files.read() {
                Ok(renewed) => {
                    *acceptor = renewed;
                    log("the certificates were read again");
                }
                Err(why) => log(format_args!("the earlier certificates stay in use: {why}")),
            }
        }
        acceptor.clone()
    }

    pub(crate) async fn accept(&self, socket: TcpStream, peer: SocketAddr) -> Option<TlsStream<TcpStream>> {
        let error = match self.current().accept(socket).await {
            Ok(stream) => return Some(stream),
            Err(error) => error,
        };
        // Any other error only says that the client has left, as a check of the port does.
        let refusal: &rustls::Error = error.get_ref()?.downcast_ref()?;
        let kind = if is_of_version_1(refusal) {
            &OLD_VERSION
        } else {
            &NO_HANDSHAKE
        };
        kind.log(format_args!(
            "no TLS with the client at {peer}: {}",
            explain(refusal)
        ));
        None
    }
}
