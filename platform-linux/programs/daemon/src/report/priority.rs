//! Maps events to syslog priorities. The reporter adds them when it writes to the journal, so that
//! `journalctl -p warning` shows what needs attention.

use ostrakon_linux_shim::stderr_log::Priority;
use serde_json::Value;

use super::Description;

/// The service has stopped, or data is in danger.
const ERRORS: [&str; 10] = [
    "client_fence_failed",
    "disk_error",
    "error",
    "fence_failed",
    "fence_forgotten",
    "filesystem_refused",
    "listen_failed",
    "program_failed",
    "service_failed",
    "unregistered",
];

/// The operator should investigate.
const WARNINGS: [&str; 23] = [
    "check_failed",
    "client_evicted",
    "client_fenced",
    "client_quarantined",
    "device_in_use",
    "evicted",
    "fenced",
    "fencing",
    "history_dropped",
    "impaired",
    "ineligible",
    "io_uring_refused",
    "not_fenceable",
    "not_in_map",
    "page_cache",
    "program_limited",
    "program_lingering",
    "set_up_warning",
    "slow_disk",
    "unfit",
    "volatile_cache",
    "waiting",
    "waiting_for_quorum",
];

/// The leader changes, or a fault has ended.
const NOTICES: [&str; 11] = [
    "disconnected",
    "eligible",
    "fence_self_test",
    "fenceable",
    "fit",
    "handing_over",
    "maintenance",
    "restored",
    "serving",
    "stopped_serving",
    "superseded",
];

pub(super) fn of(Description { event, fields, .. }: &Description) -> Priority {
    let field = |name| fields.get(name).unwrap_or(&Value::Null);
    match *event {
        "hook" if !field("error").is_null() => Priority::Error,
        "fence_report" if field("done") == false => Priority::Error,
        "program_gone" if field("in_time") == false => Priority::Error,
        "stopped_serving" if field("clean") == false => Priority::Warning,
        "successors" if field("nodes").as_array().is_some_and(Vec::is_empty) => Priority::Warning,
        "io_timeout" if field("own_ms") != field("longest_ms") => Priority::Warning,
        "copies" if field("count") != 2 || field("healed_blocks") != 0 => Priority::Warning,
        "copies" => Priority::Notice,
        "store_ready" => Priority::Info,
        event if event.starts_with("store_") || ERRORS.contains(&event) => Priority::Error,
        event if WARNINGS.contains(&event) => Priority::Warning,
        event if NOTICES.contains(&event) => Priority::Notice,
        _ => Priority::Info,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn actionable_events_are_at_least_warnings() {
        let manual = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/events-and-metrics.md");
        let manual = std::fs::read_to_string(manual).unwrap();
        let (_, section) = manual.split_once("## Events that need you").unwrap();
        let rows = section.trim().split("\n\n").next().unwrap().lines().skip(2);
        let names = rows.flat_map(|row| row.split('|').nth(1).unwrap().split('`').skip(1).step_by(2));
        let names: Vec<_> = names
            .filter(|name| !["io_timeout", "successors"].contains(name))
            .collect();
        assert!(names.contains(&"disk_error"));
        for name in names {
            let told = Description {
                event: name.to_owned().leak(),
                fields: serde_json::Map::new(),
                text: String::new(),
            };
            assert!(of(&told) <= Priority::Warning, "{name}");
        }
    }
}
