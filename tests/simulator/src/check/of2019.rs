//! Checks of runs under scoutfs's 2019 rules. They validate the results, not the steps. Our rules must
//! pass them too, but there they follow from stricter checks.

use ostrakon_core::format::SUPER_COPIES;
use ostrakon_core::{Ballot, Event, Rid, Term};

use super::Leader;
use crate::disk::Area;
use crate::host::ProcId;
use crate::machine::Rules;
use crate::of2019::Super;
use crate::world::{World, violate};

impl World {
    /// Whether this run follows the 2019 rules. Only the checks of this file apply then.
    pub(crate) fn uses_2019_rules(&self) -> bool {
        self.options.rules == Rules::Of2019
    }

    /// The term in the superblock must never decrease, and its address must be that of the server.
    pub(super) fn landed_2019(&mut self, proc: ProcId, first: u64, damaged: bool) {
        if self.device.area(first, 1) != Area::Super(0) || damaged {
            return;
        }
        let state = Super::decode(self.device.blocks(SUPER_COPIES[0].0, 1));
        let server = Rid::new(state.server_rid).map(|rid| Ballot {
            term: Term(state.server_term),
            rid,
        });
        let back = server < self.check.server || state.fenced_term < self.check.silent_up_to.term.0;
        let live = self.check.server.filter(|newest| {
            let leader = self.check.leaders.get(newest);
            leader.is_some_and(|leader| leader.serving && leader.proc != proc && self.may_serve(leader.proc))
        });
        self.check.server = self.check.server.max(server);
        self.check.silent_up_to.term = self.check.silent_up_to.term.max(Term(state.fenced_term));
        let name = self.procs[proc].name.clone();
        if back {
            violate!(self, "{name} writes the superblock backwards: {state:?}");
        } else if state.addr.is_none()
            && let Some(live) = live
        {
            violate!(self, "{name} clears the address of the healthy server {live}");
        }
    }

    /// Whether a process may still act as server. It must be alive and not fenced.
    fn may_serve(&self, proc: ProcId) -> bool {
        let known = &self.procs[proc];
        !known.dead && !known.fenced && !known.cut && self.process_on(known.host) == Some(proc)
    }

    pub(super) fn observe_2019(&mut self, proc: ProcId, event: &Event) {
        match event {
            Event::Connected { server, .. } => self.procs[proc].connected = Some(*server),
            Event::Disconnected { .. } => self.procs[proc].connected = None,
            Event::Unmounted(how) => self.procs[proc].ended = Some(*how),
            Event::Elected(ballot) => {
                self.check.counts.elected += 1;
                let leader = Leader {
                    elected_at: self.now,
                    ..Leader::new(proc)
                };
                self.check.leaders.insert(*ballot, leader);
            }
            Event::Serving { ballot, .. } => self.serving_2019(*ballot),
            Event::StoppedServing { ballot, .. } => self.stopped_serving(*ballot),
            _ => {}
        }
    }

    /// Before a leader serves, every earlier leader must have stopped or be fenced.
    fn serving_2019(&mut self, ballot: Ballot) {
        self.check.counts.served += 1;
        if let Some(leader) = self.check.leaders.get_mut(&ballot) {
            leader.serving = true;
        }
        let mut others = self.check.leaders.iter().filter(|(other, _)| **other != ballot);
        let unfenced = others.find(|(_, leader)| leader.serving && self.may_serve(leader.proc));
        if let Some((&unfenced, leader)) = unfenced {
            let name = self.procs[leader.proc].name.clone();
            violate!(
                self,
                "{ballot} serves, and so does {name} under {unfenced}: two unfenced servers"
            );
        }
    }
}
