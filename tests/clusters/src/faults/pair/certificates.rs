//! The TLS files of the etcd gateways, and their faults.

use std::fs;
use std::process::Command;

use ostrakon_harness::failure::{During, Result};
use ostrakon_harness::processes;

use super::{Fault, LEADER, Pair, STANDBY};

const NEW_KEY: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";

impl Pair {
    fn openssl(&self, line: &str) -> Result<()> {
        processes::output(
            Command::new("openssl")
                .current_dir(&self.site.dir)
                .args(line.split(' ')),
        )
        .map(drop)
    }

    pub(super) fn create_certificates(&self) -> Result<()> {
        // Both CAs have one name, as when the same script has run on each host.
        for ca in ["ca", "other"] {
            self.openssl(&format!(
                "req -x509 {NEW_KEY} -days 900 -subj /CN=ca -keyout {ca}.key -out {ca}"
            ))?;
        }
        [LEADER, STANDBY].into_iter().try_for_each(|host| {
            self.openssl(&format!(
                "req {NEW_KEY} -subj /CN=h{host} -keyout key.{host} -out request.{host}"
            ))?;
            self.set_certificate(host, None)
        })
    }

    pub(in crate::faults) fn set_certificate(&self, host: usize, fault: Option<Fault>) -> Result<()> {
        let owner = |wrong: Fault| -> usize { if fault == Some(wrong) { 1 - host } else { host } };
        let ca = |wrong: Fault| -> &str { if fault == Some(wrong) { "other" } else { "ca" } };
        let ip = self.site.lan.addr(owner(Fault::CertificateOfOtherHost)).ip();
        fs::write(self.site.file("names", host), format!("subjectAltName=IP:{ip}")).during("the names")?;
        fs::copy(
            self.site.dir.join(ca(Fault::CertificateOfClientsRejected)),
            self.site.file("ca", host),
        )
        .during("the client CA")?;
        self.openssl(&format!(
            "x509 -req -in request.{} -CA {ca} -CAkey {ca}.key -days {} -extfile names.{host} -out cert.{host}",
            owner(Fault::CertificateOfOtherKey),
            if fault == Some(Fault::CertificateExpired) { 0 } else { 800 },
            ca = ca(Fault::CertificateOfOtherCa),
        ))
    }
}
