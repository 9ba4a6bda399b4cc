//! Decides, from what the monitors have observed, how this voter takes part in elections.
//!
//! Core is told two things. The *eagerness* says how soon this voter becomes a candidate. And a leader that is not
//! *reachable* hands over to a voter that is.

use ostrakon_core::Eagerness;

use super::handover::Successor;
use crate::MountId;

/// What one iteration of the event loop has observed.
#[derive(Clone, Debug)]
pub(super) struct Facts {
    pub(super) standing: Standing,
    pub(super) duty: Duty,
    pub(super) disk_may_be_clone: bool,
    /// The volume has an application that this voter does not run.
    pub(super) lacks_application: bool,
    /// It has taken over in a switchover, and no other voter has reached it since.
    pub(super) must_hand_back: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Standing {
    Leads {
        /// No part of its network is down, except one that all voters have lost.
        has_network: bool,
    },
    Follows {
        /// Its network has been stable for a while.
        has_network: bool,
        /// Its self-check has failed.
        cannot_lead: bool,
    },
}

/// What this voter runs while it leads.
#[derive(Clone, Debug)]
pub(super) enum Duty {
    /// Its `Member` follows the bulletin, and hands the service over itself.
    Service {
        eagerness: Eagerness,
        /// It would start the service if it were elected.
        may_run: bool,
        /// As leader it must keep the service, or no other voter could run it.
        must_stay: bool,
    },
    NoService {
        target: Target,
        /// Another voter has a service.
        has_service_elsewhere: bool,
        /// The name of the voter for which this leader may now resign, at an operator's request.
        switchover: Option<String>,
        /// Who would do better than this leader, if an attempt is due.
        better: Option<Successor>,
    },
}

/// Where a switchover goes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Target {
    None,
    ThisVoter,
    OtherVoter,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Plan {
    pub(super) eagerness: Eagerness,
    pub(super) is_reachable: bool,
    pub(super) handover: Option<Handover>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Handover {
    /// Resign now, and log this successor.
    ResignFor(String),
    /// Begin a switchover to this voter.
    Request(MountId),
}

pub(super) fn decide(facts: &Facts) -> Plan {
    Plan {
        eagerness: eagerness(facts),
        is_reachable: is_reachable(facts),
        handover: handover(&facts.duty),
    }
}

const fn eagerness(facts: &Facts) -> Eagerness {
    if facts.disk_may_be_clone {
        return Eagerness::Unwilling;
    }

    match facts.duty {
        Duty::Service { eagerness, .. } => eagerness,
        Duty::NoService {
            target,
            has_service_elsewhere,
            ..
        } => match (target, has_service_elsewhere) {
            (Target::ThisVoter, _) => Eagerness::Invited,
            (Target::OtherVoter, _) => Eagerness::Reluctant,
            // If this voter won, the service would run nowhere.
            (Target::None, true) => Eagerness::Reluctant,
            (Target::None, false) => Eagerness::Usual,
        },
    }
}

/// Core takes this for "fit to lead". A voter that is of no use as leader is never reachable. Otherwise a leader that
/// must stay claims to be, and a standby that would not serve claims not to be.
const fn is_reachable(facts: &Facts) -> bool {
    if facts.lacks_application || facts.must_hand_back {
        return false;
    }

    let (must_stay, would_serve) = match facts.duty {
        Duty::Service {
            must_stay, may_run, ..
        } => (must_stay, may_run),
        Duty::NoService {
            has_service_elsewhere,
            ..
        } => (false, !has_service_elsewhere),
    };
    match facts.standing {
        Standing::Leads { has_network } => has_network || must_stay,
        Standing::Follows {
            has_network,
            cannot_lead,
        } => has_network && !cannot_lead && would_serve,
    }
}

fn handover(duty: &Duty) -> Option<Handover> {
    let Duty::NoService {
        switchover, better, ..
    } = duty
    else {
        return None;
    };
    if let Some(name) = switchover {
        return Some(Handover::ResignFor(name.clone()));
    }

    Some(match (*better)? {
        Successor::ServiceHost => Handover::ResignFor("a host with the service".to_owned()),
        Successor::Voter(id) => Handover::Request(id),
    })
}

#[cfg(test)]
mod tests {
    use ostrakon_core::Eagerness::{Invited, Reluctant, Unwilling, Usual};

    use super::*;

    const FIT: Standing = follows(true, false);

    const fn leads(has_network: bool) -> Standing {
        Standing::Leads { has_network }
    }

    const fn follows(has_network: bool, cannot_lead: bool) -> Standing {
        Standing::Follows {
            has_network,
            cannot_lead,
        }
    }

    fn service(eagerness: Eagerness, may_run: bool, must_stay: bool) -> Duty {
        Duty::Service {
            eagerness,
            may_run,
            must_stay,
        }
    }

    fn no_service(target: Target, has_service_elsewhere: bool) -> Duty {
        Duty::NoService {
            target,
            has_service_elsewhere,
            switchover: None,
            better: None,
        }
    }

    fn facts(standing: Standing, duty: Duty) -> Facts {
        Facts {
            standing,
            duty,
            disk_may_be_clone: false,
            lacks_application: false,
            must_hand_back: false,
        }
    }

    #[test]
    fn table_of_eagerness_and_reachability() {
        for (standing, duty, expected) in [
            (FIT, service(Usual, true, false), (Usual, true)),
            (FIT, service(Invited, true, false), (Invited, true)),
            (FIT, service(Reluctant, false, false), (Reluctant, false)),
            (follows(false, false), service(Usual, true, true), (Usual, false)),
            (follows(true, true), service(Usual, true, false), (Usual, false)),
            (leads(true), service(Reluctant, false, false), (Reluctant, true)),
            (leads(false), service(Usual, true, false), (Usual, false)),
            (leads(false), service(Usual, true, true), (Usual, true)),
            (FIT, no_service(Target::None, false), (Usual, true)),
            (FIT, no_service(Target::None, true), (Reluctant, false)),
            (FIT, no_service(Target::OtherVoter, false), (Reluctant, true)),
            (FIT, no_service(Target::ThisVoter, false), (Invited, true)),
            (FIT, no_service(Target::ThisVoter, true), (Invited, false)),
            (leads(true), no_service(Target::None, true), (Reluctant, true)),
            (leads(false), no_service(Target::None, false), (Usual, false)),
        ] {
            let facts = facts(standing, duty);
            let decided = |change: fn(&mut Facts)| {
                let mut facts = facts.clone();
                change(&mut facts);
                let plan = decide(&facts);
                (plan.eagerness, plan.is_reachable)
            };

            assert_eq!(decided(|_| {}), expected, "{facts:?}");
            assert_eq!(
                decided(|facts| facts.disk_may_be_clone = true),
                (Unwilling, expected.1),
                "{facts:?}"
            );
            assert_eq!(
                decided(|facts| facts.lacks_application = true),
                (expected.0, false),
                "{facts:?}"
            );
            assert_eq!(
                decided(|facts| facts.must_hand_back = true),
                (expected.0, false),
                "{facts:?}"
            );
        }
    }

    #[test]
    fn operators_switchover_precedes_a_handover_of_the_leaders_own() {
        let resign_for = |name: &str| Some(Handover::ResignFor(name.to_owned()));
        for (switchover, better, expected) in [
            (None, None, None),
            (Some("b"), None, resign_for("b")),
            (Some("b"), Some(Successor::Voter(3)), resign_for("b")),
            (None, Some(Successor::Voter(3)), Some(Handover::Request(3))),
            (
                None,
                Some(Successor::ServiceHost),
                resign_for("a host with the service"),
            ),
        ] {
            let duty = Duty::NoService {
                target: Target::None,
                has_service_elsewhere: false,
                switchover: switchover.map(str::to_owned),
                better,
            };
            assert_eq!(decide(&facts(leads(true), duty)).handover, expected);
        }
    }
}
