//! Requests (C3), comparisons (C6, C7), healing (C9), and the disks that execute them.

use ostrakon_mirror::rules::{Access, Confirmation, Repair};

use super::state::{Command, Lane, Owner, Reply, Stage, State, Task, Value, Work, Write};
use super::{Copies, Fault, Steps, Violation};

impl State {
    /// Whether the resync has ended. `None` without a peer that has accepted.
    fn is_in_sync(&self, host: usize) -> Option<bool> {
        match self.hosts[host].session.as_ref()?.stage {
            Stage::Opening | Stage::Left => None,
            Stage::Resyncing | Stage::Resynced | Stage::PeerNotified(_) => Some(false),
            Stage::Paired => Some(true),
        }
    }

    fn write_own(&mut self, host: usize, lane: Lane, value: Value) {
        self.hosts[host].disk.write = Some(Write {
            value,
            is_durable: true,
            owner: Owner::Own(lane),
        });
    }

    fn begin(&mut self, host: usize, lane: Lane, (work, value): (Work, Value), order: Option<Command>) {
        self.hosts[host].tasks[lane as usize] = Some(Task {
            work,
            value,
            confirmation: order.map_or(Confirmation::Unasked, |_| Confirmation::Awaited),
            is_obsolete: !self.hosts[host].is_newest,
        });
        if let Some(order) = order {
            self.order(host, order);
        }
    }

    /// Acts on the peer's block.
    fn repair(&mut self, world: &Copies, host: usize, lane: Lane, mut task: Task, theirs: Value) {
        let is_in_sync = self.is_in_sync(host) == Some(true);
        let repair = |ours: Value| {
            world
                .rules
                .repair(ours.condition(), theirs.condition(), is_in_sync)
        };
        if repair(task.value) == Repair::Take && world.rules.reads_again(is_in_sync) {
            task.value = self.hosts[host].disk.cached;
        }
        task.work = if lane == Lane::Request {
            Work::Read
        } else {
            Work::Repair
        };
        match repair(task.value) {
            // Two wrong values may differ.
            _ if task.value == theirs && theirs != Value::Wrong => {}
            Repair::Take => {
                task.value = theirs;
                self.write_own(
                    host,
                    lane,
                    if theirs == Value::Former {
                        Value::Wrong
                    } else {
                        theirs
                    },
                );
            }
            Repair::Give if lane == Lane::Comparison => {
                task.confirmation = Confirmation::Awaited;
                self.order(host, Command::Write(lane, task.value, is_in_sync));
            }
            Repair::Give | Repair::Leave => {}
        }
        self.hosts[host].tasks[lane as usize] = Some(task);
    }

    fn acknowledge(&mut self, host: usize, task: Task) -> Result<(), Violation> {
        self.hosts[host].tasks[Lane::Request as usize] = None;
        match (task.work, task.value) {
            (Work::Write, Value::Wrong) => return Err(Violation::Lost),
            (Work::Write, Value::Open) => self.decide(true),
            (Work::Write, _) => {}
            _ if task.is_obsolete => return Err(Violation::Stale),
            (_, Value::Wrong) => return Err(Violation::Stale),
            (_, Value::Damaged)
                if task.confirmation == Confirmation::Given && self.is_in_sync(host).is_some() =>
            {
                return Err(Violation::FalseCorruption);
            }
            _ => {}
        }
        Ok(())
    }
}

impl Steps<'_> {
    pub(super) fn disk_steps(&mut self) {
        let world = self.world;
        let host = self.host;
        let disk = self.state.hosts[self.host].disk;
        if let Some(value) = disk.late_write {
            self.add("has a write that lands late", |state| {
                (state.hosts[host].disk.cached, state.hosts[host].disk.late_write) = (value, None);
            });
            self.add("has a write that never lands", |state| {
                state.hosts[host].disk.late_write = None;
            });
        }
        if disk.cached != disk.durable {
            self.add("has its cache written back", |state| {
                state.hosts[host].disk.durable = disk.cached;
            });
        }
        let Some(write) = disk.write else { return };
        self.add("sees its write complete", |state| {
            let disk = &mut state.hosts[host].disk;
            (disk.cached, disk.write) = (write.value, None);
            if write.is_durable || !world.has_caches {
                disk.durable = write.value;
            }
            if let Owner::Leader(leader, lane) = write.owner {
                state.reply(leader.into(), Reply::Done(lane));
            }
        });
    }

    pub(super) fn task_steps(&mut self) {
        let world = self.world;
        let state = self.state;
        let host = self.host;
        let own = &state.hosts[host];
        if !own.serves {
            return;
        }
        for lane in [Lane::Request, Lane::Comparison] {
            let writes = own
                .disk
                .write
                .is_some_and(|write| write.owner == Owner::Own(lane));
            let must_wait = own.tasks[1 - lane as usize].is_some() && world.rules.must_wait(true, false);
            match (own.tasks[lane as usize], lane) {
                (None, _) if must_wait || own.disk.write.is_some() => {}
                (None, Lane::Request) => self.begin_requests(),
                (None, Lane::Comparison) => self.begin_comparisons(),
                (Some(task), _) if !writes => self.advance_task(lane, task),
                (Some(_), _) => {}
            }
        }
    }

    fn begin_requests(&mut self) {
        let world = self.world;
        let host = self.host;
        let own = &self.state.hosts[self.host];
        let is_in_sync = self.state.is_in_sync(host);
        let found = own.disk.cached;
        if is_in_sync.is_none() && !own.is_alone() {
            return;
        }
        let forwards = is_in_sync.is_some_and(|is_in_sync| world.rules.forwards(is_in_sync));
        let value = if own.is_newest { Value::Open } else { Value::Wrong };
        // A replaced leader could overwrite the last intact block. By then its replica is out of date.
        let has_damage = self
            .state
            .hosts
            .iter()
            .any(|host| host.disk.durable == Value::Damaged);
        let may_write = own.is_newest || !has_damage;
        let write = |state: &mut State| {
            // A corrupt block left the last write's outcome undecided. Either value is correct.
            if value == Value::Open {
                state.rename_values(|value| {
                    if value == Value::Open {
                        Value::Current
                    } else {
                        value
                    }
                });
            }
            let order = forwards.then_some(Command::Write(Lane::Request, value, true));
            state.begin(host, Lane::Request, (Work::Write, value), order);
            state.write_own(host, Lane::Request, value);
        };
        if may_write {
            self.add("begins a write", write);
        }
        self.add("begins a read", |state| {
            if forwards && world.rules.heals_read(found.condition()) {
                state.begin(
                    host,
                    Lane::Request,
                    (Work::Fetch(None), found),
                    Some(Command::Fetch(Lane::Request)),
                );
            } else {
                state.begin(
                    host,
                    Lane::Request,
                    (Work::Read, found),
                    forwards.then_some(Command::Confirm),
                );
            }
        });
    }

    fn begin_comparisons(&mut self) {
        let world = self.world;
        let host = self.host;
        let own = &self.state.hosts[self.host];
        let stage = own.session.as_ref().map(|session| session.stage);
        let scrubs = stage == Some(Stage::Paired) && world.fault != Fault::None;
        if stage != Some(Stage::Resyncing) && !scrubs {
            return;
        }
        let begin = |state: &mut State, found| {
            state.begin(
                host,
                Lane::Comparison,
                (Work::Fetch(None), found),
                Some(Command::Fetch(Lane::Comparison)),
            );
        };
        self.add("compares the block", |state| begin(state, own.disk.cached));
        if world.fault == Fault::Misread && !self.state.has_had_fault {
            self.add("compares the block, and misreads it", |state| {
                state.has_had_fault = true;
                begin(state, Value::Damaged);
            });
        }
    }

    fn advance_task(&mut self, lane: Lane, task: Task) {
        let world = self.world;
        let host = self.host;
        let own = &self.state.hosts[self.host];
        let access = if task.work == Work::Write {
            Access::Write
        } else {
            Access::Read
        };
        match task.work {
            Work::Fetch(Some(theirs)) if own.disk.write.is_none() => {
                self.add("receives its peer's block", |state| {
                    state.repair(world, host, lane, task, theirs);
                });
            }
            Work::Repair if task.confirmation != Confirmation::Awaited => {
                self.add("ends its comparison", |state| {
                    let own = &mut state.hosts[host];
                    own.tasks[lane as usize] = None;
                    if let Some(session) = own
                        .session
                        .as_mut()
                        .filter(|session| session.stage == Stage::Resyncing)
                    {
                        session.stage = Stage::Resynced;
                    }
                });
            }
            Work::Write | Work::Read
                if world
                    .rules
                    .may_complete(access, task.confirmation, own.is_alone()) =>
            {
                self.add_checked("acknowledges the request", |state| {
                    if task.confirmation == Confirmation::Awaited {
                        // Without C3 the peer's answer would come for a task that has ended.
                        state.leave_session(host);
                    }
                    state.acknowledge(host, task)
                });
            }
            _ => {}
        }
    }
}
