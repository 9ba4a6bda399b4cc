//! Keeps the leadership with the voters that run the volume's durable application.

use ostrakon_core::platform::time::{Duration, Instant};

use crate::placement::VoterMount;
use crate::placement::roster::{Message, Role, Roster, Voter};

/// The pause between two requests for the leadership.
const REQUEST_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(crate) struct ApplicationWatch {
    /// The volume's application, from its label or from another voter's report.
    pub(crate) required: Option<String>,
    next_request_at: Instant,
}

impl ApplicationWatch {
    /// Whether this voter should lead only if no other can. A voter with a service has its own placement.
    pub(super) fn is_missing(&self, own: &Voter) -> bool {
        self.required.is_some() && own.application.is_none() && own.role == Role::Server
    }

    /// Updates the voter's report, and returns why it cannot serve the application.
    pub(super) fn poll(
        &mut self,
        mount: &mut VoterMount,
        own: &mut Voter,
        roster: Option<&Roster>,
    ) -> Option<String> {
        if let (None, Some(roster)) = (&self.required, roster) {
            self.required = roster.voters.values().find_map(|voter| voter.application.clone());
        }
        mount.set_other_job(own.role == Role::Service);
        let leads = matches!(mount.connected_to(), Some((_, None)));
        if let Some(server) = &mount.service().application {
            own.is_application_down = leads && !server.is_serving();
            return server.problem().map(|problem| problem.to_string());
        }
        own.is_application_down = leads && self.required.is_some();
        if !own.is_application_down {
            return None;
        }
        let label: &String = self.required.as_ref()?;
        Some(format!(
            "this leader does not run the volume's application, {label}. Start a voter that does"
        ))
    }

    /// A leader before 0.8.0 drops the application from a report, and hands over only on request.
    pub(super) fn request_leadership(
        &mut self,
        now: Instant,
        mount: &VoterMount,
        own: &Voter,
        roster: Option<&Roster>,
    ) -> Option<Message> {
        let roster = roster.filter(|it| own.application.is_some() && it.target.is_none())?;
        let is_dropped = roster.voters.get(&mount.rid().value())?.application.is_none();
        (is_dropped && now >= self.next_request_at && mount.could_lead(now)).then(|| {
            self.next_request_at = now + REQUEST_INTERVAL;
            Message::HandOver(mount.rid().value())
        })
    }
}
