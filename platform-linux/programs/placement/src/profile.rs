//! Maintains the `Profile` that a service host (`Member`) sends to the leader with each report. Also
//! executes the `ostrakon standby` commands that the leader relays, and acknowledges them in the profile.

use std::collections::BTreeSet;

use ostrakon_core::Rid;
use ostrakon_host::{Notice, Orders};

use super::background::Background;
use super::roster::Voter;
use super::self_check::truncate_reason;
use super::{MountId, Profile, ServiceSnapshot, StateDir};

#[derive(Debug)]
pub(super) struct ProfileReporter {
    pub(super) profile: Profile,
    state: StateDir,
    standby_job: Background<(u64, Result<(), String>)>,
    /// The hosts whose names were reported.
    named: BTreeSet<MountId>,
}

impl ProfileReporter {
    pub(super) fn new(profile: Profile, state: StateDir, orders: Orders) -> Self {
        Self {
            profile,
            state,
            standby_job: Background::new(orders),
            named: BTreeSet::new(),
        }
    }

    /// Handles a new snapshot: reports the names of new hosts, and starts a pending standby command.
    pub(super) fn handle_snapshot(
        &mut self,
        snapshot: &ServiceSnapshot,
        own: MountId,
        notices: &mut Vec<Notice>,
    ) {
        let hosts = &snapshot.bulletin.hosts;
        let new = hosts.iter().filter(|(id, _)| !self.named.contains(id));
        notices.extend(new.filter_map(|(&id, host)| Some(Notice::Host(Rid::new(id)?, host.node.clone()))));
        self.named = hosts.keys().copied().collect();

        let executed = self.profile.last_executed.as_ref().map(|&(number, _)| number);
        if let Some(&command) = snapshot
            .extras
            .standby_commands
            .get(&own)
            .filter(|command| Some(command.number) != executed)
        {
            let state = self.state.clone();
            self.standby_job.begin(move || {
                (
                    command.number,
                    state
                        .set_standby(command.on)
                        .map_err(|error| truncate_reason(&error.to_string())),
                )
            });
        }
    }

    /// Acknowledges a standby command that has finished.
    pub(super) fn collect_result(&mut self) {
        if let Some(executed) = self.standby_job.take() {
            self.profile.last_executed = Some(executed);
        }
    }

    /// Repeats this host's health report in its profile, for the decisions that are made without the roster.
    pub(super) fn copy_health(&mut self, voter: &Voter, is_standby: bool) {
        let profile = &mut self.profile;
        profile.impaired = voter.impaired.values().next().cloned();
        let fault = if is_standby {
            profile.impaired.as_deref()
        } else {
            None
        };
        profile.self_check_pending = voter.self_check_pending;
        profile.cannot_run = voter.cannot_lead || fault.is_some();
        profile.unfit = fault.or(voter.unfit.as_deref()).map(truncate_reason);
    }
}
