//! The error type of commands and tests: a human-readable message.

use std::fmt;
use std::io::Write as _;
use std::process::ExitCode;

/// Exit code after a failure.
const EXIT_FAILED: u8 = 1;
/// Exit code after a usage error, the same as clap's.
const EXIT_USAGE: u8 = 2;

/// Why a command or a test step failed.
pub struct Failure {
    message: String,
    exit_code: u8,
}

/// Result of commands and steps.
pub type Result<T> = std::result::Result<T, Failure>;

impl Failure {
    /// A failure with a message that says what was found, and what was expected.
    pub fn new(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            exit_code: EXIT_FAILED,
        }
    }

    /// A usage error.
    pub fn usage(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            exit_code: EXIT_USAGE,
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

// A test that returns an error prints it with `Debug`, so show the plain message.
impl fmt::Debug for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Failure {}

/// The end of `main`: prints a failure, and returns the exit code.
pub fn exit(outcome: Result<()>) -> ExitCode {
    let Err(failure) = outcome else {
        return ExitCode::SUCCESS;
    };
    // If stderr cannot be written either, the exit code still reports the failure.
    let _ = writeln!(std::io::stderr(), "error: {failure}");
    ExitCode::from(failure.exit_code)
}

/// Adds context to an error.
pub trait During<T> {
    /// Returns the value, or a failure that reads `doing: error`.
    fn during(self, doing: impl fmt::Display) -> Result<T>;
}

impl<T, E: fmt::Display> During<T> for std::result::Result<T, E> {
    fn during(self, doing: impl fmt::Display) -> Result<T> {
        self.map_err(|error| Failure::new(format!("{doing}: {error}")))
    }
}

/// Fails with a message unless a condition holds.
pub fn ensure(holds: bool, message: impl FnOnce() -> String) -> Result<()> {
    if holds {
        Ok(())
    } else {
        Err(Failure::new(message()))
    }
}

/// Fails with a usage error unless a condition on the arguments holds.
pub fn ensure_usage(holds: bool, message: impl FnOnce() -> String) -> Result<()> {
    if holds {
        Ok(())
    } else {
        Err(Failure::usage(message()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_errors_and_failures_have_distinct_exit_codes() {
        let code = |result: Result<()>| result.map_err(|failure| failure.exit_code);
        assert_eq!(code(ensure(true, String::new)), Ok(()));
        assert_eq!(code(ensure(false, String::new)), Err(1));
        assert_eq!(code(ensure_usage(false, String::new)), Err(2));
    }
}
