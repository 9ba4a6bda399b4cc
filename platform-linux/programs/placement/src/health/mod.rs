//! A voter's health monitor, which runs in the event loop.
//!
//! Each turn has three steps. The monitors *observe*, and write what they find into this voter's entry. `policy`
//! then *decides* from those facts alone, and the monitor applies that plan. Last, `leader_link` *reports* the entry to
//! the leader's *roster* of voters. The *bulletin* is the leader's service status. `extension` connects that turn,
//! the service's `Member` and the monitors of other hosts to the event loop.
//!
//! These sources find failed components ([`Part`](ostrakon_host::Part)), and each change is an event:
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
mod components;
mod departures;
mod extension;
mod fence_devices;
mod fenced_hosts;
mod gateway;
mod growth;
mod handback;
mod handover;
mod leader_link;
mod marker_server;
mod network_view;
mod own_clients;
mod policy;
mod port_check;
mod ports;
mod powered_off;
mod readiness;
mod space;
mod unreturned;
mod write_proof;

use std::sync::atomic::Ordering;

use ostrakon_core::{Event, Fault, Instant, VolumeId};
use ostrakon_host::{HostEvent, Notice, Orders, Steering};

pub use self::extension::VoterExtension;
pub use self::gateway::{GatewayFault, GatewayHealth, GatewayReport, Heartbeat};
pub use self::growth::Grower;
pub(super) use self::marker_server::MarkerServer;
pub(super) use self::write_proof::LAST_MARKER;

use self::cloned_disk::ClonedDisk;
use self::components::{Components, KnownFaults};
use self::departures::DepartureWatch;
use self::fence_devices::FenceDevices;
use self::handback::Handback;
use self::handover::{HandoverTimer, Successor};
use self::leader_link::LeaderLink;
use self::network_view::NetworkView;
use self::policy::{Duty, Facts, Handover, Plan, Standing, Target};
use self::port_check::PortCheck;
use self::readiness::{Following, Readiness};
use self::unreturned::UnreturnedHosts;
use super::network::{Network, NetworkState};
use super::outage::OutageWatch;
use super::roster::{Message, Role, Roster, Voter};
use super::self_check::truncate_reason;
use super::successors::SuccessorWatch;
use super::{Member, Reason, SelfCheckFn, VoterMount};

/// The health of one voter. It survives remounts.
#[derive(Debug)]
pub struct HealthMonitor {
    /// This voter's entry for the roster, which the monitors keep up to date.
    own: Voter,
    link: LeaderLink,
    orders: Orders,

    // The monitors of this host.
    pub components: Components,
    ports: PortCheck,
    readiness: Readiness,
    network_view: NetworkView,
    grower: Grower,

    // The monitors of the other hosts.
    fence_devices: FenceDevices,
    unreturned: UnreturnedHosts,
    departures: DepartureWatch,
    successors: SuccessorWatch,
    outage: OutageWatch,

    // The timers of a leader that should give way.
    handback: Handback,
    handover: HandoverTimer,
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
            link: LeaderLink::new(),
            orders: orders.clone(),
            components: Components::new(network, ClonedDisk::load(volume, own.addr, orders)),
            ports: PortCheck::new(orders.clone()),
            readiness: Readiness::new(check.clone(), orders),
            network_view: NetworkView::default(),
            grower,
            fence_devices: FenceDevices::new(check, orders),
            unreturned: UnreturnedHosts::default(),
            departures: DepartureWatch::default(),
            successors: SuccessorWatch::default(),
            outage: OutageWatch::default(),
            handback: Handback::Idle,
            handover: HandoverTimer::default(),
            own,
        }
    }

    /// Records that this voter will not lead before this time.
    pub const fn wait_until(&mut self, at: Instant) {
        self.readiness.ready_at = at;
    }

    /// Returns whether this monitor has consumed the event.
    fn handle_event(&mut self, event: &HostEvent) -> bool {
        self.components.application.handle_event(event);
        match event {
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
        self.link.handle_event(event)
    }

    /// One iteration of the event loop. `member` exists if this host has the service, and `is_active` says whether
    /// the host acts as leader.
    fn turn(
        &mut self,
        now: Instant,
        mount: &mut VoterMount,
        mut member: Option<&mut Member>,
        is_active: bool,
    ) -> Steering {
        let network = self.components.network.state();
        let mut notices = self.observe(now, mount, &network, member.as_deref_mut(), is_active);

        let facts = self.take_facts(now, mount, &network, member.as_deref());
        let plan = policy::decide(&facts);
        notices.extend(self.apply(now, mount, &plan));

        notices.extend(self.judge_cluster(now, mount, member.as_deref()));
        self.link.has_response = false;

        let fetches_bulletin = member.is_none() && self.leader_has_service();
        Steering {
            eagerness: Some(plan.eagerness),
            notices,
            next_turn: self.link.send(now, mount, &self.own, fetches_bulletin),
            ..Steering::default()
        }
    }

    /// Brings this voter's entry up to date, and returns an event for each change.
    fn observe(
        &mut self,
        now: Instant,
        mount: &mut VoterMount,
        network: &NetworkState,
        member: Option<&mut Member>,
        is_active: bool,
    ) -> Vec<Notice> {
        self.network_view.update(network, self.link.roster.as_ref());
        let has_network = self.network_view.is_stable(network);
        if let Some(mirror) = &self.components.mirror {
            mirror.is_cut_off.store(!has_network, Ordering::Relaxed);
        }

        // Each of these monitors sees this turn's results of those before it, and the last turn's of the others.
        self.ports
            .poll(now, mount, &mut self.own, self.link.roster.as_ref(), has_network);
        let following = self.following(mount, member.as_deref(), is_active);
        let fitness = self.poll_fitness(now, mount, following, member.as_deref());
        let known = KnownFaults {
            network,
            write: self.readiness.write_fault.as_deref(),
            port: self.ports.fault.as_deref(),
        };
        let roster = self.link.roster.as_ref();
        let mut notices = self.components.poll(now, mount, &mut self.own, roster, &known);
        notices.extend(fitness);

        notices.extend(
            self.components
                .application
                .fence_clients(now, mount, &mut self.own, roster),
        );
        self.own.stop_obstacle = self.readiness.self_check.poll_stop(now, is_active);
        notices.extend(self.poll_risks(now, following));
        self.own.unfit_risk = self.readiness.unfit_risk(&self.own);
        self.poll_growth(now, mount);

        if let Some(member) = member {
            member.reporter.copy_health(&self.own, following.is_standby());
        }
        notices
    }

    fn following(&self, mount: &VoterMount, member: Option<&Member>, is_active: bool) -> Following {
        let Some((leader, _)) = mount
            .connected_to()
            .filter(|(leader, _)| leader.rid != mount.rid())
        else {
            return Following::Nobody;
        };

        let is_eligible = member.is_none_or(|member| !is_active && member.is_eligible());
        if is_eligible && self.own.role != Role::OnlyVotes {
            Following::AsStandby(leader.rid.value())
        } else {
            Following::AsVoter(leader.rid.value())
        }
    }

    /// Finds whether this voter could take over.
    fn poll_fitness(
        &mut self,
        now: Instant,
        mount: &VoterMount,
        following: Following,
        member: Option<&Member>,
    ) -> Option<Notice> {
        let awaits_mirror = self.components.mirror.is_some() && self.own.copies.is_none();
        // A leader without a roster never tests the port.
        let awaits_port = self.ports.is_pending(&self.own) && !self.link.exchange.is_unsupported();
        let awaits_others = awaits_mirror || awaits_port || mount.shares_disk().is_none();
        let notice = self
            .readiness
            .poll(now, mount, &mut self.own, following, awaits_others);

        let refusal = member.and_then(Member::refusal);
        self.own.has_refused_filesystem = refusal.is_some();
        if let Some(why) = refusal {
            self.own.unfit = Some(truncate_reason(why));
            self.own.cannot_lead |= following.is_standby();
        }
        notice
    }

    /// Updates the findings that put data at risk, and returns an event if they have changed.
    fn poll_risks(&mut self, now: Instant, following: Following) -> Option<Notice> {
        let has_results = self
            .readiness
            .poll_setup_risks(now, &mut self.own, following.is_standby());
        if !has_results && !self.link.has_response {
            return None;
        }

        let mut others: Vec<Reason> = self.fence_devices.risks().collect();
        if let Some(report) = self.components.gateway.report() {
            others.extend(report.risks.iter().cloned().map(Reason::from));
        }
        if let Some(gap) = self
            .link
            .roster
            .as_ref()
            .and_then(|roster| roster.access_gap(&self.own))
        {
            others.push(gap.to_string().into());
        }
        self.readiness.report_risks(&mut self.own, others)
    }

    fn poll_growth(&mut self, now: Instant, mount: &mut VoterMount) {
        // While the store reopens, this voter reconnects and has no roster.
        if let Some(roster) = &self.link.roster
            && self.own.role != Role::OnlyVotes
        {
            self.grower
                .turn(now, mount, roster.growth, self.components.mirror.as_deref());
            self.own.growth.clone_from(&self.grower.response);
        }
    }

    /// Collects what the policy decides on. That takes a pending switchover from the board, and advances the timers
    /// of a leader that should give way.
    fn take_facts(
        &mut self,
        now: Instant,
        mount: &mut VoterMount,
        network: &NetworkState,
        member: Option<&Member>,
    ) -> Facts {
        let leads = mount.writes_until(now).is_some();
        let must_hand_back = self.poll_handback(now, mount, member);
        let standing = if leads {
            Standing::Leads {
                has_network: self.network_view.is_up(network),
            }
        } else {
            Standing::Follows {
                has_network: self.network_view.is_stable(network),
                cannot_lead: self.own.cannot_lead,
            }
        };

        let duty = match member {
            Some(member) => Duty::Service {
                eagerness: member.eagerness(mount.rid().value()),
                may_run: member.may_run(),
                must_stay: self.network_view.others_only_vote || member.must_stay(),
            },
            None => self.duty_without_service(now, mount, leads),
        };

        Facts {
            standing,
            duty,
            disk_may_be_clone: self.components.cloned_disk.bars_candidacy(now, mount),
            lacks_application: self.components.application.is_missing(&self.own),
            must_hand_back,
        }
    }

    fn duty_without_service(&mut self, now: Instant, mount: &mut VoterMount, leads: bool) -> Duty {
        let roster = self.link.roster.as_ref();
        let target = match roster.and_then(|roster| roster.target) {
            Some(id) if id == mount.rid().value() => Target::ThisVoter,
            Some(_) => Target::OtherVoter,
            None => Target::None,
        };

        Duty::NoService {
            target,
            has_service_elsewhere: roster.is_some_and(Roster::has_service),
            switchover: mount.service().board().take_switchover_target(now),
            better: self.due_successor(now, mount, leads),
        }
    }

    /// The voter that would use this leadership better, when an attempt to hand over is due.
    fn due_successor(&mut self, now: Instant, mount: &mut VoterMount, leads: bool) -> Option<Successor> {
        if !self.link.has_response {
            return None;
        }

        let quorum: usize = mount.super_view()?.state.quorum_count.into();
        let successor = match &self.link.roster {
            Some(roster) if leads => Successor::find(quorum, roster, mount.service().board().bulletin()),
            _ => None,
        };
        self.handover.poll(now, successor)
    }

    /// Whether this host leads after a switchover, and no other voter can reach it. It must then give the
    /// leadership up again, which is called a *handback*.
    fn poll_handback(&mut self, now: Instant, mount: &mut VoterMount, member: Option<&Member>) -> bool {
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
        let target = self.link.roster.as_ref().and_then(|roster| match member {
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

    /// Applies the plan, except for the eagerness, which the event loop sets.
    fn apply(&mut self, now: Instant, mount: &mut VoterMount, plan: &Plan) -> Option<Notice> {
        mount.set_reachable(now, plan.is_reachable);

        match plan.handover.as_ref()? {
            Handover::ResignFor(successor) => {
                mount.resign(now);
                Some(Notice::HandOver(successor.clone()))
            }
            &Handover::Request(id) => {
                self.link.request = Some(Message::HandOver(id));
                None
            }
        }
    }

    fn leader_has_service(&self) -> bool {
        let leader = self.link.roster.as_ref().and_then(Roster::leading);
        leader.is_some_and(|leader| leader.role == Role::Service)
    }

    /// After a response, reports who could take over, and whether the cluster has an outage.
    fn judge_cluster(
        &mut self,
        now: Instant,
        mount: &mut VoterMount,
        member: Option<&Member>,
    ) -> Vec<Notice> {
        let has_service = member.is_some() || self.leader_has_service();
        let roster = self.link.roster.as_ref();
        let snapshot = match member {
            Some(member) => member.snapshot.as_ref(),
            None if has_service => self.link.snapshot.as_ref(),
            None => None,
        };

        // Wait until both the roster and, with a service, the bulletin have arrived.
        let has_roster = roster.is_some() || self.link.exchange.is_unsupported();
        if !self.link.has_response || !has_roster || snapshot.is_some() != has_service {
            return Vec::new();
        }

        let mut notices = Vec::new();
        notices.extend(self.successors.poll(now, mount, roster, snapshot));
        notices.extend(self.outage.poll(roster, self.components.gateway.awaits_import()));
        notices
    }
}
