//! The firmware of one board, and its platform.

use std::collections::BTreeMap;

use ostrakon_core::bounds::{BLOCK_BYTES, MESSAGE_BYTES_MAX};
use ostrakon_core::store::{Application, Client, Failure, Finding, Lane, Maintained, Piece, WithStreams};
use ostrakon_core::volume::{OpenError, Opener};
use ostrakon_core::*;

use crate::sim::store::ends::Smallest;

pub(super) type Node =
    Mount<FixedMemory<8, 12>, WithStreams<NoService, Maintained<Smallest>, Client<Call, 1>>>;

pub(super) enum Firmware {
    /// Boots at this time.
    Off(Instant),
    Opening(Box<Opener>),
    Refused(OpenError),
    Mounted(Box<Node>),
}

/// A request with its answer.
#[derive(Clone, Default, Debug)]
pub struct Call {
    pub(super) request: Vec<u8>,
    /// Whether the outcome says so.
    pub succeeded: bool,
    /// The keys that were read.
    pub keys: Vec<Vec<u8>>,
    /// The ranges of keys that were reported as lost.
    pub lost: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    /// `None` until the call has ended.
    pub result: Option<Result<(), Failure>>,
}

impl Application for Call {
    fn request(&self, _: Lane) -> &[u8] {
        &self.request
    }

    fn piece(&mut self, _: Lane, piece: Piece<'_>) {
        match (Finding::of(&piece), piece) {
            (Some(Finding::Keys { from, below }), _) => self.lost.push((from.into(), below.map(Vec::from))),
            (None, Piece::Item(item)) => self.keys.push(item.key.into()),
            (None, Piece::Outcome { succeeded, .. }) => self.succeeded = succeeded,
            _ => {}
        }
    }

    fn ended(&mut self, _: Lane, result: Result<(), Failure>) {
        self.result = Some(result);
    }
}

/// Names a connection: the rid of its client, and a count.
pub(super) type Wire = (u64, u32);

pub(super) enum Packet {
    Open,
    Accepted,
    Data(Vec<u8>),
    Close,
}

/// What a board has asked for since its boot.
#[derive(Default)]
pub(super) struct Port {
    pub(super) now: Instant,
    pub(super) leads: bool,
    pub(super) buffer: Vec<u8>,
    pub(super) request: Option<DiskRequest>,
    /// When that request ends.
    pub(super) ends_at: Option<Instant>,
    pub(super) fence: Option<FenceRequest>,
    pub(super) outbox: Vec<(Wire, Packet)>,
    message: Vec<u8>,
    listens: bool,
    last_wire: Wire,
    conns: BTreeMap<ConnId, Wire>,
}

impl Port {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            buffer: vec![0xa5; config.transfer_blocks as usize * BLOCK_BYTES],
            message: vec![0; MESSAGE_BYTES_MAX],
            last_wire: (config.rid.value(), 0),
            ..Self::default()
        }
    }

    pub(super) fn receive(&mut self, node: &mut Node, wire: Wire, packet: Packet) {
        let conn = self
            .conns
            .iter()
            .find(|(_, own)| **own == wire)
            .map(|(&conn, _)| conn);
        match (packet, conn) {
            (Packet::Open, _) if self.listens => {
                let conn = node.handle_accept(self.now);
                self.conns.extend(conn.map(|conn| (conn, wire)));
                self.outbox
                    .push((wire, conn.map_or(Packet::Close, |_| Packet::Accepted)));
            }
            (Packet::Accepted, Some(conn)) => node.handle_connected(self.now, conn),
            (Packet::Data(mut message), Some(conn)) => _ = node.handle_bytes(self.now, conn, &mut message),
            (Packet::Close, Some(conn)) => {
                self.conns.remove(&conn);
                node.handle_closed(self.now, conn);
            }
            (Packet::Close, None) => {}
            _ => self.outbox.push((wire, Packet::Close)),
        }
    }
}

impl Platform for Port {
    fn now(&self) -> Instant {
        self.now
    }

    fn wait<M: Memory, S: Service>(&mut self, _: &mut Mount<M, S>, _: Option<Instant>) {
        unreachable!("the appliance passes the input, and then asks for one turn");
    }

    fn follow(&mut self, leadership: Leadership) -> Option<Remains> {
        self.leads = matches!(leadership, Leadership::Lead { .. });
        Some(Remains::Nothing)
    }

    fn tell(&mut self, _: Event) {}

    fn net(&mut self, request: NetRequest) -> Result<(), Closed> {
        match request {
            NetRequest::Listen(_) => self.listens = true,
            NetRequest::Unlisten => self.listens = false,
            NetRequest::Connect(conn, _) => {
                self.last_wire.1 += 1;
                self.conns.insert(conn, self.last_wire);
                self.outbox.push((self.last_wire, Packet::Open));
            }
            NetRequest::Close(conn) => self
                .outbox
                .extend(self.conns.remove(&conn).map(|wire| (wire, Packet::Close))),
        }
        Ok(())
    }

    fn message_buffer(&mut self) -> &mut [u8] {
        &mut self.message
    }

    fn send(&mut self, conn: ConnId, length: usize) -> Result<(), Closed> {
        let wire = *self.conns.get(&conn).ok_or(Closed)?;
        self.outbox
            .push((wire, Packet::Data(self.message[..length].into())));
        Ok(())
    }

    fn fence(&mut self, request: &FenceRequest) -> Option<FenceOutcome> {
        self.fence = Some(request.clone());
        None
    }

    fn disk_buffer(&mut self) -> Option<&mut [u8]> {
        self.request.is_none().then_some(&mut self.buffer)
    }

    fn disk(&mut self, request: DiskRequest) {
        self.request = Some(request);
    }
}
