//! Recognizes a voter whose release is too old to run beside this one. Its reports lack findings, so it
//! must never count as healthy.

use std::fmt;

use semver::Version;

use super::Voter;

/// The oldest release from which a rolling upgrade works.
const OLDEST_SUPPORTED: Version = Version::new(0, 10, 0);

/// A voter's unsupported release. `None` if it has reported none.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UnsupportedRelease<'a>(Option<&'a str>);

impl Voter {
    pub fn unsupported_release(&self) -> Option<UnsupportedRelease<'_>> {
        let release = self.release.as_deref();
        let is_supported = match release {
            Some(text) => Version::parse(text).is_ok_and(|version| version >= OLDEST_SUPPORTED),
            // The leader's placeholder for a stopping voter that has never reported.
            None => self.stopping.is_some(),
        };

        (!is_supported).then_some(UnsupportedRelease(release))
    }
}

impl fmt::Display for UnsupportedRelease<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(release) => write!(
                f,
                "it runs release {release}, but all voters need {OLDEST_SUPPORTED} or later. Upgrade it"
            ),
            // An old leader does not relay the other voters' releases.
            None => write!(
                f,
                "it reports no release, but all voters need {OLDEST_SUPPORTED} or later. Upgrade it, and the \
                 leader if that is older too"
            ),
        }
    }
}
