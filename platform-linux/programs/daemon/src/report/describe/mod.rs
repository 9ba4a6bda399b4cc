//! Turns each event of core or the host into a [`Description`]: a stable name, JSON fields and a log
//! message. Scripts depend on the names and fields. The submodules each cover one group of events.

mod fault;
mod health;
mod placement;
mod program;
#[cfg(test)]
mod released_events;
mod store;
mod waiting;

use ostrakon_core::{Ballot, Event, Fault, GaveUp, Rid, Silenced, Unmounted, VolumeId};
use ostrakon_fence::coverage::Survives;
use ostrakon_fence::{FenceReport, How};
use ostrakon_host::{HostEvent, Notice};
use ostrakon_linux_shim::untrusted::{printable, printable_json, printable_message};
pub use waiting::describe_boot_wait;

use std::net::SocketAddr;

use serde_json::{Map, Value, json};

pub(super) use self::fault::kind_and_message;
use self::program::describe_program;
use self::store::describe_store;
use super::names::Names;

/// An event in the form in which it is logged.
#[derive(Clone, PartialEq, Debug)]
pub struct Description {
    /// The event's name, which is stable across releases.
    pub event: &'static str,
    /// The event's JSON fields.
    pub fields: Map<String, Value>,
    /// The human-readable message.
    pub text: String,
}

/// The event formatter: turns the events of one mount into text or JSON log lines.
///
/// A *mount* is one session of a node in the cluster, and its *rid* is the random ID of that session.
#[doc(alias = "event formatter")]
#[derive(Clone, Debug)]
pub struct Narrator {
    rid: Rid,
    volume: VolumeId,
    server_addr: Option<SocketAddr>,
    /// The last ballot of this mount. Its fences and faults belong to the ballot's term.
    ballot: Option<Ballot>,
    names: Names,
}

fn fields(value: Value) -> Map<String, Value> {
    match value {
        Value::Object(fields) => fields,
        other => unreachable!("fields are an object, not {other}"),
    }
}

/// A ballot as JSON.
pub fn ballot(ballot: Ballot) -> Value {
    json!({ "term": ballot.term.0, "rid": ballot.rid.to_string() })
}

fn new_description(event: &'static str, value: Value, text: impl Into<String>) -> Description {
    Description {
        event,
        fields: fields(value),
        // Escape control characters: the text may include the output of agents and hooks, and goes to
        // terminals, logs and the service manager.
        text: printable(text.into()),
    }
}

impl Narrator {
    /// Creates a formatter for the mount with this rid and server address.
    pub fn new(rid: Rid, volume: VolumeId, server_addr: Option<SocketAddr>) -> Self {
        Self {
            rid,
            volume,
            server_addr,
            ballot: None,
            names: Names::default(),
        }
    }

    /// Begins another mount. The names of the hosts stay known.
    pub(crate) fn restart(&mut self, rid: Rid, volume: VolumeId, server_addr: Option<SocketAddr>) {
        *self = Self {
            names: std::mem::take(&mut self.names),
            ..Self::new(rid, volume, server_addr)
        };
    }

    /// One line of JSON: `event`, `rid`, `at_ms`, then the fields of the event.
    pub(crate) fn json_line(&self, description: &Description, at_ms: u64) -> String {
        let mut line = fields(json!({
            "event": description.event,
            "rid": self.rid.to_string(),
            "at_ms": at_ms,
        }));
        line.extend(description.fields.clone());
        printable_json(&Value::Object(line).to_string())
    }

    /// A human-readable line that begins with an RFC 3339 timestamp.
    pub(crate) fn dated_line(&self, description: &Description, at_ms: u64) -> String {
        /// The end of the year 9999.
        const LAST_MS: u64 = 253_402_300_799_999;

        let at = std::time::UNIX_EPOCH + std::time::Duration::from_millis(at_ms.min(LAST_MS));
        format!(
            "{} {:<16} {}",
            humantime::format_rfc3339_millis(at),
            description.event,
            printable_message(&description.text)
        )
    }

    /// Describes an event. Remembers this node's last ballot, whose term later events report.
    pub fn describe(&mut self, event: &HostEvent) -> Description {
        if let HostEvent::Notice(Notice::Host(rid, node)) = event {
            self.names.learn(*rid, node);
        }

        let mut description = match event {
            HostEvent::Mount(event) => self.describe_mount(event),
            HostEvent::Notice(notice) => describe_notice(notice, &self.names),
        };
        self.names.add_to(&mut description.fields);
        description
    }

    fn term(&self) -> Option<u64> {
        self.ballot.map(|ballot| ballot.term.0)
    }

    fn describe_mount(&mut self, event: &Event) -> Description {
        match event {
            Event::Started => new_description(
                "started",
                json!({ "volume": self.volume.to_string(), "voter": self.server_addr.is_some() }),
                format!("node {} on volume {}", self.rid, self.volume),
            ),
            Event::Connected { .. }
            | Event::Disconnected { .. }
            | Event::PlainClient
            | Event::VoterAfterAll => self.describe_client(event),
            Event::Unmounting
            | Event::WaitingForQuorum { .. }
            | Event::Unmounted(_)
            | Event::Evicted
            | Event::Answered { .. } => describe_leaving(event),
            Event::Serving { .. }
            | Event::Recovered { .. }
            | Event::Superseded { .. }
            | Event::StoppedServing { .. }
            | Event::ClientEvicted(_) => self.describe_server(event),
            Event::Fault(fault) => self.describe_fault(fault),
            event => health::of_core(event).unwrap_or_else(|| self.describe_election(event)),
        }
    }

    fn describe_client(&self, event: &Event) -> Description {
        match event {
            Event::Connected { server, addr } => {
                // Core gives no address for a connection to this node's own server.
                let addr = addr.or(self.server_addr).map(|addr| addr.to_string());
                let text = format!(
                    "leader {server}{}{}",
                    self.names.on_host(server.rid),
                    addr.as_ref().map_or(String::new(), |addr| format!(" at {addr}"))
                );
                new_description(
                    "connected",
                    json!({ "term": server.term.0, "server_rid": server.rid.to_string(), "server_addr": addr }),
                    text,
                )
            }
            Event::Disconnected { server } => new_description(
                "disconnected",
                json!({ "term": server.term.0, "server_rid": server.rid.to_string() }),
                format!("leader {server}{}", self.names.on_host(server.rid)),
            ),
            Event::VoterAfterAll => new_description(
                "voter",
                json!({}),
                "a voter slot is free; this node is now a voter",
            ),
            // Only `Event::PlainClient` remains of the events that `describe_mount` passes here.
            _ => new_description(
                "plain_client",
                json!({}),
                "the voter limit is reached; this node is a plain (non-voting) client",
            ),
        }
    }

    fn describe_election(&mut self, event: &Event) -> Description {
        match event {
            Event::Asking { votes, needed } => new_description(
                "asking",
                json!({ "votes": votes, "needed": needed }),
                format!("no leader is reachable; votes: {votes}, needed: {needed}"),
            ),
            Event::Elected(ballot) => {
                self.ballot = Some(*ballot);
                new_description(
                    "elected",
                    json!({ "term": ballot.term.0 }),
                    format!("in term {}", ballot.term),
                )
            }
            Event::Sealed(ballot) => {
                self.ballot = Some(*ballot);
                new_description(
                    "sealed",
                    json!({ "term": ballot.term.0 }),
                    format!("term {}: the election result is on disk", ballot.term),
                )
            }
            Event::GaveUp { ballot, why } => {
                let (name, by, text) = gave_up(*why, &self.names);
                new_description(
                    "gave_up",
                    json!({ "term": ballot.term.0, "why": name, "by": by.map(self::ballot) }),
                    format!("term {}: {text}", ballot.term),
                )
            }
            Event::Fencing { victim, attempt } => {
                self.describe_victim("fencing", *victim, Some(*attempt), None)
            }
            Event::FenceFailed { victim, attempt } => {
                self.describe_victim("fence_failed", *victim, Some(*attempt), None)
            }
            Event::Silenced { victim, how } => match how {
                Silenced::Fenced => self.describe_victim("fenced", *victim, None, None),
                Silenced::FencedBefore => {
                    self.describe_victim("silenced", *victim, None, Some("fenced_before"))
                }
                Silenced::Void => self.describe_victim("silenced", *victim, None, Some("void")),
                Silenced::Stopped => self.describe_victim("silenced", *victim, None, Some("stopped")),
                Silenced::LeaseRanOut => {
                    self.describe_victim("silenced", *victim, None, Some("lease_ran_out"))
                }
            },
            // Core may add events that have no description here yet.
            other => new_description(
                "other",
                json!({ "debug": format!("{other:?}") }),
                format!("{other:?}"),
            ),
        }
    }

    /// An event about fencing `victim`, a former leader.
    fn describe_victim(
        &self,
        event: &'static str,
        victim: Ballot,
        attempt: Option<u32>,
        how: Option<&'static str>,
    ) -> Description {
        let mut value = json!({
            "term": self.term(),
            "victim_rid": victim.rid.to_string(),
            "victim_term": victim.term.0,
        });
        let mut text = format!("leader {victim}{}", self.names.on_host(victim.rid));

        if let Some(attempt) = attempt {
            value["attempt"] = json!(attempt);
            text += &format!(", attempt {attempt}");
        }
        if let Some(how) = how {
            value["how"] = json!(how);
            text += &format!(": {}", how.replace('_', " "));
        }

        new_description(event, value, text)
    }

    fn describe_server(&self, event: &Event) -> Description {
        match event {
            Event::Serving { ballot, addr } => new_description(
                "serving",
                json!({ "term": ballot.term.0, "server_addr": addr.to_string() }),
                format!("term {} at {addr}", ballot.term),
            ),
            Event::Recovered { clients } => new_description(
                "recovered",
                json!({ "term": self.term(), "clients": clients }),
                format!("registered clients: {clients}"),
            ),
            Event::Superseded { ballot, by } => new_description(
                "superseded",
                json!({ "term": ballot.term.0, "by_term": by.term.0, "by_rid": by.rid.to_string() }),
                format!(
                    "term {}: {by}{} takes over",
                    ballot.term,
                    self.names.on_host(by.rid)
                ),
            ),
            Event::StoppedServing { ballot, clean } => new_description(
                "stopped_serving",
                json!({
                    "term": ballot.term.0,
                    "clean": clean,
                    "server_addr": self.server_addr.map(|addr| addr.to_string()),
                }),
                format!(
                    "term {}{}",
                    ballot.term,
                    if *clean { "" } else { ", not cleanly" }
                ),
            ),
            Event::ClientEvicted(rid) => new_description(
                "client_evicted",
                json!({ "term": self.term(), "client": rid.to_string() }),
                format!(
                    "client {rid}{} was fenced, or did not reconnect in time",
                    self.names.on_host(*rid)
                ),
            ),
            other => unreachable!("{other:?} is no event of a server"),
        }
    }

    fn describe_fault(&self, fault: &Fault) -> Description {
        let (kind, message) = kind_and_message(fault);
        new_description(
            "error",
            json!({ "kind": kind, "message": message, "term": self.term() }),
            message.clone(),
        )
    }
}

fn describe_leaving(event: &Event) -> Description {
    match event {
        Event::Unmounting => new_description("unmounting", json!({}), "leaving"),
        Event::WaitingForQuorum { votes, needed } => new_description(
            "waiting_for_quorum",
            json!({ "votes": votes, "needed": needed }),
            format!("a clean shutdown needs a leader, but there is no quorum: {votes} of {needed} votes"),
        ),
        Event::Unmounted(how) => {
            let name = unmounted(*how);
            let words = name.replace('_', " ");
            let is_clean = matches!(
                how,
                Unmounted::Farewell | Unmounted::Barrier | Unmounted::NeverMounted
            );
            let text = if is_clean {
                format!("cleanly ({words})")
            } else {
                words
            };
            new_description("unmounted", json!({ "how": name }), text)
        }
        Event::Evicted => new_description(
            "evicted",
            json!({}),
            "the leader evicted this node; it rejoins under a new rid",
        ),
        Event::Answered { id, status, length } => new_description(
            "answered",
            json!({ "request": id.0, "status": *status as u16, "length": length }),
            format!("request {}: {status:?}, {length} bytes", id.0),
        ),
        other => unreachable!("{other:?} is no event of leaving"),
    }
}

const fn unmounted(how: Unmounted) -> &'static str {
    match how {
        Unmounted::Farewell => "farewell",
        Unmounted::Barrier => "barrier",
        Unmounted::NeverMounted => "never_mounted",
        Unmounted::LeftRecord => "left_record",
        Unmounted::Forced => "forced",
        Unmounted::Evicted => "evicted",
        Unmounted::Superseded => "superseded",
        Unmounted::NotSteppedDown => "not_stepped_down",
    }
}

/// Why a candidacy ended: a stable name, the other ballot involved, and a message.
fn gave_up(why: GaveUp, names: &Names) -> (&'static str, Option<Ballot>, String) {
    match why {
        GaveUp::TooFewVotes => ("too_few_votes", None, "not enough votes in time".to_owned()),
        GaveUp::Higher(by) => (
            "higher",
            Some(by),
            format!("candidate {by}{} has a higher ballot", names.on_host(by.rid)),
        ),
        GaveUp::Overtaken => (
            "overtaken",
            None,
            "another leader took over in the meantime".to_owned(),
        ),
        GaveUp::FenceRefused(by) => (
            "fence_refused",
            Some(by),
            format!("leader {by}{} could not be fenced", names.on_host(by.rid)),
        ),
        GaveUp::CannotFence(by) => (
            "cannot_fence",
            Some(by),
            format!(
                "leader {by}{} has no lease, and this host has no fence agent",
                names.on_host(by.rid)
            ),
        ),
        GaveUp::ServerReached => ("server_reached", None, "a leader is reachable".to_owned()),
        GaveUp::Unmounting => ("unmounting", None, "leaving".to_owned()),
        GaveUp::ServerFailed => (
            "server_failed",
            None,
            "this node could not start as leader".to_owned(),
        ),
    }
}

fn describe_notice(notice: &Notice, names: &Names) -> Description {
    match notice {
        Notice::PageCache(path) => new_description(
            "page_cache",
            json!({ "device": path.display().to_string() }),
            format!(
                "{}: the filesystem does not support O_DIRECT. If several hosts use this file, the \
                 filesystem must keep their caches coherent",
                path.display()
            ),
        ),
        Notice::SlowDisk { disk, limit } => new_description(
            "slow_disk",
            json!({
                "disk": disk.name,
                "write_ms": disk.write_time().map(|time| time.as_millis_ceil()),
                "limit_ms": limit.as_millis_ceil(),
                "settings": disk.advice(*limit).0,
            }),
            format!(
                "{}: {}, which is longer than --io-timeout-ms ({}); only a fence or a reset of this host \
                 stops such a write",
                disk.name,
                disk.patience(),
                limit.as_millis_ceil()
            ),
        ),
        Notice::IoUringRefused(error) => store::describe_refused_ring(error),
        Notice::DeviceInUse(message) => {
            new_description("device_in_use", json!({ "message": message }), message.clone())
        }
        Notice::VolatileCache(disk) => new_description(
            "volatile_cache",
            json!({ "disk": disk }),
            format!(
                "{disk} has a volatile write cache: a power failure may destroy data that hosts have already \
                 read. Turn the cache off at the storage or the hypervisor, not in /sys: `ostrakon check` \
                 shows how"
            ),
        ),
        Notice::SetUp(warning) => {
            new_description("set_up_warning", json!({ "message": warning }), warning.clone())
        }
        Notice::NotInMap(remedy) => new_description(
            "not_in_map",
            json!({ "message": remedy }),
            format!("no host with the same --fence-map can fence this host: {remedy}"),
        ),
        Notice::NotFenceable(why) => new_description(
            "not_fenceable",
            json!({ "message": why }),
            format!("other hosts would be unable to fence this host: {why}"),
        ),
        Notice::Fenceable => new_description("fenceable", json!({}), "other hosts can fence this host again"),
        Notice::FenceSelfTest(failure) => new_description(
            "fence_self_test",
            json!({ "error": failure }),
            failure.as_ref().map_or(
                "this host can query its own fence device again".to_owned(),
                |why| {
                    format!(
                        "this host cannot query its own fence device, so only other hosts can test it: {why}"
                    )
                },
            ),
        ),
        Notice::FenceForgotten(what) => {
            new_description("fence_forgotten", json!({ "message": what }), what.clone())
        }
        Notice::Unregistered(why) => new_description(
            "unregistered",
            json!({ "message": why }),
            format!("{why}; this node will leave the cluster, register again and rejoin"),
        ),
        Notice::DiskError { request, words } => new_description(
            "disk_error",
            json!({ "message": words, "request": format!("{request:?}") }),
            words.clone(),
        ),
        Notice::CannotListen(message) => {
            new_description("listen_failed", json!({ "message": message }), message.clone())
        }
        Notice::Silencing(silencing) => {
            let row = silencing.row();
            new_description(
                "silencing",
                json!({
                    "method": silencing.to_string(),
                    "survives": row.with(|survives| survives == Survives::Yes),
                    "survives_if": row.with(|survives| matches!(survives, Survives::If(_))),
                    "does_not_survive": row.with(|survives| survives == Survives::No),
                }),
                silencing.summary(),
            )
        }
        Notice::Fence(report) => describe_report(report, names),
        Notice::Program(event) => describe_program(event),
        Notice::Store(notice, age) => describe_store(*notice, *age),
        Notice::Settling(time) => new_description(
            "settling",
            json!({ "wait_ms": time.as_millis_ceil() }),
            format!(
                "delaying the start by {} ms (--io-timeout-ms): the storage may still apply an in-flight \
                 write of the fenced leader",
                time.as_millis_ceil()
            ),
        ),
        Notice::ServiceFailed(_)
        | Notice::Eligibility(_)
        | Notice::Maintenance(_)
        | Notice::HandOver(_)
        | Notice::WriteTime { .. }
        | Notice::Host(..)
        | Notice::Fitness(_)
        | Notice::Successors(_) => placement::describe(notice),
        Notice::Impaired(part, why) => health::impaired(*part, why.as_deref()),
        Notice::HistoryDropped(revisions) => health::history_dropped(*revisions),
        Notice::ClientQuarantined(client, address) => health::client_quarantined(*client, *address, names),
        Notice::ClientFence(address, report) => health::client_fence(*address, report, names),
        Notice::StoreFill(fill) => health::fill(*fill),
        Notice::StoreDamage(is_damaged) => health::store_damage(*is_damaged),
        Notice::Outage(is_down) => health::outage(*is_down),
        Notice::Copies(copies) => health::copies(copies),
        Notice::Waiting(waiting) => waiting::describe(waiting),
        Notice::AwaitsRequest(predecessor, request, text) => {
            waiting::for_request(*predecessor, *request, text)
        }
        Notice::Hook(report) => new_description(
            "hook",
            json!({ "hook": report.occasion.name(), "error": report.error }),
            match &report.error {
                None => format!("{} done", report.occasion.name()),
                Some(error) => format!("{} failed: {error}", report.occasion.name()),
            },
        ),
    }
}

fn describe_report(report: &FenceReport, names: &Names) -> Description {
    let victim = format!("{}{}", report.victim, names.on_host(report.victim.rid));
    let how = report.how.as_ref().map(How::to_string);
    let failures = report.failures.join("; ").lines().collect::<Vec<_>>().join(" / ");
    let text = match &how {
        Some(how) if failures.is_empty() => format!("leader {victim}: {how}"),
        Some(how) => format!("leader {victim}: {how}; earlier failures: {failures}"),
        None => format!("leader {victim} is not fenced: {failures}"),
    };

    new_description(
        "fence_report",
        json!({
            "victim_rid": report.victim.rid.to_string(),
            "victim_term": report.victim.term.0,
            "done": report.how.is_some(),
            "how": how,
            "failures": report.failures,
        }),
        text,
    )
}

#[cfg(test)]
mod tests;
