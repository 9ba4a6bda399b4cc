//! A full scan of a store, with the plan of its repair. It writes nothing, so a command can refuse, or report
//! the losses, before its first write.

use std::time::{Duration, Instant};

use super::survey::Progress;
use super::{Draft, Flaw, FlawKind, Loss, Result, Scope, Source, Survey};

/// How long blocks with read errors are retried before their data counts as lost.
const RETRY_TIME: Duration = Duration::from_secs(10);

pub(crate) struct Inspection {
    pub(super) survey: Survey,
    pub(super) draft: Draft,
}

impl Inspection {
    /// Scans again whenever a block that had read errors turns out to be readable.
    pub(crate) fn of(source: &mut Source<'_>, progress: Progress<'_>) -> Result<Self> {
        let mut found = Self::scan(source, progress)?;
        let deadline = Instant::now() + RETRY_TIME;
        while found.loses_data() && source.retry_unreadable(deadline) {
            found = Self::scan(source, progress)?;
        }
        Ok(found)
    }

    fn scan(source: &mut Source<'_>, progress: Progress<'_>) -> Result<Self> {
        let survey = Survey::scan(source, Scope::Everything, progress)?;
        let draft = Draft::build(source, &survey)?;
        Ok(Self { survey, draft })
    }

    pub(super) fn loses_data(&self) -> bool {
        self.survey.loses_data()
    }

    pub(crate) fn flaws(&self) -> &[Flaw] {
        &self.survey.flaws
    }

    /// The corrupt blocks that held data.
    pub(crate) fn lost_blocks(&self) -> impl Iterator<Item = &Flaw> {
        self.flaws().iter().filter(|flaw| flaw.kind.loses_data())
    }

    pub(crate) fn losses(&self) -> &[Loss] {
        &self.draft.losses
    }

    /// Whether a leader cannot serve all of the store as it is.
    pub(crate) fn needs_repair(&self) -> bool {
        (self.flaws().iter()).any(|flaw| !matches!(flaw.kind, FlawKind::Header | FlawKind::LogCopy))
    }

    /// The last revision whose changes the store has. A repair continues above the lost ones.
    pub(crate) const fn kept_revision(&self) -> u64 {
        self.draft.kept.revision
    }

    /// The index of the last log record that the store has.
    pub(crate) const fn kept_record(&self) -> u64 {
        self.draft.kept.applied
    }
}
