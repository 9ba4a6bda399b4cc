//! Fences the clients that the application's server has quarantined, one at a time. Core decides whether a
//! fence is due, and the fence map which hosts may be fenced at all.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use ostrakon_core::durable::FencedClient;
use ostrakon_core::platform::fence::{FenceOutcome, FenceRequest, FenceStatus};
use ostrakon_core::platform::time::{Duration, Instant};
use ostrakon_core::{Rid, VolumeId};

use super::fenced_hosts::{Fate, FencedHosts};
use crate::fence::{ClientHosts, FenceConfig, FenceMap, FenceReport, Fencer, client_as_victim};
use crate::host::{Notice, Orders};
use crate::leftovers::Disks;
use crate::placement::ApplicationServer;
use crate::placement::background::Background;
use crate::placement::self_check::truncate_reason;
use crate::runtime::{Note, RuntimeDir};

/// The pause after a client's fence has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// How often the list of client hosts is read.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// How many obstacles the roster gets. The log has all failures.
const OBSTACLES_MAX: usize = 3;

const NOT_DUE: &str = "the leader fences only while it hears another voter, and waits one recovery time after a gap or a failover";

/// What this leader has done about a quarantined client.
#[derive(Default)]
struct Progress {
    retry_at: Instant,
    failure: Option<String>,
    /// A successful fence that the server has not accepted yet.
    outcome: Option<FenceOutcome>,
}

pub(super) struct ClientFences {
    fencer: Fencer,
    map: Option<FenceMap>,
    hosts: &'static ClientHosts,
    runtime: RuntimeDir,
    volume: VolumeId,
    pub(super) fenced_hosts: FencedHosts,
    reload: Background<()>,
    reload_at: Instant,
    clients: BTreeMap<Rid, Progress>,
    running: Option<FencedClient>,
    /// Why the first few clients are not fenced yet.
    pub(super) obstacles: BTreeMap<String, String>,
}

impl fmt::Debug for ClientFences {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClientFences({:?})", self.running)
    }
}

impl ClientFences {
    pub(super) fn new(config: &FenceConfig, hosts: &'static ClientHosts, orders: &Orders) -> Self {
        // A client has no reservation key, and none of a leader's hooks or disks.
        let config = FenceConfig {
            reservation: None,
            on_deposed: None,
            disks: Disks::Named(Vec::new()),
            ..config.clone()
        };
        let wake = orders.clone();
        Self {
            map: config.map.clone(),
            runtime: config.runtime.clone(),
            volume: config.volume,
            fenced_hosts: FencedHosts::default(),
            fencer: Fencer::of_node(config, Arc::new(move || wake.wake_up())),
            hosts,
            reload: Background::new(orders.clone()),
            reload_at: Instant(0),
            clients: BTreeMap::new(),
            running: None,
            obstacles: BTreeMap::new(),
        }
    }

    /// `leads` says whether this node may act as the leader now.
    pub(super) fn poll(&mut self, now: Instant, server: &mut ApplicationServer, leads: bool) -> Vec<Notice> {
        self.reload_hosts(now);
        let mut quarantined: Vec<_> = server.quarantined(now).collect();
        if !leads {
            quarantined.clear();
        }
        for client in &mut quarantined {
            match self.fenced_hosts.fate(client.rid) {
                Some(Fate::Unknown(_)) => client.is_fence_due |= server.is_report_overdue(now),
                Some(Fate::Rebooted) => {
                    client.is_fence_due = false;
                    // A busy server lists the client again.
                    let _ = server.confirm_fence(client.rid, FenceOutcome::Done);
                }
                None => {}
            }
        }
        let find = |rid: Rid| quarantined.iter().find(|client| client.rid == rid);
        let mut notices = Vec::new();
        self.clients.retain(|&rid, _| find(rid).is_some());
        for client in &quarantined {
            self.clients.entry(client.rid).or_insert_with(|| {
                notices.push(Notice::ClientQuarantined(client.rid, client.address));
                Progress::default()
            });
        }
        if let Some((report, client)) = self.fencer.next_report().zip(self.running) {
            self.running = None;
            notices.extend(self.record(now, &client, report));
        }
        if self.running.is_none() {
            notices.extend(self.start_next(now, &quarantined));
        }
        // The agent is cancelled if the client has released itself, or this node no longer leads.
        self.fencer.supervise(|victim, _| match find(victim.rid) {
            Some(client) if client.is_fence_due => FenceStatus::Needed,
            Some(_) => FenceStatus::Unchecked,
            None => FenceStatus::Leaving,
        });
        for (&rid, progress) in &mut self.clients {
            progress
                .outcome
                .take_if(|outcome| server.confirm_fence(rid, *outcome).is_ok());
        }
        let obstacles = quarantined.iter().filter_map(|client| {
            let failure = self.clients.get(&client.rid)?.failure.as_deref();
            let why = failure.or((!client.is_fence_due).then_some(NOT_DUE))?;
            Some((client.rid.to_string(), truncate_reason(why)))
        });
        self.obstacles = obstacles.take(OBSTACLES_MAX).collect();
        notices
    }

    fn reload_hosts(&mut self, now: Instant) {
        self.reload.take();
        if let (Some(map), true) = (&self.map, now >= self.reload_at) {
            self.reload_at = now + RELOAD_INTERVAL;
            let map = map.clone();
            let hosts = self.hosts;
            self.reload.begin(move || hosts.reload(&map));
        }
    }

    /// The client that has waited longest goes first, so that one whose fence hangs cannot block the others.
    fn start_next(&mut self, now: Instant, quarantined: &[FencedClient]) -> Option<Notice> {
        let (_, client) = (quarantined.iter())
            .filter(|client| client.is_fence_due)
            .filter_map(|client| Some((self.clients.get(&client.rid)?.retry_at, client)))
            .filter(|&(retry_at, _)| now >= retry_at)
            .min_by_key(|&(retry_at, _)| retry_at)?;
        let victim = client_as_victim(client);
        if let Err(why) = self.hosts.check(client.address) {
            let report = FenceReport {
                victim: victim.ballot,
                how: None,
                failures: vec![why],
                was_skipped: false,
            };
            return self.record(now, client, report);
        }
        self.fencer.start(&FenceRequest { victim, attempt: 1 });
        self.running = Some(*client);
        None
    }

    /// Returns an event unless the report repeats the last failure, or is of a cancelled fence.
    fn record(&mut self, now: Instant, client: &FencedClient, mut report: FenceReport) -> Option<Notice> {
        for failure in &mut report.failures {
            *failure = failure.replace("former leader", "client");
        }
        let progress = self.clients.get_mut(&client.rid);
        if report.how.is_none() {
            let progress = progress?;
            progress.retry_at = now + RETRY_INTERVAL;
            let failure = report.failures.join("; ");
            if progress.failure.replace(failure.clone()) == Some(failure) {
                return None;
            }
        } else if let Some(progress) = progress {
            // A kill cannot drain the failed write of a client that has closed.
            let has_closed = self.runtime.has_note(self.volume, client.rid, Note::Closed);
            *progress = Progress {
                retry_at: Instant::NEVER,
                failure: None,
                outcome: Some(if has_closed {
                    FenceOutcome::Done
                } else {
                    report.outcome()
                }),
            };
        }
        Some(Notice::ClientFence(client.address, report))
    }
}
