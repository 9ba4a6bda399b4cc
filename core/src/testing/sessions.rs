//! Nodes for the tests of client and server. They have no election: the test says who serves, and
//! whether the server may act. Disk requests take no time.

extern crate std;

use core::iter::from_fn;
use std::boxed::Box;
use std::vec::Vec;

use super::client::TestClient;
use super::net::LOCAL_CLIENT;
use super::{Disk, Host, Node, VOLUME, Wire, addr, fencing, rid};
use crate::bounds::{BLOCK_BYTES, UNAUTHENTICATED_MAX};
use crate::format::ids::{Mark, Term};
use crate::format::wire::{Command, RequestId, Status};
use crate::platform::time::earliest;
use crate::server::Server;
use crate::server::service::{Reply, Request};
use crate::session::handshake::Entropy;
use crate::superblock::{Copies, SuperView, SuperWriter};
use crate::{
    Ballot, Config, ConnId, DiskOutcome, Duration, FixedMemory, Instant, IoId, NetRequest, Platform, Rid,
    Service, Unmounted,
};

/// Clients of the volume. Their records take three blocks of the table.
pub(crate) const CLIENTS: usize = 80;
/// A server has memory for this many connections besides those of its clients.
pub(crate) const STRANGERS: usize = UNAUTHENTICATED_MAX + 4;

pub(crate) type World = super::World<Pair>;
type TestServer = Server<FixedMemory<CLIENTS, { CLIENTS + STRANGERS }>, Counter>;

/// Adds the first byte of the body to a sum, and answers with the sum.
pub(crate) const ADD: Command = Command(Command::SERVICE.0 + 1);
/// Responds with as many bytes as the first byte of the body says.
pub(crate) const LONG: Command = Command(Command::SERVICE.0 + 2);

/// A service that shows if a request is executed twice.
#[derive(Default)]
pub(crate) struct Counter {
    pub(crate) sum: u8,
    pub(crate) executed: u32,
    pub(crate) started: Option<Ballot>,
    pub(crate) gone: Vec<Rid>,
    pub(crate) too_long: u32,
    pub(crate) tolerates_late_writes: bool,
    pub(crate) handles_admin_commands: bool,
    /// Runs as the backend, if a test sets it.
    #[cfg(feature = "store")]
    pub(crate) backend: Option<Box<dyn crate::server::stream::Backend>>,
}

impl Service for Counter {
    fn started(&mut self, server: Ballot) {
        self.started = Some(server);
    }
    fn stopped(&mut self) {
        assert!(self.started.take().is_some(), "only a started service is stopped");
    }
    fn handle(&mut self, request: &Request<'_>, answer: &mut [u8]) -> Reply {
        assert_eq!(
            self.started,
            Some(request.server),
            "nothing is executed unless it serves"
        );
        self.executed += 1;
        match request.command {
            ADD => {
                self.sum += request.body[0];
                answer[0] = self.sum;
                Reply::Now(Status::Ok, 1)
            }
            LONG => Reply::Now(Status::Ok, request.body[0].into()),
            _ => Reply::Unknown,
        }
    }
    fn client_gone(&mut self, client: Rid) {
        self.gone.push(client);
    }
    fn tolerates_late_writes(&self) -> bool {
        self.tolerates_late_writes
    }
    fn response_too_long(&mut self, _: &Request<'_>) {
        self.too_long += 1;
    }
    fn handles_admin_commands(&self) -> bool {
        self.handles_admin_commands
    }
    #[cfg(feature = "store")]
    fn backend(&mut self) -> Option<&mut dyn crate::server::stream::Backend> {
        Some(self.backend.as_mut()?.as_mut())
    }
}

/// The client of a mount, and its server if it has one. Their local connection goes through the
/// network, so that a test can break it.
pub(crate) struct Pair {
    pub(crate) config: Config,
    pub(crate) client: TestClient,
    pub(crate) may_act: bool,
    server: Option<Box<TestServer>>,
    /// The writer of the superblock that the server borrows.
    writer: Option<SuperWriter>,
}

/// The network's name for a connection of the client.
fn on_wire(conn: ConnId) -> ConnId {
    if conn == ConnId::LOCAL { LOCAL_CLIENT } else { conn }
}

/// The client's name for a connection, or `None` if the connection is the server's.
fn of_client(conn: ConnId) -> Option<ConnId> {
    let mut names = [ConnId::LOCAL, ConnId::CLIENT].into_iter();
    names.find(|&name| on_wire(name) == conn)
}

fn next_id(host: &Host) -> IoId {
    IoId(host.asked.len() as u32)
}

impl Pair {
    fn client_turn(&mut self, host: &mut Host) -> bool {
        let now = host.now();
        let client = &mut self.client;
        let told = host.events.len();
        client.poll(now);
        host.events.extend(from_fn(|| client.poll_event()));
        while let Some(request) = client.poll_net() {
            let request = match request {
                NetRequest::Connect(conn, to) => NetRequest::Connect(on_wire(conn), to),
                NetRequest::Close(conn) => NetRequest::Close(on_wire(conn)),
                other => panic!("a client does not ask for {other:?}"),
            };
            host.net(request).unwrap();
        }
        while let Some((conn, length)) = client.poll_transmit(now, host.message_buffer()) {
            host.send(on_wire(conn), length).unwrap();
        }
        if client.wants_reading() {
            while let Some(request) = client.supers.poll_read(next_id(host), self.config.write_time_max) {
                host.disk(request);
            }
        }
        host.events.len() > told
    }
}

fn server_turn(server: &mut TestServer, may_act: bool, writer: &mut SuperWriter, host: &mut Host) -> bool {
    let now = host.now();
    let served = server.serving();
    let mut again = false;
    server.poll(now, may_act);
    host.events.extend(from_fn(|| server.poll_event()));
    while let Some(request) = server.poll_net() {
        again = true;
        match (request, host.net(request)) {
            (NetRequest::Listen(_), listens) => server.handle_listening(now, listens),
            (NetRequest::Connect(..), _) => panic!("a server does not connect"),
            _ => {}
        }
    }
    while let Some((conn, length)) = server.poll_transmit(now, may_act, host.message_buffer()) {
        host.send(conn, length).unwrap();
    }
    let room = ..8 * BLOCK_BYTES;
    while let Some(request) =
        server.poll_disk(now, may_act, writer, next_id(host), None, &mut host.blocks[room])
    {
        host.disk(request);
    }
    again || server.serving() != served
}

impl Node for Pair {
    fn turn(&mut self, host: &mut Host) -> bool {
        let server = self.server.as_mut();
        let serving = server.as_ref().and_then(|server| server.serving());
        self.client.set_local_server(host.now(), serving);
        let again = server
            .is_some_and(|server| server_turn(server, self.may_act, self.writer.as_mut().unwrap(), host));
        again | self.client_turn(host) || !host.outputs.is_empty()
    }
    fn deadline(&mut self, _now: Instant) -> Option<Instant> {
        let server = self.server.as_mut().and_then(|server| server.next_deadline());
        earliest(&[server, self.client.next_deadline()])
    }
    fn io_ended(&mut self, now: Instant, id: IoId, outcome: DiskOutcome<'_>) {
        self.client.handle_disk(now, id, outcome);
        if let Some(server) = &mut self.server {
            server.handle_disk(now, self.writer.as_mut().unwrap(), id, outcome);
        }
    }
    fn accept(&mut self, now: Instant, local: bool) -> Option<ConnId> {
        let server = self.server.as_mut()?;
        if local {
            server.handle_accept_local(now, self.client.fingerprint())
        } else {
            server.handle_accept(now)
        }
    }
    fn connected(&mut self, now: Instant, conn: ConnId) {
        self.client.handle_connected(now, of_client(conn).unwrap());
    }
    fn closed(&mut self, now: Instant, conn: ConnId) {
        match (of_client(conn), &mut self.server) {
            (Some(conn), _) => self.client.handle_closed(now, conn),
            (None, Some(server)) => server.handle_closed(now, conn),
            (None, None) => {}
        }
    }
    fn receive(&mut self, now: Instant, conn: ConnId, bytes: &mut [u8]) -> usize {
        match of_client(conn) {
            Some(conn) => self.client.handle_bytes(now, conn, bytes),
            None => self.server.as_mut().unwrap().handle_bytes(now, conn, bytes),
        }
    }
}

impl World {
    /// A new volume without mounts. All copies of its table blocks have the sequence number 0.
    pub(crate) fn new(quorum_count: u16) -> Self {
        let mut disk = Disk::format(VOLUME, quorum_count, CLIENTS as u32);
        for block in 0..disk.super_block().geometry.clients_blocks {
            disk.put_table(block, 0, &[]);
        }
        Self::on(disk, Duration::ZERO)
    }

    /// Voters that are all connected. The first one serves in term 1.
    pub(crate) fn with_voters(quorum_count: u16, voters: usize) -> Self {
        let mut world = Self::new(quorum_count);
        for _ in 0..voters {
            if world.voter() == 0 {
                world.serve(0, 1);
            }
            world.settle();
        }
        world
    }

    /// Adds a plain client with a changed configuration.
    pub(crate) fn plain_with(&mut self, change: impl FnOnce(&mut Config)) -> usize {
        let n = self.nodes.len();
        let mut config = Config::client(rid(n));
        change(&mut config);
        self.start(Pair {
            config,
            client: TestClient::new(self.now, config, Entropy::new([n as u8; 32])),
            may_act: true,
            server: None,
            writer: None,
        })
    }

    pub(crate) fn plain(&mut self) -> usize {
        self.plain_with(|_| {})
    }

    pub(crate) fn voter(&mut self) -> usize {
        let voter = fencing(self.nodes.len());
        self.plain_with(|config| config.voter = Some(voter))
    }

    /// Adds plain clients, one after the other.
    pub(crate) fn crowd(&mut self, clients: usize) {
        for _ in 0..clients {
            self.plain();
            self.settle();
        }
    }

    /// Adds a plain client that knows the superblock without reading it.
    pub(crate) fn informed(&mut self) -> usize {
        let n = self.plain();
        self.inform(n);
        n
    }

    /// Shows a client the current superblock.
    pub(crate) fn inform(&mut self, n: usize) {
        let view = self.view();
        self.nodes[n].client.see_super(self.now, &view);
    }

    pub(crate) fn view(&self) -> SuperView {
        let state = self.disk.super_block();
        let copies = Copies::Equal;
        SuperView { state, copies }
    }

    /// Claims the superblock for a node, as the election does (R8), and starts its server.
    pub(crate) fn serve(&mut self, n: usize, term: u64) {
        self.serve_with(n, term, Counter::default());
    }

    pub(crate) fn serve_with(&mut self, n: usize, term: u64, service: Counter) {
        let term = Term(term);
        let rid = rid(n);
        let ballot = Ballot { term, rid };
        self.disk.change_super(|state| {
            state.silent_up_to = Mark::below(ballot);
            (state.server, state.server_addr) = (Some(ballot), None);
        });
        let config = &self.nodes[n].config;
        let entropy = Entropy::new([term.0 as u8; 32]);
        let mut server = Server::new(config, FixedMemory::default(), service, entropy);
        server.start(self.now, &self.view().state, ballot, addr(n));
        self.nodes[n].writer = Some(SuperWriter::new(&self.view()));
        self.nodes[n].server = Some(Box::new(server));
    }

    pub(crate) fn server(&mut self, n: usize) -> &mut TestServer {
        self.nodes[n].server.as_mut().expect("the node has a server")
    }

    /// Kills the client and the server of a node.
    pub(crate) fn kill(&mut self, n: usize) {
        self.kill_server(n);
        self.cut(n);
        self.nodes[n].client = TestClient::new(self.now, self.nodes[n].config, Entropy::new([0; 32]));
        self.nodes[n].client.force();
    }

    /// Kills only the server of a node.
    pub(crate) fn kill_server(&mut self, n: usize) {
        self.nodes[n].server = None;
        self.hosts[n].listening = false;
        self.hosts[n].ios.clear();
        self.cut_where(|wire| wire.server() == Some(n));
        self.nodes[n].client.set_local_server(self.now, None);
    }

    /// Drops everything that the server sends on the current connection of this client.
    pub(crate) fn mute(&mut self, n: usize) {
        for wire in &mut self.wires {
            wire.mute |= wire.client() == Some(n);
        }
    }

    /// The server of this client, and the server's name for the connection.
    pub(crate) fn place(&self, n: usize) -> Option<(usize, ConnId)> {
        let mut wires = self.wires.iter();
        wires.find(|wire| wire.client() == Some(n)).map(Wire::place)
    }

    pub(crate) fn is_connected(&self, n: usize) -> bool {
        self.nodes[n].client.connected_to().is_some()
    }

    pub(crate) fn ended(&self, n: usize) -> Option<Unmounted> {
        self.nodes[n].client.ended()
    }

    pub(crate) fn unmount(&mut self, n: usize) {
        self.nodes[n].client.unmount(self.now);
    }

    pub(crate) fn submit(&mut self, n: usize, command: Command, body: &[u8]) -> RequestId {
        self.nodes[n].client.submit(command, body).expect("there is room")
    }

    /// The rids of the records that the next server will load.
    pub(crate) fn recorded(&self) -> Vec<u64> {
        let records = self.disk.records();
        records.iter().map(|record| record.rid.value()).collect()
    }
}
