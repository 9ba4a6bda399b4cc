//! Emits the `successors` event whenever the set of hosts that could take over changes. `ClusterView`
//! computes that set, and the gauge of the same name is derived from the event.

use ostrakon_core::{Ballot, Duration, Instant, Mount, Service};
use ostrakon_host::{HeapMemory, Notice};

use super::roster::Roster;
use super::{ClusterView, ServiceSnapshot};

/// The other voters get this long to reach a new leader before their absence is reported.
const GATHERING_TIME: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct SuccessorWatch {
    /// The current leader, and when this host first had its report.
    leader: Option<(Ballot, Instant)>,
    reported: Option<Vec<String>>,
}

impl SuccessorWatch {
    pub(super) fn poll(
        &mut self,
        now: Instant,
        mount: &Mount<HeapMemory, impl Service>,
        roster: Option<&Roster>,
        snapshot: Option<&ServiceSnapshot>,
    ) -> Option<Notice> {
        let (leader, _) = mount.connected_to()?;
        let view = ClusterView::new(mount.super_view()?.state.quorum_count.into(), roster, snapshot);
        if view.leader().is_none_or(|host| host.id != leader.rid.value()) {
            return None;
        }

        self.leader.take_if(|(known, _)| *known != leader);
        let is_early = now.since(self.leader.get_or_insert((leader, now)).1) < GATHERING_TIME;

        let names = view.successors();
        let is_known = self
            .reported
            .as_ref()
            .map_or(is_early && names.is_empty(), |reported| *reported == names);
        if is_known {
            return None;
        }
        self.reported = Some(names.clone());
        Some(Notice::Successors(names))
    }
}
