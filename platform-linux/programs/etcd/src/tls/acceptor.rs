//! The server side of TLS. Builds the rustls configuration from etcd's options, reloads it when a
//! certificate file changes, and performs the handshake for each connection.

use std::fmt::Display;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ostrakon_cli::front::{Certificates, Settings, TlsVersion, fingerprint, log, warn};
use ostrakon_linux_shim::untrusted::printable;
use ostrakon_sys::problem::Problem;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::{ServerName, UnixTime};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::version::{TLS12, TLS13};
use tokio_rustls::rustls::{self, ConfigBuilder, ServerConfig, SupportedCipherSuite, WantsVerifier};
use tokio_rustls::server::TlsStream;

use super::clients::{ClientCertificate, Revoked, Verifier};
use super::validity::TlsContent;
use super::{HTTP2, TlsFile, ciphers, explain};
use crate::log::RateLimitedLog;

const HTTP1: &[u8] = b"http/1.1";

static BAD_CERTIFICATE: RateLimitedLog = RateLimitedLog::for_connections();
static NO_HANDSHAKE: RateLimitedLog = RateLimitedLog::for_connections();

/// Whether `name` is Go's name for the suite.
fn is_named(suite: &SupportedCipherSuite, name: &str) -> bool {
    // rustls uses the standard names, except that it starts those of TLS 1.3 with "TLS13_".
    let own = format!("{:?}", suite.suite()).replace("TLS13_", "TLS_");
    // Go also accepts the ChaCha20-Poly1305 suites without their "_SHA256" suffix.
    own == name || (name.ends_with("POLY1305") && own.strip_suffix("_SHA256") == Some(name))
}

/// Applies `--cipher-suites`. As in Go, a list without any TLS 1.3 suite does not restrict TLS 1.3.
fn allowed_ciphers(names: &[String]) -> Result<CryptoProvider, String> {
    let mut provider = CryptoProvider::clone(&ciphers());
    let names = names.iter().map(|name| name.trim());
    let all = provider.cipher_suites.clone();

    let lacking: Vec<_> = names
        .clone()
        .filter(|name| !all.iter().any(|suite| is_named(suite, name)))
        .collect();
    // A name of the form TLS_..._WITH_... may be a suite that only Go has, so it gets just a warning.
    // Any other unknown name is a mistake.
    if let Some(name) = lacking
        .iter()
        .find(|name| !name.starts_with("TLS_") || !name.contains("_WITH_"))
    {
        return Err(format!(
            "--cipher-suites: found {}, expected names such as TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
            printable(name)
        ));
    } else if !lacking.is_empty() {
        warn(format_args!(
            "--cipher-suites: the gateway does not support {}",
            printable(lacking.join(", "))
        ));
    }

    let is_listed = |suite: &SupportedCipherSuite| names.clone().any(|name| is_named(suite, name));
    let limits_13 = all
        .iter()
        .any(|suite| suite.tls13().is_some() && is_listed(suite));
    if names.len() > 0 {
        provider
            .cipher_suites
            .retain(|suite| is_listed(suite) || (suite.tls13().is_some() && !limits_13));
    }
    Ok(provider)
}

fn parse_hostname(name: &str) -> Result<ServerName<'static>, String> {
    ServerName::try_from(name.trim().to_owned()).map_err(|_| {
        format!(
            "--client-cert-allowed-hostname: found {}, expected a name or an address",
            printable(name)
        )
    })
}

/// The parsed TLS options, from which the configuration is rebuilt on each reload.
struct TlsOptions {
    builder: ConfigBuilder<ServerConfig, WantsVerifier>,
    cert: PathBuf,
    key: PathBuf,
    ca_file: Option<PathBuf>,
    crl_file: Option<PathBuf>,
    hostnames: Vec<ServerName<'static>>,
    common_names: Vec<String>,
}

/// Each file's inode, size and ctime, to detect changes.
type FileStamps = Vec<Option<(u64, u64, i64, i64)>>;

impl TlsOptions {
    fn new(settings: &Settings, cert: PathBuf, key: PathBuf) -> Result<Self, Problem> {
        let allowed = settings.tls_min_version..=settings.tls_max_version;
        let versions = [(TlsVersion::V13, &TLS13), (TlsVersion::V12, &TLS12)].into_iter();
        let versions: Vec<_> = versions
            .filter(|(name, _)| allowed.contains(name))
            .map(|(_, version)| version)
            .collect();

        let builder = ServerConfig::builder_with_provider(allowed_ciphers(&settings.cipher_suites)?.into());
        let builder = builder.with_protocol_versions(&versions).map_err(
            |_| "--cipher-suites leaves no suite for TLS 1.2. Add one with ECDHE and GCM, or allow TLS 1.3",
        )?;

        Ok(Self {
            builder,
            cert,
            key,
            ca_file: settings.trusted_ca_file.clone(),
            crl_file: settings.client_crl_file.clone(),
            common_names: settings.client_cert_allowed_cn.clone(),
            hostnames: settings
                .client_cert_allowed_hostname
                .iter()
                .map(|name| parse_hostname(name))
                .collect::<Result<_, _>>()?,
        })
    }

    fn stamps(&self) -> FileStamps {
        let stamp = |path: &PathBuf| {
            path.metadata()
                .ok()
                .map(|file| (file.ino(), file.len(), file.ctime(), file.ctime_nsec()))
        };
        let files = [&self.cert, &self.key].into_iter().chain(&self.ca_file);
        files.chain(&self.crl_file).map(stamp).collect()
    }

    fn read_identity(&self) -> Result<Arc<CertifiedKey>, Problem> {
        let cert = TlsFile("--cert-file", &self.cert);
        let chain = cert.certificates()?;
        let key = TlsFile("--key-file", &self.key).key()?;

        let identity = CertifiedKey::from_der(chain, key, self.builder.crypto_provider());
        identity.map(Arc::new).map_err(|error| {
            cert.error(format!(
                "{} (with --key-file {})",
                explain(&error),
                self.key.display()
            ))
        })
    }

    fn read_verifier(&self) -> Result<Option<Verifier>, Problem> {
        let Some(path) = &self.ca_file else {
            return Ok(None);
        };

        let file = TlsFile("--trusted-ca-file", path);
        let mut verifier =
            Verifier::trusting(file.certificates()?).map_err(|error| file.error(explain(&error)))?;
        verifier.hostnames = self.hostnames.clone();
        verifier.common_names = self.common_names.clone();
        Ok(Some(verifier))
    }

    fn read_revoked(&self) -> Result<Revoked, Problem> {
        match &self.crl_file {
            Some(path) => TlsFile("--client-crl-file", path).revoked().map(Arc::new),
            None => Ok(Revoked::default()),
        }
    }

    /// The session cache starts empty, so no client can resume a session that other files have admitted.
    fn acceptor(&self, parts: &Parts) -> TlsAcceptor {
        let verifier: Arc<dyn ClientCertVerifier> = match parts.verifier.clone() {
            Some(mut verifier) => {
                verifier.revoked = Arc::clone(&parts.revoked);
                Arc::new(verifier)
            }
            None => WebPkiClientVerifier::no_client_auth(),
        };

        let mut config = self
            .builder
            .clone()
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&parts.identity))));
        config.alpn_protocols = vec![HTTP2.to_vec(), HTTP1.to_vec()];
        Arc::new(config).into()
    }
}

/// The last valid content of the files. Each part is reloaded on its own, so that a half-finished renewal of
/// one does not keep a client from being revoked in another.
struct Parts {
    identity: Arc<CertifiedKey>,
    verifier: Option<Verifier>,
    revoked: Revoked,
}

impl Parts {
    fn read(options: &TlsOptions) -> Result<Self, Problem> {
        Ok(Self {
            verifier: options.read_verifier()?,
            revoked: options.read_revoked()?,
            identity: options.read_identity()?,
        })
    }

    /// Returns the errors of the parts that stay as they were.
    fn reload(&mut self, options: &TlsOptions) -> Vec<String> {
        let outcomes = [
            options.read_verifier().map(|verifier| self.verifier = verifier),
            options.read_revoked().map(|revoked| self.revoked = revoked),
            options.read_identity().map(|identity| self.identity = identity),
        ];
        outcomes
            .into_iter()
            .filter_map(Result::err)
            .map(String::from)
            .collect()
    }

    fn content(&self) -> TlsContent {
        let verifier = self.verifier.as_ref();
        TlsContent {
            chain: self.identity.cert.clone(),
            trusted: verifier
                .map(|verifier| verifier.trusted.clone())
                .unwrap_or_default(),
            revoked: (!self.revoked.is_empty()).then(|| fingerprint(self.revoked.iter())),
        }
    }
}

struct Loaded {
    stamps: FileStamps,
    parts: Parts,
    acceptor: TlsAcceptor,
    /// Why some files, as they are now, cannot be used.
    reload_errors: Vec<String>,
}

/// Reads its files again when they change, so that a renewed certificate needs no restart.
pub(crate) struct Acceptor {
    options: TlsOptions,
    loaded: Mutex<Loaded>,
    /// Tells the open connections of a new revocation list.
    revoked: watch::Sender<Revoked>,
}

impl Acceptor {
    /// `None` if no server certificate is configured.
    pub(crate) fn new(settings: &Settings) -> Result<Option<Arc<Self>>, Problem> {
        let Some((cert, key)) = settings.cert_file.clone().zip(settings.key_file.clone()) else {
            return Ok(None);
        };
        let options = TlsOptions::new(settings, cert, key)?;
        let stamps = options.stamps();
        let parts = Parts::read(&options)?;

        Ok(Some(Arc::new(Self {
            revoked: watch::Sender::new(Arc::clone(&parts.revoked)),
            loaded: Mutex::new(Loaded {
                stamps,
                acceptor: options.acceptor(&parts),
                parts,
                reload_errors: Vec::new(),
            }),
            options,
        })))
    }

    fn current(&self) -> MutexGuard<'_, Loaded> {
        let now = self.options.stamps();
        let mut loaded: MutexGuard<'_, Loaded> = self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        if loaded.stamps == now {
            return loaded;
        }

        loaded.stamps = now;
        loaded.reload_errors = loaded.parts.reload(&self.options);
        loaded.acceptor = self.options.acceptor(&loaded.parts);
        self.revoked.send_replace(Arc::clone(&loaded.parts.revoked));

        if loaded.reload_errors.is_empty() {
            log("reloaded the certificates");
        }
        for why in &loaded.reload_errors {
            warn(format_args!(
                "cannot reload the certificates of one option, so its previous ones stay in use: {why}"
            ));
        }
        loaded
    }

    /// Reloads changed files, and checks the certificates in use. Blocks if a filesystem hangs.
    pub(super) fn inspect(&self) -> Certificates {
        let (content, error) = {
            let loaded: MutexGuard<'_, Loaded> = self.current();
            (loaded.parts.content(), loaded.reload_errors.first().cloned())
        };

        let mut found = content.inspect(UnixTime::now().as_secs() as i64);
        if let Some(why) = error {
            found.risk = Some(
                format!("the etcd gateway would fail to restart with its current TLS files: {why}").into(),
            );
        }
        found
    }

    /// Performs the handshake. Also returns the client's certificate. A failure returns the socket.
    pub(crate) async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        socket: S,
        peer: impl Display,
    ) -> Result<(TlsStream<S>, Option<ClientCertificate>), S> {
        let acceptor = self.current().acceptor.clone();
        let (error, socket) = match acceptor.accept(socket).into_fallible().await {
            Ok(stream) => {
                let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
                let certificate = ClientCertificate::new(chain, self.revoked.subscribe());
                return Ok((stream, certificate));
            }
            Err(failure) => failure,
        };

        // Other errors only mean that the client disconnected, as a TCP health check does.
        let Some(refusal) = error.get_ref().and_then(|cause| cause.downcast_ref()) else {
            return Err(socket);
        };
        let kind = match refusal {
            rustls::Error::InvalidCertificate(_) | rustls::Error::General(_) => &BAD_CERTIFICATE,
            _ => &NO_HANDSHAKE,
        };
        kind.log(format_args!(
            "TLS handshake with the client at {peer} failed: {}",
            explain(refusal)
        ));
        Err(socket)
    }
}
