//! Checks of the superblock: who may write it and when, and that no field regresses.

use std::net::SocketAddr;

use ostrakon_core::format::SUPER_COPIES;
use ostrakon_core::{Ballot, SuperBlock};

use super::{Leader, order};
use crate::checksum::checksum;
use crate::disk::{Area, PendingIo};
use crate::host::ProcId;
use crate::world::{World, violate};

impl World {
    /// Checks a write to the superblock when it is issued. Before a ballot's first one, every predecessor
    /// must be silent (R7, R8).
    pub(super) fn super_submitted(&mut self, proc: ProcId, copy: usize, bytes: &[u8]) {
        let name = self.procs[proc].name.clone();
        let state = match SuperBlock::decode(bytes, SUPER_COPIES[copy], Some(self.volume), checksum) {
            Ok(state) => state,
            Err(error) => return violate!(self, "{name} writes an invalid superblock: {error}"),
        };
        let Some(ballot) = state.server.filter(|ballot| ballot.rid == self.procs[proc].rid) else {
            return violate!(self, "{name} writes a superblock that names {:?}", state.server);
        };
        if state.silent_up_to.covers(ballot) {
            self.check_store_is_quiet(proc);
        }
        let Some(leader) = self.check.leaders.get_mut(&ballot) else {
            return violate!(self, "{name} writes the superblock, but never won under {ballot}");
        };
        let sealed = leader.sealed;
        let gave_up = leader.gave_up;
        let last = leader.last_written.replace(state);
        let reuses = last.is_some_and(|last| state.seq <= last.seq && state != last);
        let first = !std::mem::replace(&mut leader.issued, true);
        let newer = self.check.server.filter(|&newest| newest > ballot);
        if let (Some(newer), false) = (newer, self.procs[proc].cut) {
            violate!(
                self,
                "{name} writes the superblock under {ballot}, but {newer} has taken over"
            );
        } else if !sealed || gave_up {
            violate!(
                self,
                "{name} writes the superblock under {ballot}: sealed {sealed}, given up {gave_up}"
            );
        } else if reuses {
            violate!(self, "{name} uses number {} again under {ballot}", state.seq);
        } else if first {
            self.check_predecessors(&name, ballot);
        }
    }

    fn check_predecessors(&mut self, name: &str, ballot: Ballot) {
        let earlier = self.check.leaders.range(..ballot);
        // A dead candidate leaves no trace if the region was lost before the superblock named it.
        let unknown = |leader: &Leader| leader.forgotten && self.procs[leader.proc].dead;
        let mut unfenced =
            earlier.filter(|(_, leader)| leader.issued && !self.is_silent(leader) && !unknown(leader));
        if let Some((&unfenced, leader)) = unfenced.next_back() {
            let other = self.procs[leader.proc].name.clone();
            violate!(
                self,
                "{name} takes over under {ballot}, but {other} is not silent under {unfenced} (R7)"
            );
        }
    }

    pub(super) fn super_landed(&mut self, proc: ProcId, copy: usize, damaged: bool) {
        let before = self.check.supers;
        self.decode_superblock(copy);
        let late = self.is_late(proc, copy);
        self.check_newest(proc, late);
        if late {
            return;
        }
        let Some(state) = self.check.supers[copy] else {
            if !damaged {
                violate!(self, "{} left an invalid superblock", self.procs[proc].name);
            }
            return;
        };
        let is_old = self
            .check
            .super_block()
            .is_some_and(|newest| order(newest) > order(&state));
        if damaged && (is_old || before[copy] == Some(state)) {
            // The sectors that landed are the same in both states, or have made the old state
            // readable again.
            return;
        }
        self.check_super_order(proc, before, &state);
        self.check.silent_up_to = self.check.silent_up_to.max(state.silent_up_to);
        self.check.server = self.check.server.max(state.server);
        if state.unmount_barrier > self.check.barrier {
            self.barrier_rises(state.unmount_barrier);
        }
        self.note_clean_stop();
        self.check_rights();
        self.record_superblock();
    }

    /// Whether what landed in this copy may be late: its writer was fenced, or it is the clean stop
    /// of an earlier ballot, which this copy refused at first.
    fn is_late(&self, proc: ProcId, copy: usize) -> bool {
        let leaders = &self.check.leaders;
        let stopped = match &self.check.supers[copy] {
            Some(state) => state.server.and_then(|ballot| leaders.get_key_value(&ballot)),
            None => leaders.iter().rfind(|(_, leader)| leader.proc == proc),
        };
        let refused = stopped.filter(|(_, leader)| leader.stopped_at.is_some());
        refused.is_some_and(|(&ballot, _)| self.check.server > Some(ballot)) || self.outlived_its_fence(proc)
    }

    fn has_stopped(&self, proc: ProcId) -> bool {
        let mut leaders = self.check.leaders.values();
        leaders.any(|leader| leader.proc == proc && leader.stopped_at.is_some())
    }

    /// Whether one superblock copy refused this write, and its leader has stopped cleanly. The write
    /// may still land within W. It says the same as that stop or is older, and does no harm.
    pub(super) fn is_refused_super(&self, pending: &PendingIo) -> bool {
        let area = self.device.area(pending.first, pending.count);
        pending.answered && matches!(area, Area::Super(_)) && self.has_stopped(pending.proc)
    }

    /// Whatever happens to a write, one copy must keep the newest state. Otherwise the volume could
    /// be lost, or its state could go back. There is one exception. While a claim still waits for
    /// its second write, a late write of a fenced predecessor may overwrite the first one.
    fn check_newest(&mut self, proc: ProcId, late: bool) {
        let [before, settled] = self.check.newest;
        let newest = self.check.super_block().map_or((None, 0), order);
        let least = if late { settled } else { before };
        self.check.newest = [newest, self.check.settled_super().map_or(settled, order)];
        if newest < least {
            let name = &self.procs[proc].name;
            violate!(
                self,
                "a write of {name} has lost state {least:?} of the superblock: the newest is {newest:?} (R8)"
            );
        }
    }

    /// Decodes a superblock copy.
    pub(crate) fn decode_superblock(&mut self, copy: usize) {
        if self.check.supers[copy].is_none() {
            self.check.super_invalid_at = self.now;
        }
        let at = SUPER_COPIES[copy];
        let bytes = self.device.blocks(at.0, 1);
        let _known = self.device.use_checksum_cache();
        let decoded = SuperBlock::decode(bytes, at, Some(self.volume), checksum).ok();
        self.check.supers[copy] = if self.device.is_bad(at.0, 1) {
            None
        } else {
            decoded
        };
    }

    fn check_super_order(&mut self, proc: ProcId, before: [Option<SuperBlock>; 2], state: &SuperBlock) {
        let check = &self.check;
        let newest = before.iter().flatten().max_by_key(|copy| order(copy));
        if newest
            .is_some_and(|newest| newest.alone && newest.server == state.server && newest.seq > state.seq)
        {
            // This copy refused the write, but the write landed later. The other copy has a newer
            // state.
            return;
        }
        let fixed = |copy: &SuperBlock| (copy.volume, copy.quorum_count, copy.geometry, copy.key);
        let own_addr = state
            .server
            .and_then(|ballot| self.by_rid.get(&ballot.rid))
            .map(|&server| self.hosts[self.procs[server].host].addr);
        let stopped = state
            .server
            .is_some_and(|ballot| state.silent_up_to.covers(ballot));
        let failure = match newest {
            Some(newest) if state.seq < newest.seq => Some("its sequence number goes back"),
            Some(newest) if state.seq == newest.seq && state != newest => Some("two states share a number"),
            Some(newest) if fixed(newest) != fixed(state) => Some("what format fixed has changed"),
            _ if state.silent_up_to < check.silent_up_to => Some("silent_up_to goes back"),
            _ if state.server < check.server => Some("the server goes back: a newer one had taken over"),
            _ if state.unmount_barrier < check.barrier => Some("the barrier goes back"),
            _ if state.unmount_barrier > check.barrier + 1 => Some("the barrier skips one"),
            _ if state.server_addr.is_some() && state.server_addr != own_addr => {
                Some("the address is not the server's")
            }
            _ if stopped && state.server_addr.is_some() => Some("a server that stopped has an address"),
            _ => None,
        };
        if let Some(failure) = failure {
            let name = &self.procs[proc].name;
            violate!(
                self,
                "{name} wrote a superblock: {failure}: {before:?}, now {state:?}"
            );
        }
    }

    /// A stop is clean when both copies record it (R7, R9).
    fn note_clean_stop(&mut self) {
        let Some(state) = self.check.settled_super().copied() else {
            return;
        };
        let Some(ballot) = state.server else { return };
        let Some(leader) = self.check.leaders.get_mut(&ballot) else {
            return;
        };
        if state.silent_up_to.covers(ballot) {
            leader.stopped_at = leader.stopped_at.or(Some(self.now));
        }
    }

    /// The superblock has changed. No older leader may act any more.
    fn check_rights(&mut self) {
        let Some(newest) = self.check.server else { return };
        let late = self.hosts.iter().find_map(|host| {
            let process = host.process.as_ref()?;
            let ballot = process.mount.right(host.clock.local(self.now))?;
            (ballot < newest && !self.procs[process.id].cut).then_some((process.id, ballot))
        });
        if let Some((proc, ballot)) = late {
            let name = self.procs[proc].name.clone();
            violate!(
                self,
                "{newest} takes over while {name} may act under {ballot}: two unfenced servers"
            );
        }
    }

    /// Only a leader whose claim is complete in both copies may write anything else.
    pub(super) fn check_leads(&mut self, proc: ProcId, what: &str) {
        let rid = self.procs[proc].rid;
        // Later damage by rot or by a late write does not count against the leader.
        let [_, settled] = self.check.newest;
        let leads = settled.0.is_some_and(|server| server.rid == rid);
        if !leads && !self.procs[proc].cut {
            let name = &self.procs[proc].name;
            violate!(
                self,
                "{name} writes {what}, but the superblock is {:?}",
                self.check.supers
            );
        }
    }

    pub(super) fn serving(&mut self, proc: ProcId, ballot: Ballot, addr: SocketAddr) {
        self.check.counts.served += 1;
        self.check.served_at = self.now;
        if let Some(leader) = self.check.leaders.get_mut(&ballot) {
            leader.serving = true;
        }
        let published = self
            .check
            .super_block()
            .is_some_and(|state| state.server == Some(ballot) && state.server_addr == Some(addr));
        let listens = self.net.listener(addr) == Some(proc);
        if !self.procs[proc].cut && (!published && !self.options.has_seats() || !listens) {
            let name = &self.procs[proc].name;
            violate!(
                self,
                "{name} says that it serves: published {published}, listens {listens}"
            );
        }
    }
}
