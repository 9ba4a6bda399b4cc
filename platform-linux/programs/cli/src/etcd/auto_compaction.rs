//! Parses etcd's `--auto-compaction-mode` and `--auto-compaction-retention`.

use std::fmt;
use std::time::Duration;

use ostrakon_linux_shim::untrusted::printable;
use ostrakon_sys::problem::Problem;

const HOUR: Duration = Duration::from_secs(3600);

/// How much history automatic compaction keeps.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Retention {
    /// The mode `periodic`.
    Time(Duration),
    /// The mode `revision`.
    Revisions(u64),
}

impl Retention {
    /// `None` if automatic compaction is off. As in etcd, a bare number means hours or revisions.
    pub(super) fn parse(mode: &str, retention: &str) -> Result<Option<Self>, Problem> {
        let invalid = |expected: &str| invalid_retention(retention, expected);

        let parsed = match mode {
            "periodic" => {
                let hours = retention
                    .parse()
                    .ok()
                    .and_then(|hours: u32| HOUR.checked_mul(hours));
                let time = hours.or_else(|| humantime::parse_duration(retention).ok());
                Self::Time(time.ok_or_else(|| invalid("a number of hours, or a time such as 30m"))?)
            }
            "revision" => Self::Revisions(retention.parse().map_err(|_| invalid("a number of revisions"))?),
            _ => {
                let why = format!(
                    "--auto-compaction-mode: found \"{}\", expected periodic or revision",
                    printable(mode)
                );
                return Err(Problem::from(why).on("auto-compaction-mode"));
            }
        };

        Ok(Some(parsed).filter(|parsed| !matches!(parsed, Self::Time(Duration::ZERO) | Self::Revisions(0))))
    }
}

fn invalid_retention(retention: &str, expected: &str) -> Problem {
    let why = format!(
        "--auto-compaction-retention: found \"{}\", expected {expected}",
        printable(retention)
    );
    Problem::from(why).on("auto-compaction-retention")
}

impl fmt::Display for Retention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Time(time) if time.as_nanos().is_multiple_of(HOUR.as_nanos()) => {
                write!(f, "{}h", time.as_secs() / HOUR.as_secs())
            }
            Self::Time(time) => humantime::format_duration(time).fmt(f),
            Self::Revisions(count) => write!(f, "{count} revisions"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_retention_like_etcd() {
        let minutes =
            |count: u64| -> Option<Retention> { Some(Retention::Time(Duration::from_secs(60 * count))) };
        for (mode, retention, expected) in [
            ("periodic", "72", minutes(72 * 60)),
            ("periodic", "1h30m", minutes(90)),
            ("periodic", "1.5h", minutes(90)),
            ("periodic", "0", None),
            ("periodic", "0s", None),
            ("revision", "1000", Some(Retention::Revisions(1000))),
            ("revision", "0", None),
        ] {
            assert_eq!(
                Retention::parse(mode, retention),
                Ok(expected),
                "{mode} {retention}"
            );
        }
        for (mode, retention) in [
            ("periodic", "-1"),
            ("periodic", "1.5"),
            ("revision", "1h"),
            ("hourly", "1"),
        ] {
            assert!(
                Retention::parse(mode, retention)
                    .unwrap_err()
                    .to_string()
                    .contains(", expected ")
            );
        }
    }
}
