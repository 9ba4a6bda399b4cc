//! Log events about service placement: whether this host is eligible, which hosts could take over,
//! maintenance and handovers, and the names and I/O timeouts of the other hosts.

use serde_json::json;

use super::{Description, say};
use crate::host::Notice;

pub(super) fn describe(notice: &Notice) -> Description {
    match notice {
        Notice::ServiceFailed(why) => say("service_failed", json!({ "message": why }), why.clone()),
        Notice::Eligibility(None) => say("eligible", json!({}), "this host may run the service again"),
        Notice::Eligibility(Some(why)) => say(
            "ineligible",
            json!({ "message": why }),
            format!("this host does not run the service: {why}"),
        ),
        Notice::Maintenance(on) => say(
            "maintenance",
            json!({ "on": on }),
            if *on {
                "the service is left alone until `ostrakon maintenance SERVICE --off`"
            } else {
                "has ended"
            },
        ),
        Notice::HandOver(to) => say("handing_over", json!({ "to": to }), format!("to {to}")),
        Notice::WriteTime { own, longest } => {
            let (own, longest) = (own.as_millis_ceil(), longest.as_millis_ceil());
            let text = match own < longest {
                true => format!(
                    "this host has an io-timeout of {own} ms, and another voter of {longest} ms. The longer one counts \
                     after a fence. Give all hosts the same"
                ),
                false => format!("no voter of this server has a longer io-timeout than {own} ms"),
            };
            say(
                "io_timeout",
                json!({ "own_ms": own, "longest_ms": longest }),
                text,
            )
        }
        Notice::Host(rid, node) => say(
            "host",
            json!({ "host_rid": rid.to_string(), "host_node": node }),
            format!("{node} has mount {rid}"),
        ),
        Notice::Fitness(reasons) if reasons.is_empty() => {
            say("fit", json!({}), "this host could take over again")
        }
        Notice::Fitness(reasons) => say(
            "unfit",
            json!({ "reasons": reasons }),
            format!("this host could not take over: {}", reasons.join("; ")),
        ),
        Notice::Successors(nodes) => {
            let who = if nodes.is_empty() {
                "no host".to_owned()
            } else {
                nodes.join(", ")
            };
            say(
                "successors",
                json!({ "nodes": nodes }),
                format!("{who} could take over"),
            )
        }
        other => unreachable!("{other:?} is no notice of the placement"),
    }
}
