//! Mixed failure-detection settings, peer signals, and the two properties of stability: while all hosts
//! are healthy, none is fenced and elections are bounded.

use ostrakon_core::{Ballot, PeerSignal};

use super::clock::Time;
use super::dice::Dice;
use super::machine::{Machine, Rules};
use super::options::{FaultKind, Options};
use super::trace::note;
use super::world::{World, stall};

/// Makes a further seed from the seed of a run.
const MIXED: u64 = 0x6d_6978_6564;

/// One random run in this many mixes settings and has wrong signals.
const MIXED_ONE_IN: u64 = 4;

/// The simulated scheduler is up to 20 ms late, so no shorter setting is sound.
const SILENCE_MIN_MS: u64 = 200;

const MINUTE: Time = 60_000_000;

/// The failure detection of one voter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Detection {
    /// Replaces [`Options::silence_max_ms`].
    pub silence_max_ms: u64,
    /// Whether an elector may slow its heartbeat down.
    pub slow_heartbeat: bool,
}

/// The start of a time in which all hosts are healthy.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stability {
    since: Time,
    elected: u64,
}

impl Options {
    /// Gives the voters of some runs different settings. None is too short for the disk or the network.
    pub(super) fn draw_detections(&mut self, seed: u64) {
        let mut dice = Dice::new(seed ^ MIXED);
        if !dice.one_in(MIXED_ONE_IN) || self.rules == Rules::Of2019 {
            return;
        }
        let latency = self.disk.latency.1 * (self.slowest_cycle() / self.cycle());
        let delay = if self.rules == Rules::Electors {
            0
        } else {
            self.net.delay.1
        };
        let shortest_ms = SILENCE_MIN_MS + 16 * (latency + delay) / 1_000;
        let detection = |_| Detection {
            silence_max_ms: if dice.one_in(4) {
                self.silence_max_ms
            } else {
                dice.between(shortest_ms, shortest_ms + 200)
                    .min(self.silence_max_ms)
            },
            slow_heartbeat: dice.one_in(2),
        };
        self.detections = (0..self.voters).map(detection).collect();
    }

    pub(super) fn detection(&self, host: usize) -> Detection {
        self.detections.get(host).copied().unwrap_or(Detection {
            silence_max_ms: self.silence_max_ms,
            slow_heartbeat: false,
        })
    }
}

impl World {
    /// Sets the peer signal of this host's process, if that runs.
    pub fn signal(&mut self, host: usize, signal: PeerSignal) {
        let now = self.hosts[host].clock.local(self.now);
        let Some(process) = self.hosts[host]
            .process
            .as_mut()
            .filter(|process| !process.paused)
        else {
            return;
        };
        match &mut process.mount {
            Machine::Ours(mount) => mount.set_peer_signal(now, signal),
            Machine::Elector(elector) => {
                elector.allow_slow_heartbeat(self.options.detection(host).slow_heartbeat);
                elector.set_peer_signal(now, signal);
            }
            Machine::Of2019(_) => {}
        }
        note!(self, &self.hosts[host].name, "gets the peer signal {signal:?}");
        self.touch(host);
    }

    /// Gives the voters with a tuning random signals, whatever their peers do.
    pub fn randomize_signals(&mut self) {
        for host in 0..self.options.detections.len() {
            match self.dice.below(8) {
                0 => self.signal(host, PeerSignal::Down),
                1 => self.signal(host, PeerSignal::Unknown),
                2..=4 => self.signal(host, PeerSignal::Alive),
                _ => {}
            }
        }
    }

    /// From now on, no process fails and no disk stalls for longer than W. The network and the signals
    /// may do anything. The run fails at any fence, and at too many elections.
    pub fn require_stability(&mut self) {
        self.stability = Some(Stability {
            since: self.now,
            elected: self.check.counts.elected,
        });
    }

    pub(crate) fn check_fence_is_needed(&mut self, victim: Ballot) {
        if self.stability.is_some() {
            stall!(self, "{victim} is fenced, although all hosts are healthy");
        }
    }

    /// Each voter may win twice in a minute, and again each time that the elapsed minutes double.
    pub(crate) fn check_elections_are_bounded(&mut self) {
        let Some(Stability { since, elected }) = self.stability else {
            return;
        };
        let rounds = 1 + (1 + (self.now - since) / MINUTE).ilog2();
        let found = self.check.counts.elected - elected;
        let most = 2 * self.options.voters as u64 * u64::from(rounds);
        if found > most {
            stall!(
                self,
                "{found} elections among healthy hosts, expected at most {most}"
            );
        }
    }

    /// Tells every voter of a stable cluster that its peer is down. Worlds with persistent faults are left
    /// out.
    pub(super) fn expect_false_alarms_to_pass(&mut self) {
        let options = &self.options;
        let has_bad_block = options.chaos.weights[FaultKind::RefuseWrites as usize] > 0;
        let is_sound = options.degraded.is_none() && options.partitioned.is_empty() && !has_bad_block;
        if options.detections.is_empty() || !is_sound || self.failure.is_some() {
            return;
        }
        self.require_stability();
        for (signal, time) in [(PeerSignal::Alive, 500_000), (PeerSignal::Down, 1_500_000)] {
            for host in 0..self.options.voters {
                self.signal(host, signal);
            }
            self.run_until(self.now + time);
        }
        self.run_until_holds("a server after false alarms", Self::is_converged);
        self.stability = None;
    }
}
