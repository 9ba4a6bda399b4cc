//! A voter's health monitor, which runs in the event loop.
//!
//! It polls the sources below for failed components ([`Part`]). It emits an event for each change,
//! reports to the leader's *roster* of voters, and informs core whether this host is reachable, which can
//! trigger a switchover. The *bulletin* is the leader's service status.
//!
//! | source | components |
//! |---|---|
//! | `network` | link, address, route |
//! | core, and `self_check` | disk |
//! | core, with `cloned_disk` and `write_proof` | shared disk |
//! | `space` | free space |
//! | the store, or `application` | store |
//! | the mirror | replica, witness |
//! | `gateway` | etcd gateway |
//! | the other voters, with `ports` | port |
//! | `self_check`, `fence_devices` | setup |

mod application;
mod boot_allowance;
mod client_fences;
mod cloned_disk;
mod departures;
mod extension;
mod fence_devices;
mod fenced_hosts;
mod gateway;
mod growth;
mod handback;
mod handover;
mod marker_server;
mod own_clients;
mod ports;
mod powered_off;
mod space;
mod unreturned;
mod write_proof;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ostrakon_core::platform::earliest;
use ostrakon_core::server::stream::Backend;
use ostrakon_core::{DiskTrouble, Duration, Eagerness, Event, Fault, Instant, VolumeId};
use ostrakon_host::{Fill, HostEvent, MirrorHealthChannel, Notice, Orders, Part, Steering};

pub use self::extension::VoterExtension;
pub use self::gateway::GatewayReport;
pub use self::gateway::Heartbeat;
pub use self::gateway::{GatewayFault, GatewayHealth};
pub use self::growth::Grower;
pub(super) use self::marker_server::MarkerServer;
pub(super) use self::write_proof::LAST_MARKER;

use self::application::ApplicationWatch;
use self::cloned_disk::ClonedDisk;
use self::departures::DepartureWatch;
use self::fence_devices::FenceDevices;
use self::handback::Handback;
use self::handover::{HandoverTimer, Successor};
use self::ports::{Knocks, PortProbes, ProbeListener};
use self::space::{HistoryDrops, SpaceMonitor};
use self::unreturned::UnreturnedHosts;
use super::exchange::Exchange;
use super::network::{Network, NetworkState, lost_link};
use super::outage::OutageWatch;
use super::roster::{COMMANDS, Message, Role, Roster, Voter};
use super::self_check::{SelfCheck, truncate_reason};
use super::successors::SuccessorWatch;
use super::{Member, MountId, SelfCheckFn, ServiceSnapshot, VoterMount};
use crate::{CloneRecord, Effect, Reason};

const NO_STORE_MEMORY: &str = "cannot allocate memory for the store. Raise the memory and locked-memory \
    limits, or lower --store-cache. This node keeps retrying";
const STORE_UNREADABLE: &str = "the store cannot be opened, because one of its first blocks is unreadable. \
    Check the device. This leader keeps retrying";

/// How often the roster is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How many risks a voter reports to the others. Its log has all of them.
const RISKS_MAX: usize = 3;

const DISK_REMEDY: &str = "Repair the path to it: `dmesg` shows the kernel's errors";

/// The health of one voter. It survives remounts.
#[derive(Debug)]
pub struct HealthMonitor {
    /// This voter's entry for the roster, which the polls keep up to date.
    own: Voter,
    pub network: Network,
    pub application: ApplicationWatch,
    space: SpaceMonitor,
    grower: Grower,
    history_drops: HistoryDrops,
    pub cloned_disk: ClonedDisk,
    /// `None` on a volume with one disk.
    mirror: Option<Arc<MirrorHealthChannel>>,
    pub gateway: GatewayHealth,
    listener: ProbeListener,
    knocks: Knocks,
    probes: PortProbes,
    /// Which voter cannot reach this host, and the remedy.
    port_fault: Option<String>,
    departures: DepartureWatch,
    unreturned: UnreturnedHosts,
    fence_devices: FenceDevices,
    handback: Handback,
    handover: HandoverTimer,
    /// A leader's request to itself, until the exchange is free.
    switchover: Option<Message>,
    /// The risks that the self-check has found.
    setup_risks: Vec<Reason>,
    /// The keys of the risks in this voter's report.
    risk_keys: Vec<String>,
    orders: Orders,
    self_check: SelfCheck,
    /// Why the last test write failed.
    write_fault: Option<String>,
    /// Sends this voter's entry to the leader, and fetches the roster.
    exchange: Exchange,
    /// The last entry sent to the current leader.
    posted: Option<Voter>,
    /// The last roster from the current leader.
    roster: Option<Roster>,
    /// For a voter without the service, which has no [`Member`] to fetch the bulletin.
    bulletin: Exchange,
    /// The last response to `bulletin`.
    snapshot: Option<ServiceSnapshot>,
    /// Whether the cluster state may have changed, so that the successors must be computed again.
    has_response: bool,
    /// Before this time, this voter does not become a candidate, and reports its self-check as pending.
    ready_at: Instant,
    /// Whether no other voter could run the service, as of the last contact with any.
    others_only_vote: bool,
    /// Whether all voters had lost the route. The ping target itself is then down, so the loss is ignored.
    is_route_ignored: bool,
    /// The self-check failures that were last reported.
    reasons: Vec<String>,
    successors: SuccessorWatch,
    outage: OutageWatch,
}

impl HealthMonitor {
    pub fn watch(
        volume: VolumeId,
        own: Voter,
        network: Network,
        check: SelfCheckFn,
        grower: Grower,
        orders: &Orders,
    ) -> Self {
        Self {
            departures: DepartureWatch::default(),
            unreturned: UnreturnedHosts::default(),
            fence_devices: FenceDevices::new(check.clone(), orders),
            self_check: SelfCheck::new(check, orders),
            network,
            application: ApplicationWatch::default(),
            space: SpaceMonitor::default(),
            grower,
            history_drops: HistoryDrops::default(),
            cloned_disk: ClonedDisk::load(volume, own.addr, orders),
            mirror: None,
            gateway: GatewayHealth::default(),
            listener: ProbeListener::default(),
            knocks: Knocks::default(),
            probes: PortProbes::default(),
            port_fault: None,
            handback: Handback::Idle,
            handover: HandoverTimer::default(),
            switchover: None,
            setup_risks: Vec::new(),
            risk_keys: Vec::new(),
            orders: orders.clone(),
            exchange: Exchange::of(COMMANDS, POLL_INTERVAL),
            posted: None,
            roster: None,
            bulletin: Exchange::new(POLL_INTERVAL),
            snapshot: None,
            has_response: false,
            write_fault: None,
            ready_at: Instant(0),
            others_only_vote: false,
            is_route_ignored: false,
            reasons: Vec::new(),
            successors: SuccessorWatch::default(),
            outage: OutageWatch::default(),
            own,
        }
    }

    pub fn watch_mirror(&mut self, channel: Arc<MirrorHealthChannel>) {
        self.mirror = Some(channel);
    }

    /// Records that this voter will not lead before this time.
    pub const fn wait_until(&mut self, at: Instant) {
        self.ready_at = at;
    }

    /// Returns whether this monitor has consumed the event.
    fn handle_event(&mut self, event: &HostEvent) -> bool {
        self.application.handle_event(event);
        match event {
            HostEvent::Mount(Event::Started) => {
                self.exchange = Exchange::of(COMMANDS, POLL_INTERVAL);
                self.bulletin = Exchange::new(POLL_INTERVAL);
            }
            HostEvent::Mount(Event::Connected { .. }) => {
                self.exchange.on_new_leader();
                self.posted = None;
                self.roster = None;
                self.switchover = None;
            }
            // A fenced predecessor has its own reason not to connect.
            HostEvent::Notice(Notice::Fence(_)) | HostEvent::Mount(Event::StoppedServing { .. }) => {
                self.handback = Handback::Idle;
            }
            // Consume these: the state behind them is polled and reported by this monitor instead.
            HostEvent::Mount(
                Event::Fault(Fault::DiskTrouble(_) | Fault::DiskNotShared { .. })
                | Event::DiskReturned
                | Event::DiskShared
                | Event::Spares(_),
            ) => return true,
            _ => {}
        }
        self.exchange.handle_event(event) || self.bulletin.handle_event(event)
    }

    /// Processes pending responses. Call this before any new request is submitted to the mount.
    fn receive(&mut self, now: Instant, mount: &VoterMount) {
        self.snapshot = self.bulletin.receive(now, mount).or(self.snapshot.take());
        let text = self.exchange.receive_text(now, mount);
        if let Some(roster) = text.and_then(|text| serde_json::from_slice::<Roster>(&text).ok()) {
            // Report again if the leader has dropped this voter as absent.
            if !roster.voters.contains_key(&mount.rid().value()) {
                self.posted = None;
            }
            self.roster = Some(roster);
        }
    }

    /// Polls each source, and returns an event for each change.
    fn poll_components(
        &mut self,
        now: Instant,
        mount: &mut VoterMount,
        network: NetworkState,
    ) -> Vec<Notice> {
        let mut found = network.lost;
        if let Some((_, nic)) = network.floating {
            found
                .entry(Part::Link)
                .or_insert(lost_link(&nic, "a floating IP"));
        }
        let write_fault = self
            .write_fault
            .as_ref()
            .map(|why| format!("{why}. {DISK_REMEDY}"));

        let store = mount.service().store();
        let fill = store.room().map(|(used, most)| Fill::new(used, most));
        self.space.update(now, fill, store.refusals());
        let dropped = self.history_drops.report(now, store.young_revisions_dropped());
        self.own.write_failure = store.write_failure().map(|failure| failure.to_string());
        let store_fault = if store.is_unfit() {
            Some(NO_STORE_MEMORY)
        } else {
            store.is_retrying().then_some(STORE_UNREADABLE)
        };

        let application_fault = self
            .application
            .poll(now, mount, &mut self.own, self.roster.as_ref());
        let clone_record = self.cloned_disk.poll(now, mount);
        self.own.has_copied_disk = clone_record == Some(CloneRecord::Proven);

        let gateway = self.gateway.report();
        if self.own.access.as_ref() != gateway.as_ref().map(|report| &report.access) {
            self.own.access = gateway.as_ref().map(|report| report.access.clone());
        }
        let gateway_fault = self
            .gateway
            .fault()
            .or_else(|| gateway.as_ref()?.fault.as_deref());
        // A fault that the gateway reports itself, while its process is fine, concerns its certificate.
        self.own.has_invalid_certificate = gateway_fault.is_some() && self.gateway.fault().is_none();

        let more = [
            (
                Part::Disk,
                mount.disk_trouble().map(describe_disk_trouble).or(write_fault),
            ),
            (Part::SharedDisk, clone_record.map(|record| record.to_string())),
            (Part::Room, self.space.warning()),
            (Part::Store, store_fault.map(str::to_owned).or(application_fault)),
            (Part::Gateway, gateway_fault.map(str::to_owned)),
            (Part::Port, self.port_fault.clone()),
        ];
        found.extend(more.into_iter().filter_map(|(part, why)| Some((part, why?))));

        let mirror = self
            .mirror
            .as_ref()
            .map(|mirror| mirror.health())
            .unwrap_or_default();
        found.extend(mirror.impaired);

        // Only a change is worth an event.
        let changed = Part::WATCHED
            .into_iter()
            .filter(|part| found.get(part) != self.own.impaired.get(part));
        let mut notices: Vec<_> = changed
            .map(|part| Notice::Impaired(part, found.get(&part).cloned()))
            .collect();
        self.own.impaired = found;
        notices.extend(dropped.map(Notice::HistoryDropped));
        if mirror.copies != self.own.copies {
            notices.extend(mirror.copies.clone().map(Box::new).map(Notice::Copies));
            self.own.copies = mirror.copies;
        }
        let previous_fill = std::mem::replace(&mut self.own.store, self.space.published);
        if previous_fill != self.own.store {
            notices.push(Notice::StoreFill(self.own.store));
        }
        notices
    }

    /// Tests the standbys' ports, and lets the other voters test this host's.
    fn poll_ports(&mut self, now: Instant, mount: &mut VoterMount, leads: bool, has_network: bool) {
        let id = mount.rid().value();
        let is_connected = mount.connected_to().is_some();
        // The ID and address of the leader, if that is another voter.
        let leader = match mount.connected_to() {
            Some((server, Some(addr))) if !leads && server.rid.value() != id => {
                Some((server.rid.value(), addr))
            }
            _ => None,
        };
        let is_tested = leader.is_some_and(|(_, addr)| self.own.ports_to_test(addr).next().is_some());

        // On the leader's own host nothing tests the port, but the leader still knocks.
        let may_listen = |addr| is_tested || (self.own.role != Role::OnlyVotes && addr != self.own.addr);
        let followed = leader.filter(|&(_, addr)| may_listen(addr)).map(|(id, _)| id);
        self.listener.follow(followed, self.own.addr, &self.orders);
        self.own.listens = is_tested && self.listener.is_open();

        // A leader's own copy is up to a poll interval old, for which a new standby would have to wait.
        let roster = if leads {
            Some(mount.service().board().roster_server().roster())
        } else if is_connected {
            self.roster.as_ref()
        } else {
            None
        };
        if !has_network {
            // This host must not blame the standby to which it should hand over.
            self.probes.forget_failures();
        }
        self.own.unreachable = self.probes.poll(now, (id, &self.own), roster);
        self.own.client_ports = self.probes.client_ports();
        self.port_fault = match roster {
            Some(roster) if leads || is_tested => roster.blocked_port(&self.own).map(|port| port.to_string()),
            _ => None,
        };
    }

    /// Whether this standby's port is still untested. A leader without a roster never tests it.
    fn awaits_probe(&self) -> bool {
        self.own.listens
            && self.listener.awaits_probe()
            && self.port_fault.is_none()
            && !self.exchange.is_unsupported()
    }

    /// Whether this host leads after a switchover, and no other voter can reach it. It must then give the
    /// leadership up again, which is called a *handback*.
    fn must_hand_back(&mut self, now: Instant, mount: &mut VoterMount, member: Option<&Member>) -> bool {
        let id = mount.rid().value();
        let Some((leader, _)) = mount.connected_to() else {
            return false;
        };
        if leader.rid.value() == id {
            let has_follower = mount
                .service()
                .board()
                .roster_server()
                .roster()
                .others()
                .next()
                .is_some();
            return self.handback.is_due(now, has_follower) && !member.is_some_and(Member::must_stay);
        }

        // A follower notes whether it is the target of a switchover, because only that is ever handed back.
        let target = self.roster.as_ref().and_then(|roster| match member {
            Some(member) => member.snapshot.as_ref()?.bulletin.target,
            None => roster.target,
        });
        self.handback = if target == Some(id) && self.own.listens {
            Handback::Invited
        } else {
            Handback::Idle
        };
        false
    }

    /// An accepted hazard is only a note. As a risk, it would keep the alert firing, and so hide a later one.
    fn set_setup_risks(&mut self, found: Vec<Reason>) {
        self.own.accepted_hazards.clear();
        self.setup_risks.clear();
        for reason in found {
            match reason.effect {
                Effect::Accepted(name) => drop(self.own.accepted_hazards.insert(name)),
                // Two checks may repeat the same question.
                _ if self.setup_risks.iter().any(|known| known.key == reason.key) => {}
                _ => self.setup_risks.push(reason),
            }
        }
    }

    /// Updates the findings that put data at risk, and returns an event if they have changed.
    fn poll_risks(&mut self, now: Instant, may_read_disks: bool) -> Option<Notice> {
        match self.self_check.poll_risks(now, may_read_disks) {
            Some(found) => self.set_setup_risks(found),
            None if self.has_response => {}
            None => return None,
        }

        let mut found = self.setup_risks.clone();
        found.extend(self.fence_devices.risks());
        if let Some(report) = self.gateway.report() {
            found.extend(report.risks.iter().cloned().map(Reason::from));
        }
        found.extend(
            self.roster
                .as_ref()
                .and_then(|roster| Some(roster.access_gap(&self.own)?.to_string().into())),
        );

        let (texts, mut keys): (Vec<_>, Vec<_>) = found.into_iter().map(|risk| (risk.text, risk.key)).unzip();
        self.own.risks = texts.iter().take(RISKS_MAX).cloned().collect();
        keys.truncate(RISKS_MAX);

        // A changing figure, such as the free space, is not worth another log line.
        if keys == self.risk_keys {
            return None;
        }
        self.risk_keys = keys;
        Some(Notice::Impaired(
            Part::Setup,
            (!texts.is_empty()).then(|| texts.join(". Also, ")),
        ))
    }

    /// The position of the risk that is also the reason why this voter is unfit.
    fn unfit_risk(&self) -> Option<usize> {
        if self.own.unfit.is_none() || self.own.has_refused_filesystem {
            return None;
        }
        let fault = self.self_check.own_fault()?;
        self.risk_keys.iter().position(|key| *key == fault.key)
    }

    /// Runs a follower's self-check. One that is not meant to take over only tests that it can vote.
    fn run_self_check(
        &mut self,
        now: Instant,
        mount: &VoterMount,
        leader: Option<MountId>,
        is_standby: bool,
    ) -> Option<Notice> {
        self.own.self_check_pending = false;
        self.own.cannot_lead = false;
        self.own.unfit = None;
        // `leader` is `None` if this voter leads, or is not connected.
        let Some(leader) = leader else {
            if mount.writes_until(now).is_some() {
                self.write_fault = None;
            }
            self.self_check.forget();
            return None;
        };

        let reasons = self.self_check.poll(now, leader, is_standby);
        if let Some(fault) = self.self_check.write_fault() {
            self.write_fault = fault.map(|reason| truncate_reason(&reason.text));
        }
        if !is_standby {
            self.own.self_check_pending = self.self_check.write_fault().is_none();
            return None;
        }

        let lacks_report = self.mirror.is_some() && self.own.copies.is_none();
        self.own.self_check_pending = reasons.is_none()
            || lacks_report
            || now < self.ready_at
            || mount.shares_disk().is_none()
            || self.awaits_probe();
        self.own.cannot_lead = self.self_check.has_own_fault();
        self.own.unfit = reasons.iter().flatten().next().map(|why| truncate_reason(why));

        let reasons = reasons?;
        if reasons == self.reasons {
            return None;
        }
        self.reasons = reasons;
        Some(Notice::Fitness(self.reasons.clone()))
    }

    /// Without a service: sets the election priority, and resigns if the operator requested a switchover.
    fn apply_switchover(&self, now: Instant, mount: &mut VoterMount) -> Option<Notice> {
        mount.set_eagerness(match self.roster.as_ref().and_then(|roster| roster.target) {
            Some(target) if target == mount.rid().value() => Eagerness::Invited,
            Some(_) => Eagerness::Reluctant,
            // If this voter won, the service would run nowhere.
            None if self.roster.as_ref().is_some_and(Roster::has_service) => Eagerness::Reluctant,
            None => Eagerness::Usual,
        });
        let target = mount.service().board().take_switchover_target(now)?;
        mount.resign(now);
        Some(Notice::HandOver(target))
    }

    /// Without a service: gives up a leadership that another voter would use better.
    fn hand_over_if_unfit(&mut self, now: Instant, mount: &mut VoterMount, leads: bool) -> Option<Notice> {
        let quorum: usize = mount.super_view()?.state.quorum_count.into();
        let board = mount.service().board();
        let successor = match &self.roster {
            Some(roster) if leads => Successor::find(quorum, roster, board.bulletin()),
            _ => None,
        };

        if let Successor::Voter(id) = self.handover.poll(now, successor)? {
            self.switchover = Some(Message::HandOver(id));
            return None;
        }
        mount.resign(now);
        Some(Notice::HandOver("a host with the service".to_owned()))
    }

    /// Caches what the roster says about the other voters, for use once they are unreachable.
    fn compare_with_others(&mut self, network: &NetworkState) {
        self.is_route_ignored &= network.lost.contains_key(&Part::Route);
        let Some(roster) = self.roster.as_ref().filter(|roster| roster.voters.len() > 1) else {
            return;
        };

        if network.lost.contains_key(&Part::Route) {
            self.is_route_ignored = roster
                .voters
                .values()
                .all(|voter| voter.impaired.contains_key(&Part::Route));
        }
        if !network.is_unstable && !network.is_route_unstable {
            self.others_only_vote = roster.others().all(|(_, voter)| voter.role != Role::Service);
        }
    }

    /// The reachability to report to core. An unreachable leader hands over to a reachable voter. So a
    /// leader that must stay claims to be reachable, and a standby that would not serve claims not to be.
    fn is_reachable(&self, network: &NetworkState, leads: bool, member: Option<&Member>) -> bool {
        if self.application.is_missing(&self.own) {
            return false;
        } else if leads {
            let must_stay = member.is_some_and(|member| self.others_only_vote || member.must_stay());
            return must_stay
                || network
                    .lost
                    .keys()
                    .all(|&part| part == Part::Route && self.is_route_ignored);
        }
        let has_service = self.roster.as_ref().is_some_and(Roster::has_service);
        self.has_network(network) && !self.own.cannot_lead && member.map_or(!has_service, Member::may_run)
    }

    const fn has_network(&self, network: &NetworkState) -> bool {
        !network.is_unstable && (!network.is_route_unstable || self.is_route_ignored)
    }

    /// One iteration of the event loop: updates `own`, acts on it, and sends it to the leader. `member`
    /// exists if this host has the service, and `is_active` says whether the host acts as leader.
    fn turn(
        &mut self,
        now: Instant,
        mount: &mut VoterMount,
        mut member: Option<&mut Member>,
        is_active: bool,
    ) -> Steering {
        let network = self.network.state();
        self.compare_with_others(&network);
        if let Some(mirror) = &self.mirror {
            mirror
                .is_cut_off
                .store(!self.has_network(&network), Ordering::Relaxed);
        }

        // The ports come first, because a handback depends on whether this host listens.
        let leads = mount.writes_until(now).is_some();
        self.poll_ports(now, mount, leads, self.has_network(&network));
        let hands_back = self.must_hand_back(now, mount, member.as_deref());
        mount.set_reachable(
            now,
            !hands_back && self.is_reachable(&network, leads, member.as_deref()),
        );

        let leader = mount.connected_to().map(|(server, _)| server.rid.value());
        let leader = leader.filter(|&leader| leader != mount.rid().value());
        let is_eligible = member
            .as_ref()
            .is_none_or(|member| !is_active && member.is_eligible());
        let is_standby = leader.is_some() && is_eligible && self.own.role != Role::OnlyVotes;
        let fitness = self.run_self_check(now, mount, leader, is_standby);
        let refusal = member.as_deref().and_then(Member::refusal);
        self.own.has_refused_filesystem = refusal.is_some();
        if let Some(why) = refusal {
            self.own.unfit = Some(truncate_reason(why));
            self.own.cannot_lead |= is_standby;
        }

        // This follows the self-check, whose write fault it reports.
        let mut notices = self.poll_components(now, mount, network);
        notices.extend(fitness);
        let roster = self.roster.as_ref();
        notices.extend(self.application.fence_clients(now, mount, &mut self.own, roster));
        self.own.stop_obstacle = self.self_check.poll_stop(now, is_active);
        notices.extend(self.poll_risks(now, is_standby && leader.is_some()));
        self.own.unfit_risk = self.unfit_risk();

        // While the store reopens, this voter reconnects and has no roster.
        if let Some(roster) = &self.roster
            && self.own.role != Role::OnlyVotes
        {
            self.grower
                .turn(now, mount, roster.growth, self.mirror.as_deref());
            self.own.growth.clone_from(&self.grower.response);
        }

        // With a service, the member decides who leads. Without one, this monitor does.
        match &mut member {
            Some(member) => member.reporter.copy_health(&self.own, is_standby),
            None => notices.extend(self.apply_switchover(now, mount)),
        }
        if member.is_none() && self.has_response {
            notices.extend(self.hand_over_if_unfit(now, mount, leads));
        }

        // Judge the cluster only once both the roster and, with a service, the bulletin have arrived.
        let has_service = member.is_some()
            || self
                .roster
                .as_ref()
                .and_then(Roster::leading)
                .is_some_and(|leader| leader.role == Role::Service);
        let snapshot = match &member {
            Some(member) => member.snapshot.as_ref(),
            None if has_service => self.snapshot.as_ref(),
            None => None,
        };
        let is_complete =
            (self.roster.is_some() || self.exchange.is_unsupported()) && snapshot.is_some() == has_service;
        if std::mem::take(&mut self.has_response) && is_complete {
            notices.extend(self.successors.poll(now, mount, self.roster.as_ref(), snapshot));
            notices.extend(
                self.outage
                    .poll(self.roster.as_ref(), self.gateway.awaits_import()),
            );
        }

        let bulletin_due_at = if has_service && member.is_none() {
            self.bulletin.send(now, mount)
        } else {
            None
        };

        // The exchange holds one message at a time, and this voter's entry goes first.
        if self.exchange.is_free() && self.posted.as_ref() != Some(&self.own) {
            self.exchange
                .post(&self.posted.insert(self.own.clone()).to_message());
        }
        if self.exchange.is_free()
            && let Some(request) = self.switchover.take()
        {
            self.exchange.post(&request);
        }

        let can_ask_leader = mount.connected_to().is_some() && !self.exchange.is_unsupported();
        let roster_due_at = if can_ask_leader {
            self.exchange.send(now, mount)
        } else {
            None
        };
        Steering {
            notices,
            next_turn: earliest(&[roster_due_at, bulletin_due_at]),
            ..Steering::default()
        }
    }
}

fn describe_disk_trouble(trouble: DiskTrouble) -> String {
    let how = match trouble {
        DiskTrouble::Hangs => "does not respond",
        DiskTrouble::Slow => "is slow",
        _ => "fails",
    };
    format!("the shared disk {how} on this host. {DISK_REMEDY}")
}
