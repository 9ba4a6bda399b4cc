//! Tells the metrics whether clients are served. A leader alone does not show that.

use ostrakon_host::{Notice, Part};

use super::ClusterView;
use super::roster::Roster;

#[derive(Debug, Default)]
pub(super) struct OutageWatch {
    is_down: bool,
}

impl OutageWatch {
    /// `awaits_import` is the word of this host's gateway.
    pub(super) fn poll(&mut self, roster: Option<&Roster>, awaits_import: bool) -> Option<Notice> {
        let view = ClusterView::new(1, roster, None);
        let leader = view.leader().and_then(|host| host.voter);
        let has_failed_leader = leader.is_some_and(|leader| {
            leader.write_failure.is_some()
                || leader.is_application_down
                || leader.impaired.contains_key(&Part::Store)
        });

        let is_down = has_failed_leader || awaits_import || view.has_lost_all_gateways();
        (std::mem::replace(&mut self.is_down, is_down) != is_down).then_some(Notice::Outage(is_down))
    }
}
