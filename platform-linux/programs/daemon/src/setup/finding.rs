//! The results of the preflight checks. A [`Finding`] has a topic, a severity, a message and a remedy.
//! `ostrakon check` prints all findings. Startup logs the warnings, and fails on the first *refusal*.

use std::cell::LazyCell;
use std::fmt::{self, Display};

use ostrakon_host::Notice;
use ostrakon_sys::problem::{Culprit, Problem};

use super::Options;
use super::hazard::{Deployment, Hazard};

/// What a finding is about. The names appear in `check --json`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Topic {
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
    Rights,
    Shares,
    Network,
    SharedDisk,
    Scheduler,
    /// The etcd gateway.
    Front,
    /// A replica.
    Copy,
    Witness,
}

/// Why a node cannot start or continue. Each cause has its own exit code.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cause {
    /// The options are invalid, so retrying is useless.
    Options,
    /// This host lacks something, which may appear later.
    Host,
    /// A device or port is in use, or is not suitable.
    Unusable,
    /// There is no volume, or it cannot be read.
    NoVolume,
}

impl Cause {
    pub fn because(self, why: impl Into<Problem>) -> Failure {
        let why = why.into();
        let cause = match self {
            Self::Options if why.may_pass => Self::Host,
            cause => cause,
        };
        Failure { cause, why }
    }
}

/// A fatal error, with the cause that selects the exit code.
#[derive(Debug)]
pub struct Failure {
    pub cause: Cause,
    pub why: Problem,
}

/// The severity of a finding.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Level {
    Good,
    /// Advice, which the operator may have a reason to ignore.
    Warning,
    /// A warning that a later failover is at risk, or a hazard that is not refused. It degrades the
    /// cluster's verdict.
    Risk,
    /// A warning that failover would not work. The node still starts, because its vote counts and the
    /// fault may clear.
    NoFailover,
    Refusal(Cause),
}

impl Level {
    pub const fn blocks_failover(self) -> bool {
        matches!(self, Self::NoFailover | Self::Refusal(_))
    }
}

/// The result of one check.
#[derive(Clone, Debug)]
pub struct Finding {
    pub topic: Topic,
    pub level: Level,
    /// What was found.
    pub text: String,
    /// What to do. Only a good finding has none.
    pub remedy: Option<String>,
    /// The option whose line in a configuration file `check` names.
    pub culprit: Option<Culprit>,
    /// What identifies the finding, if its text may change from one check to the next.
    key: Option<String>,
    /// The event to log for this warning, instead of the generic `set_up_warning`.
    pub notice: Option<Notice>,
    /// The known hazard of which this is evidence.
    pub hazard: Option<Hazard>,
    /// Whether `--accept-hazard` names that hazard.
    pub(crate) is_accepted: bool,
    /// The hazard that cannot be ruled out, because the program that decides it has not answered.
    pub(super) undecided: Option<Hazard>,
}

impl Finding {
    /// The text, after the name of its hazard. That comes first, because `status` cuts a long text short.
    pub fn message(&self) -> String {
        match self.hazard {
            Some(hazard) if self.is_accepted => format!("accepted hazard {hazard}: {}", self.text),
            Some(hazard) => format!("hazard {hazard}: {}", self.text),
            None => self.text.clone(),
        }
    }

    /// Whether a voter would refuse to start with this finding. A running one has judged its hazards as risks.
    pub const fn blocks_start(&self) -> bool {
        matches!(self.level, Level::Refusal(_)) || (self.hazard.is_some() && !self.is_accepted)
    }

    /// The same for this finding in every check.
    pub(crate) fn key(&self) -> String {
        self.key.as_ref().unwrap_or(&self.text).clone()
    }

    /// The message and the advice.
    pub fn problem(&self) -> Problem {
        Problem {
            text: self.message(),
            remedy: self.advice(),
            culprit: self.culprit.clone(),
            may_pass: false,
        }
    }

    /// The remedy, and for a refused hazard also the way to accept it.
    pub fn advice(&self) -> Option<String> {
        let remedy = self.remedy.as_ref()?;
        Some(match (self.hazard, self.level) {
            (Some(hazard), Level::Refusal(_)) => format!(
                "{remedy}. To start despite this risk to your data, set accept-hazard = [\"{hazard}\"] \
                 (--accept-hazard {hazard})"
            ),
            _ => remedy.clone(),
        })
    }
}

impl Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.problem().fmt(f)
    }
}

/// Findings, in the order in which the checks ran.
#[derive(Default, Debug)]
pub struct Findings(Vec<Finding>);

impl Findings {
    pub fn iter(&self) -> impl Iterator<Item = &Finding> {
        self.0.iter()
    }

    /// Returns the warnings as events, or fails with the first refusal.
    pub fn accept(&self) -> Result<Vec<Notice>, Failure> {
        let notices = self.iter().filter_map(|finding| match finding.level {
            Level::Good => None,
            Level::Warning | Level::Risk | Level::NoFailover => {
                let general = || Notice::SetUp(finding.to_string());
                Some(Ok(finding.notice.clone().unwrap_or_else(general)))
            }
            Level::Refusal(cause) => Some(Err(cause.because(finding.problem()))),
        });
        notices.collect()
    }

    /// Decides what each hazard means for a start: a refusal, an accepted risk, or a warning in a test setup.
    pub(super) fn judge(&mut self, options: &Options) {
        self.judge_as(Level::Refusal(Cause::Host), options);
    }

    /// The same for a running voter, which reports a hazard, but is never stopped by it.
    pub(super) fn judge_while_running(&mut self, options: &Options) {
        self.judge_as(Level::Risk, options);
    }

    fn judge_as(&mut self, refused: Level, options: &Options) {
        // Classifying the deployment touches the device, which may hang. So do it only if there is a hazard.
        let deployment = LazyCell::new(|| Deployment::of(options));

        for finding in &mut self.0 {
            // The answer matters only if it could be a refusal.
            if let Some(hazard) = finding.undecided
                && (options.accepted_hazards.contains(&hazard) || !deployment.refuses(hazard, options))
            {
                finding.undecided = None;
                finding.level = Level::Warning;
            }

            let Some(hazard) = finding.hazard else { continue };
            if !deployment.refuses(hazard, options) {
                // In this deployment it is an ordinary finding. A hazard of the host is even harmless
                // here, because all voters share one kernel.
                finding.hazard = None;
                if hazard.is_of_host() {
                    finding.level = Level::Warning;
                }
            } else if options.accepted_hazards.contains(&hazard) {
                finding.is_accepted = true;
            } else {
                finding.level = refused;
            }
        }
    }

    /// Keeps the hazards that prevent a start. A running voter reports the others by itself.
    pub(super) fn into_refused_hazards(mut self, options: &Options) -> Self {
        self.judge(options);
        self.0
            .retain(|finding| finding.hazard.is_some() && !finding.is_accepted);
        self
    }

    pub(super) fn append(&mut self, more: Self) {
        self.0.extend(more.0);
    }

    /// Adds findings about one topic.
    pub(super) const fn about(&mut self, topic: Topic) -> TopicFindings<'_> {
        TopicFindings {
            findings: self,
            is_empty: true,
            culprit: None,
            topic,
        }
    }
}

/// Adds findings under one topic. Returned by [`Findings::about`].
pub(super) struct TopicFindings<'a> {
    findings: &'a mut Findings,
    topic: Topic,
    is_empty: bool,
    /// For the next finding.
    culprit: Option<Culprit>,
}

impl TopicFindings<'_> {
    /// Names the option that causes the next finding.
    pub(super) fn on(&mut self, option: &str) -> &mut Self {
        self.blame(Culprit::option(option))
    }

    /// The same for one value of an option that can be repeated.
    pub(super) fn on_value(&mut self, option: &'static str, value: impl Display) -> &mut Self {
        self.blame(Culprit::Value(option, value.to_string()))
    }

    pub(super) fn blame(&mut self, culprit: Culprit) -> &mut Self {
        self.culprit = Some(culprit);
        self
    }

    pub(super) fn good(&mut self, text: impl Display) {
        self.add(Level::Good, text, None);
    }

    /// Adds a good finding if no other was added through this value.
    pub(super) fn otherwise(mut self, text: impl Display) {
        if self.is_empty {
            self.good(text);
        }
    }

    pub(super) fn no_failover(&mut self, text: impl Display, remedy: impl Display) {
        self.add(Level::NoFailover, text, Some(remedy.to_string()));
    }

    pub(super) fn warn(&mut self, text: impl Display, remedy: impl Display) {
        self.add(Level::Warning, text, Some(remedy.to_string()));
    }

    pub(super) fn risk(&mut self, text: impl Display, remedy: impl Display) {
        self.add(Level::Risk, text, Some(remedy.to_string()));
    }

    /// Adds positive evidence of a hazardous setting. A transient state or a failed read is not evidence.
    pub(super) fn hazard(&mut self, hazard: Hazard, text: impl Display, remedy: impl Display) {
        self.risk(text, remedy);
        self.tag(hazard);
    }

    /// A hazard if it is established, and otherwise advice.
    pub(super) fn hazard_if(
        &mut self,
        is_established: bool,
        hazard: Hazard,
        text: impl Display,
        remedy: impl Display,
    ) {
        if is_established {
            self.hazard(hazard, text, remedy);
        } else {
            self.warn(text, remedy);
        }
    }

    /// Adds a question that has got no answer. That blocks nothing, but degrades the verdict until it has one.
    pub(super) fn unanswered(&mut self, hazard: Hazard, question: impl Display, why: &str) {
        self.risk(
            format!("cannot determine {question}: {why}"),
            format!("Make sure that the system tool in this error works, or accept the hazard {hazard}"),
        );
        self.identify_as(question);
        if let Some(last) = self.findings.0.last_mut() {
            last.undecided = Some(hazard);
        }
    }

    /// Marks the last finding as a hazard.
    pub(super) fn tag(&mut self, hazard: Hazard) {
        if let Some(last) = self.findings.0.last_mut() {
            last.hazard = Some(hazard);
        }
    }

    /// A risk if it is established, and otherwise advice.
    pub(super) fn risk_if(&mut self, is_established: bool, text: impl Display, remedy: impl Display) {
        let level = if is_established {
            Level::Risk
        } else {
            Level::Warning
        };
        self.add(level, text, Some(remedy.to_string()));
    }

    pub(super) fn refuse(&mut self, cause: Cause, text: impl Display, remedy: impl Display) {
        self.add(Level::Refusal(cause), text, Some(remedy.to_string()));
    }

    pub(super) fn refuse_error(&mut self, cause: Cause, error: impl Into<Problem>, remedy: impl Display) {
        self.add_error(Level::Refusal(cause), error.into(), remedy);
    }

    pub(super) fn no_failover_error(&mut self, error: impl Into<Problem>, remedy: &str) {
        self.add_error(Level::NoFailover, error.into(), remedy);
    }

    pub(super) fn warn_error(&mut self, error: impl Into<Problem>, remedy: &str) {
        self.add_error(Level::Warning, error.into(), remedy);
    }

    /// Adds another module's error. `remedy` is for one that has none of its own.
    pub(super) fn add_error(&mut self, level: Level, error: Problem, remedy: impl Display) {
        self.culprit = error.culprit.or(self.culprit.take());
        self.add(
            level,
            error.text,
            Some(error.remedy.unwrap_or_else(|| remedy.to_string())),
        );
    }

    /// Identifies the last finding, whose text has a figure or a program's output that may change.
    pub(super) fn identify_as(&mut self, key: impl Display) {
        if let Some(last) = self.findings.0.last_mut() {
            last.key = Some(key.to_string());
        }
    }

    /// Sets the event that is logged for the last finding.
    pub(super) fn log_as(&mut self, notice: Notice) {
        if let Some(last) = self.findings.0.last_mut() {
            last.notice = Some(notice);
        }
    }

    pub(super) fn add(&mut self, level: Level, text: impl Display, remedy: Option<String>) {
        debug_assert_eq!(
            remedy.is_none(),
            level == Level::Good,
            "only a good finding has no remedy"
        );
        self.is_empty = false;
        self.findings.0.push(Finding {
            topic: self.topic,
            level,
            text: text.to_string(),
            remedy,
            culprit: self.culprit.take(),
            key: None,
            notice: None,
            hazard: None,
            is_accepted: false,
            undecided: None,
        });
    }
}
