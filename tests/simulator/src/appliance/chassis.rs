//! The hardware that both boards share, their state as seen from outside, and its invariants.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::ops::Range;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::{DiskError, Duration, FenceOutcome, Geometry, Instant, VolumeId};
use ostrakon_kit::Order;
use ostrakon_kit::kv::{self, Change, PairState, Role, Slot};
use ostrakon_testkit::Wire;

use super::call::{Bytes, Call, CallId, End, Observation, Record};
use super::cards::Declaration;
use super::medium::{Medium, ReadDriver, Write};
use super::noise::Noise;
use super::{BLOCKS, BOOT_TIME, WRITE_TIME};
use crate::dice::Dice;

/// A serial port that has this many bursts waiting drops further ones.
const BURSTS_MAX: usize = 32;

/// What a board runs from its next boot on.
#[derive(Clone, Copy, Debug)]
pub struct Setup {
    /// The slot that it believes it has.
    pub slot: Slot,
    /// Its memory.
    pub declaration: Declaration,
    /// Whether it uses the async calls.
    pub is_async: bool,
    /// The size of its disk buffer.
    pub buffer_blocks: usize,
    /// Whether it formats a blank disk by itself.
    pub may_format: bool,
    /// Whether its first call is a reformat.
    pub reformats: bool,
    /// It watches [`WATCHED`](super::WATCHED), and pauses this long after each change.
    pub watch_pause: Option<Duration>,
    /// The timeout of its calls.
    pub timeout: Duration,
    /// The other work in each round of its main loop or executor.
    pub work: Duration,
    /// Whether a blocking board uses `begin`, `poll` and `result` where it can.
    pub is_superloop: bool,
    /// Whether an async board's disk driver blocks instead of awaiting.
    pub driver_blocks: bool,
    /// Whether it uses `wait`, or busy polling for an async driver. Otherwise it uses `poll`, or yields.
    pub catches_up: bool,
    /// Whether a blocking board takes its cable for a network that may have other hosts.
    pub is_networked: bool,
    /// Whether it runs a voter without a store instead.
    pub is_plain_voter: bool,
    /// Its W.
    pub write_time: Duration,
    /// Its `silence_max`; `None` for the default.
    pub silence_max: Option<Duration>,
    /// Whether its random source gives the same bytes at each boot.
    pub repeats_random: bool,
    /// A deliberate bug, to test the checker: the last step of a transaction is a call of its own.
    pub splits_transactions: bool,
}

/// One board.
pub struct Controller {
    /// Its firmware.
    pub setup: Setup,
    /// Its read driver.
    pub driver: ReadDriver,
    /// The keys at its watch's last `Synced` or `Committed`, unless a `Reset` has followed.
    pub watched: Option<BTreeMap<Bytes, Bytes>>,
    /// The result of its last [`Call::PairState`].
    pub pair_state: Option<PairState>,
    /// The longest time for which a task of lower priority could not have run.
    pub awake_max: Duration,
    /// The longest poll of its node or its runner.
    pub poll_max: Duration,
    /// Its network refuses to listen. An async board has only the serial link, which cannot.
    pub cannot_listen: bool,
    /// Its warnings about that.
    pub listen_warnings: u32,
    /// The boots that have ended with `Entropy`.
    pub entropy_errors: u32,
    /// The connections that a blocking board has closed in order.
    pub(super) closes: u32,
    /// Those that it has aborted.
    pub(super) aborts: u32,
    /// Its requests that touch these blocks fail with this error. Writes do not cure that.
    pub(super) broken_blocks: Option<(Range<u64>, DiskError)>,
    pub(super) boot: Boot,
    /// Counts the resets. The firmware of an earlier count is dead.
    pub(super) resets: u32,
    pub(super) wakes_at: Instant,
    frozen_until: Instant,
    pub(super) queued: VecDeque<CallId>,
}

/// The state of a board that a reset clears.
#[derive(Default)]
pub(super) struct Boot {
    pub(super) is_running: bool,
    /// Input wakes the board.
    pub(super) is_asleep: bool,
    pub(super) awake_since: Option<Instant>,
    pub(super) is_mounted: bool,
    pub(super) is_connected: bool,
    pub(super) leads: bool,
    pub(super) write: Option<Write>,
    pub(super) call: Option<CallId>,
    pub(super) input: Wire,
    pub(super) orders: VecDeque<(Instant, Order)>,
    /// The source of a board whose random bytes repeat.
    pub(super) repeating_dice: Option<Dice>,
    staged: BTreeMap<Bytes, Bytes>,
}

/// Everything but the firmware.
pub struct Chassis {
    /// Virtual time.
    pub now: Instant,
    /// All random choices.
    pub dice: Dice,
    /// The shared disk.
    pub disk: Medium,
    /// The boards.
    pub boards: [Controller; 2],
    /// All calls so far.
    pub calls: Vec<Record>,
    /// The outcome of each fence.
    pub fence: FenceOutcome,
    /// The fences that have reset a running board.
    pub fences: u32,
    /// How often a board was told to stop leading.
    pub step_downs: u32,
    /// The warnings that a request has exceeded W.
    pub write_time_warnings: u32,
    /// The noise on the disk's bus.
    pub noise: Option<Noise>,
    /// The next write takes this much longer.
    pub(super) stall: Option<Duration>,
    /// The volume that a board has opened.
    pub volume: Option<VolumeId>,
    /// A volume that a reformat may erase, even after a board has opened it.
    pub(super) erasable_volume: Option<VolumeId>,
    /// The writes that formats have made to the blocks of the election and of the store.
    pub format_writes: u64,
    /// A board learns the outcome of its fence after this time.
    pub(super) fence_time: Duration,
    pub(super) disk_latency: Duration,
    /// The share of the disk requests that fail, or take until their limit.
    pub(super) disk_error_percent: u64,
    pub(super) bits_per_second: u32,
    pub(super) line_error_percent: u64,
    pub(super) is_line_cut: bool,
    pub(super) observations: Vec<Observation>,
    /// The first invariant that was violated.
    pub(super) violation: Option<String>,
    pub(super) is_verbose: bool,
    pub(super) geometry: Geometry,
}

impl Chassis {
    pub(super) fn new(seed: u64) -> Self {
        let mut dice = Dice::new(seed);
        let mut disk = Medium::default();
        disk.bytes = vec![if dice.one_in(2) { 0 } else { u8::MAX }; BLOCKS as usize * BLOCK_BYTES];
        let boards = [Slot::First, Slot::Second].map(|slot| Controller {
            setup: Setup {
                slot,
                declaration: Declaration::DEFAULT,
                is_async: dice.one_in(2),
                buffer_blocks: if dice.one_in(4) { 1 } else { 16 },
                may_format: true,
                reformats: false,
                watch_pause: None,
                timeout: Duration::from_secs(60),
                work: Duration::ZERO,
                is_superloop: false,
                driver_blocks: false,
                catches_up: true,
                is_networked: false,
                is_plain_voter: false,
                write_time: WRITE_TIME,
                silence_max: None,
                repeats_random: false,
                splits_transactions: false,
            },
            driver: ReadDriver::default(),
            watched: None,
            pair_state: None,
            awake_max: Duration::ZERO,
            poll_max: Duration::ZERO,
            cannot_listen: false,
            listen_warnings: 0,
            entropy_errors: 0,
            closes: 0,
            aborts: 0,
            broken_blocks: None,
            boot: Boot::default(),
            resets: 0,
            wakes_at: Instant::NEVER,
            frozen_until: Instant(0),
            queued: VecDeque::new(),
        });
        Self {
            now: Instant(1),
            dice,
            disk,
            boards,
            calls: Vec::new(),
            fence: FenceOutcome::Done,
            fences: 0,
            step_downs: 0,
            write_time_warnings: 0,
            noise: None,
            stall: None,
            volume: None,
            erasable_volume: None,
            format_writes: 0,
            fence_time: Duration::ZERO,
            disk_latency: Duration::from_millis(1),
            disk_error_percent: 0,
            bits_per_second: 1_000_000,
            line_error_percent: 0,
            is_line_cut: false,
            observations: Vec::new(),
            violation: None,
            is_verbose: false,
            geometry: Geometry::plan(BLOCKS, 8).expect("the volume fits"),
        }
    }

    pub(super) fn trace(&self, board: usize, what: fmt::Arguments<'_>) {
        if self.is_verbose {
            println!("{:11.6} board {board}: {what}", self.now.0 as f64 / 1e6);
        }
    }

    pub(super) fn require(&mut self, holds: bool, violation: &str) {
        if !holds && self.violation.is_none() {
            self.violation = Some(violation.to_owned());
        }
    }

    /// Stops a board at once. It boots after this time, or never.
    pub fn reset(&mut self, board: usize, off: Option<Duration>) {
        self.trace(board, format_args!("is reset for {off:?}"));
        self.end_call(board, End::Abandoned);
        let controller = &mut self.boards[board];
        if let Some(write) = std::mem::take(&mut controller.boot).write {
            self.disk.interrupt(
                self.now,
                write,
                controller.setup.write_time.min(WRITE_TIME),
                &mut self.dice,
            );
        }
        (controller.resets, controller.watched) = (controller.resets + 1, None);
        controller.wakes_at = off.map_or(Instant::NEVER, |off| self.now + off);
        controller.frozen_until = self.now;
    }

    /// Cuts the power of both boards and of the disk. The boards boot up to 0.3 s apart.
    pub fn power_cycle(&mut self) {
        self.disk.lose_power(&mut self.dice);
        for board in 0..2 {
            let off = Duration(self.dice.scattered(1, 300_000));
            self.reset(board, Some(off));
        }
    }

    /// Lowers W to the longest durable write plus one round of a superloop, and removes all other work.
    pub fn tighten_write_time(&mut self) {
        let requests = 1 + u64::from(self.disk.has_write_cache);
        for Controller { setup, .. } in &mut self.boards {
            setup.write_time = Duration(requests * self.disk_latency.0 * 3 / 2 + 600);
            (setup.work, setup.watch_pause) = (Duration::ZERO, setup.watch_pause.and(Some(Duration::ZERO)));
        }
    }

    /// Stalls a board, with its disk request pending.
    pub fn freeze(&mut self, board: usize, time: Duration) {
        self.trace(board, format_args!("freezes for {time:?}"));
        self.boards[board].frozen_until = self.now + time;
    }

    /// Sends a running board a command after this time.
    pub fn order(&mut self, board: usize, delay: Duration, order: Order) {
        self.boards[board]
            .boot
            .orders
            .push_back((self.now + delay, order));
    }

    /// The board that leads.
    pub fn leader(&self) -> Option<usize> {
        self.boards.iter().position(|board| board.boot.leads)
    }

    /// A board that has a write in flight.
    pub fn writer(&self) -> Option<usize> {
        self.boards.iter().position(|board| board.boot.write.is_some())
    }

    /// Whether one board leads, and both are connected to it.
    pub fn is_pair(&self) -> bool {
        let is_connected = |board: &Controller| board.frozen_until <= self.now && board.boot.is_connected;
        self.leader().is_some() && self.boards.iter().all(is_connected)
    }

    /// Queues a call. The board makes it when it runs, and has ended its earlier calls.
    pub fn begin(&mut self, board: usize, call: Call) -> CallId {
        self.boards[board].queued.push_back(self.calls.len());
        self.calls.push(Record {
            board,
            call,
            dropped_after: None,
            entries: Vec::new(),
            lost: Vec::new(),
            end: None,
        });
        self.calls.len() - 1
    }

    pub(super) fn has_call_to_begin(&self, board: usize) -> bool {
        self.boards[board].boot.call.is_none() && !self.boards[board].queued.is_empty()
    }

    pub(super) fn next_call(&mut self, board: usize) -> Option<(CallId, Call)> {
        let id = self.boards[board].queued.pop_front()?;
        self.boards[board].boot.call = Some(id);
        self.observations.push(Observation::Began(id));
        self.trace(board, format_args!("begins call {id}: {}", self.calls[id].call));
        Some((id, self.calls[id].call.clone()))
    }

    pub(super) fn end_call(&mut self, board: usize, end: End) {
        if let Some(id) = self.boards[board].boot.call.take() {
            self.calls[id].end = Some(end);
            self.observations.push(Observation::Ended(id));
            self.trace(board, format_args!("ends call {id}: {end:?}"));
        }
    }

    pub(super) fn note_change(&mut self, board: usize, change: Result<Change<'_>, kv::Error>) {
        let controller = &mut self.boards[board];
        let keys = &mut controller.boot.staged;
        let observation = match change {
            Ok(Change::Put { key, value }) => {
                keys.insert(key.into(), value.into());
                Observation::Changed(board, key.into(), Some(value.into()))
            }
            Ok(Change::Delete { key }) => {
                keys.remove(key);
                Observation::Changed(board, key.into(), None)
            }
            Ok(Change::Synced) => {
                controller.watched = Some(keys.clone());
                Observation::WatchSynced(board)
            }
            Ok(Change::Committed) => {
                controller.watched = Some(keys.clone());
                Observation::WatchCommitted(board)
            }
            // After an error the watch starts over.
            _ => {
                (controller.watched, controller.boot.staged) = (None, BTreeMap::new());
                Observation::WatchReset(board)
            }
        };
        self.trace(board, format_args!("watch: {observation}"));
        self.observations.push(observation);
    }

    pub(super) fn note_pair_state(&mut self, board: usize, state: PairState) {
        let Boot {
            leads, is_connected, ..
        } = self.boards[board].boot;
        let is_true = match state.role {
            Role::Active => leads,
            Role::Standby => is_connected && !leads,
            _ => !state.is_standby_ready,
        };
        self.require(is_true, "the pair's state contradicts the board's events");
        self.boards[board].pair_state = Some(state);
    }

    /// When a board runs next.
    pub(super) fn due(&self, board: usize) -> Instant {
        let Controller {
            boot,
            wakes_at,
            frozen_until,
            ..
        } = &self.boards[board];
        let input_at = if !boot.is_asleep {
            Instant::NEVER
        } else if self.has_call_to_begin(board) {
            self.now
        } else {
            boot.input.next_arrival().min(self.next_order_at(board))
        };
        input_at.min(*wakes_at).max(*frozen_until)
    }

    pub(super) fn next_order_at(&self, board: usize) -> Instant {
        self.boards[board]
            .boot
            .orders
            .front()
            .map_or(Instant::NEVER, |order| order.0)
    }

    /// `line_error_percent` of the writes are truncated, or have a flipped bit.
    pub(super) fn send(&mut self, board: usize, bytes: &[u8]) {
        let peer = &mut self.boards[1 - board].boot;
        if peer.is_running
            && !self.is_line_cut
            && peer.input.backlog() < BURSTS_MAX
            && let Some(burst) = peer.input.send(self.now, bytes, self.bits_per_second)
            && self.line_error_percent > 0
            && self.dice.below(100) < self.line_error_percent
        {
            let at = self.dice.below(burst.len() as u64) as usize;
            if self.dice.one_in(2) {
                burst.truncate(at + 1);
            } else {
                burst[at] ^= 1 << self.dice.below(8);
            }
        }
    }

    pub(super) fn fence_peer(&mut self, board: usize) -> FenceOutcome {
        if self.fence != FenceOutcome::Failed && self.boards[1 - board].boot.is_running {
            self.fences += 1;
            self.reset(1 - board, Some(BOOT_TIME));
        }
        self.fence
    }

    /// A board has opened the volume.
    pub(super) fn note_mount(&mut self, board: usize) {
        if self.erasable_volume.is_some()
            && self
                .disk
                .volume()
                .is_none_or(|found| Some(found) == self.erasable_volume)
        {
            return;
        }
        self.boards[board].boot.is_mounted = true;
        let is_quiet = self
            .disk
            .late
            .iter()
            .all(|(_, write)| write.first < self.geometry.region.0);
        self.require(
            self.volume.is_some() || is_quiet,
            "a write of an earlier format may still land",
        );
        if let Some(found) = self.disk.volume() {
            let first = *self.volume.get_or_insert(found);
            self.require(first == found, "the disk was formatted twice");
        }
    }

    /// Begins a disk request. Returns when it ends, and its error.
    pub(super) fn begin_request(&mut self, limit: Duration) -> (Instant, Result<(), DiskError>) {
        let latency = Duration(
            self.dice
                .between(self.disk_latency.0 / 2, self.disk_latency.0 * 3 / 2),
        );
        let fails = self.disk_error_percent > 0 && self.dice.below(100) < self.disk_error_percent;
        match self.disk.outage {
            _ if latency > limit || fails && self.dice.one_in(4) => {
                (self.now + limit, Err(DiskError::TimedOut))
            }
            _ if fails => (self.now + latency, Err(DiskError::Failed)),
            outage => (self.now + latency, outage.map_or(Ok(()), Err)),
        }
    }

    /// Like `begin_request`, for a board's transfer of these bytes.
    pub(super) fn begin_transfer(
        &mut self,
        board: usize,
        (first, bytes): (u64, &[u8]),
        limit: Duration,
    ) -> (Instant, Result<(), DiskError>) {
        let (end, result) = self.begin_request(limit);
        let last = first + (bytes.len() / BLOCK_BYTES) as u64 - 1;
        match &self.boards[board].broken_blocks {
            Some((blocks, error)) if first < blocks.end && blocks.start <= last => (
                if *error == DiskError::TimedOut {
                    self.now + limit
                } else {
                    end
                },
                Err(*error),
            ),
            _ => (end, result),
        }
    }

    pub(super) fn end_read(&mut self, board: usize, first: u64, buffer: &mut [u8]) -> Result<(), DiskError> {
        let Controller { driver, boot, .. } = &mut self.boards[board];
        let content = self.disk.read(board, first, buffer.len())?;
        driver.deliver(content, buffer, !boot.is_mounted, &mut self.dice);
        self.noise
            .as_mut()
            .map_or(Ok(()), |noise| noise.disturb(self.now, buffer, &mut self.dice))
    }

    /// A write that fails may still have landed.
    pub(super) fn end_write(&mut self, board: usize, has_failed: bool) {
        let write = self.boards[board]
            .boot
            .write
            .take()
            .expect("a write is under way");
        self.boards[board].driver.note_write(&write.bytes);
        let is_cut_off = self.disk.outage.is_some() || self.boards[board].broken_blocks.is_some();
        if has_failed && (is_cut_off || self.dice.one_in(2)) {
            return;
        }
        // A reformat rings the doorbell to find out whether the volume is in use.
        let is_ring = write.first == self.geometry.doorbell.0
            && self
                .volume
                .is_some_and(|volume| ostrakon_core::format::names_volume(&write.bytes, &volume));
        if !self.boards[board].boot.is_mounted && !is_ring && write.first >= self.geometry.region.0 {
            self.format_writes += 1;
            self.require(self.volume.is_none(), "a format writes to a volume in use");
        }
        self.disk.write(&write);
    }
}
