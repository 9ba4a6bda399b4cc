//! Fences the clients that the application's server has quarantined, one at a time. Core decides whether a
//! fence is due, and the fence map which hosts may be fenced at all.
//!
//! A client is *quarantined* when the leader has lost it, but it may still write.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use ostrakon_core::durable::FencedClient;
use ostrakon_core::{Duration, FenceOutcome, FenceRequest, FenceStatus, Instant, LogEntry, Rid, VolumeId};
use ostrakon_fence::{ClientHosts, FenceAgent, FenceConfig, FenceMap, FenceReport, Fencer, client_as_victim};
use ostrakon_host::{HostEvent, Notice, Orders};
use ostrakon_linux_shim::clock;
use ostrakon_sys::leftovers::Disks;
use ostrakon_sys::runtime::{Note, RuntimeDir};

use super::boot_allowance::{BOOT_ALLOWANCE, BootAllowance};
use super::fenced_hosts::FencedHosts;
use super::powered_off::PoweredOff;
use crate::background::Background;
use crate::self_check::truncate_reason;
use crate::{ApplicationServer, VoterMount};

/// The pause after a client's fence has failed.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// How often the list of client hosts is read.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// How many obstacles the roster gets. The log has all failures.
const OBSTACLES_MAX: usize = 3;

const NOT_DUE: &str = "the leader fences only while it hears another voter, and waits one recovery time after a gap or a failover";

const ON_OWN_HOST: &str = "it ran on the leader's host, which the leader cannot fence. Kill it if it still runs. If \
    it then stays listed, run `ostrakon move`, so that another leader fences that host";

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
    /// This voter, unless its fence can kill a process on its own host.
    unfenceable: Option<LogEntry>,
    fenced_hosts: FencedHosts,
    powered_off: PoweredOff,
    pub(super) boot_allowance: BootAllowance,
    reload: Background<()>,
    reload_at: Instant,
    clients: BTreeMap<Rid, Progress>,
    running: Option<FencedClient>,
    /// The table when that fence began. A later client may have started after the power returned.
    table_before_fence: Vec<LogEntry>,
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
            unfenceable: (!config.agents.iter().any(FenceAgent::is_kill)).then_some(config.own),
            fenced_hosts: FencedHosts::default(),
            powered_off: PoweredOff::default(),
            boot_allowance: BootAllowance::new(clock::now()),
            fencer: Fencer::of_node(config, Arc::new(move || wake.wake_up())),
            hosts,
            reload: Background::new(orders.clone()),
            reload_at: Instant(0),
            clients: BTreeMap::new(),
            running: None,
            table_before_fence: Vec::new(),
            obstacles: BTreeMap::new(),
        }
    }

    pub(super) fn handle_event(&mut self, event: &HostEvent) {
        self.fenced_hosts.handle_event(event);
    }

    pub(super) fn poll(&mut self, now: Instant, mount: &mut VoterMount) -> Vec<Notice> {
        self.reload_hosts(now);
        self.fenced_hosts.update(mount);
        self.boot_allowance
            .note_connections(|client| mount.is_client_connected(client));
        self.powered_off
            .note_connections(now, |client| mount.is_client_connected(client));

        let leads = mount.writes_until(now).is_some();
        match &mut mount.service().application {
            Some(server) => self.fence_quarantined(now, server, leads),
            None => Vec::new(),
        }
    }

    /// `leads` says whether this node may act as the leader now.
    fn fence_quarantined(
        &mut self,
        now: Instant,
        server: &mut ApplicationServer,
        leads: bool,
    ) -> Vec<Notice> {
        if server.is_serving() && !self.boot_allowance.is_over(now) {
            self.boot_allowance.note_table(server.fenced_clients());
        }

        let mut quarantined: Vec<_> = server.quarantined(now).collect();
        if !leads {
            quarantined.clear();
        }
        // Only the leader sees whether a client has survived.
        self.powered_off
            .retain(|rid| leads && server.fenced_clients().any(|client| client.rid == rid));
        for client in &mut quarantined {
            client.is_fence_due |= self.fenced_hosts.has(client.rid) && server.is_report_overdue(now);
            client.is_fence_due &= !self.boot_allowance.delays_fence(now, client.rid);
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
            let table = self.table_before_fence.drain(..);
            self.powered_off
                .add(now, &client_as_victim(&client), &report, table);
            notices.extend(self.record(now, &client, report));
        }
        for client in &quarantined {
            if let Some(report) = self.powered_off.take(client.rid) {
                notices.extend(self.record(now, client, report));
            }
        }

        if self.running.is_none() {
            notices.extend(self.start_next(now, &quarantined));
            if self.running.is_some() {
                let table = server.fenced_clients().map(|other| client_as_victim(&other));
                self.table_before_fence = table.collect();
            }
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
            let why = self.obstacle(now, client)?;
            Some((client.rid.to_string(), truncate_reason(&why)))
        });
        self.obstacles = obstacles.take(OBSTACLES_MAX).collect();
        notices
    }

    /// What this client's quarantine waits for, unless that is a running fence.
    fn obstacle(&self, now: Instant, client: &FencedClient) -> Option<String> {
        if self.unfenceable.is_some_and(|own| client.shares_host_with(&own)) {
            return Some(ON_OWN_HOST.to_owned());
        }
        if self.boot_allowance.delays_fence(now, client.rid) {
            return Some(format!(
                "all voters have just started, so its host gets {} minutes to boot and report it",
                clock::std_duration(BOOT_ALLOWANCE).as_secs() / 60
            ));
        }

        let failure = self.clients.get(&client.rid)?.failure.clone();
        failure.or_else(|| (!client.is_fence_due).then(|| NOT_DUE.to_owned()))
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
                covers_address: false,
            };
            return self.record(now, client, report);
        }

        self.fencer.start(&FenceRequest { victim, attempt: 1 });
        self.running = Some(*client);
        None
    }

    /// Returns an event unless the report repeats the last failure, or is of a cancelled fence.
    fn record(&mut self, now: Instant, client: &FencedClient, report: FenceReport) -> Option<Notice> {
        let progress = self.clients.get_mut(&client.rid);
        // `how` is `None` if the fence has failed. `progress` is `None` if the quarantine has ended.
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
