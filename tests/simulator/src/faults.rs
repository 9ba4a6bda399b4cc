//! The faults and repairs of a world, for scenarios and for random runs. Each returns whether it
//! has changed anything.

use ostrakon_core::BlockNo;
use ostrakon_core::format::SUPER_COPIES;

use super::clock::Time;
use super::disk::{Area, Path};
use super::host::{Input, ProcId};
use super::net::ImpostorKind;
use super::options::FaultKind;
use super::recording::RecordedEvent;
use super::service::ADD_ONE;
use super::trace::note;
use super::world::{SimEvent, World};

impl World {
    /// Notes that something has changed for this host, for better or worse.
    fn disturb(&mut self, host: usize) {
        self.hosts[host].disturbed = self.now;
    }

    /// Notes that something has changed for all hosts.
    pub(super) fn disturb_all(&mut self) {
        self.disturbed = self.now;
    }

    /// Crashes a process. Its machine stays on and resets the process's connections.
    pub(crate) fn crash_process(&mut self, proc: ProcId) {
        self.kill(proc, false);
    }

    fn kill(&mut self, proc: ProcId, silent: bool) {
        let host = self.procs[proc].host;
        if self.process_on(host) != Some(proc) {
            return;
        }
        self.hosts[host].process = None;
        self.procs[proc].dead = true;
        self.procs[proc].connected = None;
        self.disturb_all();
        note!(
            self,
            &self.procs[proc].name,
            "{}",
            if silent { "loses power" } else { "crashes" }
        );
        self.record_event(|| RecordedEvent::Dies(proc, silent));
        self.abandon_conns(proc, silent);
        self.abandon_io(proc);
        self.plan_restart(host);
    }

    pub(crate) fn plan_restart(&mut self, host: usize) {
        if let Some(span) = self.options.restart_after {
            let after = span.draw(&mut self.dice);
            self.disturb_all();
            self.after(after, SimEvent::Start(host));
        }
    }

    /// Starts a process on this host if there is none. Powers the host on first.
    pub(crate) fn start_if_free(&mut self, host: usize) -> bool {
        let free = self.hosts[host].process.is_none();
        if free {
            self.disturb_all();
            self.start_process(host);
        }
        free
    }

    /// Crashes the process on this host, if there is one.
    pub fn crash(&mut self, host: usize) -> bool {
        let proc = self.process_on(host);
        if let Some(proc) = proc {
            self.crash_process(proc);
        }
        proc.is_some()
    }

    /// Cuts the power of a machine. Its connections are not reset, but go silent.
    pub fn power_off(&mut self, host: usize) -> bool {
        if let Some(proc) = self.process_on(host) {
            self.kill(proc, true);
        }
        self.hosts[host].program = None;
        let had_power = std::mem::take(&mut self.hosts[host].power);
        if had_power {
            note!(self, &self.hosts[host].name, "has no power");
            self.disturb_all();
        }
        had_power
    }

    /// Starts a new process with a new rid on a host that has none.
    pub fn restart(&mut self, host: usize) -> bool {
        self.start_if_free(host)
    }

    /// Pauses the process on this host.
    pub fn pause(&mut self, host: usize) -> bool {
        self.disturb(host);
        let running = self.hosts[host]
            .process
            .as_mut()
            .filter(|process| !process.paused);
        let Some(process) = running else {
            return false;
        };
        process.paused = true;
        let id = process.id;
        note!(self, &self.procs[id].name, "is paused");
        self.record_event(|| RecordedEvent::Pauses(id));
        true
    }

    /// Resumes a paused process, which then gets everything that has arrived meanwhile.
    pub fn resume(&mut self, host: usize) -> bool {
        let Some(process) = &self.hosts[host].process else {
            return false;
        };
        let proc = process.id;
        let paused = process.paused;
        self.resume_process(proc);
        paused
    }

    pub(crate) fn resume_process(&mut self, proc: ProcId) {
        let host = self.procs[proc].host;
        self.disturb_all();
        let paused = |process: &mut Box<super::host::Process>| process.id == proc && process.paused;
        let Some(mut process) = self.hosts[host].process.take_if(paused) else {
            return;
        };
        note!(self, &self.procs[proc].name, "runs again");
        self.record_event(|| RecordedEvent::Resumes(proc));
        process.paused = false;
        self.procs[proc].runs_since = self.now;
        let held = process.held.take();
        // All input is delivered before the node is polled, so that no timeout comes before a message.
        let (offers, inputs): (Vec<_>, Vec<_>) = std::mem::take(&mut process.inbox)
            .into_iter()
            .partition(|what| matches!(what, Input::Offer(..)));
        self.put_process(host, process);
        if let Some((request, bytes)) = held {
            self.submit(proc, request, &bytes);
        }
        for what in offers {
            if let Input::Offer(key, end) = what {
                self.offer_end(key, end);
            }
        }
        for what in inputs {
            self.deliver(proc, what);
        }
        self.touch(host);
    }

    /// Freezes the process between its next decision to write and that write. Not under a lease:
    /// see the fault model.
    pub fn freeze_in_write(&mut self, host: usize) -> bool {
        self.disturb(host);
        let may = !self.options.silence.has_lease();
        let host = &mut self.hosts[host];
        may && !std::mem::replace(&mut host.freeze_in_write, true) && host.process.is_some()
    }

    /// Crashes the process as soon as it has issued its next write.
    pub fn crash_in_write(&mut self, host: usize) -> bool {
        let host = &mut self.hosts[host];
        !std::mem::replace(&mut host.crash_in_write, true) && host.process.is_some()
    }

    /// Makes the next crash of this host's process tear its writes in flight, as far as the budget allows.
    pub fn tear_next_write(&mut self, host: usize) {
        self.hosts[host].tear_next_write = true;
    }

    /// Cuts the network from one host to the other, but not back.
    pub fn cut_one_way(&mut self, from: usize, to: usize) -> bool {
        let whole = !self.net.is_cut(from, to);
        note!(
            self,
            "net",
            "from {} to {}: cut",
            self.hosts[from].name,
            self.hosts[to].name
        );
        self.net.set_cut(from, to, true);
        self.record_event(|| RecordedEvent::Link(from, to, true));
        self.disturb_all();
        whole
    }

    /// Cuts the network between two hosts in both directions.
    pub fn cut_link(&mut self, a: usize, b: usize) -> bool {
        self.cut_one_way(a, b) | self.cut_one_way(b, a)
    }

    /// Cuts a host off from all others.
    pub fn isolate(&mut self, host: usize) -> bool {
        let others = (0..self.hosts.len()).filter(|&other| other != host);
        others.fold(false, |cut, other| self.cut_link(host, other) | cut)
    }

    /// Repairs the whole network, and removes all impostors.
    pub fn heal(&mut self) -> bool {
        let broken = !self.net.is_whole();
        if broken {
            note!(self, "net", "is whole again");
            for from in 0..self.hosts.len() {
                for to in 0..self.hosts.len() {
                    if self.net.is_cut(from, to) {
                        self.record_event(|| RecordedEvent::Link(from, to, false));
                    }
                    self.net.set_cut(from, to, false);
                }
            }
            for host in 0..self.hosts.len() {
                self.remove_impostor(host);
            }
            self.disturb_all();
            self.wake_pipes();
        }
        broken
    }

    /// Repairs the network between these hosts.
    pub fn heal_between(&mut self, hosts: &[usize]) {
        for &from in hosts {
            for &to in hosts {
                if self.net.is_cut(from, to) {
                    self.record_event(|| RecordedEvent::Link(from, to, false));
                }
                self.net.set_cut(from, to, false);
            }
            self.remove_impostor(from);
        }
        self.disturb_all();
        self.wake_pipes();
    }

    /// Takes the disk from a host. Requests fail, or (`hangs`) are never answered.
    pub fn lose_disk(&mut self, host: usize, hangs: bool) -> bool {
        self.set_path(host, if hangs { Path::Hanging } else { Path::Failing })
    }

    /// Gives a host its disk back.
    pub fn restore_disk(&mut self, host: usize) -> bool {
        self.set_path(host, Path::Fine)
    }

    fn set_path(&mut self, host: usize, path: Path) -> bool {
        note!(self, &self.hosts[host].name, "way to the disk: {path:?}");
        // A machine without power finds the disk again when it starts.
        let power = self.hosts[host].power;
        let before = std::mem::replace(&mut self.hosts[host].path, path);
        self.record_event(|| RecordedEvent::Path(host, path == Path::Fine));
        self.disturb(host);
        self.disturb_all();
        power && before != path
    }

    /// Corrupts a block of the region, or (`medium`) makes it unreadable, within the budget.
    pub fn corrupt_region(&mut self, medium: bool) -> bool {
        if (medium && self.uses_2019_rules()) || !self.spend_torn() {
            // The 2019 rules read the whole region at once, and never promised to survive an
            // unreadable sector.
            return false;
        }
        let block = self.device.random_region_block(&mut self.dice);
        self.damage(block, medium);
        true
    }

    /// Makes a block unreadable and unwritable.
    pub fn destroy_block(&mut self, block: BlockNo) {
        self.damage(block.0, true);
        self.refuse_writes(block);
    }

    /// Corrupts a superblock copy, if both are valid, the same, and not being written.
    pub fn corrupt_superblock(&mut self, medium: bool) -> bool {
        if self.uses_2019_rules() {
            // The 2019 rules have only one copy, and never promised to survive this.
            return false;
        }
        let busy = self.is_written(|area| matches!(area, Area::Super(_)));
        let [Some(first), Some(second)] = self.check.supers else {
            return false;
        };
        let may = first == second && !busy;
        if may {
            let copy = self.dice.below(2) as usize;
            self.damage(SUPER_COPIES[copy].0, medium);
        }
        may
    }

    /// The content of one superblock copy.
    pub fn super_copy(&self, copy: usize) -> Vec<u8> {
        self.device.blocks(SUPER_COPIES[copy].0, 1).to_vec()
    }

    /// An old write to a superblock copy lands long after W, which breaks A3. The checks are not told,
    /// because no process has done wrong.
    pub fn land_overdue(&mut self, copy: usize, bytes: &[u8]) {
        note!(
            self,
            "disk",
            "an overdue write lands on copy {copy} of the superblock"
        );
        self.device.write_sectors(SUPER_COPIES[copy].0, 0, bytes);
        if self.options.has_seats() {
            self.landed_with_seats(SUPER_COPIES[copy].0, 1);
        }
    }

    /// Corrupts the older copy of a table block, if both are valid and neither is being written. Not
    /// while a block refuses writes: the other copy may be all that there is.
    pub fn corrupt_table(&mut self) -> bool {
        if self.device.refuses_any() {
            return false;
        }
        if self.uses_electors() {
            // The volume has no table. The heartbeat is damaged instead.
            let bell = self.dice.below(2);
            // Medium errors persist, and one doorbell must work.
            let medium = bell == u64::from(self.volume.0[0] & 1) && self.dice.one_in(2);
            self.damage(self.device.geometry().doorbell.0 + bell, medium);
            return true;
        }
        let block = self.dice.below(self.check.table.len() as u64) as usize;
        let busy = self.is_written(|area| matches!(area, Area::Table { .. }));
        let [Some(first), Some(second)] = &self.check.table[block] else {
            return false;
        };
        let older = usize::from(first.seq > second.seq);
        if !busy {
            let layout = self.device.geometry();
            let at = layout.clients.0 + block as u64 + older as u64 * u64::from(layout.clients_blocks);
            self.damage(at, false);
        }
        !busy
    }

    fn is_written(&self, kind: impl Fn(Area) -> bool) -> bool {
        let mut writes = self
            .in_flight
            .iter()
            .filter(|pending| pending.is_write && (pending.may_land() || !pending.answered));
        writes.any(|pending| kind(self.device.area(pending.target, pending.count)))
    }

    fn damage(&mut self, block: u64, medium: bool) {
        note!(
            self,
            "disk",
            "block {} {}",
            BlockNo(block),
            if medium { "is on bad medium" } else { "rots" }
        );
        if medium {
            self.device.spoil(block);
        } else {
            self.device.rot(block, &mut self.dice);
        }
        self.corrupted(self.device.area(block, 1));
        self.disturb_all();
    }

    /// Makes the clock jump forward, if no write is in flight anywhere and no host has a lease. See the
    /// fault model.
    pub fn jump_clock(&mut self, host: usize, by: Time) -> bool {
        let may =
            !self.options.silence.has_lease() && !self.is_written(|_| true) && !self.has_orphaned_write();
        if may {
            note!(self, &self.hosts[host].name, "clock jumps by {by} us");
            self.hosts[host].clock.jump(self.now, by);
            self.note_clock_jump();
            self.disturb(host);
            self.disturb_all();
            self.touch(host);
        }
        may && self.process_on(host).is_some()
    }

    /// Tells the process on this host to leave.
    pub fn unmount(&mut self, host: usize) -> bool {
        let Some(proc) = self.process_on(host).filter(|&proc| self.is_running(proc)) else {
            return false;
        };
        let stays = !std::mem::replace(&mut self.procs[proc].unmounting, true);
        if stays {
            note!(self, &self.procs[proc].name, "is told to leave");
            let now = self.hosts[host].clock.local(self.now);
            self.procs[proc].unmount_requested_at = Some(now);
            let mut process = self.take_process(host);
            process.mount.unmount(now);
            self.put_process(host, process);
            self.touch(host);
            self.expect_leaving_in_time(proc);
        }
        stays
    }

    /// Tells the process on this host to leave by force.
    pub fn force(&mut self, host: usize) -> bool {
        let Some(proc) = self.process_on(host).filter(|&proc| self.is_running(proc)) else {
            return false;
        };
        note!(self, &self.procs[proc].name, "is told to leave by force");
        let forced = std::mem::replace(&mut self.procs[proc].forced, true);
        self.disturb_all();
        let mut process = self.take_process(host);
        process.mount.force();
        self.put_process(host, process);
        self.touch(host);
        !forced
    }

    /// Makes the process on this host send a request to the service. `false` if the node accepts
    /// no request now.
    pub fn request(&mut self, host: usize) -> bool {
        let Some(proc) = self.process_on(host).filter(|&proc| self.is_running(proc)) else {
            return false;
        };
        let number = self.dice.any();
        let mut process = self.take_process(host);
        let id = process.mount.submit(ADD_ONE, &number.to_le_bytes());
        self.put_process(host, process);
        self.touch(host);
        if let Some(id) = id {
            note!(
                self,
                &self.procs[proc].name,
                "asks for {number} + 1 in request {}",
                id.0
            );
            self.procs[proc].asked.insert(id.0, number);
        }
        id.is_some()
    }

    /// Resets all connections of this host.
    pub fn reset_connections_of(&mut self, host: usize) {
        note!(
            self,
            "net",
            "every connection of {} is reset",
            self.hosts[host].name
        );
        for (key, _) in self.net.conns_of(host) {
            self.reset_conn(key);
        }
        self.disturb_all();
    }

    /// Resets a random connection.
    pub fn reset_some_connection(&mut self) -> bool {
        let keys = self.net.keys();
        let key = self.dice.pick(&keys);
        if let Some(key) = key {
            note!(self, "net", "connection {key} is reset");
            self.reset_conn(key);
            self.disturb_all();
        }
        key.is_some()
    }

    /// Causes a random fault, and draws the time of the next one.
    pub(crate) fn inject_random(&mut self) {
        if !self.chaos {
            return;
        }
        let after = self.options.chaos.every.draw(&mut self.dice);
        self.after(after, SimEvent::Chaos);
        self.randomize_signals();
        if let Some(index) = self.dice.weighted(&self.options.chaos.weights) {
            let fault_kind = FaultKind::ALL[index];
            if !fault_kind.kills() || !self.options.silence.has_lease() || self.log_has_room() {
                let injected = self.inject(fault_kind);
                self.check.counts.faults += u64::from(injected);
            }
        }
    }

    /// `false` if the fault has changed nothing, because there was nothing to crash or to repair.
    fn inject(&mut self, fault_kind: FaultKind) -> bool {
        let hosts = self.hosts.len();
        let any = self.dice.below(hosts as u64) as usize;
        let other = self.dice.below(hosts as u64) as usize;
        let leader = self.server();
        match (fault_kind, leader) {
            (FaultKind::Crash, _) => self.crash(any),
            (FaultKind::CrashLeader, Some(leader)) => self.crash(leader),
            (FaultKind::CrashInWrite, _) => {
                let target = self.leader_or(any);
                self.hosts[target].tear_next_write = self.dice.one_in(2);
                self.crash_in_write(target)
            }
            (FaultKind::PowerOff, _) => self.power_off(any),
            (FaultKind::Restart, _) => self.start_if_free(any),
            (FaultKind::Pause, _) => self.pause_for_a_while(any),
            (FaultKind::PauseLeader, Some(leader)) => self.pause_for_a_while(leader),
            (FaultKind::FreezeInWrite, _) => {
                let target = self.leader_or(any);
                self.freeze_in_write(target)
            }
            (FaultKind::Resume, _) => self.resume(any),
            (FaultKind::Isolate, _) => self.isolate(any),
            (FaultKind::IsolateLeader, Some(leader)) => self.isolate(leader),
            (FaultKind::CutLink, _) if any != other && self.dice.one_in(2) => self.cut_link(any, other),
            (FaultKind::CutLink, _) if any != other => self.cut_one_way(any, other),
            (FaultKind::Heal, _) => self.heal(),
            (FaultKind::ResetConnection, _) => self.reset_some_connection(),
            (FaultKind::LoseDisk, _) => {
                let hangs = self.dice.one_in(2);
                self.lose_disk(any, hangs)
            }
            (FaultKind::FindDisk, _) => self.restore_disk(any),
            (FaultKind::RotRegion, _) => self.corrupt_region(false),
            (FaultKind::RotSuper, _) => self.corrupt_superblock(false),
            (FaultKind::RotTable, _) => self.corrupt_table(),
            (FaultKind::BadMedium, _) if self.dice.one_in(4) => self.corrupt_superblock(true),
            (FaultKind::BadMedium, _) => self.corrupt_region(true),
            (FaultKind::JumpClock, _) => {
                let by = self.dice.scattered(1_000, 3_600_000_000);
                self.jump_clock(any, by)
            }
            (FaultKind::Stranger, _) => self.stranger(any, 1),
            (FaultKind::Flood, _) => {
                let target = self.leader_or(any);
                self.stranger(target, 40)
            }
            (FaultKind::Impostor, _) => {
                let target = self.leader_or(any);
                let behavior = self.dice.pick(&ImpostorKind::ALL).unwrap_or(ImpostorKind::Mute);
                let after = self.dice.scattered(100_000, 20_000_000);
                let begins = !self.has_impostor(target) && self.impersonate(target, behavior);
                if begins {
                    self.after(after, SimEvent::RemoveImpostor(target));
                }
                begins
            }
            (FaultKind::LoseRegion, _) => self.lose_region(),
            (FaultKind::RefuseWrites, _) => self.refuse_some_writes(),
            (FaultKind::Unmount, _) => self.unmount(any),
            (FaultKind::Force, _) => self.force(any),
            (FaultKind::Request, _) => self.request(any),
            (FaultKind::CrashLeader | FaultKind::PauseLeader | FaultKind::IsolateLeader, None)
            | (FaultKind::CutLink, _) => false,
        }
    }

    fn leader_or(&mut self, host: usize) -> usize {
        match self.server() {
            Some(leader) if self.dice.one_in(2) => leader,
            _ => host,
        }
    }

    fn pause_for_a_while(&mut self, host: usize) -> bool {
        let ran = self.pause(host);
        if let Some(proc) = self.process_on(host) {
            let after = if self.dice.one_in(3) {
                self.dice.between(1_000_000, 20_000_000)
            } else {
                self.dice.scattered(1_000, 20_000_000)
            };
            self.after(after, SimEvent::Resume(proc));
        }
        ran
    }
}
