//! A durable application in the report of `ostrakon status`: its version, its usage and its lost clients.

use ostrakon_core::durable::{FenceStage, FencedClient, Label};
use ostrakon_host::Fill;
use ostrakon_offline::Volume;
use ostrakon_offline::reserved::application_label;
use ostrakon_offline::state::read_state;
use serde_json::{Value, json};

use super::Health;

/// A limit of the setup, and so no finding that would make the cluster degraded.
const TWO_VOTERS: &str = "\nFenced clients: a leader that hears no other voter cannot tell a dead host from its own \
    isolation. With two voters, a client on a dead standby's host therefore needs an operator or a third voter";

/// What the volume says about its application.
pub(super) struct StoredApplication {
    label: Label,
    quarantined: Vec<FencedClient>,
    /// The state is unreadable, so there may be quarantined clients.
    is_unchecked: bool,
}

impl StoredApplication {
    pub(super) fn read(volume: &Volume) -> Option<Self> {
        let label = application_label(volume)?;
        let state = read_state(volume).ok().flatten();
        let clients = state.iter().flat_map(|state| state.fenced_clients());
        Some(Self {
            label: state.as_ref().map_or(label, |state| state.label()),
            quarantined: clients
                .filter(|client| client.stage == FenceStage::Quarantined)
                .collect(),
            is_unchecked: state.is_none() && label.has_fenced_clients(),
        })
    }
}

impl Health<'_> {
    fn application_usage(&self) -> Option<Fill> {
        self.view().leader()?.voter?.application_usage
    }

    pub(super) fn application_summary(&self) -> Option<String> {
        let label = self.application.as_ref()?.label;
        let mut text = format!(
            "Application: {} version {}",
            label.name().escape_ascii(),
            label.version()
        );
        text.extend(self.application_usage().map(|usage| {
            format!(
                "; state {}% full ({} of {} bytes)",
                usage.percent(),
                usage.used_bytes,
                usage.used_bytes_max
            )
        }));
        if label.has_fenced_clients() && self.view().leader().is_some() && self.view().standbys().count() < 2
        {
            text.push_str(TWO_VOTERS);
        }
        Some(text)
    }

    pub(super) fn application_document(&self) -> Option<Value> {
        let application = self.application.as_ref()?;
        let usage = self.application_usage();
        Some(json!({
            "name": application.label.name().escape_ascii().to_string(),
            "version": application.label.version(),
            "used_bytes": usage.map(|usage| usage.used_bytes),
            "used_bytes_max": usage.map(|usage| usage.used_bytes_max),
            "quarantined": application.quarantined.iter().map(|client| client.rid.to_string()).collect::<Vec<_>>(),
        }))
    }

    pub(super) fn quarantine_advice(&self) -> Vec<String> {
        let Some(application) = &self.application else {
            return Vec::new();
        };
        if application.is_unchecked {
            return vec![
                "this host cannot read the application's state, so it cannot list quarantined clients"
                    .to_owned(),
            ];
        }

        let leader = self.view().leader().and_then(|host| host.voter);
        let advice = application.quarantined.iter().map(|client| {
            let obstacle = leader.and_then(|leader| leader.fence_obstacles.get(&client.rid.to_string()));
            format!(
                "client {0} at {1} is lost, and keeps its resources until it is fenced{2}. If its host is off \
                 or has rebooted, confirm that with `ostrakon fence NAME {0} --confirmed`. The end of its process is \
                 not enough: see docs/direct-writers.md#end-a-quarantine",
                client.rid,
                client.address,
                obstacle.map(|why| format!(": {why}")).unwrap_or_default()
            )
        });
        advice.collect()
    }
}
