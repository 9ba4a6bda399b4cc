//! Virtual time, the hosts, their clients, and the checks after each step.

use std::collections::BTreeMap;

use ostrakon_core::store::{Block, Failure, Lane, Notice};
use ostrakon_core::{Instant, SuperBlock};
use ostrakon_mirror::blocks::{Codec, Label};
use ostrakon_mirror::rules::{Head, Rules, Standing, WitnessId};
use ostrakon_mirror::{Device, Report};
use ostrakon_tests::sim::dice::Dice;
use ostrakon_tests::sim::store::Ask;
use ostrakon_tests::sim::store::ends::Heard;
use ostrakon_tests::sim::store::ledger::{KEYS, Ledger};

use crate::disk::{Disk, Flight, Path};
use crate::faults::Fault;
use crate::growth::Growth;
use crate::histories::Histories;
use crate::losses::Losses;
use crate::net::{End, EndId, Packet};
use crate::process::{BUFFER_BYTES, Input, Process};
use crate::run::{Plan, Tally};
use crate::volume;

/// Microseconds.
pub(crate) type Time = u64;
pub(crate) const MS: Time = 1_000;
pub(crate) const SECOND: Time = 1_000_000;

/// The first two hosts have the replicas. The third one is a plain client.
pub(crate) const HOSTS: usize = 3;

/// Only a livelock takes this many steps.
const STEPS_MAX: u64 = 5_000_000;

macro_rules! note {
    ($world:expr, $($text:tt)*) => {
        if $world.traces {
            println!("{:10.4}  {}", $world.now as f64 / 1e6, format_args!($($text)*));
        }
    };
}
pub(crate) use note;

#[derive(Debug)]
pub(crate) enum Happening {
    Land(u64),
    Deliver(EndId),
    /// These identify a host and the incarnation (life) of its process.
    Input(usize, u64, Input),
    Wake(usize, u64),
    OpenCopy(usize, u64),
    Start(usize),
    Work,
    Mend(Fault),
}

pub(crate) struct Host {
    pub(crate) process: Option<Box<Process>>,
    /// The incarnation number of the process.
    pub(crate) life: u64,
    pub(crate) copy: Disk,
    pub(crate) undo: Disk,
    /// The disk drops one of its next writes. If `true`, it is not a log write.
    pub(crate) drops_write: Option<bool>,

    /// By device: its I/O path, and how often it was opened or closed.
    pub(crate) paths: [Path; 3],
    pub(crate) openings: [u64; 3],
    pub(crate) has_power: bool,
    pub(crate) is_frozen: bool,
    /// The operator keeps its process stopped.
    pub(crate) is_disabled: bool,
    pub(crate) is_cut_off: bool,
    /// Its next process keeps no history, like release 0.7.0.
    pub(crate) runs_old_release: bool,
    /// The next read of a whole part gives wrong bytes.
    pub(crate) garbles: bool,
    /// The process dies after this many outputs of its mirror. If `true`, its power fails too.
    pub(crate) fuse: Option<(u64, bool)>,
    report: Option<Report>,
}

pub(crate) struct World {
    pub(crate) now: Time,
    pub(crate) dice: Dice,
    pub(crate) rules: Rules,
    pub(crate) traces: bool,
    queue: BTreeMap<(Time, u64), Happening>,
    numbers: u64,
    pub(crate) hosts: [Host; HOSTS],
    pub(crate) witness: Disk,
    /// These two change when the volume is converted again.
    pub(crate) codec: Codec,
    pub(crate) state: SuperBlock,
    /// Whether the third host runs a client.
    pub(crate) has_client: bool,
    pub(crate) flights: BTreeMap<u64, Flight>,
    pub(crate) ends: BTreeMap<EndId, End>,
    /// The two replica hosts are partitioned from each other.
    pub(crate) is_parted: bool,
    pub(crate) is_stormy: bool,
    /// The faults whose end is planned.
    pub(crate) mends: u32,
    pub(crate) has_work: bool,
    /// A leader may have met damage before it could heal.
    pub(crate) has_damage: bool,
    pub(crate) has_store_met_damage: bool,
    /// The first block that a dropped write should have replaced.
    pub(crate) stale_block: Option<(u64, Block)>,
    /// A replica was restored, and has not paired again.
    pub(crate) has_old_copy: bool,
    /// Split brain has two histories, and the ledger only one.
    pub(crate) checks_answers: bool,
    /// The longest usual time of a transfer, W, and the longest pause of the clients.
    pub(crate) latency: Time,
    pub(crate) write_time: Time,
    /// The failure-detection time of each host's mirror.
    pub(crate) link_silences: [Time; 2],
    pub(crate) work_pause: Time,
    pub(crate) buffer: Vec<u8>,
    pub(crate) ledger: Ledger,
    pub(crate) histories: Histories,
    pub(crate) losses: Losses,
    /// The start time of the newest request that has a response.
    pub(crate) answered_from: Time,
    pub(crate) tally: Tally,
    pub(crate) growth: Growth,
    pub(crate) wrong: Option<String>,
}

impl World {
    pub(crate) fn new(plan: &Plan) -> Self {
        let mut dice = Dice::new(plan.seed);
        let first = dice.below(2) as usize;
        let host = |host| Host {
            process: None,
            life: 0,
            copy: if host == first {
                volume::first_copy(WitnessId::MIN, plan.grows())
            } else {
                volume::blank()
            },
            paths: Default::default(),
            openings: [0; 3],
            undo: volume::blank(),
            drops_write: None,

            has_power: true,
            is_frozen: false,
            is_disabled: false,
            is_cut_off: false,
            runs_old_release: false,
            garbles: false,
            fuse: None,
            report: None,
        };
        let mut world = Self {
            now: SECOND,
            rules: plan.rules,
            traces: plan.traces,
            queue: BTreeMap::new(),
            numbers: 0,
            hosts: std::array::from_fn(host),
            witness: volume::witness(volume::CODEC, volume::state(), WitnessId::MIN),
            codec: volume::CODEC,
            state: volume::state(),
            has_client: false,
            flights: BTreeMap::new(),
            ends: BTreeMap::new(),
            is_parted: false,
            growth: Growth::default(),
            is_stormy: false,
            mends: 0,
            has_work: true,
            has_damage: false,
            has_store_met_damage: false,
            stale_block: None,
            has_old_copy: false,
            checks_answers: true,
            latency: dice.scattered(500, 8 * MS),
            link_silences: match plan.seed % 24 {
                5 => [5 * SECOND; 2],
                13 => [5 * SECOND, 1_500 * MS],
                21 => [1_500 * MS, 5 * SECOND],
                _ => [1_500 * MS; 2],
            },
            write_time: dice.pick(&[SECOND, 4 * SECOND]).unwrap_or(SECOND),
            work_pause: dice.scattered(50 * MS, 500 * MS),
            buffer: vec![0; BUFFER_BYTES],
            ledger: Ledger::default(),
            histories: Histories::default(),
            losses: Losses::default(),
            answered_from: 0,
            tally: Tally::default(),
            wrong: None,
            dice,
        };
        world.has_client = world.dice.below(2) == 0;
        for host in 0..HOSTS - usize::from(!world.has_client) {
            let after = world.dice.below(100 * MS);
            world.after(after, Happening::Start(host));
        }
        world.after(0, Happening::Work);
        world
    }

    pub(crate) const fn number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    pub(crate) fn after(&mut self, time: Time, happening: Happening) {
        let key = (self.now + time, self.number());
        self.queue.insert(key, happening);
    }

    pub(crate) fn violate(&mut self, what: String) {
        if self.wrong.is_none() {
            note!(self, "WRONG: {what}");
            (self.wrong, self.traces) = (Some(what), false);
        }
    }

    /// Runs until the condition holds, for `time` at most. Returns whether it holds.
    pub(crate) fn run_until(&mut self, time: Time, holds: impl Fn(&Self) -> bool) -> bool {
        let end = self.now + time;
        while self.wrong.is_none() && !holds(self) {
            let Some(next) = self.queue.first_entry().filter(|next| next.key().0 <= end) else {
                self.now = end;
                return false;
            };
            let ((at, _), happening) = next.remove_entry();
            self.now = at;
            self.step(happening);
            self.tally.steps += 1;
            if self.tally.steps == STEPS_MAX {
                self.violate("the run never rests".to_owned());
            }
        }
        self.wrong.is_none()
    }

    pub(crate) fn pass(&mut self, time: Time) {
        self.run_until(time, |_| false);
    }

    fn step(&mut self, happening: Happening) {
        match happening {
            Happening::Land(id) => self.land(id),
            Happening::Deliver(end) => self.deliver(end),
            Happening::Input(host, life, input) => self.give(host, life, input),
            Happening::Wake(host, life) => {
                let is_due = self.hosts[host]
                    .process
                    .as_ref()
                    .is_some_and(|process| process.wake_at <= self.now);
                if is_due && self.hosts[host].life == life {
                    self.turn(host);
                }
            }
            Happening::OpenCopy(host, life) if self.hosts[host].life == life => {
                let is_busy = self
                    .flights
                    .values()
                    .any(|flight| flight.host == host && flight.device == Device::Copy);
                match is_busy
                    || matches!(
                        self.hosts[host].paths[Device::Copy as usize],
                        Path::Fails | Path::Hangs
                    ) {
                    true => self.after(100 * MS, Happening::OpenCopy(host, life)),
                    false => self.give(host, life, Input::Opened(Device::Copy)),
                }
            }
            Happening::OpenCopy(..) => {}
            Happening::Start(host) => self.start(host),
            Happening::Work if self.has_work => self.work(),
            Happening::Work => {}
            Happening::Mend(fault) => {
                self.mends -= 1;
                self.mend(fault);
            }
        }
    }

    pub(crate) fn give(&mut self, host: usize, life: u64, input: Input) {
        if let (true, Some(process)) = (self.hosts[host].life == life, &mut self.hosts[host].process) {
            process.inputs.push(input);
            self.turn(host);
        }
    }

    pub(crate) fn wake(&mut self, host: usize, process: &mut Process, at: Time) {
        if at < process.wake_at || process.wake_at <= self.now {
            process.wake_at = at;
            if at != Time::MAX {
                self.after(at - self.now, Happening::Wake(host, self.hosts[host].life));
            }
        }
    }

    pub(crate) fn turn(&mut self, host: usize) {
        let is_frozen = self.hosts[host].is_frozen;
        let Some(mut process) = self.hosts[host].process.take_if(|_| !is_frozen) else {
            return;
        };
        let has_ended = process.turn(self, host);
        self.check_answers(host, &mut process);
        let report = process
            .mirror
            .as_ref()
            .map(|mirror| mirror.report(Instant(self.now)));
        let before = std::mem::replace(&mut self.hosts[host].report, report);
        if let Some(report) = report.filter(|_| report != before) {
            note!(self, "host {host}: {report:?}");
            self.tally.healed += report.healed - before.map_or(0, |before| before.healed);
        }
        let stays_down: bool = process.is_told_to_stop;
        self.hosts[host].process = Some(process);
        match self.hosts[host].fuse {
            Some((0, loses_power)) => self.strike(Fault::Crash { host, loses_power }),
            _ if has_ended && stays_down => self.kill(host),
            _ if has_ended => {
                self.kill(host);
                self.after(SECOND, Happening::Start(host));
            }
            _ => {}
        }
    }

    /// Whether the process of this host dies before its next output.
    pub(crate) fn spends_last_step(&mut self, host: usize) -> bool {
        let Some((steps, _)) = &mut self.hosts[host].fuse else {
            return false;
        };
        *steps = steps.saturating_sub(1);
        *steps == 0
    }

    /// The report of a process that runs.
    pub(crate) fn report(&self, host: usize) -> Option<Report> {
        self.hosts[host].report
    }

    /// A voter starts if it can read its replica or the witness.
    fn start(&mut self, host: usize) {
        let machine = &self.hosts[host];
        if machine.process.is_some() || machine.is_disabled {
            return;
        }
        let works = |device: Device| matches!(machine.paths[device as usize], Path::Works | Path::Slow(_));
        let devices = [(Device::Witness, &self.witness), (Device::Copy, &machine.copy)];
        let usable = devices
            .into_iter()
            .find(|&(device, disk)| works(device) && volume::label(disk).is_some());
        let front = usable.and_then(|(_, disk)| disk.read(0, volume::state().geometry.reserved.0).ok());
        let Some(front) = front else {
            return self.after(200 * MS, Happening::Start(host));
        };
        note!(self, "host {host} starts");
        let process = Box::new(Process::new(self, host, &front));
        let machine = &mut self.hosts[host];
        (machine.life, machine.process, machine.has_power) = (machine.life + 1, Some(process), true);
        machine.openings = machine.openings.map(|opening| opening + 1);
        let life = machine.life;
        self.after(0, Happening::Input(host, life, Input::Opened(Device::Witness)));
        self.after(0, Happening::OpenCopy(host, life));
        self.resume_net();
    }

    /// Ends a process. While its host has power, the peers hear of that.
    pub(crate) fn kill(&mut self, host: usize) {
        (
            self.hosts[host].report,
            self.hosts[host].fuse,
            self.hosts[host].is_frozen,
        ) = (None, None, false);
        let Some(process) = self.hosts[host].process.take() else {
            return;
        };
        self.hosts[host].life += 1;
        for (port, (end, _)) in process
            .sockets
            .open
            .into_iter()
            .filter(|_| self.hosts[host].has_power)
            .collect::<Vec<_>>()
        {
            if let Some(proof) = process.sockets.proofs.get(&port) {
                self.send(end, Packet::Bytes(proof.0.to_vec()));
            }
            self.send(end, Packet::Close);
        }
    }

    fn work(&mut self) {
        for _ in 0..self.dice.scattered(1, 4) {
            let (host, key) = (
                self.dice.below(HOSTS as u64) as usize,
                self.dice.below(KEYS.into()) as u8,
            );
            let ask = match self.dice.below(10) {
                0..=3 => Ask::Put(key),
                4..=5 => Ask::Count(key),
                6..=8 => Ask::Read(key),
                _ => Ask::Watch,
            };
            self.ask(host, ask);
        }
        let pause = self.dice.scattered(self.work_pause / 8, self.work_pause);
        self.after(pause, Happening::Work);
    }

    /// Returns whether the request has begun.
    pub(crate) fn ask(&mut self, host: usize, ask: Ask) -> bool {
        let is_frozen = self.hosts[host].is_frozen;
        let Some(process) = self.hosts[host].process.as_mut().filter(|_| !is_frozen) else {
            return false;
        };
        let (rid, ends) = (process.mount.rid(), &mut process.mount.service().0);
        let lanes = if ask == Ask::Watch { 3..4 } else { 0..3 };
        let Some(lane) = lanes.map(Lane).find(|&lane| !ends.client.is_busy(lane)) else {
            return false;
        };
        ends.begin(lane, self.ledger.begin((rid, lane), ask));
        process.asked_at[usize::from(lane.0)] = self.now;
        process.is_put[usize::from(lane.0)] = matches!(ask, Ask::Put(_));
        self.turn(host);
        true
    }

    /// Whether the mount of this host has all its responses.
    pub(crate) fn is_answered(&self, host: usize) -> bool {
        let process = self.hosts[host].process.as_ref();
        process.is_some_and(|process| !self.ledger.waits(process.mount.rid()))
    }

    fn check_answers(&mut self, host: usize, process: &mut Process) {
        let rid = process.mount.rid();
        for (lane, heard) in std::mem::take(&mut process.mount.service().0.client.application.heard) {
            match heard {
                _ if !self.checks_answers => {}
                // A late write of the election may make a leader forget a mount.
                Heard::Ended(Err(Failure::NoStore)) => self.ledger.forget((rid, lane)),
                Heard::Ended(Err(Failure::Damaged(_) | Failure::Stuck { .. })) if self.has_damage => {
                    self.ledger.forget((rid, lane))
                }
                _ => {
                    if let Err(wrong) = self.ledger.hear((rid, lane), heard) {
                        self.violate(format!("host {host} hears {heard:?}: {wrong}"));
                    }
                }
            }
            if heard == Heard::Ended(Ok(())) {
                self.answered_from = self.answered_from.max(process.asked_at[usize::from(lane.0)]);
                self.tally.answers += 1;
                self.tally.puts += u64::from(process.is_put[usize::from(lane.0)]);
            }
            if let Heard::Outcome(revision, _) = heard {
                self.histories.note_revision(revision);
            }
        }
    }

    pub(crate) fn check_notice(&mut self, host: usize, notice: &Notice) {
        note!(self, "host {host}: {notice:?}");
        match notice {
            Notice::Recovered { generation, .. } => {
                self.tally.leaders += 1;
                self.losses.serving[host] = *generation;
            }
            Notice::Superseded => {}
            Notice::Damaged(_) | Notice::Stuck { .. } if self.has_damage => self.has_store_met_damage = true,
            _ => self.violate(format!("the store of host {host} reports {notice:?}")),
        }
    }

    /// The head on a host's replica.
    pub(crate) fn head(&self, host: usize) -> Head {
        match volume::label(&self.hosts[host].copy) {
            Some(Label::Copy(label)) => label.head,
            _ => Head::default(),
        }
    }

    pub(crate) fn check_heads(&mut self) {
        if !self.has_old_copy && (0..2).all(|host| self.head(host).standing == Standing::Alone) {
            self.violate("both copies are alone".to_owned());
        }
    }
}
