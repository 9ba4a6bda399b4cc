//! Log events for the lifecycle of the service that `ostrakon run` manages: its start, readiness, health
//! checks, stop and cleanup.

use ostrakon_supervisor::service::StampOutcome;
use ostrakon_supervisor::{Condition, End, Ending, Limit, RunnerEvent};
use serde_json::json;

use super::{Description, new_description};

pub(super) fn describe_program(event: &RunnerEvent) -> Description {
    match event {
        RunnerEvent::Started(pid, ballot) => new_description(
            "program_started",
            json!({ "pid": pid, "term": ballot.term.0 }),
            format!("process {pid}, term {}", ballot.term),
        ),
        RunnerEvent::Stamp(StampOutcome::Erased(_)) => new_description(
            "filesystems_stamped",
            json!({ "directories": [] }),
            "none, because the stamp was removed and cannot be written again",
        ),
        RunnerEvent::Stamp(StampOutcome::Stamped(_, directories) | StampOutcome::Renewed(_, directories)) => {
            new_description(
                "filesystems_stamped",
                json!({ "directories": directories }),
                match &directories[..] {
                    [] => "none".to_owned(),
                    directories => directories.join(", "),
                },
            )
        }
        RunnerEvent::Stamp(StampOutcome::Refused(cause)) => {
            let why = StampOutcome::with_remedy(cause);
            new_description("filesystem_refused", json!({ "message": why }), why.clone())
        }
        RunnerEvent::Condition(Condition::Launched) => {
            new_description("program_launched", json!({}), "the start action succeeded")
        }
        RunnerEvent::Condition(Condition::Healthy) => {
            new_description("program_ready", json!({}), "the service is ready")
        }
        RunnerEvent::Condition(Condition::Failing(why) | Condition::Failed(why)) => {
            new_description("check_failed", json!({ "message": why }), why.clone())
        }
        RunnerEvent::Stopping(ballot) => new_description(
            "program_stopping",
            json!({ "term": ballot.term.0 }),
            format!("stop requested in term {}", ballot.term),
        ),
        RunnerEvent::Ended(ending) => {
            let (code, signal) = match *ending {
                Ending::Code(code) => (Some(code), None),
                Ending::Signal(signal) => (None, Some(signal)),
            };
            new_description(
                "program_ended",
                json!({ "code": code, "signal": signal }),
                ending.to_string(),
            )
        }
        RunnerEvent::Lingering(text) => {
            new_description("program_lingering", json!({ "message": text }), text.clone())
        }
        RunnerEvent::Unmounting(devices) => {
            let devices: Vec<_> = devices
                .iter()
                .map(|device| device.display().to_string())
                .collect();
            let text = format!("flushing the kernel's cache of {}", devices.join(", "));
            new_description("program_unmounting", json!({ "devices": devices }), text)
        }
        RunnerEvent::Gone(end) => {
            let left = match end {
                End::Left(what) => Some(what),
                End::InTime | End::Killed | End::KilledAndUnmounted => None,
            };
            new_description(
                "program_gone",
                json!({ "in_time": *end == End::InTime, "left": left }),
                end.to_string(),
            )
        }
        RunnerEvent::Limited(limit) => {
            let name = match limit {
                Limit::NoNamespaces => "no_namespaces",
                Limit::NoBlockDevices => "no_block_devices",
            };
            new_description("program_limited", json!({ "limit": name }), limit.to_string())
        }
        RunnerEvent::Failed(why) => new_description("program_failed", json!({ "message": why }), why.clone()),
    }
}
