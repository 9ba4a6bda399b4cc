//! Two boards that look after their own volume. Each boot runs the real [`Opener`], and then a real
//! mount with a [`Maintained`] store. A fence resets its victim.
//!
//! The checks of the [`World`](super::World) rest on a volume that exists and keeps its keys. Here
//! the disk may hold anything, and each step checks that:
//!
//! - at most one board leads;
//! - all openers find the same volume;
//! - no write of a format can land once a board has that volume, except one of its super block.

mod board;
mod disk;

use std::collections::VecDeque;

pub use board::Call;
use board::{Firmware, Packet, Port, Wire};
pub use disk::Disk;
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::store::{Client, Lane, Maintained, Parallel, Store, WithStreams};
use ostrakon_core::volume::{OpenError, Opener, Slot, Step, VolumePlan};
use ostrakon_core::*;

use super::dice::Dice;
use super::store::ends::Smallest;

/// W of both boards.
pub const WRITE_TIME: Duration = Duration::from_secs(2);

/// The size of the disk.
pub const BLOCKS: u64 = 500;

/// A condition that does not come within this time never does.
const PATIENCE: Duration = Duration::from_secs(120);
const BOOT_TIME: Duration = Duration::from_millis(100);
const CABLE_TIME: Duration = Duration::from_millis(2);

struct Board {
    firmware: Firmware,
    port: Port,
    wakes_at: Option<Instant>,
    /// The board stands still until then, with its disk request in hand.
    frozen_until: Instant,
    inbox: VecDeque<(Instant, Wire, Packet)>,
}

/// Two boards, one disk and one cable.
pub struct Appliance {
    /// Virtual time.
    pub now: Instant,
    /// All random choices.
    pub dice: Dice,
    /// The disk.
    pub disk: Disk,
    /// The slot that each board believes it has.
    pub slots: [Slot; 2],
    /// Whether the next boot of a board may erase the disk.
    pub erases: [bool; 2],
    /// Whether the boards only inspect the disk.
    pub inspects: bool,
    /// The answer to each fence of the other board.
    pub fence: FenceOutcome,
    /// The fences that have reset a running board.
    pub fences: u32,
    /// The volume that an opener has found.
    pub volume: Option<VolumeId>,
    plan: VolumePlan,
    transfer_blocks: u32,
    boards: [Board; 2],
}

const fn fence_param(board: usize) -> FenceParam {
    FenceParam([board as u8 + 1; _])
}

impl Appliance {
    /// A blank disk, and two boards without power.
    pub fn new(seed: u64) -> Self {
        let mut dice = Dice::new(seed);
        let bytes = vec![if dice.one_in(2) { 0 } else { u8::MAX }; BLOCKS as usize * BLOCK_BYTES];
        Self {
            now: Instant(1),
            disk: Disk {
                bytes,
                ..Disk::default()
            },
            slots: [Slot::First, Slot::Second],
            erases: [false; 2],
            inspects: false,
            fence: FenceOutcome::Done,
            fences: 0,
            volume: None,
            plan: VolumePlan::new(BLOCKS, 8)
                .and_then(|plan| plan.with_store(1056))
                .expect("the store fits"),
            transfer_blocks: if dice.one_in(4) { 1 } else { 16 },
            dice,
            boards: [(); 2].map(|()| Board {
                firmware: Firmware::Off(Instant::NEVER),
                port: Port::default(),
                wakes_at: None,
                frozen_until: Instant(0),
                inbox: VecDeque::new(),
            }),
        }
    }

    /// Stops a board at once. It boots after this time, or never.
    pub fn reset(&mut self, index: usize, off: Option<Duration>) {
        let board = &mut self.boards[index];
        let port = std::mem::take(&mut board.port);
        if let Some(DiskRequest::Write { first, count, .. }) = port.request {
            self.disk.interrupt(
                self.now,
                first.0,
                &port.buffer[..count as usize * BLOCK_BYTES],
                &mut self.dice,
            );
        }
        (board.wakes_at, board.frozen_until) = (off.map(|off| self.now + off), self.now);
        board.firmware = Firmware::Off(board.wakes_at.unwrap_or(Instant::NEVER));
    }

    /// Resets both boards, which boot up to 0.3 s apart.
    pub fn power_cycle(&mut self) {
        for board in 0..2 {
            let off = Duration(self.dice.scattered(1, 300_000));
            self.reset(board, Some(off));
        }
    }

    /// Lets a board stand still.
    pub fn freeze(&mut self, board: usize, time: Duration) {
        self.boards[board].frozen_until = self.now + time;
    }

    /// The board that leads.
    pub fn leader(&self) -> Option<usize> {
        self.boards.iter().position(|board| board.port.leads)
    }

    /// A board that has a write under way.
    pub fn writer(&self) -> Option<usize> {
        self.boards
            .iter()
            .position(|board| matches!(board.port.request, Some(DiskRequest::Write { .. })))
    }

    /// Whether one board leads, and both are connected to it.
    pub fn is_pair(&self) -> bool {
        let is_connected = |board: &Board| {
            board.frozen_until <= self.now
                && matches!(&board.firmware, Firmware::Mounted(node) if node.connected_to().is_some())
        };
        self.leader().is_some() && self.boards.iter().all(is_connected)
    }

    /// Why a board has not opened the volume.
    pub const fn refusal(&self, board: usize) -> Option<OpenError> {
        let Firmware::Refused(error) = self.boards[board].firmware else {
            return None;
        };
        Some(error)
    }

    fn client(&mut self, board: usize) -> Option<&mut Client<Call, 1>> {
        let Firmware::Mounted(node) = &mut self.boards[board].firmware else {
            return None;
        };
        Some(&mut node.service().caller)
    }

    /// Begins a request.
    ///
    /// # Panics
    /// If the board has no mount, or has a request under way.
    pub fn begin(&mut self, board: usize, request: &[u8]) {
        let client = self.client(board).expect("the board has a mount");
        client.application = Call {
            request: request.into(),
            ..Call::default()
        };
        client.begin(Lane(0));
        self.boards[board].wakes_at = Some(self.now);
    }

    /// Runs until a board has no request under way. Returns the last one since its boot.
    pub fn finish(&mut self, board: usize) -> Call {
        self.until(|this| this.client(board).is_none_or(|client| !client.is_busy(Lane(0))));
        self.client(board)
            .map(|client| client.application.clone())
            .unwrap_or_default()
    }

    /// Runs until the condition holds, and returns how long that took.
    ///
    /// # Panics
    /// If a check fails, or the condition does not come.
    #[track_caller]
    pub fn until(&mut self, mut holds: impl FnMut(&mut Self) -> bool) -> Duration {
        let began = self.now;
        while !holds(self) {
            assert!(
                self.now < began + PATIENCE,
                "no progress; refusals: {:?}",
                [0, 1].map(|board| self.refusal(board))
            );
            self.step(began + PATIENCE);
        }
        self.now.since(began)
    }

    /// Runs for this long.
    pub fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.step(end);
        }
    }

    fn step(&mut self, limit: Instant) {
        let due = self.boards.each_ref().map(|board| {
            let inputs = [
                board.wakes_at,
                board.port.ends_at,
                board.inbox.front().map(|packet| packet.0),
            ];
            inputs
                .into_iter()
                .flatten()
                .min()
                .unwrap_or(Instant::NEVER)
                .max(board.frozen_until)
        });
        let index = usize::from(due[1] < due[0]);
        self.now = due[index].min(limit).max(self.now + Duration(5));
        self.disk.land_late_writes(self.now);
        if due[index] <= self.now {
            self.turn(index);
            self.carry_output(index);
        }
        assert!(
            !self.boards.iter().all(|board| board.port.leads),
            "two boards lead"
        );
    }

    fn turn(&mut self, index: usize) {
        let (
            now,
            Board {
                firmware,
                port,
                wakes_at,
                inbox,
                ..
            },
        ) = (self.now, &mut self.boards[index]);
        port.now = now;
        let ended = port
            .ends_at
            .take_if(|at| *at <= now)
            .and_then(|_| port.request.take());
        let packet = inbox
            .front()
            .is_some_and(|packet| packet.0 <= now)
            .then(|| inbox.pop_front())
            .flatten();
        let outcome = ended.map(|request| (request.id(), self.disk.carry_out(request, &port.buffer)));
        match firmware {
            Firmware::Off(until) if *until <= now => self.boot(index),
            Firmware::Off(_) | Firmware::Refused(_) => {}
            Firmware::Opening(opener) => {
                if let Some(DiskRequest::Write { first, .. }) = ended {
                    assert!(
                        self.volume.is_none() || first < self.plan.geometry().region,
                        "a format writes to a volume in use"
                    );
                }
                outcome.inspect(|&(id, outcome)| opener.handle_disk(now, id, outcome));
                *wakes_at = None;
                match opener.poll(now, &mut port.buffer) {
                    Step::Disk(request) => port.request = Some(request),
                    Step::Fence(request) => port.fence = Some(request),
                    Step::Wait(until) => *wakes_at = until,
                    Step::Done(Err(error)) => *firmware = Firmware::Refused(error),
                    Step::Done(Ok(opened)) => self.mount(index, opened.state.volume),
                    other => unreachable!("{other:?}"),
                }
            }
            Firmware::Mounted(node) => {
                outcome.inspect(|&(id, outcome)| node.handle_disk(now, id, outcome));
                if let Some((_, wire, packet)) = packet {
                    port.receive(node, wire, packet);
                }
                match node.turn(port) {
                    None => *wakes_at = node.next_deadline(),
                    Some(_) => self.reset(index, Some(BOOT_TIME)),
                }
            }
        }
    }

    fn carry_output(&mut self, index: usize) {
        let (now, port) = (self.now, &mut self.boards[index].port);
        if port.request.is_some() && port.ends_at.is_none() {
            port.ends_at = Some(now + Duration(self.dice.between(500, 1500)));
        }
        let (packets, fence) = (std::mem::take(&mut port.outbox), port.fence.take());
        self.boards[1 - index].inbox.extend(
            packets
                .into_iter()
                .map(|(wire, packet)| (now + CABLE_TIME, wire, packet)),
        );
        let Some(FenceRequest { victim, .. }) = fence else {
            return;
        };
        let is_other = victim.fence_param != fence_param(index);
        let outcome = if is_other { self.fence } else { FenceOutcome::Done };
        if is_other
            && outcome != FenceOutcome::Failed
            && !matches!(self.boards[1 - index].firmware, Firmware::Off(_))
        {
            self.fences += 1;
            self.reset(1 - index, Some(BOOT_TIME));
        }
        self.boards[index].wakes_at = Some(now);
        match &mut self.boards[index].firmware {
            Firmware::Opening(opener) => opener.handle_fence(now, victim.ballot, outcome),
            Firmware::Mounted(node) => node.handle_fence(now, victim.ballot, outcome),
            Firmware::Off(_) | Firmware::Refused(_) => {}
        }
    }

    fn random<const BYTES: usize>(&mut self) -> [u8; BYTES] {
        std::array::from_fn(|_| self.dice.any() as u8)
    }

    /// Gives a board a new port, and returns the configuration for it.
    fn configure(&mut self, index: usize) -> Config {
        let config = Config {
            voter: Some(VoterConfig::fencing(
                ([10, 0, 0, index as u8 + 1], 7000).into(),
                fence_param(index),
            )),
            write_time_max: WRITE_TIME,
            transfer_blocks: self.transfer_blocks,
            checksum: crc32c::crc32c,
            ..Config::client(Rid::new(self.dice.any().max(1)).expect("not 0"))
        };
        (self.boards[index].port, self.boards[index].wakes_at) = (Port::new(&config), Some(self.now));
        config
    }

    fn boot(&mut self, index: usize) {
        let config = self.configure(index);
        let opener = Opener::new(
            self.plan,
            self.slots[index],
            &config,
            VolumeId(self.random()),
            VolumeKey(self.random()),
        );
        self.boards[index].firmware = Firmware::Opening(Box::new(match self.erases[index] {
            _ if self.inspects => Opener::inspect(self.plan, &config),
            true => opener.erasing(fence_param(1 - index)),
            false => opener,
        }));
    }

    fn mount(&mut self, index: usize, volume: VolumeId) {
        let is_quiet = self
            .disk
            .late
            .iter()
            .all(|late| late.1 < self.plan.geometry().region.0);
        assert!(
            self.volume.is_some() || is_quiet,
            "a write of an earlier format may still land"
        );
        assert_eq!(
            *self.volume.get_or_insert(volume),
            volume,
            "the disk was formatted twice"
        );
        let store = Store::new(Smallest::new(1), Parallel::ONE);
        let ends = WithStreams {
            service: NoService,
            backend: Maintained::new(store, self.plan.layout().expect("the plan has a store")),
            caller: Client::new(Call::default()).renewing_sessions(),
        };
        let node = Mount::new(
            self.now,
            self.configure(index),
            self.random(),
            FixedMemory::default(),
            ends,
        );
        self.boards[index].firmware = Firmware::Mounted(Box::new(node));
    }
}
