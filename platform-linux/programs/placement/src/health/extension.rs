//! Connects the health monitor and the service's member to the event loop.

use ostrakon_core::Instant;
use ostrakon_core::platform::earliest;
use ostrakon_host::{HostEvent, LoopExtension, Order, Steering};

use super::HealthMonitor;
use super::ports::Knocks;
use super::unreturned::UnreturnedHosts;
use crate::roster::Role;
use crate::{Member, NodeService, VoterMount};

/// The event loop extension of a voter: its health monitor, and its `Member` if it has a service.
pub struct VoterExtension<'a> {
    pub health: &'a mut HealthMonitor,
    pub member: Option<&'a mut Member>,
}

impl VoterExtension<'_> {
    /// Spreads an operator's command without waiting for the next polls: the leader knocks, and every voter
    /// that hears of it polls at once.
    fn spread_news(&mut self, mount: &mut VoterMount) {
        let board = mount.service().board();
        let has_command = board.take_new_command();
        if has_command {
            let others = board.roster_server().roster().others();
            let standbys = others.filter(|(_, voter)| voter.role != Role::OnlyVotes);
            self.health.ports.knocks = Knocks::at(standbys.map(|(_, voter)| voter.addr));
        }

        let has_knock = self.health.ports.listener.take_knock();
        if has_knock {
            self.health.components.cloned_disk.handle_knock();
        }

        if has_command || has_knock {
            self.health.link.exchange.urge();
            if let Some(member) = &mut self.member {
                member.poll_at_once();
            }
        }
    }
}

impl LoopExtension<NodeService> for VoterExtension<'_> {
    fn hear(&mut self, event: &HostEvent) -> bool {
        self.health.fence_devices.handle_event(event);
        self.health.unreturned.handle_event(event);
        if self.health.components.cloned_disk.handle_event(event) {
            return true;
        }

        let is_own =
            self.health.handle_event(event) || self.member.as_mut().is_some_and(|member| member.hear(event));
        self.health.link.has_response |= is_own;
        is_own
    }

    fn turn(&mut self, now: Instant, mount: &mut VoterMount, acts: bool) -> Steering {
        self.health.link.receive(now, mount);
        self.health.components.cloned_disk.receive(now, mount);
        self.spread_news(mount);

        let is_ordered = self.health.orders.standing() == Order::Unmount && !mount.is_unmounting();
        let mut steering = Steering::default();
        if let Some(member) = &mut self.member {
            steering = member.decide(now, mount, acts, is_ordered, self.health.link.roster.as_ref());
            if std::mem::take(&mut member.wants_recheck) {
                self.health.readiness.self_check.forget();
                self.health.unreturned = UnreturnedHosts::default();
            }
        }
        // The member may have news too.
        self.spread_news(mount);

        self.health.own.fenced_hosts =
            self.health
                .unreturned
                .poll(now, mount, self.health.link.roster.as_ref());

        self.health.poll_fence_devices(now, mount, self.member.as_deref());
        let own = self.health.turn(now, mount, self.member.as_deref_mut(), acts);
        self.health.departures.poll(now, mount, &self.health.own, acts);
        let report = self
            .member
            .as_mut()
            .and_then(|member| member.send_report(now, mount));

        let board = mount.service().board();
        if board.marker_server().has_standbys() {
            let awaits_stamp = self.member.as_deref().is_some_and(Member::awaits_final_stamp);
            steering.delays_unmount = !is_ordered || awaits_stamp || !board.prepare_stop(now);
        }
        let for_marker = self.health.components.cloned_disk.send(now, mount, acts);

        steering.eagerness = own.eagerness;
        steering.notices.extend(own.notices);
        steering.next_turn = earliest(&[steering.next_turn, own.next_turn, report, for_marker]);
        steering
    }
}
