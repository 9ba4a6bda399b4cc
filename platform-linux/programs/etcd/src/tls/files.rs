//! Loads certificates, private keys and revocation lists. Its errors name the option and the fix.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;

use ostrakon_cli::front::{decode_text, read_bytes};
use ostrakon_sys::problem::Problem;
use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};

use super::explain;

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";

/// The PEM labels of each kind of block that is read.
const CERTIFICATE: &[&str] = &["CERTIFICATE"];
const PRIVATE_KEY: &[&str] = &["PRIVATE KEY", "RSA PRIVATE KEY", "EC PRIVATE KEY"];
const REVOCATION_LIST: &[&str] = &["X509 CRL"];

/// The first byte of a certificate, key or revocation list in DER.
const DER_SEQUENCE: u8 = 0x30;

/// A file, and the option that names it.
#[derive(Clone, Copy)]
pub(super) struct TlsFile<'a>(pub(super) &'static str, pub(super) &'a Path);

enum Content {
    Pem(String),
    Der(Vec<u8>),
}

impl TlsFile<'_> {
    pub(super) fn error(self, why: impl Into<Problem>) -> Problem {
        why.into()
            .after(format_args!("{} {}: ", self.0, self.1.display()))
    }

    fn read(self) -> Result<Content, Problem> {
        let bytes = read_bytes(self.1).map_err(|error| self.error(error.to_string()))?;
        match decode_text(&bytes) {
            Ok(text) => Ok(Content::Pem(text)),
            Err(_) if bytes.starts_with(&[DER_SEQUENCE]) => Ok(Content::Der(bytes)),
            Err(why) => Err(self.error(why)),
        }
    }

    fn pem(self) -> Result<String, Problem> {
        match self.read()? {
            Content::Pem(text) => Ok(text),
            Content::Der(_) => Err(self.error("found binary data, expected PEM. Convert DER with `openssl`")),
        }
    }

    /// Every block with one of these labels. The parser skips a block that does not begin its line, which
    /// could drop a revocation list. So the blocks are also counted.
    fn blocks<T: PemObject>(self, text: &str, labels: &[&str]) -> Result<Vec<T>, Problem> {
        let begun: usize = labels
            .iter()
            .map(|label| text.matches(&format!("{BEGIN}{label}-")).count())
            .sum();

        let blocks: Result<Vec<T>, _> = T::pem_slice_iter(text.as_bytes()).collect();
        match (blocks, misplaced_marker_line(text)) {
            (Ok(blocks), _) if blocks.len() == begun => Ok(blocks),
            (_, Some(line)) => Err(self.error(Problem::new(
                format!(
                    "line {line}: found indentation or other text before -----BEGIN or -----END, expected it \
                     at the start of a line"
                ),
                "If it is commented out, delete it. Otherwise remove the indentation, or add a line break",
            ))),
            (_, None) => Err(self.error(Problem::new(
                "a PEM block is truncated or corrupt",
                "Copy the file again",
            ))),
        }
    }

    pub(super) fn certificates(self) -> Result<Vec<CertificateDer<'static>>, Problem> {
        let found = self.blocks(&self.pem()?, CERTIFICATE)?;
        let none =
            || self.error("found no certificate, expected one that begins with -----BEGIN CERTIFICATE-----");
        (!found.is_empty()).then_some(found).ok_or_else(none)
    }

    pub(super) fn key(self) -> Result<PrivateKeyDer<'static>, Problem> {
        let text = self.pem()?;
        // The first marker is that of PKCS #8. The second is in the `Proc-Type` header of older formats.
        if text.contains("BEGIN ENCRYPTED") || text.contains("4,ENCRYPTED") {
            return Err(self.error(Problem::new(
                "the key is encrypted, which is not supported",
                "Remove its password with `openssl pkey`",
            )));
        }

        self.blocks(&text, PRIVATE_KEY)?
            .into_iter()
            .next()
            .ok_or_else(|| {
                self.error(
                    "found no complete private key, expected a PEM block such as -----BEGIN PRIVATE KEY-----",
                )
            })
    }

    pub(super) fn authorities(self) -> Result<Arc<RootCertStore>, Problem> {
        let mut roots = RootCertStore::empty();
        for certificate in self.certificates()? {
            roots
                .add(certificate)
                .map_err(|error| self.error(explain(&error)))?;
        }
        Ok(Arc::new(roots))
    }

    /// The revoked serial numbers in a CRL file. Accepts DER, which etcd uses, and PEM, which openssl writes.
    pub(super) fn revoked(self) -> Result<HashSet<Vec<u8>>, Problem> {
        let damaged = || {
            self.error(
                "found no complete certificate revocation list, expected one as written by `openssl crl`",
            )
        };
        let lists: Vec<CertificateRevocationListDer<'_>> = match self.read()? {
            Content::Pem(text) => self.blocks(&text, REVOCATION_LIST)?,
            Content::Der(bytes) => vec![bytes.into()],
        };
        if lists.is_empty() {
            return Err(damaged());
        }

        let mut serials = HashSet::new();
        for list in &lists {
            let (rest, list) = x509_parser::parse_x509_crl(list).map_err(|_| damaged())?;
            if !rest.trim_ascii().is_empty() {
                return Err(self.error(
                    "found more data after the revocation list, expected one list in DER. Concatenate several as PEM",
                ));
            }
            serials.extend(
                list.iter_revoked_certificates()
                    .map(|revoked| revoked.serial().to_bytes_be()),
            );
        }
        Ok(serials)
    }
}

/// The number of the first line in which something precedes a block's BEGIN or END.
fn misplaced_marker_line(text: &str) -> Option<usize> {
    let is_misplaced = |line: &str| {
        [BEGIN, END]
            .iter()
            .any(|marker| line.rfind(marker).is_some_and(|at| at > 0))
    };
    // A lone carriage return also counts as a line break.
    let index = text.lines().position(|line| line.split('\r').any(is_misplaced))?;
    Some(index + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block(label: &str) -> String {
        format!("{BEGIN}{label}-----\nMAA=\n{END}{label}-----\n")
    }

    fn load<T>(bytes: impl AsRef<[u8]>, read: impl Fn(TlsFile<'_>) -> T) -> T {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, bytes).unwrap();
        read(TlsFile("--file", file.path()))
    }

    #[test]
    fn block_that_the_parser_would_skip_is_refused() {
        for label in ["CERTIFICATE", "EC PRIVATE KEY", "X509 CRL"] {
            let block = block(label);
            let error = |file: TlsFile<'_>| match label {
                "CERTIFICATE" => file.certificates().unwrap_err(),
                "X509 CRL" => file.revoked().unwrap_err(),
                _ => file.key().unwrap_err(),
            };

            for (text, expected) in [
                (format!("{block}  {block}"), "line 4: found indentation"),
                (
                    format!("{}{block}", block.trim()),
                    "line 3: found indentation or other text",
                ),
                (
                    format!("{block}\u{feff}{block}"),
                    "line 4: found a byte order mark",
                ),
                (format!("{BEGIN}{label}-----\n{block}"), "truncated"),
            ] {
                let why = load(text, error);
                assert!(why.to_string().contains(expected), "{why}");
            }
        }
    }

    #[test]
    fn comments_and_blocks_of_other_kinds_are_ignored() {
        let blocks = [
            "EC PARAMETERS",
            "EC PRIVATE KEY",
            "CERTIFICATE",
            "CERTIFICATE REQUEST",
        ]
        .map(block);
        let text = format!("subject=CN=a\n{}", blocks.concat());

        assert_eq!(load(&text, |file| file.certificates()).unwrap().len(), 1);
        assert_eq!(load(&text, |file| file.key()).unwrap().secret_der(), [0x30, 0]);
    }

    #[test]
    fn revocation_list_in_legacy_encoding_is_not_taken_for_der() {
        let bytes = [b"# M\xfcller\n", block("X509 CRL").as_bytes()].concat();
        let why = load(bytes, |file| file.revoked()).unwrap_err();
        assert!(why.to_string().contains("line 1: unsupported encoding"), "{why}");
    }
}
