//! A problem for the operator, in parts. Code that adds to a problem, or prints its parts separately, uses
//! these fields and never searches the text.

use std::fmt::{self, Display};

use ostrakon_linux_shim::disk::{IoError, OpenError};
use serde::{Deserialize, Serialize};

/// What is wrong, and what to do about it. `Display` writes both.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Problem {
    /// What was found, without a final period.
    pub text: String,
    pub remedy: Option<String>,
    /// Only the process that has read the configuration file can use this.
    #[serde(skip)]
    pub culprit: Option<Culprit>,
    /// Whether it may pass without a change of the options, as a file may appear later in a boot.
    #[serde(skip)]
    pub may_pass: bool,
}

/// The option that causes a problem, so that a message can name its line in a configuration file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Culprit {
    /// An option, by its name without dashes.
    Option(String),
    /// One value of an option that can be repeated.
    Value(&'static str, String),
    /// An option that differs on each host, and is missing.
    MissingHostKey,
}

impl Culprit {
    /// `name` may have its leading dashes.
    pub fn option(name: &str) -> Self {
        Self::Option(name.trim_start_matches('-').to_owned())
    }
}

impl Problem {
    /// A problem with its remedy.
    pub fn new(text: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self {
            remedy: Some(remedy.into()),
            ..Self::from(text.into())
        }
    }

    /// Puts context, such as a file name, in front of the text.
    #[must_use]
    pub fn after(self, context: impl Display) -> Self {
        Self {
            text: format!("{context}{}", self.text),
            ..self
        }
    }

    /// Adds a general remedy, unless the problem has its own.
    pub fn or_remedy(mut self, remedy: Option<impl Into<String>>) -> Self {
        self.remedy = self.remedy.or(remedy.map(Into::into));
        self
    }

    /// Names the option that causes the problem.
    pub fn on(self, option: &str) -> Self {
        Self {
            culprit: Some(Culprit::option(option)),
            ..self
        }
    }
}

impl Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.remedy {
            Some(remedy) => write!(f, "{}. {remedy}", self.text),
            None => f.write_str(&self.text),
        }
    }
}

impl std::error::Error for Problem {}

impl From<String> for Problem {
    fn from(text: String) -> Self {
        Self {
            text,
            remedy: None,
            culprit: None,
            may_pass: false,
        }
    }
}

impl From<&str> for Problem {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl From<fmt::Arguments<'_>> for Problem {
    fn from(text: fmt::Arguments<'_>) -> Self {
        text.to_string().into()
    }
}

impl From<&OpenError> for Problem {
    fn from(error: &OpenError) -> Self {
        Self::from(format!("{error:#}")).or_remedy(error.remedy())
    }
}

impl From<IoError> for Problem {
    fn from(error: IoError) -> Self {
        Self::from(format!("{error:#}")).or_remedy(error.remedy())
    }
}

impl From<Problem> for String {
    fn from(problem: Problem) -> Self {
        problem.to_string()
    }
}
