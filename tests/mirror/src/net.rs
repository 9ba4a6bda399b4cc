//! Ordered connections that stall during a partition, and can break.

use std::collections::VecDeque;

use ostrakon_core::ConnId;
use ostrakon_mirror::Message;

use crate::process::Input;
use crate::world::{SimEvent, World};

/// What a process uses a connection for: the node protocol or replication.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Port {
    Mount(u32),
    Link,
}

impl Port {
    pub(crate) const fn of(conn: ConnId) -> Self {
        Self::Mount(conn.0)
    }
}

#[derive(Debug)]
pub(crate) enum Packet {
    /// The first packet in each direction.
    Open(Port),
    Bytes(Vec<u8>),
    Message(Message),
    Close,
}

/// One end of a connection. The one that has connected has the even number.
pub(crate) type EndpointId = u64;

pub(crate) struct Endpoint {
    host: usize,
    /// The incarnation of the process. `None` until one has accepted.
    incarnation: Option<u64>,
    /// The packets in flight to this end.
    packets: VecDeque<Packet>,
}

impl World {
    pub(crate) fn connect(&mut self, from: usize, to: usize, port: Port) -> EndpointId {
        let id = 2 * self.next_id();
        for (id, host, incarnation) in [(id, from, Some(self.hosts[from].incarnation)), (id + 1, to, None)] {
            let packets = VecDeque::new();
            self.endpoints.insert(
                id,
                Endpoint {
                    host,
                    incarnation,
                    packets,
                },
            );
        }
        self.send(id, Packet::Open(port));
        id
    }

    pub(crate) fn send(&mut self, from: EndpointId, packet: Packet) {
        let Some(end) = self.endpoints.get_mut(&(from ^ 1)) else {
            return;
        };
        end.packets.push_back(packet);
        if end.packets.len() == 1 {
            let delay = self.dice.scattered(self.latency / 16, self.latency / 2);
            self.schedule(delay, SimEvent::Deliver(from ^ 1));
        }
    }

    /// Packets arrive together or one by one.
    pub(crate) fn deliver(&mut self, to: EndpointId) {
        let (Some(end), Some(other)) = (self.endpoints.get(&to), self.endpoints.get(&(to ^ 1))) else {
            return;
        };
        let host = end.host;
        let sender = other.host;
        if !self.is_reachable(host, sender) {
            return;
        }
        let incarnation = self.hosts[host].incarnation;
        let is_gone = self.hosts[host].process.is_none();
        let end = self.endpoints.get_mut(&to).expect("the endpoint exists");
        if *end.incarnation.get_or_insert(incarnation) != incarnation || is_gone {
            if end
                .packets
                .drain(..)
                .any(|packet| !matches!(packet, Packet::Close))
            {
                self.send(to, Packet::Close);
            }
            return;
        }
        let count = if self.dice.one_in(4) { 1 } else { end.packets.len() };
        let packets: Vec<_> = end.packets.drain(..count.min(end.packets.len())).collect();
        if !end.packets.is_empty() {
            let delay = self.dice.scattered(1, self.latency / 4);
            self.schedule(delay, SimEvent::Deliver(to));
        }
        if packets.iter().any(|packet| matches!(packet, Packet::Close)) {
            self.endpoints.retain(|&id, _| id | 1 != to | 1);
        }
        self.deliver_input(host, incarnation, Input::Packets(to, packets));
    }

    fn is_reachable(&self, host: usize, sender: usize) -> bool {
        let is_pair = host + sender == 1 && self.is_partitioned;
        self.hosts[host].has_power
            && !is_pair
            && !self.hosts[host].is_network_down
            && !self.hosts[sender].is_network_down
    }

    /// Delivers the packets that a partition held back.
    pub(crate) fn resume_net(&mut self) {
        for id in self
            .endpoints
            .iter()
            .filter(|(_, end)| !end.packets.is_empty())
            .map(|(&id, _)| id)
            .collect::<Vec<_>>()
        {
            let delay = self.dice.scattered(100, 200_000);
            self.schedule(delay, SimEvent::Deliver(id));
        }
    }

    /// Breaks each connection. Packets in flight are lost.
    pub(crate) fn reset_connections(&mut self) {
        for (id, end) in std::mem::take(&mut self.endpoints) {
            if let Some(incarnation) = end.incarnation {
                let delay = self.dice.scattered(1, 100_000);
                self.schedule(
                    delay,
                    SimEvent::Input(end.host, incarnation, Input::Packets(id, vec![Packet::Close])),
                );
            }
        }
    }
}
