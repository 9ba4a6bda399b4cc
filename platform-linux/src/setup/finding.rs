//! The verdicts of an examination.

use std::fmt::{self, Display};

use crate::host::Notice;

/// What a finding is about.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Topic {
    Options,
    Filesystem,
    MountPoint,
    Address,
    User,
    Program,
    Unit,
    Namespaces,
    FenceAgent,
    FenceMap,
    Reservations,
    Disk,
    Sysfs,
    Volume,
    WriteTime,
    WriteCache,
    FenceStatus,
    BootMount,
    Port,
    Watchdog,
    Files,
    DiskName,
    Paths,
    Content,
    Activation,
    Machine,
    VirtualMachine,
    Clock,
    Rights,
    Shares,
    StopTime,
    Network,
    SharedDisk,
    Scheduler,
    Front,
    Copy,
    Witness,
}

/// Why a mount cannot start or go on. Each cause has its exit code.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Cause {
    /// The options are wrong, so another try is useless.
    Options,
    /// This host lacks something, which may appear later.
    Host,
    /// A device or port is in use, or is not suitable.
    Unusable,
    /// There is no volume, or it cannot be read.
    NoVolume,
}

impl Cause {
    pub(crate) fn because(self, why: impl Display) -> Failure {
        let why = why.to_string();
        Failure { cause: self, why }
    }
}

/// The reason for which the process ends.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) cause: Cause,
    pub(crate) why: String,
}

/// How bad a finding is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Level {
    Good,
    Warning,
    /// A warning with which a fail-over would not work. A mount still starts, because its vote
    /// counts, and the fault may pass while it runs.
    NoFailOver,
    Refusal(Cause),
}

impl Level {
    pub(crate) const fn blocks_fail_over(self) -> bool {
        matches!(self, Self::NoFailOver | Self::Refusal(_))
    }
}

/// One verdict.
#[derive(Clone, Debug)]
pub(crate) struct Finding {
    pub(crate) topic: Topic,
    pub(crate) level: Level,
    /// What was found. It begins with the option, if it is about one.
    pub(crate) text: String,
    /// What to do. Only a good finding has none.
    pub(crate) remedy: Option<String>,
    /// The event of a warning that has one of its own.
    pub(crate) notice: Option<Notice>,
}

impl Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.remedy {
            Some(remedy) => write!(f, "{}. {remedy}", self.text),
            None => f.write_str(&self.text),
        }
    }
}

/// Findings, in the order of the examination.
#[derive(Default, Debug)]
pub(crate) struct Findings(Vec<Finding>);

impl Findings {
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Finding> {
        self.0.iter()
    }

    /// The events of the warnings, or the first refusal.
    pub(crate) fn accept(&self) -> Result<Vec<Notice>, Failure> {
        let notices = self.iter().filter_map(|finding| match finding.level {
            Level::Good => None,
            Level::Warning | Level::NoFailOver => {
                let general = || Notice::SetUp(finding.to_string());
                Some(Ok(finding.notice.clone().unwrap_or_else(general)))
            }
            Level::Refusal(cause) => Some(Err(cause.because(finding))),
        });
        notices.collect()
    }

    pub(super) fn append(&mut self, more: Self) {
        self.0.extend(more.0);
    }

    /// Adds findings about one topic.
    pub(super) const fn about(&mut self, topic: Topic) -> About<'_> {
        About {
            findings: self,
            is_empty: true,
            topic,
        }
    }
}

/// The result of [`Findings::about`].
pub(super) struct About<'a> {
    findings: &'a mut Findings,
    topic: Topic,
    is_empty: bool,
}

impl About<'_> {
    pub(super) fn good(&mut self, text: impl Display) {
        self.add(Level::Good, text, None);
    }

    /// Adds a good finding, unless something else was found.
    pub(super) fn otherwise(mut self, text: impl Display) {
        if self.is_empty {
            self.good(text);
        }
    }

    pub(super) fn no_fail_over(&mut self, text: impl Display, remedy: impl Display) {
        self.add(Level::NoFailOver, text, Some(remedy.to_string()));
    }

    pub(super) fn warn(&mut self, text: impl Display, remedy: impl Display) {
        self.add(Level::Warning, text, Some(remedy.to_string()));
    }

    pub(super) fn refuse(&mut self, cause: Cause, text: impl Display, remedy: impl Display) {
        self.add(Level::Refusal(cause), text, Some(remedy.to_string()));
    }

    pub(super) fn refuse_error(&mut self, cause: Cause, error: impl Display, remedy: impl Display) {
        self.add_error(Level::Refusal(cause), &error.to_string(), &remedy.to_string());
    }

    pub(super) fn no_fail_over_error(&mut self, error: impl Display, remedy: &str) {
        self.add_error(Level::NoFailOver, &error.to_string(), remedy);
    }

    pub(super) fn warn_error(&mut self, error: impl Display, remedy: &str) {
        self.add_error(Level::Warning, &error.to_string(), remedy);
    }

    /// The error of another module says what to do from its second sentence on. `remedy` is for one
    /// that has no such sentence.
    fn add_error(&mut self, level: Level, error: &str, remedy: &str) {
        let (text, remedy) = error.split_once(". ").unwrap_or((error, remedy));
        self.add(level, text, Some(remedy.to_owned()));
    }

    /// Gives the last finding its own event.
    pub(super) fn tell_as(&mut self, notice: Notice) {
        if let Some(last) = self.findings.0.last_mut() {
            last.notice = Some(notice);
        }
    }

    fn add(&mut self, level: Level, text: impl Display, remedy: Option<String>) {
        self.is_empty = false;
        self.findings.0.push(Finding {
            topic: self.topic,
            level,
            text: text.to_string(),
            remedy,
            notice: None,
        });
    }
}
