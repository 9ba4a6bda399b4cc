//! With `--strict`, a check that did not run is a failure, unless a list allows it.

use ostrakon_harness::failure::{Result, ensure};

/// The allowed skip reasons, one substring per line. Comments say why each is unavoidable.
const ALLOWED: &str = include_str!("../../../.ci/allowed-skips");

pub(super) fn check(reasons: &[String]) -> Result<()> {
    let refused = refused(ALLOWED, reasons);
    ensure(refused.is_empty(), || {
        format!(
            "these checks were skipped, but must run:\n  {}\nInstall what they need in .ci/install, or \
             list them in .ci/allowed-skips",
            refused.join("\n  ")
        )
    })
}

fn refused<'a>(list: &str, reasons: &'a [String]) -> Vec<&'a str> {
    let allowed = list
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    let reasons = reasons.iter().map(String::as_str);
    reasons
        .filter(|reason| !allowed.clone().any(|piece| reason.contains(piece)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_allowlisted_skips_pass() {
        let reasons = ["a disk: no btrfs here", "TLS: openssl is missing"].map(str::to_owned);
        assert_eq!(
            refused("# openssl\n\nno btrfs\n", &reasons),
            ["TLS: openssl is missing"]
        );
        assert!(check(&reasons[1..]).is_err() && check(&[]).is_ok());
    }
}
