//! One node with two lanes, and its sessions (S6, S8). The steps follow `core/src/store/client.rs`
//! and `core/src/store/data/decide/mod.rs`.
//!
//! Each new leader admits the node, also after an eviction. So the world covers a lost block of the client
//! table, and an old table. Only the newest leader changes the store and acknowledges requests, but a
//! response may arrive after the next election.

use std::fmt;

use ostrakon_core::store::rules::{Rule, Rules};

use super::Violation;
use super::search::{Model, Successors};

const LANES: usize = 2;

/// A world of sessions, and its limits.
#[derive(Clone, Copy, Debug)]
pub struct Sessions {
    /// The rules in force.
    pub rules: Rules,
    /// Leaders, one after the other. Each may evict the node.
    pub leaders: u8,
    /// Requests that change something: up to 7.
    pub requests: u8,
}

#[derive(Clone, Copy, Hash, Debug)]
pub(super) enum Frame {
    Open,
    Change { request: u8, session: u8 },
}

#[derive(Clone, Copy, Hash, Debug)]
pub(super) enum Answer {
    Opened(u8),
    Done,
    NoStore,
}

#[derive(Clone, Copy, Hash, Debug, Default)]
struct Lane {
    ticket: u8,
    /// The request that has no response yet.
    request: Option<u8>,
    /// The present call opens the session. The request follows, with the next ticket.
    opens: bool,
    /// The frame and the response that are in flight, each with its ticket.
    up: Option<(u8, Frame)>,
    down: Option<(u8, Answer)>,
}

#[derive(Clone, Copy, Hash, Debug, Default)]
pub(super) struct State {
    lanes: [Lane; LANES],
    /// The number of the session, as the client knows it.
    session: Option<u8>,
    /// The rows of the store: the session, and the ticket of each lane's kept result.
    row: Option<u8>,
    kept: [u8; LANES],
    /// Stands for the index of the last record that has opened a session.
    opened: u8,
    /// The newest leader has evicted the node.
    is_evicted: bool,
    /// One bit for each request that was executed.
    done: u8,
    elections: u8,
    requests: u8,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Elects,
    Evicts,
    Forgets,
    Begins(usize),
    Sends(usize),
    Decides(usize, Frame),
    Receives(usize, Answer),
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Elects => write!(out, "a new leader admits the node"),
            Self::Evicts => write!(out, "the leader evicts the node"),
            Self::Forgets => write!(out, "the leader deletes the session and the results"),
            Self::Begins(lane) => write!(out, "lane {lane}: begins a request"),
            Self::Sends(lane) => write!(out, "lane {lane}: sends its call"),
            Self::Decides(lane, frame) => write!(out, "lane {lane}: the leader decides {frame:?}"),
            Self::Receives(lane, answer) => write!(out, "lane {lane}: receives {answer:?}"),
        }
    }
}

impl Model for Sessions {
    type State = State;
    type Step = Step;

    fn first(&self) -> State {
        State::default()
    }

    fn successors(&self, state: &State, out: &mut Successors<Self>) {
        let mut step = |step: Step| {
            let mut next = *state;
            out.push((step, next.take(self.rules, step).map(|()| next)));
        };
        if state.elections + 1 < self.leaders {
            step(Step::Elects);
        }
        step(if state.is_evicted {
            Step::Forgets
        } else {
            Step::Evicts
        });
        for (index, lane) in state.lanes.iter().enumerate() {
            match lane.request {
                None if state.requests < self.requests => step(Step::Begins(index)),
                Some(_) if !state.is_evicted => step(Step::Sends(index)),
                _ => {}
            }
            if let Some((_, frame)) = lane.up {
                step(Step::Decides(index, frame));
            }
            if let Some((_, answer)) = lane.down {
                step(Step::Receives(index, answer));
            }
        }
    }
}

impl State {
    fn take(&mut self, rules: Rules, step: Step) -> Result<(), Violation> {
        match step {
            Step::Elects => {
                (self.is_evicted, self.elections) = (false, self.elections + 1);
                self.drop_frames();
            }
            Step::Evicts => {
                self.is_evicted = true;
                self.drop_frames();
            }
            Step::Forgets => (self.row, self.kept) = (None, [0; _]),
            Step::Begins(index) => {
                self.requests += 1;
                let lane = &mut self.lanes[index];
                (lane.ticket, lane.request, lane.opens) = (lane.ticket + 1, Some(self.requests), false);
            }
            Step::Sends(index) => self.send(index),
            Step::Decides(index, frame) => {
                let (ticket, _) = self.lanes[index].up.take().expect("the frame is in flight");
                let answer = self.decide(rules, index, ticket, frame)?;
                self.lanes[index].down = Some((ticket, answer));
            }
            Step::Receives(index, answer) => self.receive(rules, index, answer),
        }
        Ok(())
    }

    fn drop_frames(&mut self) {
        for lane in &mut self.lanes {
            lane.up = None;
        }
    }

    /// The client may send a call any number of times, as after a lost connection.
    fn send(&mut self, index: usize) {
        let lane = &mut self.lanes[index];
        lane.opens |= self.session.is_none();
        let frame = match lane.request.zip(self.session) {
            Some((request, session)) if !lane.opens => Frame::Change { request, session },
            _ => Frame::Open,
        };
        lane.up = Some((lane.ticket, frame));
    }

    fn decide(&mut self, rules: Rules, index: usize, ticket: u8, frame: Frame) -> Result<Answer, Violation> {
        let Frame::Change { request, session } = frame else {
            self.opened += u8::from(self.row.is_none() && rules.hold(Rule::NumberSessions));
            return Ok(Answer::Opened(*self.row.get_or_insert(self.opened)));
        };
        if self.row != Some(session) && rules.hold(Rule::CheckSession) {
            return Ok(Answer::NoStore);
        }
        if self.kept[index] < ticket {
            if self.done >> request & 1 == 1 {
                return Err(Violation::AppliedTwice);
            }
            (self.done, self.kept[index]) = (self.done | 1 << request, ticket);
        }
        Ok(Answer::Done)
    }

    fn receive(&mut self, rules: Rules, index: usize, answer: Answer) {
        let lane = &mut self.lanes[index];
        let ticket = lane.down.take().map(|(ticket, _)| ticket);
        if ticket != lane.request.map(|_| lane.ticket) {
            return;
        }
        match answer {
            Answer::Opened(number) => {
                (lane.opens, lane.ticket) = (false, lane.ticket + 1);
                if self.session.is_none() || !rules.hold(Rule::FirstSessionNumber) {
                    self.session = Some(number);
                }
            }
            Answer::Done => lane.request = None,
            Answer::NoStore => {
                (lane.request, self.session) = (None, None);
                if rules.hold(Rule::EndCallsWithSession) {
                    for lane in &mut self.lanes {
                        lane.request = None;
                    }
                }
            }
        }
    }
}
