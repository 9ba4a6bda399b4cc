//! Two boards in virtual time, with one disk and a cable.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::ffi::c_void;
use std::mem::MaybeUninit;
use std::ptr::null_mut;
use std::rc::Rc;
use std::slice;

use ostrakon_c::*;

use crate::common::new_volume;

pub(crate) const SECOND: u64 = 1_000_000;
const SECTOR: usize = 512;
pub(crate) const CLIENTS: u32 = 8;
pub(crate) const MOUNT_BYTES: usize = OSTRAKON_KIT_BASE_BYTES
    + OSTRAKON_KIT_LINK_BYTES
    + OSTRAKON_MOUNT_BASE_BYTES
    + CLIENTS as usize * OSTRAKON_MOUNT_CLIENT_BYTES;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Elector,
    Mount,
}

pub(crate) struct World {
    pub(crate) now_us: Cell<u64>,
    pub(crate) disk: RefCell<Vec<u8>>,
    /// The bytes on their way to each board.
    cable: [RefCell<VecDeque<u8>>; 2],
    pub(crate) is_cut: Cell<bool>,
    draws: Cell<u8>,
}

/// The context of a board's functions.
pub(crate) struct Hardware {
    pub(crate) world: Rc<World>,
    slot: usize,
    pub(crate) kit: Cell<*mut ostrakon_kit>,
    /// The disk's error code, or 0 for success.
    pub(crate) disk_fault: Cell<u32>,
    pub(crate) unflushed: Cell<bool>,
    pub(crate) has_entropy: Cell<bool>,
    pub(crate) remains: Cell<ostrakon_remains>,
    pub(crate) leads: Cell<bool>,
    pub(crate) fence: Cell<Option<ostrakon_fence_request>>,
    pub(crate) known_leader: Cell<ostrakon_ballot>,
    /// The remaining time last passed to the watchdog.
    pub(crate) watchdog_us: Cell<u64>,
    /// The result of the call that `follow` made to the kit.
    pub(crate) reentry: Cell<i32>,
    pub(crate) events: RefCell<Vec<ostrakon_event_kind>>,
    /// The `count` and `needed` of each event with the detail OTHER_FAULT.
    pub(crate) other_faults: RefCell<Vec<(u32, u32)>>,
    pub(crate) warnings: RefCell<Vec<i32>>,
    pub(crate) link: Cell<Option<ostrakon_link_state>>,
    /// The port sends only after a flush.
    queued: RefCell<Vec<u8>>,
}

pub(crate) fn hardware<'a>(context: *mut c_void) -> &'a Hardware {
    // SAFETY: each context is a leaked `Hardware`.
    unsafe { &*context.cast() }
}

/// 16 bits at 1 kHz, so it wraps after 65 s.
extern "C" fn counter(context: *mut c_void) -> u64 {
    (hardware(context).world.now_us.get() / 1000 + 60_000) & 0xffff
}

extern "C" fn disk_read(context: *mut c_void, sector: u64, bytes: *mut u8, length: usize, _: u64) -> u32 {
    let board = hardware(context);
    // SAFETY: the kit passes its buffer.
    let bytes = unsafe { slice::from_raw_parts_mut(bytes, length) };
    bytes.copy_from_slice(&board.world.disk.borrow()[sector as usize * SECTOR..][..length]);
    board.disk_fault.get()
}

extern "C" fn disk_write(context: *mut c_void, sector: u64, bytes: *const u8, length: usize, _: u64) -> u32 {
    let board = hardware(context);
    if board.disk_fault.get() == 0 {
        // SAFETY: the kit passes its buffer.
        let bytes = unsafe { slice::from_raw_parts(bytes, length) };
        board.world.disk.borrow_mut()[sector as usize * SECTOR..][..length].copy_from_slice(bytes);
        board.unflushed.set(true);
    }
    board.disk_fault.get()
}

extern "C" fn disk_flush(context: *mut c_void, _: u64) -> u32 {
    hardware(context).unflushed.set(false);
    hardware(context).disk_fault.get()
}

extern "C" fn random(context: *mut c_void, bytes: *mut u8, length: usize) -> u32 {
    let board = hardware(context);
    let draw = board.world.draws.replace(board.world.draws.get() + 1);
    for at in 0..length {
        // SAFETY: the kit passes its buffer.
        unsafe { bytes.add(at).write(draw.wrapping_mul(41).wrapping_add(at as u8)) };
    }
    (!board.has_entropy.get()).into()
}

extern "C" fn fence(context: *mut c_void, _: u64, request: *const ostrakon_fence_request) -> u32 {
    // SAFETY: the kit passes a request.
    hardware(context).fence.set(Some(unsafe { *request }));
    ostrakon_fence_outcome::Pending as u32
}

extern "C" fn follow(context: *mut c_void, _: u64, leadership: *const ostrakon_leadership) -> u32 {
    let board = hardware(context);
    // SAFETY: the kit passes a leadership, and is alive.
    unsafe {
        board
            .leads
            .set((*leadership).kind == ostrakon_leadership_kind::Lead);
        board.reentry.set(ostrakon_kit_unmount(board.kit.get()));
    }
    board.remains.get() as u32
}

extern "C" fn guard(context: *mut c_void, now_us: u64, until_us: u64) {
    hardware(context).watchdog_us.set(until_us.saturating_sub(now_us));
}

extern "C" fn tell(context: *mut c_void, event: *const ostrakon_event) {
    // SAFETY: the kit passes an event.
    let told = unsafe { &*event };
    if told.detail == ostrakon_detail::OtherFault {
        hardware(context)
            .other_faults
            .borrow_mut()
            .push((told.count, told.needed));
    }
    // SAFETY: the kit passes an event.
    hardware(context)
        .events
        .borrow_mut()
        .push(unsafe { (*event).kind });
}

extern "C" fn warn(context: *mut c_void, error: i32) {
    hardware(context).warnings.borrow_mut().push(error);
}

extern "C" fn hear(context: *mut c_void, leader: ostrakon_ballot) {
    hardware(context).known_leader.set(leader);
}

extern "C" fn link_read(context: *mut c_void, bytes: *mut u8, length: usize) -> i32 {
    let board = hardware(context);
    let mut cable = board.world.cable[board.slot].borrow_mut();
    let count = length.min(cable.len());
    for (at, byte) in cable.drain(..count).enumerate() {
        // SAFETY: the kit passes its buffer.
        unsafe { bytes.add(at).write(byte) };
    }
    count as i32
}

/// Takes at most 100 bytes between two flushes.
extern "C" fn link_write(context: *mut c_void, bytes: *const u8, length: usize) -> i32 {
    let mut queued = hardware(context).queued.borrow_mut();
    let count = length.min(100 - queued.len());
    // SAFETY: the kit passes its buffer.
    queued.extend(unsafe { slice::from_raw_parts(bytes, count) });
    count as i32
}

extern "C" fn link_flush(context: *mut c_void) -> i32 {
    let board = hardware(context);
    let sent = board.queued.take();
    if !board.world.is_cut.get() {
        board.world.cable[1 - board.slot].borrow_mut().extend(sent);
    }
    0
}

extern "C" fn link_changed(context: *mut c_void, state: ostrakon_link_state) {
    hardware(context).link.set(Some(state));
}

pub(crate) type PolledCall = unsafe extern "C" fn(*mut ostrakon_kit, *mut u64) -> i32;

/// One controller. Its fields may change before `init`.
pub(crate) struct Controller {
    pub(crate) kind: Kind,
    pub(crate) hardware: &'static Hardware,
    pub(crate) board: ostrakon_board,
    pub(crate) link: ostrakon_link,
    pub(crate) config: ostrakon_config,
    pub(crate) memory: Vec<u64>,
    pub(crate) is_on: bool,
    due_us: u64,
    /// The polled call that replaces the turns, until `result` holds its result.
    pub(crate) call: Option<PolledCall>,
    /// The last result of a turn, and how the run has ended.
    pub(crate) result: i32,
    pub(crate) exit_reason: ostrakon_detail,
}

impl Controller {
    fn new(kind: Kind, world: Rc<World>, slot: usize) -> Self {
        let hardware = Box::leak(Box::new(Hardware {
            world,
            slot,
            kit: Cell::new(null_mut()),
            disk_fault: Cell::new(0),
            unflushed: Cell::new(false),
            has_entropy: Cell::new(true),
            remains: Cell::new(ostrakon_remains::Nothing),
            leads: Cell::new(false),
            fence: Cell::new(None),
            known_leader: Cell::default(),
            watchdog_us: Cell::new(0),
            reentry: Cell::new(0),
            events: RefCell::default(),
            other_faults: RefCell::default(),
            warnings: RefCell::default(),
            link: Cell::new(None),
            queued: RefCell::default(),
        }));
        let hardware: &'static Hardware = hardware;
        let context = std::ptr::from_ref(hardware).cast_mut().cast();
        let buffer = vec![0; 4 * OSTRAKON_BLOCK_BYTES].leak();
        let board = ostrakon_board {
            context,
            counter,
            counter_bits: 16,
            counter_hz: 1000,
            disk_read,
            disk_write,
            disk_flush,
            sectors: (hardware.world.disk.borrow().len() / SECTOR) as u64,
            sector_bytes: SECTOR as u32,
            reserved: 0,
            disk_buffer_bytes: buffer.len(),
            disk_buffer: buffer.as_mut_ptr(),
            random,
            fence_param: [b'A' + slot as u8; _],
            fence,
            follow,
            sleep: None,
            guard: Some(guard),
            tell: Some(tell),
            warn: Some(warn),
            hear: Some(hear),
            is_fence_immediate: 1,
        };
        let link = ostrakon_link {
            context,
            read: link_read,
            write: link_write,
            flush: Some(link_flush),
            changed: Some(link_changed),
            bits_per_second: 115_200,
            reserved: 0,
        };
        let mut config = MaybeUninit::uninit();
        // SAFETY: either call fills the configuration.
        let (mut config, bytes) = unsafe {
            let (_, bytes) = match kind {
                Kind::Elector => (
                    ostrakon_elector_config_default(config.as_mut_ptr()),
                    OSTRAKON_KIT_ELECTOR_BYTES,
                ),
                Kind::Mount => (ostrakon_config_default(config.as_mut_ptr()), MOUNT_BYTES),
            };
            (config.assume_init(), bytes)
        };
        (config.voter, config.can_fence) = (1, 1);
        (config.server_addr.family, config.server_addr.port) = (4, 7000);
        config.server_addr.ip[..4].copy_from_slice(&[10, 0, 0, 1 + slot as u8]);
        Self {
            kind,
            hardware,
            board,
            link,
            config,
            // As after a reset, the memory is not cleared.
            memory: vec![u64::MAX; bytes / 8],
            is_on: false,
            due_us: 0,
            call: None,
            result: 0,
            exit_reason: ostrakon_detail::None,
        }
    }

    pub(crate) fn kit(&self) -> *mut ostrakon_kit {
        self.hardware.kit.get()
    }

    pub(crate) fn leads(&self) -> bool {
        self.is_on && self.hardware.leads.get()
    }

    pub(crate) fn init(&mut self) -> i32 {
        let memory = self.memory.as_mut_ptr().cast();
        let bytes = self.memory.len() * 8;
        let kit = self.hardware.kit.as_ptr();
        // SAFETY: all pointers are valid, and the memory stays.
        unsafe {
            match self.kind {
                Kind::Elector => ostrakon_kit_init_elector(memory, bytes, &self.board, kit),
                Kind::Mount => ostrakon_kit_init_mount(memory, bytes, CLIENTS, &self.board, &self.link, kit),
            }
        }
    }

    pub(crate) fn start(&mut self) -> i32 {
        // SAFETY: the kit is null or alive.
        let error = unsafe { ostrakon_kit_start(self.kit(), &self.config) };
        self.is_on |= error == 0;
        error
    }

    pub(crate) fn switch_on(&mut self) {
        assert_eq!((self.init(), self.start()), (0, 0));
    }

    pub(crate) fn turn(&mut self) -> i32 {
        let mut sleep_us = 0;
        // SAFETY: the kit is null or alive.
        self.result = unsafe {
            match self.call {
                Some(call) => call(self.kit(), &mut sleep_us),
                None => ostrakon_kit_turn(self.kit(), &mut sleep_us, &mut self.exit_reason),
            }
        };
        if self.result != ostrakon_error::Nothing as i32 {
            self.call = None;
        }
        self.due_us = self.hardware.world.now_us.get() + sleep_us;
        self.result
    }

    /// The controller sleeps for as long as the kit allows, unless a byte arrives.
    fn is_due(&self) -> bool {
        let Hardware { world, slot, .. } = self.hardware;
        self.is_on && (world.now_us.get() >= self.due_us || !world.cable[*slot].borrow().is_empty())
    }
}

pub(crate) struct Pair {
    pub(crate) world: Rc<World>,
    pub(crate) a: Controller,
    pub(crate) b: Controller,
}

impl Pair {
    /// Both controllers are off.
    pub(crate) fn new(kind: Kind) -> Self {
        let world = Rc::new(World {
            now_us: Cell::new(0),
            disk: RefCell::new(new_volume(if kind == Kind::Mount { CLIENTS } else { 0 })),
            cable: Default::default(),
            is_cut: Cell::new(false),
            draws: Cell::new(1),
        });
        let [a, b] = [0, 1].map(|slot| Controller::new(kind, Rc::clone(&world), slot));
        Self { world, a, b }
    }

    /// `a` leads, and `b` has had time to find it.
    pub(crate) fn running(kind: Kind) -> Self {
        let mut pair = Self::new(kind);
        pair.a.switch_on();
        pair.run_until(|pair| pair.a.leads());
        pair.b.switch_on();
        pair.run_for(3 * SECOND);
        pair
    }

    fn step(&mut self) {
        self.world.now_us.set(self.world.now_us.get() + 1000);
        for controller in [&mut self.a, &mut self.b] {
            if controller.is_due() {
                controller.turn();
            }
        }
        assert!(!(self.a.leads() && self.b.leads()), "two leaders");
    }

    pub(crate) fn run_for(&mut self, time_us: u64) {
        for _ in 0..time_us / 1000 {
            self.step();
        }
    }

    #[track_caller]
    pub(crate) fn run_until(&mut self, holds: impl Fn(&Self) -> bool) {
        let deadline = self.world.now_us.get() + 60 * SECOND;
        while !holds(self) {
            let events = [&self.a.hardware.events, &self.b.hardware.events];
            assert!(self.world.now_us.get() < deadline, "{events:?}");
            self.step();
        }
    }
}
