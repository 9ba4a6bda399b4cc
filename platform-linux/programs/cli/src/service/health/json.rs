//! The output of `status --json`: one document for a service, and one for a cluster without a service.
//! The field names are a stable interface.

use ostrakon_placement::{Activity, ClusterView, Subject};
use serde_json::{Value, json};

use super::{Health, Verdict};

impl Health<'_> {
    pub(crate) fn document(&self) -> Value {
        match self.subject {
            Subject::Voters => self.cluster_document(),
            Subject::Service => self.document_of_service(),
            // The reader may expect the fields of either document.
            Subject::Undetermined => {
                let mut both = self.cluster_document();
                for (name, value) in self.document_of_service().as_object().into_iter().flatten() {
                    if both.get(name).is_none() {
                        both[name] = value.clone();
                    }
                }
                both
            }
        }
    }

    fn document_of_service(&self) -> Value {
        service_document(
            self.verdict(),
            &self.service_summary(),
            &self.advice(),
            &self.view(),
            self.store_format,
        )
    }

    fn cluster_document(&self) -> Value {
        let view = self.view();
        let hosts = view.hosts.iter().filter_map(|&host| {
            let voter = host.voter?;
            Some(json!({
                "node": voter.node,
                "addr": voter.addr,
                "leads": host.leads,
                "impaired": voter.impaired,
                "risks": host.risks(),
                "accepted_hazards": host.accepted_hazards(),
                "release": host.release(),
                "copy": voter.copies.as_ref().and_then(|copies| copies.standing),
                "exports": voter.copies.as_ref().map(|copies| &copies.exports),
                "unfit": if host.leads { None } else { view.host_blocker(host).map(|blocker| blocker.to_string()) },
            }))
        });

        json!({
            "verdict": self.verdict().to_string(),
            "advice": self.advice(),
            "summary": self.leader_summary(),
            "works": self.works(),
            "leader_answers": self.has_responded(),
            "node": view.leader().map(|leader| leader.node()),
            "hosts": hosts.into_iter().collect::<Vec<_>>(),
            "stopping": stopping(&view),
            "not_heard": self.absent,
            "successors": view.successors(),
            "copies": view.replicas(),
            "shares_disk": self.reply().and_then(|reply| reply.shares_disk),
            "store": view.leader().and_then(|leader| leader.voter?.store),
            "store_format": self.store_format,
            "application": self.application_document(),
            "differing_settings": view.disagreements().into_keys().collect::<Vec<_>>(),
        })
    }
}

/// What each stopping host waits for, by its name.
fn stopping(view: &ClusterView<'_>) -> Value {
    let hosts = view.hosts.iter();
    hosts
        .filter_map(|&host| Some((view.name_of(host), host.stopping()?)))
        .collect()
}

pub(in crate::service) fn service_document(
    verdict: Verdict,
    summary: &str,
    advice: &[String],
    view: &ClusterView<'_>,
    store_format: Option<u32>,
) -> Value {
    let hosts = view.hosts.iter().filter_map(|host| {
        let mut entry = json!(host.report?);
        entry["unfit"] = json!(host.profile.map(|profile| &profile.unfit));
        entry["impaired"] = json!(host.profile.map(|profile| &profile.impaired));
        entry["settings"] = json!(host.profile.map(|profile| &profile.settings));
        entry["risks"] = json!(host.risks());
        entry["accepted_hazards"] = json!(host.accepted_hazards());
        entry["release"] = json!(host.release());
        Some(entry)
    });
    let running = view
        .leader()
        .and_then(|host| host.report)
        .filter(|host| host.activity != Activity::Idle);

    json!({
        "verdict": verdict.to_string(),
        "advice": advice,
        "summary": summary,
        "works": view.service_works(),
        "node": running.map(|host| &host.node),
        "since_ms": running.map(|host| host.since_ms),
        "maintenance": view.bulletin().map(|bulletin| bulletin.directives.maintenance),
        "hosts": hosts.into_iter().collect::<Vec<_>>(),
        "stopping": stopping(view),
        "successors": view.successors(),
        "differing_settings": view.disagreements().into_keys().collect::<Vec<_>>(),
        "store_format": store_format,
    })
}
