//! The parts of a host, and what follows from their state: whether it may lead, and what is wrong.

use std::net::SocketAddr;

use ostrakon_core::session::handshake::Entropy;
use ostrakon_core::{Duration, Instant};

use crate::blocks::other;
use crate::copy::OwnCopy;
use crate::io::Io;
use crate::link::Link;
use crate::report::{Copies, Lack, Obstacle, Report, WitnessTrouble};
use crate::rules::{Head, Rank, Standing};
use crate::witness::Witness;

/// A host that has lost its network leaves the store to the other one for this long. If it claimed at
/// once, the only current copy would be where no client reaches it.
const YIELD_TIME: Duration = Duration::from_secs(4);

#[derive(Debug)]
pub(crate) struct Parts {
    pub(crate) io: Io,
    pub(crate) copy: OwnCopy,
    pub(crate) witness: Witness,
    pub(crate) link: Link,
    pub(crate) entropy: Entropy,
    /// The highest rank that this host has heard of (C10).
    pub(crate) newest: Rank,
    pub(crate) is_cut_off: bool,
    pub(crate) healed: u64,
}

pub(crate) fn random(entropy: &mut Entropy) -> u64 {
    u64::from_le_bytes(entropy.draw().as_chunks().0[0])
}

impl Parts {
    pub(crate) fn random(&mut self) -> u64 {
        random(&mut self.entropy)
    }

    fn peer_head(&self) -> Option<Head> {
        self.link.peer()?.head
    }

    /// A connected peer knows best, and a new host is only on the witness.
    pub(crate) fn peer_addr(&self) -> Option<SocketAddr> {
        let card = self.witness.cards[other(self.io.settings.seat).index() as usize];
        let card = card.filter(|_| !self.link.is_up());
        card.map(|card| card.addr).or(self.link.addr).or(self.copy.peer)
    }

    pub(crate) fn hear_ranks(&mut self) {
        let cards = self.witness.cards.iter().flatten().map(|card| card.newest);
        let (own, peer) = (self.copy.head(), self.link.peer());
        let ranks = cards
            .chain(own.and_then(|head| head.rank()))
            .chain(peer.map(|peer| peer.newest));
        self.newest = ranks.fold(self.newest, Rank::max);
    }

    pub(crate) fn could_claim(&self, head: &Head) -> bool {
        let is_named = self
            .witness
            .id()
            .is_some_and(|id| self.io.rules().may_claim_at(head, id));
        is_named && self.witness.outclaimed != Some(head.epoch)
    }

    pub(crate) fn could_consent(&self, head: &Head) -> bool {
        let consent = self.peer_head().zip(head.pair);
        consent.is_some_and(|(theirs, pair)| self.io.rules().consent(&theirs, pair).is_some())
    }

    pub(crate) fn yields(&self, now: Instant) -> bool {
        self.is_cut_off && !self.link.is_up() && now.since(self.link.lost_at) < YIELD_TIME
    }

    pub(crate) fn has_two_copies(&self) -> bool {
        let pair = |head: Option<Head>| head.filter(|head| head.standing == Standing::Paired)?.pair;
        pair(self.copy.head()).is_some_and(|own| pair(self.peer_head()) == Some(own))
    }

    /// Whether the other copy is as current as this one, and faster.
    pub(crate) fn is_outrun(&self) -> bool {
        self.copy.is_slow() && self.has_two_copies() && self.link.peer().is_some_and(|peer| !peer.is_slow)
    }

    pub(crate) fn obstacle(&self, now: Instant) -> Option<Obstacle> {
        let Some(head) = self.copy.head().filter(|_| !self.is_outrun()) else {
            return Some(Obstacle::Copy);
        };
        match head.standing {
            _ if !self.io.rules().may_lead(&head) => Some(Obstacle::Behind),
            Standing::Alone => (!self.witness.was_probed(now)).then_some(Obstacle::Unconfirmed),
            _ if self.could_consent(&head) => None,
            _ if self.witness.outclaimed == Some(head.epoch) => Some(Obstacle::Outclaimed),
            _ if !self.could_claim(&head) => Some(Obstacle::Unconfirmed),
            _ => self.yields(now).then_some(Obstacle::CutOff),
        }
    }

    /// `swept_percent` is that of the own leader.
    pub(crate) fn report(&self, now: Instant, swept_percent: Option<u8>) -> Report {
        let (head, peer) = (self.copy.head(), self.link.peer());
        let is_alone = |head: Option<Head>| head.is_some_and(|head| head.standing == Standing::Alone);
        let copies = match (peer, swept_percent.or(peer.and_then(|peer| peer.swept_percent))) {
            _ if self.has_two_copies() => Copies::Two,
            _ if head.is_none() => Copies::One(Lack::OwnCopy),
            (None, _) => Copies::One(Lack::Peer),
            (_, Some(percent)) => Copies::Sweeping(percent),
            (Some(peer), _) if is_alone(head) && is_alone(peer.head) => Copies::One(Lack::Split),
            (Some(peer), _) if peer.head.is_none() || peer.is_slow => Copies::One(Lack::PeerCopy),
            _ if self.copy.is_slow() => Copies::One(Lack::OwnCopy),
            (Some(peer), _)
                if [head, peer.head]
                    .iter()
                    .flatten()
                    .all(|head| head.rank().is_none()) =>
            {
                Copies::One(Lack::Current)
            }
            _ => Copies::One(Lack::Sweep),
        };
        let is_unnamed =
            head.is_some_and(|head| head.standing == Standing::Paired && head.witness != self.witness.id());
        Report {
            standing: head.map(|head| head.standing),
            copies,
            copy: self.copy.trouble(),
            witness: self
                .witness
                .trouble(now)
                .or(is_unnamed.then_some(WitnessTrouble::Unnamed)),
            obstacle: self.obstacle(now),
            peer: self.peer_addr(),
            healed: self.healed,
            damaged: self.copy.damaged.first().copied(),
        }
    }
}
