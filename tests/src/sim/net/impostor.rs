//! Impostors, which answer at the address of a host. Another machine may have taken the address, or another
//! program the port. Or somebody in the network impersonates a server without knowing the key.

use std::fmt;

use ostrakon_core::format::hello::{CHALLENGE_BYTES, HELLO_BYTES, HELLO_HEAD_BYTES, REPLY_BYTES};

use super::stranger::Prank;
use super::{ConnKey, NetStep, Segment, Who};
use crate::sim::trace::note;
use crate::sim::world::{Happening, World, violate};

/// How an impostor treats its peers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Guise {
    /// Never greets.
    Mute,
    /// Sends random messages.
    Babbler,
    /// Repeats the challenges and replies of servers, or its peer's own message.
    Parrot,
    /// Closes the connection in the middle of the greeting.
    Quitter,
    /// Resets and refuses every connection, as a machine does whose process has died.
    Refuser,
}

impl Guise {
    /// All kinds of impostors.
    pub const ALL: [Self; 5] = [
        Self::Mute,
        Self::Babbler,
        Self::Parrot,
        Self::Quitter,
        Self::Refuser,
    ];
}

impl fmt::Display for Guise {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Mute => "never greets",
            Self::Babbler => "says anything",
            Self::Parrot => "says what servers said",
            Self::Quitter => "hangs up in the middle",
            Self::Refuser => "refuses everybody",
        })
    }
}

impl World {
    /// Lets an impostor answer at the address of this host, even if the host is dead. Existing
    /// connections stay, unless the impostor forges a death: then the others hear that they are reset.
    pub fn impersonate(&mut self, host: usize, guise: Guise) -> bool {
        note!(
            self,
            "net",
            "at the address of {} is an impostor, who {guise}",
            self.hosts[host].name
        );
        let before = self.net.impostors[host].replace(guise);
        self.disturbed = self.now;
        self.wake_pipes();
        if guise == Guise::Refuser {
            for (key, end) in self.net.conns_of(host) {
                self.send_segment(key, end, Segment::Rst);
            }
        }
        before != Some(guise)
    }

    /// Whether an impostor answers for this host.
    pub(crate) fn has_impostor(&self, host: usize) -> bool {
        self.net.impostors[host].is_some()
    }

    /// Removes the impostor of this host, and cuts its connections.
    pub fn unmask(&mut self, host: usize) -> bool {
        let was = self.net.impostors[host].take().is_some();
        if was {
            note!(self, "net", "{} answers for itself again", self.hosts[host].name);
            self.disturbed = self.now;
            for (key, end) in self.net.conns_of(host) {
                if self.net.conns[&key].ends[end].who == Who::Impostor {
                    self.close_end(key, end, Segment::Rst);
                    self.forget_received(key, end);
                }
            }
        }
        was
    }

    /// An impostor accepts a connection.
    pub(super) fn impostor_accepts(&mut self, key: ConnKey, guise: Guise) {
        if guise == Guise::Refuser {
            return self.send_segment(key, 1, Segment::Refuse);
        }
        let conn = self.net.conns.get_mut(&key).expect("it was there a moment ago");
        (conn.ends[1].who, conn.ends[1].open) = (Who::Impostor, true);
        self.send_segment(key, 1, Segment::SynAck);
        let mut stays = self.dice.scattered(1_000, 30_000_000);
        match guise {
            Guise::Mute | Guise::Refuser => {}
            Guise::Babbler => {
                for _ in 0..self.dice.between(1, 4) {
                    let after = self.dice.scattered(10, 2_000_000);
                    self.after(after, Happening::Net(NetStep::Stranger(Prank::Talk(key))));
                }
            }
            Guise::Parrot => {
                let challenge = self.heard_before(CHALLENGE_BYTES);
                self.transmit(key, 1, &challenge);
            }
            Guise::Quitter => {
                let challenge = self.heard_before(CHALLENGE_BYTES);
                let said = self.dice.between(0, CHALLENGE_BYTES as u64) as usize;
                if said > 0 {
                    self.transmit(key, 1, &challenge[..said]);
                }
                stays = self.dice.scattered(10, 200_000);
            }
        }
        self.after(stays, Happening::Net(NetStep::Stranger(Prank::Leave(key))));
    }

    /// A process sends something to an impostor. It must be a hello, and nothing more before the
    /// impostor has proven that it knows the key.
    pub(super) fn tell_impostor(&mut self, key: ConnKey) {
        let heard = self.net.conns[&key].ends[1].received.clone();
        if heard.len() > HELLO_BYTES {
            violate!(
                self,
                "an impostor heard {} bytes, expected a hello and no more",
                heard.len()
            );
        }
        let host = self.net.conns[&key].ends[1].host;
        if heard.len() < HELLO_BYTES || self.net.impostors[host] != Some(Guise::Parrot) {
            return;
        }
        let mut reply = match self.dice.below(4) {
            // The peer's own message has the length of a reply.
            0 => heard[HELLO_HEAD_BYTES..].to_vec(),
            1 => self.words(),
            _ => self.heard_before(REPLY_BYTES),
        };
        // Adds messages that servers sent at other times.
        for _ in 0..self.dice.below(3) {
            reply.extend(self.words());
        }
        if !reply.is_empty() {
            self.transmit(key, 1, &reply);
        }
    }

    /// A recently heard message of this length. If there is none, random bytes.
    fn heard_before(&mut self, length: usize) -> Vec<u8> {
        let overheard = self.net.overheard.iter().filter(|words| words.len() == length);
        let choice: Vec<Vec<u8>> = overheard.cloned().collect();
        if choice.is_empty() {
            let mut bytes = vec![0; length];
            self.dice.fill(&mut bytes);
            return bytes;
        }
        choice[self.dice.below(choice.len() as u64) as usize].clone()
    }
}
