//! Ordered connections that stall during a partition, and can break.

use std::collections::VecDeque;

use ostrakon_core::ConnId;
use ostrakon_mirror::Message;

use crate::process::Input;
use crate::world::{Happening, World};

/// What a connection is to one of its processes.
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
pub(crate) type EndId = u64;

pub(crate) struct End {
    host: usize,
    /// The process. `None` until one has accepted.
    life: Option<u64>,
    /// The packets on their way to this end.
    packets: VecDeque<Packet>,
}

impl World {
    pub(crate) fn connect(&mut self, from: usize, to: usize, port: Port) -> EndId {
        let id = 2 * self.number();
        for (id, host, life) in [(id, from, Some(self.hosts[from].life)), (id + 1, to, None)] {
            let packets = VecDeque::new();
            self.ends.insert(id, End { host, life, packets });
        }
        self.send(id, Packet::Open(port));
        id
    }

    pub(crate) fn send(&mut self, from: EndId, packet: Packet) {
        let Some(end) = self.ends.get_mut(&(from ^ 1)) else {
            return;
        };
        end.packets.push_back(packet);
        if end.packets.len() == 1 {
            let after = self.dice.scattered(self.latency / 16, self.latency / 2);
            self.after(after, Happening::Deliver(from ^ 1));
        }
    }

    /// Packets arrive together or one by one.
    pub(crate) fn deliver(&mut self, to: EndId) {
        let (Some(end), Some(other)) = (self.ends.get(&to), self.ends.get(&(to ^ 1))) else {
            return;
        };
        let (host, sender) = (end.host, other.host);
        if !self.is_reachable(host, sender) {
            return;
        }
        let (life, is_gone) = (self.hosts[host].life, self.hosts[host].process.is_none());
        let end = self.ends.get_mut(&to).expect("it is there");
        if *end.life.get_or_insert(life) != life || is_gone {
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
        let packets = Vec::from_iter(end.packets.drain(..count.min(end.packets.len())));
        if !end.packets.is_empty() {
            let after = self.dice.scattered(1, self.latency / 4);
            self.after(after, Happening::Deliver(to));
        }
        if packets.iter().any(|packet| matches!(packet, Packet::Close)) {
            self.ends.retain(|&id, _| id | 1 != to | 1);
        }
        self.give(host, life, Input::Packets(to, packets));
    }

    fn is_reachable(&self, host: usize, sender: usize) -> bool {
        let is_pair = host + sender == 1 && self.is_parted;
        self.hosts[host].has_power
            && !is_pair
            && !self.hosts[host].is_cut_off
            && !self.hosts[sender].is_cut_off
    }

    /// Delivers the packets that a partition held back.
    pub(crate) fn resume_net(&mut self) {
        for id in Vec::from_iter(
            self.ends
                .iter()
                .filter(|(_, end)| !end.packets.is_empty())
                .map(|(&id, _)| id),
        ) {
            let after = self.dice.scattered(100, 200_000);
            self.after(after, Happening::Deliver(id));
        }
    }

    /// Breaks each connection. Packets on their way are lost.
    pub(crate) fn reset_connections(&mut self) {
        for (id, end) in std::mem::take(&mut self.ends) {
            if let Some(life) = end.life {
                let after = self.dice.scattered(1, 100_000);
                self.after(
                    after,
                    Happening::Input(end.host, life, Input::Packets(id, vec![Packet::Close])),
                );
            }
        }
    }
}
