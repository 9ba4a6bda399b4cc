//! Parses durations with units, such as `5s`.
//! Used for configuration files and the etcd gateway's options.

use std::time::Duration;

/// The longest time that an option takes.
const TIME_MAX: Duration = Duration::from_secs(86_400);

/// Parses a duration in systemd's syntax. A bare number is ambiguous and rejected: it means seconds in
/// systemd, but milliseconds in ostrakon's options.
pub(super) fn parse(text: &str) -> Result<Duration, String> {
    let too_long = || format!("found {text:?}, expected a time of at most \"24h\"");
    match humantime::parse_duration(text.trim()) {
        Ok(time) if time <= TIME_MAX => Ok(time),
        Ok(_) if text.contains('M') => Err(format!(
            "in {text:?}, M means months; expected m for minutes: {:?}",
            text.to_lowercase()
        )),
        Ok(_) => Err(too_long()),
        Err(_) if text == "infinity" => Err(too_long()),
        Err(_) => Err(format!(
            "expected a time, such as \"5s\" or \"200ms\"; found {text:?}"
        )),
    }
}
