//! Parses and prints the program's stop signal. Unlike the public `StopSignal`, it can be any signal,
//! under the names that systemd and `kill` accept.

use std::fmt;
use std::str::FromStr;

use ostrakon_sys::kernel;
use rustix::process::Signal;
use serde::{Deserialize, Serialize};

use super::StopSignal;

/// Names that signal-hook lacks.
const RARE: [(&str, i32); 4] = [
    ("IO", libc::SIGIO),
    ("POLL", libc::SIGPOLL),
    ("PWR", libc::SIGPWR),
    ("STKFLT", libc::SIGSTKFLT),
];

/// `SIGRTMIN` of a program that uses glibc, whichever library this one has.
const REAL_TIME_MIN: i32 = 34;
const REAL_TIME_MAX: i32 = 64;

/// Any signal that a program can get.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AnySignal(i32);

impl AnySignal {
    pub(super) fn signal(self) -> Signal {
        kernel::signal_for_others(self.0)
    }

    /// Whether `text`, in upper case, is this signal's number or one of its names.
    fn is_called(number: i32, text: &str) -> bool {
        let name = text.strip_prefix("SIG").unwrap_or(text);
        Self::name(number).is_some_and(|usual| name == usual || text == number.to_string())
            || RARE.contains(&(name, number))
            || [("RTMIN", REAL_TIME_MIN), ("RTMAX", REAL_TIME_MAX)].contains(&(name, number))
            || (number >= REAL_TIME_MIN && name == format!("RTMAX-{}", REAL_TIME_MAX - number))
    }

    /// The name without `SIG`.
    fn name(number: i32) -> Option<String> {
        let usual = signal_hook::low_level::signal_name(number).and_then(|name| name.strip_prefix("SIG"));
        match number {
            REAL_TIME_MIN..=REAL_TIME_MAX => Some(format!("RTMIN+{}", number - REAL_TIME_MIN)),
            _ => usual
                .or(RARE.iter().find(|rare| rare.1 == number).map(|rare| rare.0))
                .map(str::to_owned),
        }
    }
}

impl From<StopSignal> for AnySignal {
    fn from(signal: StopSignal) -> Self {
        Self(match signal {
            StopSignal::Term => libc::SIGTERM,
            StopSignal::Int => libc::SIGINT,
            StopSignal::Quit => libc::SIGQUIT,
        })
    }
}

impl FromStr for AnySignal {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim().to_uppercase();
        let found = (1..=REAL_TIME_MAX)
            .find(|&number| Self::is_called(number, &text))
            .map(Self);
        found.ok_or("expected a signal, such as TERM, SIGINT, RTMIN+3 or 15. `kill -l` lists them".to_owned())
    }
}

impl fmt::Display for AnySignal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SIG{}", Self::name(self.0).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_signal_names_and_numbers() {
        for signal in (1..32).chain(34..=64).map(AnySignal) {
            let name = signal.to_string();
            for text in [&name, &name[3..], &name.to_lowercase(), &signal.0.to_string()] {
                assert_eq!(text.parse(), Ok(signal), "{text}");
            }
        }
        for (text, number) in [("SIGINT", 2), ("SIGRTMIN+3", 37), ("RTMAX-1", 63), ("RTMIN", 34)] {
            assert_eq!(text.parse(), Ok(AnySignal(number)));
        }
        for text in [
            "",
            "SIG",
            "0",
            "-9",
            "32",
            "65",
            "RTMIN+31",
            "RTMAX-55",
            "TERMINATE",
        ] {
            assert!(text.parse::<AnySignal>().is_err(), "{text}");
        }
    }
}
