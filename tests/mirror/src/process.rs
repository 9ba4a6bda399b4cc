//! A process: a real node with a store client, and on a voter the store and the mirror.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use ostrakon_core::bounds::{BLOCK_BYTES, MESSAGE_BYTES_MAX, TRANSFER_BLOCKS_MAX};
use ostrakon_core::server::stream::{Backend, Caller};
use ostrakon_core::server::{Reply, Request};
use ostrakon_core::store::SeatNumber;
use ostrakon_core::{
    Ballot, Closed, Config, ConnId, DiskError, DiskOutcome, DiskRequest, Duration, Event, FenceOutcome,
    FenceParam, FenceRequest, Instant, IoId, Leadership, Memory, Mount, NetRequest, NoService, Platform,
    ProofOfDeath, Remains, Rid, Service, VoterConfig,
};
use ostrakon_mirror::blocks::{holder, place};
use ostrakon_mirror::rules::{Rule, Rules};
use ostrakon_mirror::{Device, Mirror, Output, Settings, Verification};
use ostrakon_simulator::machine::Slots;
use ostrakon_simulator::store::StoreProfile;
use ostrakon_simulator::store::ends::Ends;

use crate::net::{EndpointId, Packet, Port};
use crate::volume::{CLIENTS, CODEC};
use crate::world::{MS, SimEvent, Time, World, trace};

/// The release that a process imitates. The link between different ones is refused, so they share only the witness.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Release {
    V0_7,
    Current,
}

impl Release {
    const fn missing_rules(self) -> &'static [Rule] {
        match self {
            Self::V0_7 => &[
                Rule::Ancestry,
                Rule::LogEnd,
                Rule::TermLeap,
                Rule::ConfirmStart,
                Rule::KeepLeader,
                Rule::ExportFirst,
                Rule::VerifySource,
            ],
            Self::Current => &[],
        }
    }
}

/// The duration of one event loop iteration.
const POLL_TIME: Time = 10;

#[derive(Debug)]
pub(crate) enum Input {
    /// A completion, with the device's open count at submission.
    Transfer(Device, u64, IoId, Result<Option<Vec<u8>>, DiskError>),
    Completion(IoId, Result<Option<Vec<u8>>, DiskError>),
    Exported(bool),
    Verified(Verification),
    Opened(Device),
    Vanished(Device),
    Packets(EndpointId, Vec<Packet>),
    Resign,
    Shutdown,
}

pub(crate) struct WithStore(pub(crate) Box<Ends>);

impl Service for WithStore {
    fn started(&mut self, _: Ballot) {}
    fn stopped(&mut self) {}
    fn client_gone(&mut self, _: Rid) {}
    fn tolerates_late_writes(&self) -> bool {
        true
    }
    fn handle(&mut self, request: &Request<'_>, answer: &mut [u8]) -> Reply {
        NoService.handle(request, answer)
    }
    fn backend(&mut self) -> Option<&mut dyn Backend> {
        Some(&mut self.0.backend)
    }
    fn caller(&mut self) -> Option<&mut dyn Caller> {
        Some(&mut self.0.client)
    }
}

pub(crate) struct Process {
    pub(crate) mount: Mount<Slots, WithStore>,
    pub(crate) sockets: Sockets,
    /// `None` for a plain client, which has only the witness.
    pub(crate) mirror: Option<Mirror>,
    pub(crate) inputs: Vec<Input>,
    pub(crate) wake_at: Time,
    /// For how long its clock has stood still.
    pub(crate) clock_lag: Time,
    pub(crate) is_shutdown_requested: bool,
    is_unmounting: bool,
    has_unmounted: bool,
    /// When the request in each request slot began.
    pub(crate) requested_at: [Time; 4],
    pub(crate) is_put: [bool; 4],
}

#[derive(Default)]
pub(crate) struct Sockets {
    listens: bool,
    /// Each end with the bytes that the node has not consumed.
    pub(crate) open: BTreeMap<Port, (EndpointId, Vec<u8>)>,
    is_linked: bool,
    connected_at: Time,
    pub(crate) crash_notices: BTreeMap<Port, ProofOfDeath>,
}

fn addr(host: usize, port: u16) -> SocketAddr {
    ([10, 0, 0, host as u8], port).into()
}

fn host_at(addr: SocketAddr) -> usize {
    (0..2)
        .find(|&host| self::addr(host, addr.port()) == addr)
        .expect("only the voters listen")
}

fn outcome(result: &Result<Option<Vec<u8>>, DiskError>) -> DiskOutcome<'_> {
    match result {
        Ok(Some(bytes)) => DiskOutcome::Read(bytes),
        Ok(None) => DiskOutcome::Done,
        Err(error) => DiskOutcome::Failed(*error),
    }
}

impl Process {
    pub(crate) fn new(world: &mut World, host: usize, first_blocks: &[u8]) -> Self {
        let now = Instant(world.now);
        let seat = SeatNumber::ALL.get(host).copied();
        let config = Config {
            voter: seat.map(|_| VoterConfig {
                can_fence: false,
                ..VoterConfig::fencing(addr(host, 340), FenceParam::default())
            }),
            write_time_max: Duration(world.write_time_max),
            silence_max: Duration::from_millis(1_500),
            checksum: CODEC.checksum,
            ..Config::client(Rid::new(world.dice.any() | 1).expect("it is not 0"))
        };
        let mut seeds = [[0; 32]; 2];
        world.dice.fill(seeds.as_flattened_mut());
        let missing_rules = world.hosts[host].release.missing_rules();
        let settings = seat.map(|seat| Settings {
            codec: world.codec,
            state: world.state,
            seat,
            addr: addr(host, 341),
            write_time_max: config.write_time_max,
            silence_max: Duration(world.link_silences[host]),
            cut_off_delay: Duration::ZERO,
            scrub_period: Duration::from_secs(9),
            undo_policy: world.hosts[host].undo_policy,
            rules: missing_rules.iter().copied().fold(world.rules, Rules::without),
        });
        let ends = Ends::new(StoreProfile::STEADY, seat.map(|seat| (seat, holder(seat))));
        Self {
            mount: Mount::new(
                now,
                config,
                seeds[0],
                Slots::new(CLIENTS as usize),
                WithStore(ends),
            ),
            sockets: Sockets::default(),
            mirror: settings.map(|settings| Mirror::new(now, settings, first_blocks, seeds[1])),
            inputs: Vec::new(),
            wake_at: Time::MAX,
            clock_lag: 0,
            is_shutdown_requested: false,
            is_unmounting: false,
            has_unmounted: false,
            requested_at: [0; _],
            is_put: [false; _],
        }
    }

    /// The time on this process's clock.
    pub(crate) const fn now(&self, world: &World) -> Instant {
        Instant(world.now - self.clock_lag)
    }

    fn handle_input(&mut self, world: &mut World, host: usize, input: Input) {
        let now = self.now(world);
        match (input, &mut self.mirror) {
            (Input::Transfer(device, open_count, ..), _)
                if open_count != world.hosts[host].open_counts[device as usize] => {}
            (Input::Transfer(device, _, id, result), Some(mirror)) => {
                mirror.handle_transfer(now, device, id, outcome(&result));
            }
            (Input::Transfer(_, _, id, result) | Input::Completion(id, result), _) => {
                self.mount.handle_disk(now, id, outcome(&result));
            }
            (Input::Opened(device), Some(mirror)) => {
                world.hosts[host].open_counts[device as usize] += 1;
                mirror.handle_opened(now, device);
            }
            (Input::Vanished(device), Some(mirror)) => {
                world.hosts[host].open_counts[device as usize] += u64::from(device == Device::Witness);
                mirror.handle_vanished(now, device);
            }
            (Input::Exported(is_written), Some(mirror)) => mirror.handle_exported(now, is_written),
            (Input::Verified(verification), Some(mirror)) => mirror.handle_verified(verification),
            (Input::Opened(_) | Input::Vanished(_) | Input::Exported(_) | Input::Verified(_), None) => {}
            (Input::Packets(end, packets), _) => {
                for packet in packets {
                    self.receive(world, end, packet);
                }
            }
            (Input::Resign, _) => self.mount.resign(now),
            (Input::Shutdown, _) => self.is_shutdown_requested = true,
        }
    }

    fn receive(&mut self, world: &mut World, end: EndpointId, packet: Packet) {
        let now = self.now(world);
        let sockets = &mut self.sockets;
        let port = sockets
            .open
            .iter()
            .find(|(_, open)| open.0 == end)
            .map(|(&port, _)| port);
        match (packet, port, &mut self.mirror) {
            (Packet::Open(Port::Link), None, Some(mirror))
                if end % 2 == 1 && !sockets.is_linked && world.has_one_release() =>
            {
                sockets.open.insert(Port::Link, (end, Vec::new()));
                sockets.is_linked = true;
                world.send(end, Packet::Open(Port::Link));
                mirror.handle_linked(now);
            }
            (Packet::Open(port), None, _) if end % 2 == 1 => {
                let may_accept = port != Port::Link && sockets.listens;
                match may_accept.then(|| self.mount.handle_accept(now)).flatten() {
                    Some(conn) => {
                        sockets.open.insert(Port::of(conn), (end, Vec::new()));
                        world.send(end, Packet::Open(port));
                    }
                    None => world.send(end, Packet::Close),
                }
            }
            (Packet::Open(_), Some(Port::Link), Some(mirror)) => {
                sockets.is_linked = true;
                mirror.handle_linked(now);
            }
            (Packet::Open(_), Some(Port::Mount(conn)), _) => self.mount.handle_connected(now, ConnId(conn)),
            (Packet::Message(message), Some(_), Some(mirror)) => mirror.handle_message(now, message),
            (Packet::Bytes(bytes), Some(port @ Port::Mount(conn)), _) => {
                let (_, unread) = sockets.open.get_mut(&port).expect("it was found");
                unread.extend(bytes);
                let consumed = self.mount.handle_bytes(now, ConnId(conn), unread);
                unread.drain(..consumed);
            }
            (Packet::Close, Some(port), mirror) => {
                sockets.open.remove(&port);
                sockets.crash_notices.remove(&port);
                match (port, mirror) {
                    (Port::Mount(conn), _) => self.mount.handle_closed(now, ConnId(conn)),
                    (Port::Link, Some(mirror)) if std::mem::take(&mut sockets.is_linked) => {
                        mirror.handle_unlinked(now);
                    }
                    (Port::Link, _) => {}
                }
            }
            _ => {}
        }
    }

    /// Handles all input, and polls the node and the mirror. Returns whether the process exits.
    pub(crate) fn poll(&mut self, world: &mut World, host: usize) -> bool {
        for input in std::mem::take(&mut self.inputs) {
            self.handle_input(world, host, input);
        }
        let now = self.now(world);
        for (&port, (_, unread)) in self
            .sockets
            .open
            .iter_mut()
            .filter(|(_, open)| !open.1.is_empty())
        {
            if let Port::Mount(conn) = port {
                let consumed = self.mount.handle_bytes(now, ConnId(conn), unread);
                unread.drain(..consumed);
            }
        }
        if self.is_shutdown_requested
            && !self.is_unmounting
            && self
                .mirror
                .as_mut()
                .is_none_or(|mirror| mirror.request_shutdown(now))
        {
            self.is_unmounting = true;
            self.mount.unmount(now);
        }
        self.poll_growth(world);
        self.poll_mirror(world, host);
        let sockets = &mut self.sockets;
        let mirror = self.mirror.as_mut();
        self.has_unmounted |= self
            .mount
            .turn(&mut SimPlatform {
                world,
                host,
                now,
                sockets,
                mirror,
            })
            .is_some();
        while let Some(notice) = self.mount.service().0.backend.store.poll_notice() {
            world.check_notice(host, &notice);
            if let Some(mirror) = &mut self.mirror {
                mirror.handle_notice(now, &notice);
            }
        }
        self.poll_mirror(world, host);
        let deadlines = [
            self.mount.next_deadline(),
            self.mirror.as_ref().map(Mirror::next_deadline),
        ];
        let due = deadlines.into_iter().flatten().min();
        world.wake(
            host,
            self,
            due.map_or(Time::MAX, |due| {
                due.0.max(now.0 + POLL_TIME).saturating_add(self.clock_lag)
            }),
        );
        self.has_unmounted
            && !self
                .mirror
                .as_ref()
                .is_some_and(|mirror| mirror.is_needed_by_peer(now))
    }

    fn poll_mirror(&mut self, world: &mut World, host: usize) {
        let now = self.now(world);
        let (Some(mirror), sockets) = (&mut self.mirror, &mut self.sockets) else {
            return;
        };
        mirror.turn(now, &mut self.mount, world.hosts[host].is_network_down);
        while let Some(output) = mirror.next_output() {
            if world.count_down_to_crash(host) {
                return;
            }
            let link = sockets.open.get(&Port::Link).map(|open| open.0);
            match output {
                Output::Transfer(device, request, bytes) => world.submit(host, device, request, bytes),
                Output::Reopen => {
                    trace!(world, "host {host} closes its replica");
                    // Without it, the host cannot tell which history its clients have seen.
                    world.clients.forget(host);
                    world.hosts[host].open_counts[Device::Copy as usize] += 1;
                    world.schedule(
                        100 * MS,
                        SimEvent::OpenReplica(host, world.hosts[host].incarnation),
                    );
                }
                Output::Verify { first_checkpoint } => {
                    let verification = world.verify_replica(host, first_checkpoint);
                    trace!(
                        world,
                        "host {host} verifies from checkpoint {first_checkpoint}: {verification:?}"
                    );
                    let time = world.dice.scattered(MS, 100 * MS);
                    let incarnation = world.hosts[host].incarnation;
                    world.schedule(
                        time,
                        SimEvent::Input(host, incarnation, Input::Verified(verification)),
                    );
                }
                Output::Export(name) => {
                    trace!(world, "host {host} exports {name:?}");
                    let time = world.dice.scattered(MS, 500 * MS);
                    world.schedule(time, SimEvent::Export(host, world.hosts[host].incarnation));
                }
                Output::Connect(_) if link.is_some() && world.now < sockets.connected_at + 1_000 * MS => {}
                Output::Connect(to) => {
                    link.inspect(|&end| world.send(end, Packet::Close));
                    let end = world.connect(host, host_at(to), Port::Link);
                    sockets.open.insert(Port::Link, (end, Vec::new()));
                    sockets.connected_at = world.now;
                }
                Output::Disconnect => {
                    link.inspect(|&end| world.send(end, Packet::Close));
                    sockets.open.remove(&Port::Link);
                    sockets.is_linked = false;
                }
                Output::Send(message) => {
                    assert!(sockets.is_linked, "a message needs a link");
                    let end = link.expect("a link has a socket");
                    world.send(end, Packet::Message(message));
                }
                Output::Answer(id, result) => {
                    world.losses.note_completion(host, id, result.is_ok());
                    world.schedule(
                        POLL_TIME,
                        SimEvent::Input(host, world.hosts[host].incarnation, Input::Completion(id, result)),
                    );
                }
            }
        }
    }
}

/// The platform during one event loop iteration of a node.
struct SimPlatform<'a> {
    world: &'a mut World,
    host: usize,
    now: Instant,
    sockets: &'a mut Sockets,
    mirror: Option<&'a mut Mirror>,
}

pub(crate) const BUFFER_BYTES: usize = TRANSFER_BLOCKS_MAX as usize * BLOCK_BYTES;

impl Platform for SimPlatform<'_> {
    fn now(&self) -> Instant {
        self.now
    }

    fn wait<M: Memory, S: Service>(&mut self, _: &mut Mount<M, S>, _: Option<Instant>) {
        unreachable!("the simulator drives the event loop");
    }

    fn follow(&mut self, _: Leadership) -> Option<Remains> {
        Some(Remains::Nothing)
    }

    fn tell(&mut self, event: Event) {
        trace!(self.world, "host {}: {event:?}", self.host);
        self.world.terms.observe(&event, &mut self.world.stats.terms);
    }

    fn net(&mut self, request: NetRequest) -> Result<(), Closed> {
        match request {
            NetRequest::Listen(_) => self.sockets.listens = true,
            NetRequest::Unlisten => self.sockets.listens = false,
            NetRequest::Connect(conn, to) => {
                let end = self.world.connect(self.host, host_at(to), Port::of(conn));
                self.sockets.open.insert(Port::of(conn), (end, Vec::new()));
            }
            NetRequest::Close(conn) => {
                self.sockets.crash_notices.remove(&Port::of(conn));
                if let Some((end, _)) = self.sockets.open.remove(&Port::of(conn)) {
                    self.world.send(end, Packet::Close);
                }
            }
        }
        Ok(())
    }

    fn message_buffer(&mut self) -> &mut [u8] {
        &mut self.world.buffer[..MESSAGE_BYTES_MAX]
    }

    fn send(&mut self, conn: ConnId, length: usize) -> Result<(), Closed> {
        let end = self.sockets.open.get(&Port::of(conn)).ok_or(Closed)?.0;
        self.world
            .send(end, Packet::Bytes(self.world.buffer[..length].to_vec()));
        Ok(())
    }

    fn entrust(&mut self, conn: ConnId, proof: &ProofOfDeath) {
        self.sockets.crash_notices.insert(Port::of(conn), *proof);
    }

    fn fence(&mut self, _: &FenceRequest) -> Option<FenceOutcome> {
        unreachable!("the volume has no fence");
    }

    fn has_power_fence(&self) -> bool {
        false
    }

    fn disk_buffer(&mut self) -> Option<&mut [u8]> {
        Some(&mut self.world.buffer)
    }

    fn disk(&mut self, request: DiskRequest) {
        match (request, &mut self.mirror) {
            (_, Some(mirror)) => {
                let bytes: &[u8] = match request {
                    DiskRequest::Write { count, .. } => &self.world.buffer[..count as usize * BLOCK_BYTES],
                    _ => &[],
                };
                self.world.losses.note_request(self.host, request.id(), bytes);
                mirror.submit(self.now, request, bytes);
            }
            (
                DiskRequest::Read {
                    id,
                    first,
                    count,
                    limit,
                },
                None,
            ) => {
                let first = place(first);
                self.world.submit(
                    self.host,
                    Device::Witness,
                    DiskRequest::Read {
                        id,
                        first,
                        count,
                        limit,
                    },
                    Vec::new(),
                );
            }
            (_, None) => unreachable!("a plain client only reads"),
        }
    }
}
