//! Converts the model's bytes to core's types and back, so that core makes every decision.

use core::net::{Ipv4Addr, SocketAddr};

use ostrakon_core::election::rules::log::Log;
use ostrakon_core::election::rules::seal::SealCheck;
use ostrakon_core::election::rules::succession;
use ostrakon_core::format::{Fingerprint, Mark, WriteNr};
use ostrakon_core::superblock::belief;
use ostrakon_core::{
    Ballot, BlockNo, BootId, Copies, Duration, FenceParam, Geometry, HostId, LogEntry, Rid, SuperBlock,
    SuperView, Term, VolumeId, VolumeKey,
};

use crate::config::Config;
use crate::state::{Ballots, Process, State, Super, members, seen};

/// Length of a lease in milliseconds. Any value works, because the model measures no time.
const QUIET_MS: u32 = 1;

/// Converts values of one state. The state says which rid has which ballot.
#[derive(Clone, Copy)]
pub struct Converter<'a> {
    config: &'a Config,
    rids: &'a [u8],
}

impl<'a> Converter<'a> {
    /// A converter for this state.
    pub const fn new(config: &'a Config, state: &'a State) -> Self {
        Self {
            config,
            rids: &state.rids,
        }
    }

    /// The ballot with this number. If all ballots have one term, their rids give the order.
    pub fn ballot(&self, number: u8) -> Ballot {
        let (term, rid) = if self.config.one_term {
            (1, number)
        } else {
            (number, self.rids[usize::from(number)])
        };
        Ballot {
            term: Term(u64::from(term)),
            rid: Rid::new(u64::from(rid)).expect("a ballot in use has an owner"),
        }
    }

    /// The number of a ballot.
    pub fn number(&self, ballot: Ballot) -> u8 {
        if self.config.one_term {
            ballot.rid.value() as u8
        } else {
            ballot.term.0 as u8
        }
    }

    /// The log entry of a ballot.
    fn entry(&self, number: u8, confirmed: Ballots) -> LogEntry {
        LogEntry {
            ballot: self.ballot(number),
            host: HostId(0),
            boot: BootId([0; 16]),
            addr: SocketAddr::new(core::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 1),
            quiet_ms: if self.config.lease { QUIET_MS } else { 0 },
            fence_confirmed: confirmed & (1 << number) != 0,
            fence_param: FenceParam::default(),
        }
    }

    /// The mark with this number.
    pub fn mark(&self, number: u8) -> Mark {
        let ballot = number.div_ceil(2);
        match number {
            0 => Mark::NONE,
            _ if number.is_multiple_of(2) => Mark::at(self.ballot(ballot)),
            _ => Mark::below(self.ballot(ballot)),
        }
    }

    /// The number of a mark.
    pub fn mark_number(&self, mark: Mark) -> u8 {
        let used = (1..=self.config.ballots).filter(|&ballot| self.rids[usize::from(ballot)] != 0);
        used.flat_map(|ballot| [2 * ballot - 1, 2 * ballot])
            .find(|&number| self.mark(number) == mark)
            .unwrap_or(0)
    }

    /// The highest term of each rid that `voids` declares void.
    fn void_term(&self, voids: Ballots) -> impl Fn(Rid) -> Term + use<'_> {
        move |rid| {
            let of_rid = |&number: &u8| self.ballot(number).rid == rid;
            members(voids)
                .rev()
                .find(of_rid)
                .map_or(Term(0), |number| self.ballot(number).term)
        }
    }

    /// Ballots that this process has declared void.
    pub fn own_voids(&self, process: &Process) -> Ballots {
        (1..=process.voided)
            .filter(|&number| self.rids[usize::from(number)] == process.rid)
            .fold(0, |set, number| set | 1 << number)
    }

    /// R1: merges the logs that a process has read, and which fences they name as confirmed.
    pub fn merge(
        &self,
        (read, confirmed): (Ballots, Ballots),
        voids: Ballots,
        silent_up_to: u8,
        own: u8,
    ) -> Log {
        let mut log = Log::new();
        let silent_up_to = self.mark(silent_up_to);
        let read = if self.config.rules.void_before_highest {
            read
        } else {
            self.highest_of_each_rid(read)
        };
        for number in members(read) {
            log.add(
                &(&self.entry(number, confirmed)).into(),
                silent_up_to,
                &self.void_term(voids),
            );
        }
        let own = (own != 0).then(|| self.entry(own, 0));
        log.settle(silent_up_to, &self.void_term(voids), own.as_ref())
            .expect("a log has room for all ballots of the model");
        log
    }

    /// R12: adds the entries of a block to a log that holds only `limit` entries. Returns the ballots
    /// in the log, and whether all entries fitted.
    pub fn merge_within(&self, limit: u32, process: &Process, block: Ballots) -> (Ballots, bool) {
        let mut log = Log::with_limit(limit as usize);
        let silent_up_to = self.mark(process.silent_up_to);
        let void_term = self.void_term(process.voids | self.own_voids(process));
        let mut fits = true;
        for number in members(process.log).chain(members(block)) {
            fits &= log.try_add(&(&self.entry(number, 0)).into(), silent_up_to, &void_term);
        }
        (self.ballots(&log), fits)
    }

    fn highest_of_each_rid(&self, ballots: Ballots) -> Ballots {
        members(ballots)
            .filter(|&low| {
                !members(ballots)
                    .any(|high| high > low && self.rids[usize::from(high)] == self.rids[usize::from(low)])
            })
            .fold(0, |set, number| set | 1 << number)
    }

    /// R5: whether a merged log ends the candidacy of this ballot.
    pub fn aborts(&self, log: &Log, own: u8) -> bool {
        let own = self.ballot(own);
        if self.config.rules.abort_for_fenced {
            succession::aborts_for(log, own).is_some()
        } else {
            log.highest().is_some_and(|highest| highest > own)
        }
    }

    /// The ballots of a log.
    pub fn ballots(&self, log: &Log) -> Ballots {
        log.ballots()
            .fold(0, |set, ballot| set | 1 << self.number(ballot))
    }

    /// The ballots whose fence a log names as confirmed.
    pub fn confirmed(&self, log: &Log) -> Ballots {
        let confirmed = log.ballots().filter(|&ballot| log.fence_confirmed(ballot));
        confirmed.fold(0, |set, ballot| set | 1 << self.number(ballot))
    }

    /// R7: predecessors that still have to be silenced.
    pub fn victims(&self, log: &Log, own: u8, view: &SuperView) -> Ballots {
        let victims = succession::victims(log, self.ballot(own))
            .filter(|victim| {
                succession::is_silent(
                    victim.ballot(),
                    victim.quiet_ms(),
                    victim.fence_confirmed(),
                    Term(0),
                    self.silent_up_to(view),
                    Duration::ZERO,
                    0,
                )
                .is_none()
            })
            .fold(0, |set, victim| set | 1 << self.number(victim.ballot()));
        if self.config.rules.fence_all {
            return victims;
        }
        members(victims).next_back().map_or(0, |highest| 1 << highest)
    }

    /// According to this superblock read, no ballot up to this mark can ever write again.
    pub fn silent_up_to(&self, view: &SuperView) -> Mark {
        if self.config.rules.stop_in_both {
            view.silent_up_to()
        } else {
            view.state.silent_up_to
        }
    }

    /// R4: whether the process's own ballot is sealed after the collect that has just ended.
    pub fn is_sealed(&self, process: &Process) -> bool {
        const ME: u64 = 1;
        const OTHER: u64 = 2;
        let me = Rid::new(ME).expect("not 0");
        let other = Rid::new(OTHER).expect("not 0");
        let target = Some(self.ballot(process.own));
        let blocks = || process.seen.iter().take(self.config.blocks).enumerate();
        let mut seal = SealCheck::new();
        if process.looked {
            seal.begin(target);
            for (at, seen) in blocks() {
                seal.valid(at, other, WriteNr(1), seen & seen::BEFORE != 0);
            }
            seal.complete();
        }
        for (at, _) in blocks().filter(|(_, seen)| *seen & seen::MINE_READ != 0) {
            seal.wrote(at, me, WriteNr(1));
            if self.config.probes {
                seal.spread_to(at);
            }
        }
        seal.begin(target);
        for (at, seen) in blocks() {
            let carries = seen & seen::NOW != 0;
            if seen & seen::MINE_READ != 0 {
                seal.valid(at, me, WriteNr(1), carries);
            } else if seen & seen::SAME != 0 {
                seal.valid(at, other, WriteNr(1), carries);
            } else {
                seal.valid(at, other, WriteNr(2), carries);
            }
        }
        seal.complete();
        if self.config.rules.second_collect {
            seal.is_sealed_by(self.config.seal)
        } else {
            seal.carriers().count() >= self.config.seal
        }
    }

    /// The state in a copy, if the copy is valid.
    pub fn state_of(&self, copy: Super) -> Option<SuperBlock> {
        (copy.seq != 0).then(|| SuperBlock {
            volume: VolumeId([0; 16]),
            seq: u64::from(copy.seq),
            quorum_count: 1,
            alone: false,
            silent_up_to: self.mark(copy.silent_up_to),
            server: (copy.server != 0).then(|| self.ballot(copy.server)),
            server_addr: None,
            server_fingerprint: Fingerprint::default(),
            unmount_barrier: 0,
            geometry: Geometry {
                format: ostrakon_core::format::VolumeFormat::Original,
                region: BlockNo(0),
                doorbell: BlockNo(0),
                clients: BlockNo(0),
                clients_blocks: 0,
                clients_max: 0,
                reserved: BlockNo(0),
                reserved_blocks: 0,
            },
            key: VolumeKey([0; 32]),
        })
    }

    /// The model's bytes for a state of the superblock.
    pub fn copy_of(&self, state: &SuperBlock) -> Super {
        Super {
            seq: state.seq as u8,
            silent_up_to: self.mark_number(state.silent_up_to),
            server: state.server.map_or(0, |server| self.number(server)),
        }
    }

    /// R10: the result of reading both copies. `only` is the result of the reading before: the
    /// number of its single valid copy plus 1, or 0.
    pub fn belief(&self, copies: [Super; 2], only: (u8, Super)) -> Result<SuperView, (u8, Super)> {
        let [first, second] = copies.map(|copy| self.state_of(copy));
        if let (Some(a), Some(b), false) = (first, second, self.config.rules.ballot_before_number) {
            let newer = usize::from(b.seq > a.seq);
            return match (a == b, a.seq == b.seq) {
                (true, _) => Ok(SuperView {
                    state: a,
                    copies: Copies::Equal,
                }),
                (false, true) => Err((0, Super::default())),
                (false, false) => Ok(SuperView {
                    state: [a, b][newer],
                    copies: Copies::Newer(newer),
                }),
            };
        }
        let found = match (&first, &second) {
            (Some(state), None) => (1, self.copy_of(state)),
            (None, Some(state)) => (2, self.copy_of(state)),
            _ => (0, Super::default()),
        };
        let repeats = found == only || !self.config.rules.two_passes;
        belief([first.as_ref(), second.as_ref()], repeats).ok_or(found)
    }

    /// The state of an atomic superblock, which has only one copy.
    pub fn atomic_view(&self, copy: Super) -> SuperView {
        SuperView {
            state: self.state_of(copy).expect("an atomic superblock is valid"),
            copies: Copies::Equal,
        }
    }
}
