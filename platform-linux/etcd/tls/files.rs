//! Loads certificates, private keys and revocation lists. It tolerates the encodings and indentation that
//! editors add, and its errors name the option and the fix.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;

use ostrakon_linux::cli::front::{read_bytes, read_text};
use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};

use super::explain;

/// A file, and the option that names it.
#[derive(Clone, Copy)]
pub(super) struct TlsFile<'a>(pub(super) &'static str, pub(super) &'a Path);

impl TlsFile<'_> {
    pub(super) fn error(self, why: impl std::fmt::Display) -> String {
        format!("{} {}: {why}", self.0, self.1.display())
    }

    /// Trims each line, because PEM that was copied from YAML is indented.
    fn pem(self) -> Result<String, String> {
        let text = read_text(self.1).map_err(|error| self.error(error))?;
        let text =
            text.ok_or_else(|| self.error("found binary data, expected PEM. Convert DER with `openssl`"))?;
        Ok(text.lines().flat_map(|line| [line.trim(), "\n"]).collect())
    }

    pub(super) fn certificates(self) -> Result<Vec<CertificateDer<'static>>, String> {
        let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(self.pem()?.as_bytes()).collect();
        let found =
            found.map_err(|_| self.error("a certificate is truncated or corrupt. Copy the file again"))?;
        let none =
            || self.error("found no certificate, expected one that begins with -----BEGIN CERTIFICATE-----");
        (!found.is_empty()).then_some(found).ok_or_else(none)
    }

    pub(super) fn key(self) -> Result<PrivateKeyDer<'static>, String> {
        let text = self.pem()?;
        if text.contains("BEGIN ENCRYPTED") || text.contains("4,ENCRYPTED") {
            return Err(self.error(
                "the key is encrypted, which is not supported. Remove its password with `openssl pkey`",
            ));
        }
        PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|_| {
            self.error(
                "found no complete private key, expected a PEM block such as -----BEGIN PRIVATE KEY-----",
            )
        })
    }

    pub(super) fn authorities(self) -> Result<Arc<RootCertStore>, String> {
        let mut roots = RootCertStore::empty();
        for certificate in self.certificates()? {
            roots
                .add(certificate)
                .map_err(|error| self.error(explain(&error)))?;
        }
        Ok(Arc::new(roots))
    }

    /// The revoked serial numbers in a CRL file. Accepts DER, which etcd uses, and PEM, which openssl writes.
    pub(super) fn revoked(self) -> Result<HashSet<Vec<u8>>, String> {
        let damaged = || {
            self.error(
                "found no complete certificate revocation list, expected one as written by `openssl crl`",
            )
        };
        let lists = match self.pem() {
            Ok(text) => CertificateRevocationListDer::pem_slice_iter(text.as_bytes()).collect(),
            Err(_) => Ok(vec![
                read_bytes(self.1).map_err(|error| self.error(error))?.into(),
            ]),
        };
        let lists: Vec<_> = lists
            .ok()
            .filter(|lists: &Vec<_>| !lists.is_empty())
            .ok_or_else(damaged)?;
        let mut serials = HashSet::new();
        for list in &lists {
            let (_, list) = x509_parser::parse_x509_crl(list).map_err(|_| damaged())?;
            serials.extend(
                list.iter_revoked_certificates()
                    .map(|revoked| revoked.serial().to_bytes_be()),
            );
        }
        Ok(serials)
    }
}
