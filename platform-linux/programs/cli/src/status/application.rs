//! A durable application in the on-disk part of `ostrakon status`.

use ostrakon_core::durable::FenceStage;
use ostrakon_offline::Volume;
use ostrakon_offline::reserved::application_label;
use ostrakon_offline::state::read_state;
use serde_json::{Value, json};

use super::{items, string_of};

/// The last stage of a client in the JSON output.
const FENCED: &str = "fenced";

/// Null if the volume has no application.
pub(super) fn document(volume: &Volume) -> Value {
    let Some(label) = application_label(volume) else {
        return Value::Null;
    };

    let read = read_state(volume);
    let state = read.as_ref().ok().and_then(Option::as_ref);
    let label = state.map_or(label, |state| state.label());
    let clients = state
        .into_iter()
        .flat_map(|state| state.fenced_clients())
        .map(|client| {
            let stage = match client.stage {
                FenceStage::Registered => "registered",
                FenceStage::Quarantined => "quarantined",
                _ => FENCED,
            };
            json!({ "rid": client.rid.to_string(), "address": client.address, "stage": stage })
        });

    json!({
        "name": label.name().escape_ascii().to_string(),
        "version": label.version(),
        "state_bytes": state.map(|state| state.state_bytes()),
        "problem": read.as_ref().err().map(ToString::to_string),
        "fenced_clients": label.has_fenced_clients().then(|| clients.collect::<Vec<_>>()),
    })
}

pub(super) fn lines(application: &Value) -> Vec<String> {
    if application.is_null() {
        return Vec::new();
    }

    let state = match application["problem"].as_str() {
        Some(problem) => problem.to_owned(),
        None => format!("its state has {} bytes", application["state_bytes"]),
    };
    let mut lines = vec![format!(
        "application   {} version {}; {state}",
        string_of(&application["name"]),
        application["version"]
    )];
    lines.extend(items(&application["fenced_clients"]).iter().map(|client| {
        let [rid, address, stage] = ["rid", "address", "stage"].map(|key| string_of(&client[key]));
        let stage = if stage == FENCED {
            "closed or fenced"
        } else {
            stage
        };
        format!("  {rid}  client at {address}, {stage}")
    }));
    lines
}
