//! Parses durations with units, such as `5s`.
//! Used for configuration files, leases and the etcd gateway's options.

use std::time::Duration;

/// The longest time that an option takes.
const TIME_MAX: Duration = Duration::from_secs(86_400);

/// Parses a duration in systemd's syntax. A bare number is ambiguous and rejected: it means seconds in
/// systemd, but milliseconds in ostrakon's options.
pub(super) fn parse(text: &str) -> Result<Duration, String> {
    match parse_unlimited(text)? {
        time if time <= TIME_MAX => Ok(time),
        _ => Err(format!("found {text:?}, expected a time of at most \"24h\"")),
    }
}

/// Like [`parse`], for a caller that has its own limit.
pub(super) fn parse_unlimited(text: &str) -> Result<Duration, String> {
    let time = humantime::parse_duration(text)
        .map_err(|_| format!("expected a time, such as \"5s\" or \"200ms\"; found {text:?}"))?;

    if text.contains('M') {
        return Err(format!(
            "in {text:?}, M means months; expected m for minutes: {:?}",
            text.to_lowercase()
        ));
    }
    Ok(time)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_times_with_units() {
        for (text, ms) in [
            ("200ms", 200),
            (" 5 s ", 5_000),
            ("1m30s", 90_000),
            ("10min", 600_000),
            ("24h", 86_400_000),
        ] {
            assert_eq!(parse(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for text in ["", "5", "25h", "-1s", "infinity"] {
            assert!(parse(text).is_err(), "{text}");
        }
        assert!(parse_unlimited("1M").unwrap_err().contains("months"));
    }
}
