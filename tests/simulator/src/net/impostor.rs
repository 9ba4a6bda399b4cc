//! Impostors, which answer at the address of a host. Another machine may have taken the address, or another
//! program the port. Or somebody in the network impersonates a server without knowing the key.

use std::fmt;

use ostrakon_core::format::hello::{CHALLENGE_BYTES, HELLO_BYTES, HELLO_HEAD_BYTES, REPLY_BYTES};

use super::stranger::StrangerAction;
use super::{ConnKey, NetStep, Owner, Segment};
use crate::trace::note;
use crate::world::{SimEvent, World, violate};

/// How an impostor treats its peers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ImpostorKind {
    /// Never greets.
    Mute,
    /// Sends random messages.
    Garbage,
    /// Repeats the challenges and replies of servers, or its peer's own message.
    Replay,
    /// Closes the connection in the middle of the greeting.
    Disconnect,
    /// Resets and refuses every connection, as a machine does whose process has died.
    Refuse,
}

impl ImpostorKind {
    /// All kinds of impostors.
    pub const ALL: [Self; 5] = [
        Self::Mute,
        Self::Garbage,
        Self::Replay,
        Self::Disconnect,
        Self::Refuse,
    ];
}

impl fmt::Display for ImpostorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Mute => "never greets",
            Self::Garbage => "says anything",
            Self::Replay => "says what servers said",
            Self::Disconnect => "hangs up in the middle",
            Self::Refuse => "refuses everybody",
        })
    }
}

impl World {
    /// Lets an impostor answer at the address of this host, even if the host is dead. Existing
    /// connections stay, unless the impostor forges a death: then the others learn that they are reset.
    pub fn impersonate(&mut self, host: usize, behavior: ImpostorKind) -> bool {
        note!(
            self,
            "net",
            "at the address of {} is an impostor, who {behavior}",
            self.hosts[host].name
        );
        let before = self.net.impostors[host].replace(behavior);
        self.disturbed = self.now;
        self.wake_pipes();
        if behavior == ImpostorKind::Refuse {
            for (key, end) in self.net.conns_of(host) {
                self.send_segment(key, end, Segment::Rst);
            }
        }
        before != Some(behavior)
    }

    /// Whether an impostor answers for this host.
    pub(crate) fn has_impostor(&self, host: usize) -> bool {
        self.net.impostors[host].is_some()
    }

    /// Removes the impostor of this host, and cuts its connections.
    pub fn remove_impostor(&mut self, host: usize) -> bool {
        let was = self.net.impostors[host].take().is_some();
        if was {
            note!(self, "net", "{} answers for itself again", self.hosts[host].name);
            self.disturbed = self.now;
            for (key, end) in self.net.conns_of(host) {
                if self.net.conns[&key].ends[end].who == Owner::Impostor {
                    self.close_end(key, end, Segment::Rst);
                    self.forget_received(key, end);
                }
            }
        }
        was
    }

    /// An impostor accepts a connection.
    pub(super) fn impostor_accepts(&mut self, key: ConnKey, behavior: ImpostorKind) {
        if behavior == ImpostorKind::Refuse {
            return self.send_segment(key, 1, Segment::Refuse);
        }
        let conn = self.net.conns.get_mut(&key).expect("it was there a moment ago");
        (conn.ends[1].who, conn.ends[1].open) = (Owner::Impostor, true);
        self.send_segment(key, 1, Segment::SynAck);
        let mut stays = self.dice.scattered(1_000, 30_000_000);
        match behavior {
            ImpostorKind::Mute | ImpostorKind::Refuse => {}
            ImpostorKind::Garbage => {
                for _ in 0..self.dice.between(1, 4) {
                    let after = self.dice.scattered(10, 2_000_000);
                    self.after(after, SimEvent::Net(NetStep::Stranger(StrangerAction::Talk(key))));
                }
            }
            ImpostorKind::Replay => {
                let challenge = self.captured_message(CHALLENGE_BYTES);
                self.transmit(key, 1, &challenge);
            }
            ImpostorKind::Disconnect => {
                let challenge = self.captured_message(CHALLENGE_BYTES);
                let voter_states = self.dice.between(0, CHALLENGE_BYTES as u64) as usize;
                if voter_states > 0 {
                    self.transmit(key, 1, &challenge[..voter_states]);
                }
                stays = self.dice.scattered(10, 200_000);
            }
        }
        self.after(
            stays,
            SimEvent::Net(NetStep::Stranger(StrangerAction::Leave(key))),
        );
    }

    /// A process sends something to an impostor. It must be a hello, and nothing more before the
    /// impostor has proven that it knows the key.
    pub(super) fn send_to_impostor(&mut self, key: ConnKey) {
        let heard = self.net.conns[&key].ends[1].received.clone();
        if heard.len() > HELLO_BYTES {
            violate!(
                self,
                "an impostor heard {} bytes, expected a hello and no more",
                heard.len()
            );
        }
        let host = self.net.conns[&key].ends[1].host;
        if heard.len() < HELLO_BYTES || self.net.impostors[host] != Some(ImpostorKind::Replay) {
            return;
        }
        let mut reply = match self.dice.below(4) {
            // The peer's own message has the length of a reply.
            0 => heard[HELLO_HEAD_BYTES..].to_vec(),
            1 => self.stranger_payload(),
            _ => self.captured_message(REPLY_BYTES),
        };
        // Adds messages that servers sent at other times.
        for _ in 0..self.dice.below(3) {
            reply.extend(self.stranger_payload());
        }
        if !reply.is_empty() {
            self.transmit(key, 1, &reply);
        }
    }

    /// A recently heard message of this length. If there is none, random bytes.
    fn captured_message(&mut self, length: usize) -> Vec<u8> {
        let captured = self.net.captured.iter().filter(|words| words.len() == length);
        let choice: Vec<Vec<u8>> = captured.cloned().collect();
        if choice.is_empty() {
            let mut bytes = vec![0; length];
            self.dice.fill(&mut bytes);
            return bytes;
        }
        choice[self.dice.below(choice.len() as u64) as usize].clone()
    }
}
