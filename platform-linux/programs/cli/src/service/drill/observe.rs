//! What a drill must see before it reports that a host works.

use ostrakon_core::Duration;
use ostrakon_host::Part;
use ostrakon_placement::{Activity, ClusterView, HostView, Progress};

use super::Drill;

/// A service counts as ready before it has opened its ports and files, unless a check says otherwise.
pub(super) const OBSERVE_TIME: Duration = Duration::from_secs(5);

/// The drill has no client credentials, so it relies on the gateways' reports.
pub(super) fn require_client_access(view: &ClusterView<'_>) -> Result<(), String> {
    for host in view.standbys().chain(view.leader()) {
        // A standby's fault fails only the move there. The leader's would prevent the move back.
        let fault = (host
            .faults()
            .find(|&(part, _)| host.leads && part == Part::Gateway))
        .map(|(_, why)| why.to_owned())
        .or_else(|| Some(view.roster?.access_gap(host.voter?)?.to_string()));
        if let Some(why) = fault {
            return Err(format!("{}: {why}", view.name_of(host)));
        }
    }
    Ok(())
}

/// `started_ms` remembers the first start that was seen, to notice a restart between two polls.
fn find_failure(view: &ClusterView<'_>, name: &str, started_ms: &mut Option<u64>) -> Option<String> {
    let leader: HostView<'_> = view.leader()?;
    if !leader.is_called(name) {
        let failure = (view.hosts.iter().find(|host| host.is_called(name)))
            .and_then(|host| host.report?.last_failure.as_deref());
        return Some(format!(
            "it has lost leadership to {}: {}",
            view.name_of(leader),
            failure.unwrap_or("see `status` or its log for the cause")
        ));
    } else if let Some((_, why)) = leader
        .faults()
        .find(|fault| matches!(fault.0, Part::Store | Part::Gateway))
    {
        return Some(why.to_owned());
    }

    let report = leader.report?;
    let has_restarted = *started_ms.get_or_insert(report.since_ms) != report.since_ms;
    (has_restarted || !report.activity.works()).then(|| match (&report.activity, &report.last_failure) {
        (Activity::Failing(why), _) | (_, Some(why)) => format!("the service did not stay up: {why}"),
        _ => "the service did not stay up. See its log".to_owned(),
    })
}

impl Drill {
    /// Fails unless this host still leads, because a store client follows any leader. Also watches a service
    /// for [`OBSERVE_TIME`], and returns its state.
    pub(super) fn observe(&self, name: &str) -> Result<Option<Activity>, String> {
        let mut started_ms: Option<u64> = None;
        let mut activity: Option<Activity> = None;

        // A leader that dies sends no update, so ask again after the wait.
        for time in (self.cluster.has_service().then_some(OBSERVE_TIME).into_iter()).chain([Duration::ZERO]) {
            let (reply, failure) =
                self.cluster
                    .client()
                    .with_long_timeout()
                    .run_session(None, time, |view| {
                        find_failure(view, name, &mut started_ms).map_or(Progress::Wait, Progress::Done)
                    })?;
            let reply = reply.ok_or("the new leader has stopped responding")?;
            if let Some(why) = failure.or_else(|| find_failure(&reply.view(), name, &mut started_ms)) {
                return Err(why);
            }

            activity = reply
                .view()
                .leader()
                .and_then(|leader| Some(leader.report?.activity.clone()));
        }
        Ok(activity)
    }
}
