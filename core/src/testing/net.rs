//! The network: connections between nodes, and raw connections whose client a test plays.

extern crate std;

use core::mem::take;
use std::vec::Vec;

use super::{Node, World, addr};
use crate::{ConnId, ProofOfDeath};

/// The client's end of a local connection that goes through this network. Core calls both ends
/// [`ConnId::LOCAL`], but the network needs two names.
pub(super) const LOCAL_CLIENT: ConnId = ConnId(ConnId::CLIENT.0 - 1);

/// What happens to a connect.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Port {
    /// It succeeds if a server listens.
    #[default]
    Open,
    Refuses,
    /// It gets no answer.
    Silent,
}

/// What a node does with a connection.
pub(super) enum Output {
    Bytes(Vec<u8>),
    Proof(ProofOfDeath),
    Close,
}

/// One end of a connection.
#[derive(Default)]
pub struct End {
    /// The node, and its name for the connection. `None` if the end is closed or raw.
    pub owner: Option<(usize, ConnId)>,
    /// Bytes that have arrived, and are not consumed yet.
    pub received: Vec<u8>,
}

/// A connection.
#[derive(Default)]
pub struct Wire {
    /// The client's end, then the server's.
    pub ends: [End; 2],
    /// A test plays the client. A raw wire stays in the list when it is closed.
    pub raw: bool,
    /// Everything that the server sends is lost.
    pub mute: bool,
    /// What the server's host sends if the server's process dies.
    pub proof: Option<ProofOfDeath>,
    #[cfg(test)]
    pub(crate) insider: Option<super::insider::Insider>,
}

impl Wire {
    /// The node at the client's end.
    pub fn client(&self) -> Option<usize> {
        self.ends[0].owner.map(|(n, _)| n)
    }

    /// The node at the server's end.
    pub fn server(&self) -> Option<usize> {
        self.ends[1].owner.map(|(n, _)| n)
    }

    /// The node at the server's end, and its name for the connection.
    pub fn place(&self) -> (usize, ConnId) {
        self.ends[1].owner.expect("the connection is open")
    }

    /// Whether the server's end is closed.
    pub fn is_closed(&self) -> bool {
        self.server().is_none()
    }
}

impl<N: Node> World<N> {
    /// Puts the output of a turn on the wires.
    pub(super) fn transmit(&mut self, n: usize) {
        for (conn, output) in take(&mut self.hosts[n].outputs) {
            let found = self.wires.iter_mut().find_map(|wire| {
                let end = wire.ends.iter().position(|end| end.owner == Some((n, conn)))?;
                Some((wire, end))
            });
            match (output, found) {
                (Output::Bytes(_), Some((wire, 1))) if wire.mute => {}
                (Output::Bytes(bytes), Some((wire, end))) => wire.ends[1 - end].received.extend(bytes),
                (Output::Proof(proof), Some((wire, _))) => wire.proof = Some(proof),
                (Output::Close, Some((wire, end))) => wire.ends[end] = End::default(),
                // A client also closes a connect that got no answer.
                (Output::Close, None) if matches!(conn, ConnId::CLIENT | LOCAL_CLIENT) => {}
                (_, None) => panic!("node {n} uses {conn:?}, which is closed"),
            }
        }
    }

    /// Answers the waiting connect of a node, with a refusal if it `fails`. Returns whether the
    /// node got an answer.
    pub fn answer_connect(&mut self, n: usize, fails: bool) -> bool {
        let Some((conn, to)) = self.hosts[n].connecting.take() else {
            return false;
        };
        let local = conn != ConnId::CLIENT;
        let peer = (0..self.hosts.len()).find(|&peer| if local { peer == n } else { addr(peer) == to });
        let port = peer.map_or(self.elsewhere, |peer| self.hosts[peer].port);
        let peer = peer.filter(|&peer| local || self.hosts[peer].listening);
        if port == Port::Silent || peer.is_some_and(|peer| self.hosts[peer].frozen) {
            return false;
        }
        let peer = if port == Port::Open && !fails { peer } else { None };
        match peer.and_then(|peer| self.accept(peer, Some((n, conn)), local)) {
            Some(_) => self.nodes[n].connected(self.now, conn),
            None => self.nodes[n].closed(self.now, conn),
        }
        true
    }

    /// Opens a raw connection to a node. Returns the index of its wire, if the node accepts it.
    pub fn raw(&mut self, server: usize) -> Option<usize> {
        self.accept(server, None, false)
    }

    fn accept(&mut self, server: usize, client: Option<(usize, ConnId)>, local: bool) -> Option<usize> {
        let conn = self.nodes[server].accept(self.now, local)?;
        let mut wire = Wire::default();
        (wire.ends[0].owner, wire.ends[1].owner) = (client, Some((server, conn)));
        wire.raw = client.is_none();
        self.wires.push(wire);
        Some(self.wires.len() - 1)
    }

    /// Delivers all bytes, and closes half-open connections. Returns whether anybody got input.
    pub fn carry(&mut self) -> bool {
        let mut input = false;
        for index in 0..self.wires.len() {
            input |= self.offer(index, 1) | self.offer(index, 0);
            let wire = &mut self.wires[index];
            #[cfg(test)]
            if let Some(insider) = &mut wire.insider {
                input |= insider.hear(&self.disk, &mut wire.ends);
            }
            if !wire.raw && (wire.client().is_none() || wire.is_closed()) {
                input |= self.hang_up(index, 1) | self.hang_up(index, 0);
            }
        }
        self.wires.retain(|wire| wire.raw || !wire.is_closed());
        input
    }

    /// Offers the bytes at one end to its node, if that runs. Returns whether it consumed any.
    pub fn offer(&mut self, wire: usize, end: usize) -> bool {
        let End { owner, received } = &mut self.wires[wire].ends[end];
        let Some((n, conn)) = owner.filter(|&(n, _)| self.hosts[n].runs() && !received.is_empty()) else {
            return false;
        };
        let used = self.nodes[n].receive(self.now, conn, received);
        assert!(used <= received.len(), "more was consumed than had come in");
        received.drain(..used);
        used > 0
    }

    /// Closes one end, and tells its node, even a frozen one. Returns whether that node runs.
    pub fn hang_up(&mut self, wire: usize, end: usize) -> bool {
        let owner = take(&mut self.wires[wire].ends[end]).owner;
        owner.is_some_and(|(n, conn)| {
            self.nodes[n].closed(self.now, conn);
            self.hosts[n].runs()
        })
    }

    /// Breaks these connections. Both ends learn of it at once.
    pub fn cut_where(&mut self, which: impl Fn(&Wire) -> bool) {
        while let Some(wire) = self.wires.iter().position(&which) {
            self.hang_up(wire, 1);
            self.hang_up(wire, 0);
            self.wires.remove(wire);
        }
    }

    /// Breaks the connection of a node's client.
    pub fn cut(&mut self, n: usize) {
        self.cut_where(|wire| wire.client() == Some(n));
    }
}
