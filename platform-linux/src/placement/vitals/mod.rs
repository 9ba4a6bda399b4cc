//! Watches the parts of a voter's host, and acts on what is wrong with them.
//!
//! Each source says which [`Part`] is impaired, and why. All that follows from it is here: the event
//! for the log and the metrics, the entry in the roster for `status`, and core's knowledge of
//! whether others can reach this host.
//!
//! | source | parts |
//! |---|---|
//! | `network`, with `outage` | link, address, route |
//! | core | disk |
//! | core, with `copy` | shared disk |
//! | `room` | room |
//! | the mirror | copy, witness |

mod copy;
mod network;
mod outage;
mod room;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ostrakon_core::DiskTrouble;
use ostrakon_core::format::ids::VolumeId;
use ostrakon_core::mount::{Eagerness, Mount};
use ostrakon_core::platform::event::{Event, Fault};
use ostrakon_core::platform::time::{Duration, Instant};

pub(crate) use network::Needs;

use self::copy::CopiedDisk;
use self::network::{Network, Sight};
use self::room::Room;
use super::exchange::Exchange;
use super::fitness::Fitness;
use super::roster::{COMMANDS, Message, Role, Roster, Voter};
use super::{Board, Examination, Member, StateDir};
use crate::host::{Fill, HeapMemory, HostEvent, Liaison, Notice, Orders, Part, Steer, Steering, WithStore};

/// Pause between two questions for a new roster.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The other voters get this long to reach a new leader, before it says that nobody could take over.
const GATHERING_TIME: Duration = Duration::from_secs(10);

/// The reason of an examination is cut to this many characters. The host's log has all of it.
const REASON_CHARS_MAX: usize = 240;

type OwnMount = Mount<HeapMemory, WithStore<Board>>;

/// The health of one voter. It outlives the mounts of its host.
#[derive(Debug)]
pub(crate) struct Vitals {
    own: Voter,
    network: Network,
    room: Room,
    copied_disk: CopiedDisk,
    /// `None` on a volume with one disk.
    mirror: Option<Arc<Liaison>>,
    /// `None` on a host with a service, which its [`Member`] examines.
    fitness: Option<Fitness>,
    exchange: Exchange,
    /// The last entry that the present server has got, and that server's last roster.
    posted: Option<Voter>,
    roster: Option<Roster>,
    /// When this voter has reached the present server.
    connected_at: Option<Instant>,
    /// Before this time, a voter with a seat does not become a candidate.
    ready_at: Instant,
    /// Whether no other voter had the service, when this host last heard any.
    has_only_witnesses: bool,
    /// Whether every voter had lost the route then. The named machine is off, and tells nothing.
    is_route_excused: bool,
    /// What was reported last.
    reasons: Vec<String>,
    successors: Option<Vec<String>>,
}

impl Vitals {
    pub(crate) fn watch(
        volume: VolumeId,
        own: Voter,
        needs: &Needs,
        examination: Examination,
        orders: &Orders,
    ) -> io::Result<Self> {
        Ok(Self {
            fitness: (own.role == Role::Server).then(|| Fitness::new(examination, orders)),
            network: Network::watch(needs, orders.clone())?,
            room: Room::default(),
            copied_disk: CopiedDisk::recall(StateDir::of(volume, &own.addr.to_string()), orders.clone()),
            mirror: None,
            exchange: Exchange::of(COMMANDS, POLL_INTERVAL),
            posted: None,
            roster: None,
            connected_at: None,
            ready_at: Instant(0),
            has_only_witnesses: false,
            is_route_excused: false,
            reasons: Vec::new(),
            successors: None,
            own,
        })
    }

    pub(crate) fn watch_mirror(&mut self, liaison: Arc<Liaison>) {
        self.mirror = Some(liaison);
    }

    /// Says that another host leads on another disk.
    pub(crate) const fn distrust_disk(&mut self) {
        self.copied_disk.distrust();
    }

    /// Says that this voter will not lead before this time.
    pub(crate) const fn wait_until(&mut self, at: Instant) {
        self.ready_at = at;
    }

    fn hear(&mut self, event: &HostEvent) -> bool {
        match event {
            HostEvent::Mount(Event::Started) => self.exchange = Exchange::of(COMMANDS, POLL_INTERVAL),
            HostEvent::Mount(Event::Connected { .. }) => {
                self.exchange.meet_new_server();
                (self.posted, self.roster, self.connected_at) = (None, None, None);
            }
            // The next turn reads the state behind these, and tells it like that of every part.
            HostEvent::Mount(
                Event::Fault(Fault::DiskTrouble(_) | Fault::DiskNotShared { .. })
                | Event::DiskReturned
                | Event::DiskShared
                | Event::Spares(_),
            ) => return true,
            _ => {}
        }
        self.exchange.hear(event)
    }

    /// Takes the answer that has come. This must happen before the mount gets any new request.
    fn receive(&mut self, now: Instant, mount: &OwnMount) {
        let text = self.exchange.receive_text(now, mount);
        if let Some(roster) = text.and_then(|text| serde_json::from_slice::<Roster>(&text).ok()) {
            // The server has left this voter out, because it was away.
            self.posted
                .take_if(|_| !roster.voters.contains_key(&mount.rid().value()));
            self.roster = Some(roster);
        }
    }

    /// Asks each source, and tells what has changed.
    fn look(&mut self, now: Instant, mount: &mut OwnMount, mut found: BTreeMap<Part, String>) -> Vec<Notice> {
        let store = &mount.service().backend;
        let fill = store.room().map(|(used, most)| Fill::new(used, most));
        self.room.see(now, fill, store.refusals());
        let is_copy = self.copied_disk.turn(mount);
        let more = [
            (Part::Disk, mount.disk_trouble().map(disk_words)),
            (Part::SharedDisk, is_copy.then(|| Part::COPIED_DISK.to_owned())),
            (Part::Room, self.room.warning()),
        ];
        found.extend(more.into_iter().filter_map(|(part, why)| Some((part, why?))));
        let mirror = self
            .mirror
            .as_ref()
            .map(|mirror| mirror.condition())
            .unwrap_or_default();
        found.extend(mirror.impaired);
        let changed = Part::WATCHED
            .into_iter()
            .filter(|part| found.get(part) != self.own.impaired.get(part));
        let mut notices =
            Vec::from_iter(changed.map(|part| Notice::Impaired(part, found.get(&part).cloned())));
        self.own.impaired = found;
        if mirror.copies != self.own.copies {
            notices.extend(mirror.copies.clone().map(Notice::Copies));
            self.own.copies = mirror.copies;
        }
        if std::mem::replace(&mut self.own.store, self.room.published) != self.own.store {
            notices.push(Notice::StoreFill(self.own.store));
        }
        notices
    }

    /// Examines whether this voter could succeed the leader of another host.
    fn examine(&mut self, now: Instant, mount: &OwnMount) -> Option<Notice> {
        let leader = mount.connected_to().map(|(server, _)| server.rid);
        let fitness = self.fitness.as_mut()?;
        let Some(leader) = leader.filter(|&leader| leader != mount.rid()) else {
            (self.own.examines, self.own.cannot_lead, self.own.unfit) = (false, false, None);
            fitness.forget();
            return None;
        };
        let reasons = fitness.turn(now, leader.value());
        let lacks_report = self.mirror.is_some() && self.own.copies.is_none();
        self.own.examines =
            reasons.is_none() || lacks_report || now < self.ready_at || mount.shares_disk().is_none();
        self.own.cannot_lead = fitness.has_own_fault();
        let first = reasons.iter().flatten().next();
        self.own.unfit = first.map(|why| why.chars().take(REASON_CHARS_MAX).collect());
        self.reasons = reasons.filter(|reasons| *reasons != self.reasons)?;
        Some(Notice::Fitness(self.reasons.clone()))
    }

    fn tell_successors(&mut self, now: Instant, mount: &OwnMount) -> Option<Notice> {
        let roster = self.roster.as_ref().filter(|_| mount.connected_to().is_some())?;
        let successors = roster.successors(mount.super_view()?.state.quorum_count.into());
        let is_early = now.since(*self.connected_at.get_or_insert(now)) < GATHERING_TIME;
        let had_some = self.successors.as_ref().is_some_and(|names| !names.is_empty());
        if self.successors.as_ref() == Some(&successors) || successors.is_empty() && is_early && !had_some {
            return None;
        }
        Some(Notice::Successors(self.successors.insert(successors).clone()))
    }

    /// Follows the operator's order to hand over.
    fn obey(&self, now: Instant, mount: &mut OwnMount) -> Option<Notice> {
        mount.set_eagerness(match self.roster.as_ref().and_then(|roster| roster.target) {
            Some(target) if target == mount.rid().value() => Eagerness::Invited,
            Some(_) => Eagerness::Reluctant,
            None => Eagerness::Usual,
        });
        let heir = mount.service().service.desk().take_heir()?;
        mount.resign(now);
        Some(Notice::HandOver(heir))
    }

    /// Notes what the roster says of the other voters, for the time when they are not heard.
    fn compare_with_others(&mut self, sight: &Sight) {
        self.is_route_excused &= sight.lost.contains_key(&Part::Route);
        let Some(roster) = self.roster.as_ref().filter(|roster| roster.voters.len() > 1) else {
            return;
        };
        if sight.lost.contains_key(&Part::Route) {
            self.is_route_excused = roster
                .voters
                .values()
                .all(|voter| voter.impaired.contains_key(&Part::Route));
        }
        if !sight.is_shaky && !sight.is_route_shaky {
            self.has_only_witnesses = roster.others().all(|(_, voter)| voter.role != Role::Service);
        }
    }

    /// What core is told. A leader hands over only to a voter that is reachable, so a standby that
    /// would not serve says that it is not.
    fn is_reachable(&self, sight: &Sight, leads: bool, member: Option<&Member>) -> bool {
        if leads {
            let must_stay = member.is_some_and(|member| self.has_only_witnesses || member.must_stay());
            return must_stay
                || sight
                    .lost
                    .keys()
                    .all(|&part| part == Part::Route && self.is_route_excused);
        }
        self.has_network(sight) && !self.own.cannot_lead && member.is_none_or(Member::may_run)
    }

    const fn has_network(&self, sight: &Sight) -> bool {
        !sight.is_shaky && (!sight.is_route_shaky || self.is_route_excused)
    }

    fn turn(&mut self, now: Instant, mount: &mut OwnMount, member: Option<&Member>) -> Steering {
        let sight = self.network.sight();
        self.compare_with_others(&sight);
        if let Some(mirror) = &self.mirror {
            mirror
                .is_cut_off
                .store(!self.has_network(&sight), Ordering::Relaxed);
        }
        let leads = mount.writes_until(now).is_some();
        mount.set_reachable(now, self.is_reachable(&sight, leads, member));
        let mut notices = self.look(now, mount, sight.lost);
        if member.is_none() {
            notices.extend(self.examine(now, mount));
            notices.extend(self.tell_successors(now, mount));
            notices.extend(self.obey(now, mount));
        }
        if self.exchange.is_free() && self.posted.as_ref() != Some(&self.own) {
            self.exchange.post(&Message::Voter(Box::new(
                self.posted.insert(self.own.clone()).clone(),
            )));
        }
        let is_asked = mount.connected_to().is_some() && !self.exchange.is_unknown();
        Steering {
            notices,
            next_turn: is_asked.then(|| self.exchange.send(now, mount)).flatten(),
            ..Steering::default()
        }
    }
}

fn disk_words(trouble: DiskTrouble) -> String {
    let how = match trouble {
        DiskTrouble::Hangs => "does not answer",
        DiskTrouble::Slow => "is slow",
        _ => "fails",
    };
    format!("the shared disk {how} on this host. Repair the path to it: `dmesg` has the kernel's errors")
}

/// The vitals of a voter, and its part in the placement of a service if it has one.
pub(crate) struct Standing<'a> {
    pub(crate) vitals: &'a mut Vitals,
    pub(crate) member: Option<&'a mut Member>,
}

impl Steer<WithStore<Board>> for Standing<'_> {
    fn hear(&mut self, event: &HostEvent) -> bool {
        self.vitals.hear(event) || self.member.as_mut().is_some_and(|member| member.hear(event))
    }

    fn turn(&mut self, now: Instant, mount: &mut OwnMount, acts: bool) -> Steering {
        self.vitals.receive(now, mount);
        let mut steering = Steering::default();
        if let Some(member) = &mut self.member {
            member.set_impairment(self.vitals.own.impaired.values().next());
            steering = member.turn(now, mount, acts);
        }
        let own = self.vitals.turn(now, mount, self.member.as_deref());
        steering.notices.extend(own.notices);
        steering.next_turn = steering.next_turn.into_iter().chain(own.next_turn).min();
        steering
    }
}
