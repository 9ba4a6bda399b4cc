//! Checks of the client table. A record is the durable acknowledgement of a mount.

use std::collections::BTreeMap;

use ostrakon_core::format::wire::Status;
use ostrakon_core::format::{CLIENTS_PER_BLOCK, ClientRecord, TableBlock};
use ostrakon_core::{Ballot, BlockNo, Event, Rid};

use super::TableCopy;
use crate::checksum::checksum;
use crate::disk::Path;
use crate::host::ProcId;
use crate::world::{World, violate};

impl World {
    pub(super) fn table_landed(&mut self, proc: ProcId, block: usize, copy: usize, damaged: bool) {
        if self.outlived_its_fence(proc) {
            self.decode_table(block, copy);
            return;
        }
        if !damaged
            && !self.procs[proc].cut
            && self
                .check
                .server
                .is_none_or(|ballot| ballot.rid != self.procs[proc].rid)
        {
            let name = &self.procs[proc].name;
            violate!(
                self,
                "a table write of {name} lands, but the server is {:?}",
                self.check.server
            );
        }
        for record in self.decode_table(block, copy) {
            self.check_removal(&record);
        }
        if !damaged && self.check.table[block][copy].is_none() {
            violate!(
                self,
                "{} left an invalid table block {block}",
                self.procs[proc].name
            );
        }
    }

    /// A leader has deleted this record or marked it as evicted. The node must be leaving, must
    /// have been evicted by an earlier event of the leader, or must have been released by the
    /// barrier.
    fn check_removal(&mut self, record: &ClientRecord) {
        let released = record.barrier < self.check.barrier;
        let Some(&id) = self.by_rid.get(&record.rid) else {
            return;
        };
        let proc = &self.procs[id];
        // Nothing was promised to a node that was never welcomed.
        if proc.was_connected && !proc.unmounting && !proc.evicted && !released {
            let name = proc.name.clone();
            violate!(
                self,
                "{name} was taken out of the table, and neither leaves nor was evicted"
            );
        }
    }

    /// Decodes a copy of a table block, and compares it with the records before. Returns the
    /// records that are gone.
    pub(crate) fn decode_table(&mut self, block: usize, copy: usize) -> Vec<ClientRecord> {
        let geometry = self.device.geometry();
        let at =
            BlockNo(geometry.clients.0 + block as u64 + copy as u64 * u64::from(geometry.clients_blocks));
        let known = self.device.use_checksum_cache();
        let decoded = TableBlock::decode(self.device.blocks(at.0, 1), at, self.volume, checksum);
        let before = newest(&self.check.table[block]);
        self.check.table[block][copy] = decoded.ok().map(|decoded| TableCopy {
            seq: decoded.seq,
            records: (0..CLIENTS_PER_BLOCK)
                .filter_map(|index| decoded.record(index))
                .collect(),
        });
        drop(known);
        let mut after = newest(&self.check.table[block]);
        // After a late write, a client may have a record in two blocks. One of them is enough.
        for &rid in before.keys() {
            if !after.contains_key(&rid) {
                let mut all = self.check.table.iter().flat_map(newest_records);
                after.extend(all.find(|record| record.rid == rid).map(|record| (rid, *record)));
            }
        }
        if self.options.has_seats() {
            let stays = |rid: &&Rid| after.get(rid).is_some_and(|record| !record.evicted);
            self.seats.lapsed.extend(before.keys().filter(|rid| !stays(rid)));
            self.check.records.retain(|rid, _| !before.contains_key(rid));
            self.check.records.extend(after);
            return Vec::new();
        }
        if self.check.table[block].iter().all(Option::is_none) {
            violate!(self, "both copies of table block {block} are lost");
        }
        for (rid, record) in before.iter().filter(|(rid, _)| !after.contains_key(rid)) {
            self.check.records.remove(rid);
            // The eviction was checked before. Now the node has released its slot.
            if !record.evicted {
                self.record_removed(*rid);
            }
        }
        let mut gone: Vec<_> = before.into_values().filter(|record| !record.evicted).collect();
        gone.retain(|record| after.get(&record.rid).is_none_or(|after| after.evicted));
        for (rid, record) in after {
            self.record_present(rid, record);
        }
        gone
    }

    fn record_present(&mut self, rid: Rid, record: ClientRecord) {
        let before = self.check.records.insert(rid, record);
        self.check.recorded.insert(rid);
        let Some(&id) = self.by_rid.get(&rid) else {
            return violate!(self, "the table holds {rid}, who never lived");
        };
        let proc = &self.procs[id];
        let counts = !record.evicted && record.barrier >= self.check.barrier;
        let released = proc.dead
            && matches!(
                proc.ended,
                Some(ostrakon_core::Unmounted::Farewell | ostrakon_core::Unmounted::Barrier)
            );
        if before.is_none() && released && counts {
            let name = proc.name.clone();
            violate!(self, "{name} left, and now it is in the table again");
        }
        if record.evicted && before.is_some_and(|before| !before.evicted) {
            self.record_removed(rid);
        }
    }

    /// Checks the deletion of a record, or its mark as evicted.
    pub(crate) fn record_removed(&mut self, rid: Rid) {
        let Some(&id) = self.by_rid.get(&rid) else { return };
        let proc = &self.procs[id];
        let stable_for = self.now - self.hosts[proc.host].disturbed.max(self.disturbed);
        let time_limit = (self.options.recovery_ms + 2 * self.options.silence_max_ms) * 1_000 + 10_000_000;
        let healthy = self.is_running(id) && self.hosts[proc.host].path == Path::Fine && !proc.cut;
        let reachable = self.options.unreachable.is_none() && self.reaches_leader(proc.host);
        if reachable && healthy && !proc.unmounting && proc.was_connected && stable_for > time_limit {
            let name = proc.name.clone();
            violate!(
                self,
                "{name} is mounted, healthy and undisturbed, and was taken out of the table"
            );
        }
    }

    /// Whether the network works between this host and the leader. Only the leader removes records.
    fn reaches_leader(&self, host: usize) -> bool {
        let server = self.check.server.and_then(|ballot| self.by_rid.get(&ballot.rid));
        server.is_none_or(|&server| {
            let server = self.procs[server].host;
            !self.net.is_out_of_reach(host, server)
        })
    }

    /// Checks a higher barrier. It releases every node that still has a record.
    pub(super) fn barrier_rises(&mut self, barrier: u64) {
        let released = |record: &&ClientRecord| {
            !record.evicted && record.barrier >= self.check.barrier && record.barrier < barrier
        };
        let unheard = self.check.records.values().filter(released).find_map(|record| {
            let proc = &self.procs[*self.by_rid.get(&record.rid)?];
            (!proc.unmounting && !proc.evicted && !proc.fenced).then(|| proc.name.clone())
        });
        self.check.barrier = barrier;
        if let Some(name) = unheard {
            violate!(
                self,
                "the barrier rises to {barrier} and releases {name}, who did not say farewell"
            );
        }
    }

    pub(crate) fn client_connected(&mut self, id: ProcId, server: Ballot) {
        let proc = &mut self.procs[id];
        proc.connected = Some(server);
        proc.was_connected |= !proc.unmounting;
        let rid = proc.rid;
        let leaving = proc.unmounting;
        let gone = proc.evicted || proc.unmounting;
        let name = proc.name.clone();
        // A leaving node may greet a leader that has forgotten it, or never knew it.
        if !self.check.recorded.contains(&rid) && !leaving {
            violate!(self, "{name} was told that it is mounted, but never had a record");
        } else if self.check.record(rid).is_none() && !gone && self.check.server == Some(server) {
            violate!(self, "{name} was told that it is mounted, but its record is gone");
        }
        // An eviction that an earlier leader did not finish is forgotten.
        let admitted = self.check.server == Some(server) && self.check.record(rid).is_some();
        if self.procs[id].evicted && admitted && !self.has_evicted(server, rid) {
            self.procs[id].evicted = leaving || self.procs[id].knows_evicted;
        }
    }

    /// Whether this leader has evicted the node. A frozen node may read its welcome after that.
    fn has_evicted(&self, server: Ballot, rid: Rid) -> bool {
        let events = self
            .history
            .iter()
            .filter(|(_, by, _)| self.procs[*by].rid == server.rid);
        events
            .map(|(.., event)| event)
            .skip_while(|event| **event != Event::Elected(server))
            .any(|event| *event == Event::ClientEvicted(rid))
    }

    pub(super) fn client_evicted(&mut self, rid: Rid) {
        self.check.counts.evicted += 1;
        if let Some(&id) = self.by_rid.get(&rid) {
            self.procs[id].evicted = true;
        }
    }

    pub(super) fn answered(&mut self, id: ProcId, request: u64, status: Status, body: &[u8]) {
        let name = self.procs[id].name.clone();
        let Some(number) = self.procs[id].asked.remove(&request) else {
            return violate!(self, "{name} was answered what it did not ask: request {request}");
        };
        let right = number.wrapping_add(1).to_le_bytes();
        // Nothing may be done on behalf of an evicted node, though it may still leave cleanly.
        let has_lapsed = self.seats.lapsed.contains(&self.procs[id].rid);
        let refused = status == Status::Evicted && (self.procs[id].evicted || has_lapsed);
        if !refused && (status != Status::Ok || body != right) {
            violate!(
                self,
                "{name} asked for {number} + 1 and was told {status:?} {body:?}"
            );
        }
    }
}

/// Records of a table block, from its newer valid copy.
fn newest_records(copies: &[Option<TableCopy>; 2]) -> &[ClientRecord] {
    let newest = copies.iter().flatten().max_by_key(|copy| copy.seq);
    newest.map_or(&[], |copy| &copy.records)
}

fn newest(copies: &[Option<TableCopy>; 2]) -> BTreeMap<Rid, ClientRecord> {
    newest_records(copies)
        .iter()
        .map(|record| (record.rid, *record))
        .collect()
}
