//! Log events about service placement: whether this host is eligible, which hosts could take over,
//! maintenance and handovers, and the names and I/O timeouts of the other hosts.

use ostrakon_host::Notice;
use serde_json::json;

use super::{Description, new_description};

pub(super) fn describe(notice: &Notice) -> Description {
    match notice {
        Notice::ServiceFailed(why) => {
            new_description("service_failed", json!({ "message": why }), why.clone())
        }
        Notice::Eligibility(None) => {
            new_description("eligible", json!({}), "this host may run the service again")
        }
        Notice::Eligibility(Some(why)) => new_description(
            "ineligible",
            json!({ "message": why }),
            format!("this host is not eligible to run the service: {why}"),
        ),
        Notice::Maintenance(on) => new_description(
            "maintenance",
            json!({ "on": on }),
            if *on {
                "the service is unmanaged until `ostrakon maintenance SERVICE --off`"
            } else {
                "has ended"
            },
        ),
        Notice::HandOver(to) => new_description("handing_over", json!({ "to": to }), format!("to {to}")),
        Notice::WriteTime { own, longest } => {
            let own = own.as_millis_ceil();
            let longest = longest.as_millis_ceil();
            let text = if own < longest {
                format!(
                    "io-timeout is {own} ms on this host, but {longest} ms on another voter. The longer one \
                     applies after a fence. Set the same value on all hosts"
                )
            } else {
                format!("no other voter has an io-timeout above {own} ms")
            };
            new_description(
                "io_timeout",
                json!({ "own_ms": own, "longest_ms": longest }),
                text,
            )
        }
        Notice::Host(rid, node) => new_description(
            "host",
            json!({ "host_rid": rid.to_string(), "host_node": node }),
            format!("{node} runs node {rid}"),
        ),
        Notice::Fitness(reasons) if reasons.is_empty() => {
            new_description("fit", json!({}), "this host is able to take over again")
        }
        Notice::Fitness(reasons) => new_description(
            "unfit",
            json!({ "reasons": reasons }),
            format!("this host would be unable to take over: {}", reasons.join("; ")),
        ),
        Notice::Successors(nodes) => {
            let who = if nodes.is_empty() {
                "no host".to_owned()
            } else {
                nodes.join(", ")
            };
            new_description(
                "successors",
                json!({ "nodes": nodes }),
                format!("{who} could take over"),
            )
        }
        other => unreachable!("{other:?} is no notice of the placement"),
    }
}
