//! Joins a cluster as a plain client, to read its roster or to order a hand-over.

use std::cell::Cell;
use std::net::SocketAddr;
use std::path::Path;

use ostrakon_core::NoService;
use ostrakon_core::format::ids::Ballot;
use ostrakon_core::format::wire::Status;
use ostrakon_core::mount::Mount;
use ostrakon_core::platform::event::{Event, Fault};
use ostrakon_core::platform::time::{Duration, Instant, earliest};

use super::{COMMANDS, Message, Roster};
use crate::clock;
use crate::disk::Access;
use crate::host::{HeapMemory, Host, HostEvent, HostOptions, Orders, Steer, Steering};
use crate::offline::{Table, Volume};
use crate::placement::MountId;
use crate::placement::exchange::Exchange;

/// A leader that has not answered after this time counts as silent.
const ANSWER_TIME: Duration = Duration::from_millis(1_500);

/// Right after an election, the server has not heard every voter yet.
const ARRIVAL_TIME: Duration = Duration::from_secs(1);

const HAND_OVER_TIME: Duration = Duration::from_secs(30);
const LEAVE_TIME: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What a visit has seen of a leader that answers.
#[derive(Clone, Debug)]
pub(crate) struct Sighting {
    pub(crate) server: Ballot,
    /// `None` if the leader keeps none.
    pub(crate) roster: Option<Roster>,
    /// Whether the device of this host shows the record that the leader has written for the visit.
    /// `None` if the record's place cannot be read.
    pub(crate) shares_disk: Option<bool>,
}

/// What is known of a leader that has not admitted a visit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Silence {
    #[default]
    Unexplained,
    /// The leader lives, and has no room for another client.
    TableFull,
    /// The peer at its address has not proved that it knows the volume's key.
    Unproven,
}

impl Silence {
    pub(crate) const TABLE_FULL: &str =
        "its client table is full. End a client, or format a volume with a higher --clients-max";
}

/// Visits the cluster of one device. Each method blocks.
#[derive(Debug)]
pub(crate) struct Caller<'a> {
    pub(crate) device: &'a Path,
    /// End a visit early.
    pub(crate) orders: Orders,
    /// How long to wait for a leader.
    pub(crate) wait: Duration,
    /// Explains the last visit that has returned `None`.
    pub(crate) silence: Cell<Silence>,
}

impl<'a> Caller<'a> {
    pub(crate) fn of(device: &'a Path) -> Self {
        Self {
            device,
            orders: Orders::default(),
            wait: ANSWER_TIME,
            silence: Cell::default(),
        }
    }

    /// `None` if no leader answers.
    pub(crate) fn look(&self) -> Result<Option<Sighting>, String> {
        self.look_until(ARRIVAL_TIME, |_| true)
    }

    /// The first roster for which the condition holds, or the last one within `patience`.
    pub(crate) fn look_until(
        &self,
        patience: Duration,
        holds: impl Fn(&Roster) -> bool,
    ) -> Result<Option<Sighting>, String> {
        self.visit(None, patience, &holds)
    }

    /// The voter that [`Roster::choose`] gives. The error says why the leader cannot hand over.
    pub(crate) fn choose(&self, name: Option<&str>) -> Result<(Roster, MountId), String> {
        let seen = self.look_until(ARRIVAL_TIME, |roster| roster.choose(name).is_ok())?;
        if seen.is_none() && self.silence.get() == Silence::TableFull {
            return Err(format!(
                "the leader cannot be asked, because {}",
                Silence::TABLE_FULL
            ));
        }
        let roster = seen.ok_or("no leader answers")?.roster.ok_or(
            "the leader runs a release before 0.4.0, which cannot hand over. Restart its voter instead",
        )?;
        if roster.has_service() {
            return Err("this volume has a service. Run `ostrakon move` with its name".to_owned());
        }
        let target = roster.choose(name)?;
        Ok((roster, target))
    }

    /// Makes the leader of `before` hand over, and returns the first roster of the new leader.
    pub(crate) fn hand_over(
        &self,
        before: &Roster,
        target: MountId,
        patience: Duration,
    ) -> Result<Roster, String> {
        let has_ended = |roster: &Roster| roster.target != Some(target);
        let seen = self.visit(Some(Message::HandOver(target)), patience, &has_ended)?;
        let why = match seen.and_then(|seen| seen.roster) {
            Some(roster) if roster.leader == target => return Ok(roster),
            Some(roster) if roster.leader != before.leader => "another host has taken over",
            Some(roster) if has_ended(&roster) => "the leader has stayed",
            _ => "the chosen host does not lead yet",
        };
        Err(format!("{why}. See `ostrakon status`, and the log of each host"))
    }

    fn visit(
        &self,
        order: Option<Message>,
        patience: Duration,
        holds: &dyn Fn(&Roster) -> bool,
    ) -> Result<Option<Sighting>, String> {
        let volume = Volume::open(self.device, Access::Read).map_err(|error| error.to_string())?;
        let mut options =
            HostOptions::client(volume, self.orders.clone()).map_err(|error| error.to_string())?;
        options.config.unmount_time_max = Some(LEAVE_TIME);
        let mut visit = Visit {
            device: self.device,
            holds,
            exchange: Exchange::of(COMMANDS, POLL_INTERVAL),
            until: clock::now() + self.wait,
            patience,
            seen: None,
        };
        order.iter().for_each(|order| visit.exchange.post(order));
        let mut host = Host::start(options, NoService).map_err(|error| error.to_string())?;
        self.silence.take();
        let ended = host.run_unprivileged(&mut visit, |event| match event {
            HostEvent::Mount(Event::Fault(Fault::Refused(Status::Full))) => {
                self.silence.set(Silence::TableFull)
            }
            HostEvent::Mount(Event::Fault(Fault::Unproven(_))) => self.silence.set(Silence::Unproven),
            _ => {}
        });
        ended.map(|_| visit.seen).map_err(|error| error.to_string())
    }
}

/// Makes the voter with this server address lead, and waits for that.
///
/// # Errors
/// Why that voter does not lead, for the operator.
pub fn hand_over(device: &Path, to: SocketAddr) -> Result<(), String> {
    let caller = Caller::of(device);
    match caller.choose(Some(&to.to_string()))? {
        (roster, target) if target == roster.leader => Ok(()),
        (roster, target) => caller.hand_over(&roster, target, HAND_OVER_TIME).map(drop),
    }
}

struct Visit<'a> {
    device: &'a Path,
    holds: &'a dyn Fn(&Roster) -> bool,
    exchange: Exchange,
    /// When the visit ends. Never, once the mount leaves.
    until: Instant,
    /// How long the visit may take after the leader's first answer.
    patience: Duration,
    seen: Option<Sighting>,
}

/// A leader answers a client only when its record is durable, and the client's rid is new.
fn has_record(device: &Path, own: MountId) -> Option<bool> {
    let volume = Volume::open(device, Access::Read).ok()?;
    // A witness may lag. The voters check it by their cards.
    let table = Table::read(Some(&volume).filter(|volume| volume.mirror().is_none())?);
    let is_there = table.records(0).any(|record| record.rid.value() == own);
    (is_there || table.damaged().next().is_none()).then_some(is_there)
}

impl Steer<NoService> for Visit<'_> {
    fn hear(&mut self, event: &HostEvent) -> bool {
        self.exchange.hear(event)
    }

    fn turn(&mut self, now: Instant, mount: &mut Mount<HeapMemory, NoService>, _acts: bool) -> Steering {
        if self.until == Instant::NEVER {
            return Steering::default();
        }
        let text = self.exchange.receive_text(now, mount);
        if let Some((server, _)) = mount.connected_to() {
            let seen = self.seen.get_or_insert_with(|| {
                let shares_disk = has_record(self.device, mount.rid().value());
                self.until = clock::now() + self.patience;
                Sighting {
                    server,
                    roster: None,
                    shares_disk,
                }
            });
            // A new server first has to hear from its own host.
            let roster = text.and_then(|text| serde_json::from_slice::<Roster>(&text).ok());
            if let Some(roster) = roster.filter(|roster| roster.leading().is_some()) {
                if (self.holds)(&roster) {
                    self.until = now;
                }
                (seen.server, seen.roster) = (server, Some(roster));
            }
            if self.exchange.is_unknown() {
                (seen.server, seen.roster, self.until) = (server, None, now);
            }
        }
        let next_turn = match now >= self.until {
            true => {
                self.until = Instant::NEVER;
                mount.unmount(now);
                Some(now)
            }
            false => earliest(&[self.exchange.send(now, mount), Some(self.until)]),
        };
        Steering {
            next_turn,
            ..Steering::default()
        }
    }
}
