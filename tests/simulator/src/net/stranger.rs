//! Unauthenticated traffic (strangers): port scans, broken programs, floods and replay attacks.

use ostrakon_core::bounds::MESSAGE_BYTES_MAX;
use ostrakon_core::format::wire::{Command, Message, RequestId, Status};

use super::{ConnKey, NetStep, Owner, Segment};
use crate::trace::note;
use crate::world::{SimEvent, World};

/// The next action of a stranger.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StrangerAction {
    /// Sends something.
    Talk(ConnKey),
    /// Closes the connection.
    Leave(ConnKey),
}

impl World {
    /// Opens this many connections of a stranger to a host.
    pub fn stranger(&mut self, host: usize, connections: usize) -> bool {
        note!(
            self,
            "net",
            "{connections} strangers connect to {}",
            self.hosts[host].name
        );
        for _ in 0..connections {
            let outside = self.net.outside();
            self.open_conn(outside, Owner::Stranger, host);
        }
        // A machine with power always answers, at least with a refusal.
        self.hosts[host].power
    }

    pub(super) fn stranger_connected(&mut self, key: ConnKey) {
        let talks = self.dice.between(0, 4);
        for _ in 0..talks {
            let after = self.dice.scattered(10, 2_000_000);
            self.after(after, SimEvent::Net(NetStep::Stranger(StrangerAction::Talk(key))));
        }
        let after = self.dice.scattered(1_000, 30_000_000);
        self.after(
            after,
            SimEvent::Net(NetStep::Stranger(StrangerAction::Leave(key))),
        );
    }

    pub(super) fn stranger_step(&mut self, action: StrangerAction) {
        match action {
            StrangerAction::Talk(key) => {
                let payload = self.stranger_payload();
                let end = self.stranger_end(key);
                if self.net.conn(key).is_some_and(|conn| conn.ends[end].open) {
                    self.transmit(key, end, &payload);
                }
            }
            StrangerAction::Leave(key) => {
                let last = if self.dice.one_in(2) {
                    Segment::Fin
                } else {
                    Segment::Rst
                };
                let end = self.stranger_end(key);
                self.close_end(key, end, last);
                self.forget_received(key, end);
            }
        }
    }

    /// The end of the stranger or impostor.
    fn stranger_end(&self, key: ConnKey) -> usize {
        let impostor = |conn: &super::Conn| conn.ends[1].who == Owner::Impostor;
        usize::from(self.net.conn(key).is_some_and(impostor))
    }

    /// Messages of earlier sessions: one or several, in any order, complete, cut or changed.
    fn repeated(&mut self) -> Vec<u8> {
        let mut payload = Vec::new();
        for _ in 0..self.dice.between(1, 4) {
            let at = self.dice.below(self.net.captured.len() as u64) as usize;
            payload.extend_from_slice(&self.net.captured[at]);
        }
        if self.dice.one_in(4) {
            payload.truncate(self.dice.below(payload.len() as u64) as usize);
        }
        if self.dice.one_in(4) && !payload.is_empty() {
            let at = self.dice.below(payload.len() as u64) as usize;
            payload[at] ^= 1 << self.dice.below(8);
        }
        payload
    }

    /// An old message, garbage, or a valid message at the wrong time. It may be incomplete.
    pub(super) fn stranger_payload(&mut self) -> Vec<u8> {
        if !self.net.captured.is_empty() && self.dice.one_in(2) {
            return self.repeated();
        }
        let mut body = vec![0; self.dice.below(200) as usize];
        self.dice.fill(&mut body);
        if self.dice.one_in(3) {
            return body;
        }
        let command = self.dice.pick(&[
            Command::GREETING,
            Command::FAREWELL,
            Command::PING,
            Command::RESIGNING,
            Command::SERVICE,
        ]);
        let message = Message {
            command: command.unwrap_or(Command::GREETING),
            answer: self.dice.one_in(4),
            status: Status::Ok,
            id: RequestId(self.dice.below(3)),
            released: RequestId(self.dice.below(3)),
            body: &body,
        };
        let mut frame = [0; MESSAGE_BYTES_MAX];
        let length = message.encode(&mut frame).expect("the body is short");
        let kept = if self.dice.one_in(3) {
            self.dice.below(length as u64) as usize
        } else {
            length
        };
        frame[..kept].to_vec()
    }
}
