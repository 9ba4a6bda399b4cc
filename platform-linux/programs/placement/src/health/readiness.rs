//! Turns the results of the self-check into the voter's entry: whether it could take over, and what puts data at risk.

use ostrakon_core::Instant;
use ostrakon_host::{Notice, Orders, Part};

use crate::roster::Voter;
use crate::self_check::{SelfCheck, truncate_reason};
use crate::{Effect, MountId, Reason, SelfCheckFn, VoterMount};

/// How many risks a voter reports to the others. Its log has all of them.
const RISKS_MAX: usize = 3;

/// What this voter is to the leader.
#[derive(Clone, Copy, Debug)]
pub(super) enum Following {
    /// It leads, or is not connected.
    Nobody,
    /// It is not meant to take over from this leader, so it only tests that it can vote.
    AsVoter(MountId),
    AsStandby(MountId),
}

impl Following {
    pub(super) const fn is_standby(self) -> bool {
        matches!(self, Self::AsStandby(_))
    }
}

#[derive(Debug)]
pub(super) struct Readiness {
    pub(super) self_check: SelfCheck,
    /// Why the last test write failed.
    pub(super) write_fault: Option<String>,
    /// Before this time, this voter does not become a candidate, and reports its self-check as pending.
    pub(super) ready_at: Instant,
    /// The self-check failures that were last reported.
    reasons: Vec<String>,
    /// The risks that the self-check has found.
    setup_risks: Vec<Reason>,
    /// The keys of the risks in this voter's report.
    risk_keys: Vec<String>,
}

impl Readiness {
    pub(super) fn new(check: SelfCheckFn, orders: &Orders) -> Self {
        Self {
            self_check: SelfCheck::new(check, orders),
            write_fault: None,
            ready_at: Instant(0),
            reasons: Vec::new(),
            setup_risks: Vec::new(),
            risk_keys: Vec::new(),
        }
    }

    /// Runs a follower's self-check, and returns an event if its failures have changed. `awaits_others` means that
    /// another monitor has no result yet.
    pub(super) fn poll(
        &mut self,
        now: Instant,
        mount: &VoterMount,
        own: &mut Voter,
        following: Following,
        awaits_others: bool,
    ) -> Option<Notice> {
        own.self_check_pending = false;
        own.cannot_lead = false;
        own.unfit = None;

        let (Following::AsVoter(leader) | Following::AsStandby(leader)) = following else {
            if mount.writes_until(now).is_some() {
                self.write_fault = None;
            }
            self.self_check.forget();
            return None;
        };

        let reasons = self.self_check.poll(now, leader, following.is_standby());
        if let Some(fault) = self.self_check.write_fault() {
            self.write_fault = fault.map(|reason| truncate_reason(&reason.text));
        }
        if !following.is_standby() {
            own.self_check_pending = self.self_check.write_fault().is_none();
            return None;
        }

        own.self_check_pending = reasons.is_none() || awaits_others || now < self.ready_at;
        own.cannot_lead = self.self_check.has_own_fault();
        own.unfit = reasons.iter().flatten().next().map(|why| truncate_reason(why));

        let reasons = reasons?;
        if reasons == self.reasons {
            return None;
        }
        self.reasons = reasons;
        Some(Notice::Fitness(self.reasons.clone()))
    }

    /// Takes the self-check's new findings that put data at risk. Returns whether there were any results.
    pub(super) fn poll_setup_risks(&mut self, now: Instant, own: &mut Voter, may_read_disks: bool) -> bool {
        let Some(found) = self.self_check.poll_risks(now, may_read_disks) else {
            return false;
        };

        own.accepted_hazards.clear();
        self.setup_risks.clear();
        for reason in found {
            // An accepted hazard is only a note. As a risk, it would keep the alert firing, and so hide a later one.
            if let Effect::Accepted(name) = reason.effect {
                own.accepted_hazards.insert(name);
                continue;
            }
            // Two checks may repeat the same question.
            if self.setup_risks.iter().all(|known| known.key != reason.key) {
                self.setup_risks.push(reason);
            }
        }
        true
    }

    /// Reports the setup's risks and `others`, and returns an event if they have changed.
    pub(super) fn report_risks(&mut self, own: &mut Voter, others: Vec<Reason>) -> Option<Notice> {
        let found = self.setup_risks.iter().cloned().chain(others);
        let (texts, mut keys): (Vec<_>, Vec<_>) = found.map(|risk| (risk.text, risk.key)).unzip();
        own.risks = texts.iter().take(RISKS_MAX).cloned().collect();
        keys.truncate(RISKS_MAX);

        // A changing figure, such as the free space, is not worth another log line.
        if keys == self.risk_keys {
            return None;
        }
        self.risk_keys = keys;
        Some(Notice::Impaired(
            Part::Setup,
            (!texts.is_empty()).then(|| texts.join(". Also, ")),
        ))
    }

    /// The position of the risk that is also the reason why this voter is unfit.
    pub(super) fn unfit_risk(&self, own: &Voter) -> Option<usize> {
        if own.unfit.is_none() || own.has_refused_filesystem {
            return None;
        }
        let fault = self.self_check.own_fault()?;
        self.risk_keys.iter().position(|key| *key == fault.key)
    }
}
