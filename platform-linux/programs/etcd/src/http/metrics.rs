//! Renders `/metrics` in the Prometheus text format. Metrics have etcd's names where the meaning is the
//! same, so that existing dashboards work.

use std::fmt::{Display, Write};

use rustix::process::{Resource as Rlimit, getrlimit};
use rustix::time::{ClockId, clock_gettime};
use tonic::Code;

use super::call_stats::CallStats;
use super::routes::{ROUTES, Route};
use crate::api::maintenance::{self, StoreProblem};
use crate::api::{CLUSTER_VERSION, Caller, VERSION, cluster};
use crate::limits::{Ledger, Resource};
use crate::meters::Histogram;
use crate::store::Store;

/// The leader is a gateway's only peer.
const TO_LEADER: &str = r#"To="leader""#;
const FROM_LEADER: &str = r#"From="leader""#;

/// The response text under construction.
#[derive(Default)]
struct Page(String);

impl Page {
    fn head(&mut self, name: &str, kind: &str, help: &str) {
        let _ = writeln!(self.0, "# HELP {name} {help}.\n# TYPE {name} {kind}");
    }

    fn sample(&mut self, name: &str, labels: &str, value: impl Display) {
        let _ = match labels {
            "" => writeln!(self.0, "{name} {value}"),
            _ => writeln!(self.0, "{name}{{{labels}}} {value}"),
        };
    }

    fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.head(name, "gauge", help);
        self.sample(name, "", value);
    }

    fn counter(&mut self, name: &str, labels: &str, help: &str, value: impl Display) {
        self.head(name, "counter", help);
        self.sample(name, labels, value);
    }

    /// An info metric: a gauge of 1 whose label carries the value.
    fn label(&mut self, name: &str, label: &str, help: &str, value: impl Display) {
        self.head(name, "gauge", help);
        self.sample(name, &format!("{label}=\"{value}\""), 1);
    }

    fn buckets(&mut self, name: &str, labels: &str, times: &Histogram) {
        let comma = if labels.is_empty() { "" } else { "," };
        let mut all = 0;
        for (end, count) in times.counts() {
            let end = end.map_or("+Inf".to_owned(), |seconds| seconds.to_string());
            self.sample(
                &format!("{name}_bucket"),
                &format!("{labels}{comma}le=\"{end}\""),
                count,
            );
            // The buckets are cumulative, so the last one has the total.
            all = count;
        }

        self.sample(&format!("{name}_sum"), labels, times.sum_seconds());
        self.sample(&format!("{name}_count"), labels, all);
    }

    fn histogram(&mut self, name: &str, labels: &str, help: &str, times: &Histogram) {
        self.head(name, "histogram", help);
        self.buckets(name, labels, times);
    }
}

pub(super) async fn text(stats: &CallStats, caller: &Caller) -> String {
    let mut page = Page::default();
    let store = caller.store();
    let has_leader = store.link.has_leader()
        && !maintenance::store_problems(caller)
            .await
            .contains(&StoreProblem::NoLeader);
    let is_leader = has_leader && cluster::leader(caller).await == Some(caller.gateway.member.id);

    page.gauge(
        "etcd_server_has_leader",
        "Whether a leader is reachable",
        u8::from(has_leader),
    );
    page.gauge(
        "etcd_server_is_leader",
        "Whether this gateway's voter is the leader",
        u8::from(is_leader),
    );

    page.label(
        "etcd_server_id",
        "server_id",
        "The id of this member",
        format_args!("{:x}", caller.gateway.member.id),
    );
    page.label(
        "etcd_server_version",
        "server_version",
        "The etcd version that the gateway implements",
        VERSION,
    );
    let cluster_version = CLUSTER_VERSION.trim_end_matches(".0");
    page.label(
        "etcd_cluster_version",
        "cluster_version",
        "The major and minor etcd version that the gateway implements",
        cluster_version,
    );

    leader_metrics(&mut page, store);
    store_metrics(&mut page, store);
    quota_metrics(&mut page, &caller.gateway.ledger);
    call_metrics(&mut page, stats);
    process_metrics(&mut page);
    page.0
}

fn leader_metrics(page: &mut Page, store: &Store) {
    let link = &store.link;
    let meters = &store.meters;
    page.gauge(
        "ostrakon_etcd_term",
        "The term of the last known leader",
        link.term(),
    );
    page.counter(
        "etcd_server_leader_changes_seen_total",
        "",
        "Leader changes seen by this gateway",
        link.leaders_seen.get(),
    );
    page.counter(
        "etcd_network_peer_sent_failures_total",
        TO_LEADER,
        "Lost connections to a leader",
        link.leaders_lost.get(),
    );

    page.counter(
        "etcd_network_peer_sent_bytes_total",
        TO_LEADER,
        "Request bytes sent to the leader",
        meters.traffic.sent_bytes.get(),
    );
    page.counter(
        "etcd_network_peer_received_bytes_total",
        FROM_LEADER,
        "Key and value bytes received from the leader",
        meters.traffic.received_bytes.get(),
    );
    page.histogram(
        "etcd_network_peer_round_trip_time_seconds",
        TO_LEADER,
        "Round-trip time to the leader, including its leadership check on disk",
        &meters.round_trips,
    );
    // etcd times its log and its backend separately. Here, both names report the latency of a whole write.
    for name in [
        "etcd_disk_wal_fsync_duration_seconds",
        "etcd_disk_backend_commit_duration_seconds",
    ] {
        page.histogram(
            name,
            "",
            "Latency until the leader acknowledges a write as durable",
            &meters.changes,
        );
    }

    page.counter(
        "ostrakon_etcd_history_scans_total",
        "",
        "History scans for lagging watches",
        meters.history_scans.get(),
    );
    page.counter(
        "ostrakon_etcd_counted_keys_total",
        "",
        "Keys counted by the leader for paginated range requests",
        meters.counted_keys.get(),
    );

    let pending = meters.changes_begun.get() - meters.changes_ended.get();
    page.gauge(
        "etcd_server_proposals_pending",
        "Writes waiting for acknowledgement",
        pending,
    );
    page.counter(
        "etcd_server_proposals_failed_total",
        "",
        "Writes that were never acknowledged",
        meters.changes_failed.get(),
    );
}

fn store_metrics(page: &mut Page, store: &Store) {
    let Some(usage) = store.known_usage() else { return };

    for name in [
        "etcd_mvcc_db_total_size_in_bytes",
        "etcd_mvcc_db_total_size_in_use_in_bytes",
    ] {
        page.gauge(name, "Bytes that count against the quota", usage.used_bytes);
    }
    page.gauge(
        "etcd_server_quota_backend_bytes",
        "Store quota in bytes, above which puts are rejected",
        usage.used_bytes_max,
    );

    for name in [
        "etcd_debugging_mvcc_current_revision",
        "etcd_server_proposals_committed_total",
        "etcd_server_proposals_applied_total",
    ] {
        page.gauge(name, "The current revision", store.known_revision());
    }

    page.gauge(
        "etcd_debugging_mvcc_compact_revision",
        "The oldest revision that is not compacted",
        usage.oldest,
    );
    page.gauge(
        "ostrakon_etcd_history_bytes",
        "Size of the MVCC history in bytes",
        usage.history_bytes,
    );
    page.counter(
        "ostrakon_etcd_young_revisions_dropped_total",
        "",
        "Revisions less than five minutes old that the leader dropped for lack of space",
        store
            .young_revisions_dropped
            .load(std::sync::atomic::Ordering::Relaxed),
    );
}

fn quota_metrics(page: &mut Page, ledger: &Ledger) {
    let used = |resource| ledger.used(resource);
    page.gauge(
        "etcd_debugging_mvcc_watcher_total",
        "Active watches on this gateway",
        used(Resource::Watches),
    );

    page.gauge(
        "ostrakon_etcd_requests",
        "Requests in flight",
        used(Resource::Requests),
    );
    page.gauge("ostrakon_etcd_streams", "Open streams", used(Resource::Streams));

    page.gauge(
        "ostrakon_etcd_request_bytes",
        "Bytes of requests in flight",
        used(Resource::RequestBytes) + used(Resource::StreamBytes),
    );
    let unread = used(Resource::ResponseBytes) + used(Resource::EventBytes);
    page.gauge(
        "ostrakon_etcd_answer_bytes",
        "Response bytes that clients have not read yet",
        unread,
    );
}

fn labels(route: &Route) -> String {
    // A gRPC path has the form `/package.Service/Method`.
    let (service, method) = route.grpc[1..].split_once('/').unwrap_or_default();
    format!(
        r#"grpc_method="{method}",grpc_service="{service}",grpc_type="{}""#,
        route.kind()
    )
}

fn call_metrics(page: &mut Page, stats: &CallStats) {
    let traffic = &stats.traffic;
    page.counter(
        "etcd_network_client_grpc_received_bytes_total",
        "",
        "Request bytes received from clients",
        traffic.received_bytes.get(),
    );
    page.counter(
        "etcd_network_client_grpc_sent_bytes_total",
        "",
        "Response bytes sent to clients",
        traffic.sent_bytes.get(),
    );

    let all = stats.calls();
    let each = || ROUTES.iter().map(|route| (labels(route), &all[route.grpc]));
    let name = "grpc_server_started_total";
    page.head(name, "counter", "RPCs started, over gRPC or JSON");
    for (labels, calls) in each() {
        page.sample(name, &labels, calls.started);
    }

    let name = "grpc_server_handled_total";
    page.head(name, "counter", "RPCs completed, over gRPC or JSON");
    for (labels, calls) in each() {
        for (&code, count) in &calls.ended {
            let code = match Code::from(code) {
                // The labels use Go's names for the codes, of which these two differ from tonic's.
                Code::Ok => "OK".to_owned(),
                Code::Cancelled => "Canceled".to_owned(),
                code => format!("{code:?}"),
            };
            page.sample(name, &format!(r#"grpc_code="{code}",{labels}"#), count);
        }
    }

    let name = "grpc_server_handling_seconds";
    page.head(name, "histogram", "RPC latency, excluding streams and lock waits");
    for (labels, calls) in each() {
        if let Some(times) = &calls.times {
            page.buckets(name, &labels, times);
        }
    }
}

fn process_metrics(page: &mut Page) {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    for (name, field, help) in [
        (
            "process_resident_memory_bytes",
            "VmRSS:",
            "Resident memory of the gateway",
        ),
        (
            "process_virtual_memory_bytes",
            "VmSize:",
            "Virtual memory of the gateway",
        ),
    ] {
        let found = status
            .lines()
            .find_map(|line| line.strip_prefix(field)?.split_whitespace().next());
        if let Some(kib) = found.and_then(|number| number.parse::<u64>().ok()) {
            page.gauge(name, help, kib * 1024);
        }
    }

    let used = clock_gettime(ClockId::ProcessCPUTime);
    let seconds = used.tv_sec as f64 + used.tv_nsec as f64 / 1e9;
    page.counter(
        "process_cpu_seconds_total",
        "",
        "CPU time of the gateway",
        seconds,
    );

    if let Ok(files) = std::fs::read_dir("/proc/self/fd") {
        page.gauge("process_open_fds", "Open files and sockets", files.count());
    }
    if let Some(limit) = getrlimit(Rlimit::Nofile).current {
        page.gauge(
            "process_max_fds",
            "Maximum number of open files and sockets",
            limit,
        );
    }
}
