//! The steps that replace the election in a store without a fence, and the check of progress.
//!
//! Any process may pause indefinitely before any step, while its in-flight writes land partially. A process
//! ends when its host starts another one, and its in-flight writes become late writes.

use ostrakon_core::store::rules::{Rule, SEAT_TURNS};

use super::Violation;
use super::config::{Config, Host, Seats, ThirdHost};
use super::device::Device;
use super::leader::{Checkpoint, Leader, Stage};
use super::step::{Act, Step};
use super::world::{State, World};

/// A host that is alone needs fewer steps than this to serve.
const STEPS_ALONE_MAX: usize = 100;

/// The progress of seat 0's handover.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum HandoverState {
    NotBegun,
    Begun,
    Done,
}

/// The host that the epoch record of block set `turn` names in a new store.
pub(super) fn first_host(config: &Config, turn: u8) -> Option<Host> {
    match config.seats?.spare {
        _ if u64::from(turn) >= SEAT_TURNS => Some(Host::B),
        ThirdHost::Unnamed => None,
        _ => Some(Host::A),
    }
}

impl State {
    /// Stores a leader after a read. If it has claimed a block set, it has waited for the earlier writes
    /// of its host to that set (F2). So those that have not landed never will.
    pub(super) fn set_reader(&mut self, config: &Config, index: usize, leader: Leader) {
        if let (Some(_), Stage::Marker { turn, .. }) = (leader.host, leader.stage)
            && !config.rules.may_take_turn(false)
        {
            self.late
                .retain(|late| late.writer != leader.id() || late.turn() != turn);
        }
        self.leaders[index] = Some(leader);
    }

    fn end_process(&mut self, config: &Config, index: usize) {
        let Some(leader) = self.leaders[index].take() else {
            return;
        };
        self.fence(config, &leader);
        // No later flush saves these writes.
        for cached in self
            .cached
            .iter_mut()
            .filter(|cached| cached.writer == leader.id())
        {
            cached.writer = 0;
        }
    }
}

impl World<'_> {
    pub(super) fn hosts(&mut self, seats: Seats) {
        let config = self.config;
        let state = self.state;
        if state.landings < config.late {
            for leader in state.leaders.iter().flatten() {
                self.writes_in_part(leader);
            }
        }
        let next = seats.order.get(usize::from(state.terms));
        let may_begin = |host: Host| state.terms < config.leaders && next.is_none_or(|&next| next == host);
        if may_begin(Host::A) && state.moved != HandoverState::Begun {
            self.begin(Host::A as usize, Host::A);
            if !config.rules.hold(Rule::LockSeat) {
                self.begin(Host::C as usize, Host::A);
            }
        }
        if may_begin(Host::B) {
            self.begin(Host::B as usize, Host::B);
        }
        if may_begin(Host::C) && seats.spare != ThirdHost::Absent {
            self.begin(Host::C as usize, Host::C);
            if seats.spare != ThirdHost::Misconfigured && state.moved != HandoverState::Done {
                self.begin_hand_over(seats.spare);
            }
        }
    }

    /// A process that is refused needs no step, because it writes nothing.
    fn begin(&mut self, index: usize, host: Host) {
        let config = self.config;
        let mut leader = Leader::on(host);
        if leader.read(config, &self.state.device).is_ok() && leader.stage != Stage::Stopped {
            self.step(Step(leader.id(), Act::Begins), |state| {
                state.terms += 1;
                state.end_process(config, index);
                state.set_reader(config, index, leader);
            });
        }
    }

    fn begin_hand_over(&mut self, spare: ThirdHost) {
        let config = self.config;
        let command = Leader::hand_over();
        self.step(Step(command.id(), Act::BeginsHandOver), |state| {
            (state.terms, state.moved) = (state.terms + 1, HandoverState::Begun);
            if spare != ThirdHost::EarlyReplacement {
                state.end_process(config, Host::A as usize);
            }
            if !config.rules.may_hand_over(false) {
                state.late.retain(|late| u64::from(late.writer) != Host::A.id());
            }
            state.end_process(config, Host::C as usize);
            state.leaders[Host::C as usize] = Some(command);
        });
    }

    /// The leader learns nothing from these steps. Its write can still complete.
    fn writes_in_part(&mut self, leader: &Leader) {
        let config = self.config;
        for open in leader.open_writes(config) {
            let is_next = leader.next_writes(config).any(|next| next.at == open.at);
            for write in config.parts(open).iter().map(|&copies| open.only(copies)) {
                // If all of the next write lands, that is the same as its completion and a pause.
                if !is_next || write.copies != open.copies {
                    self.step(
                        Step(leader.id(), Act::WritesPart(write.at, write.copies)),
                        |state| {
                            state.write_durably(write);
                            state.count_landing(config);
                        },
                    );
                }
                if config.tears(write) {
                    self.step(Step(leader.id(), Act::Tears(write.at, write.copies)), |state| {
                        state.tear(write);
                        state.count_landing(config);
                    });
                }
            }
        }
    }
}

/// A new process on the host of each seat must get to serve, while nothing else happens. A handover that was
/// cut off is run again first.
pub(super) fn check_progress(config: &Config, state: &State) -> Result<(), Violation> {
    if !config.seats.is_some_and(|seats| seats.checks_progress) {
        return Ok(());
    }
    let serves = |host: Host, mut device: Device| {
        let leader = run_alone(config, &mut device, Leader::on(host));
        leader.stage == Stage::Serving
            && leader.passes_leadership_check(config, &device)
            && leader.history.begins_with(state.acknowledged)
    };
    let mut device = state.device.clone();
    if state.moved == HandoverState::Begun {
        run_alone(config, &mut device, Leader::hand_over());
    }
    let owner = if state.moved == HandoverState::NotBegun {
        Host::A
    } else {
        Host::C
    };
    if serves(owner, device) && serves(Host::B, state.device.clone()) {
        Ok(())
    } else {
        Err(Violation::NoProgress)
    }
}

/// Returns the process when it has nothing more to do without a request.
fn run_alone(config: &Config, device: &mut Device, mut leader: Leader) -> Leader {
    for _ in 0..STEPS_ALONE_MAX {
        if let Some(write) = leader.next_writes(config).next() {
            device.write(write);
            leader.wrote(config, write.block);
        } else if let Checkpoint::Pages(..) = leader.checkpoint {
            for write in leader.page_writes(config) {
                device.write(write);
            }
            leader.checkpoint = Checkpoint::Root;
        } else if leader.checkpoint == Checkpoint::Durable && leader.passes_leadership_check(config, device) {
            leader.settle(config, true);
        } else if !leader.may_read(config) || leader.read(config, device).is_err() {
            break;
        }
    }
    leader
}
