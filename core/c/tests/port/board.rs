//! A port in memory: a device, a clock that jumps to the next deadline, and no network.

use std::ffi::c_void;
use std::ptr;

use ostrakon_c::*;
use ostrakon_error as E;

use crate::common::format_image;

/// The volume's client capacity.
pub(crate) const CLIENTS: u32 = 8;
const BYTES: usize = OSTRAKON_MOUNT_BASE_BYTES + CLIENTS as usize * OSTRAKON_MOUNT_CLIENT_BYTES;
const DEVICE_BLOCKS: usize = 192;

/// Memory for a mount with eight clients, aligned as it must be.
pub(crate) struct Memory(pub(crate) Vec<u64>);

impl Memory {
    pub(crate) const BYTES: usize = BYTES;

    pub(crate) fn new() -> Self {
        Self(vec![0xa5a5_a5a5_a5a5_a5a5; BYTES.div_ceil(8)])
    }

    pub(crate) fn start(&mut self, config: &ostrakon_config) -> (E, *mut ostrakon_mount) {
        self.start_with(BYTES, CLIENTS, config)
    }

    pub(crate) fn start_with(
        &mut self,
        bytes: usize,
        clients: u32,
        config: &ostrakon_config,
    ) -> (E, *mut ostrakon_mount) {
        let mut mount = ptr::null_mut();
        let memory = self.0.as_mut_ptr().cast::<c_void>();
        // SAFETY: the memory is as large as `bytes` says or larger, and everything else is ours.
        let error = unsafe { ostrakon_start(memory, bytes, clients, 0, config, &mut mount) };
        (error, mount)
    }
}

/// A voter that can fence.
pub(crate) fn voter() -> ostrakon_config {
    let mut config = std::mem::MaybeUninit::uninit();
    // SAFETY: filled by the call, which is checked.
    let mut config = unsafe {
        assert_eq!(ostrakon_config_default(config.as_mut_ptr()), E::None);
        config.assume_init()
    };
    config.rid = 7;
    config.seed = [7; 32];
    config.voter = 1;
    config.can_fence = 1;
    config.server_addr = ostrakon_address {
        ip: [127, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0],
        port: 7000,
        family: 4,
        ..Default::default()
    };
    config
}

/// What the functions below work on.
pub(crate) struct Board {
    pub(crate) now: u64,
    pub(crate) device: Vec<u8>,
    buffer: Vec<u8>,
    pending_request: Option<ostrakon_disk_request>,
    pub(crate) events: Vec<ostrakon_event>,
    /// The fences that were requested. The board does not answer them.
    pub(crate) victims: Vec<ostrakon_ballot>,
    /// The last leadership passed to `follow`, and the number of step-down requests.
    pub(crate) leadership: Option<ostrakon_leadership>,
    pub(crate) steps_down: u32,
    /// What `follow` reports as still running, and after how many step-down requests it does so.
    pub(crate) remains: u32,
    pub(crate) stepped_down_after: u32,
    /// Leaves once it leads.
    pub(crate) leaves: bool,
    /// The mount that `tell` re-enters, and the result of that call.
    pub(crate) calls_back: *mut ostrakon_mount,
    pub(crate) reentry_result: Option<E>,
}

impl Board {
    /// A board whose device holds a new volume.
    pub(crate) fn new() -> Self {
        Self::for_clients(CLIENTS)
    }

    pub(crate) fn for_clients(clients_max: u32) -> Self {
        Self {
            now: 1,
            device: format_image(DEVICE_BLOCKS, clients_max),
            buffer: vec![0; OSTRAKON_BLOCK_BYTES],
            pending_request: None,
            events: Vec::new(),
            victims: Vec::new(),
            leadership: None,
            steps_down: 0,
            stepped_down_after: 1,
            remains: ostrakon_remains::Nothing as u32,
            leaves: false,
            calls_back: ptr::null_mut(),
            reentry_result: None,
        }
    }

    /// The functions of this board. It must not be touched while one of them may be called.
    pub(crate) fn platform(&mut self) -> ostrakon_platform {
        ostrakon_platform {
            context: (&raw mut *self).cast(),
            now,
            wait: Some(wait),
            follow,
            guard: None,
            tell,
            net,
            send,
            entrust: None,
            fence,
            disk_buffer,
            disk,
            is_fence_immediate: 1,
        }
    }

    /// Like [`platform`](Self::platform), for an elector.
    pub(crate) fn elector_platform(&mut self) -> ostrakon_elector_platform {
        ostrakon_elector_platform {
            context: (&raw mut *self).cast(),
            now,
            wait: Some(wait_as_elector),
            follow,
            guard: None,
            tell,
            fence,
            disk_buffer,
            disk,
            is_fence_immediate: 1,
        }
    }

    pub(crate) fn has_event(&self, kind: ostrakon_event_kind) -> bool {
        self.events.iter().any(|event| event.kind == kind)
    }

    /// Executes the disk request, if there is one. `complete` takes its id and the bytes read.
    pub(crate) fn execute_request(&mut self, complete: impl FnOnce(u32, *const u8, usize) -> E) -> bool {
        let Some(request) = self.pending_request.take() else {
            return false;
        };
        let first = request.first_block as usize * OSTRAKON_BLOCK_BYTES;
        let blocks = &mut self.device[first..][..request.count as usize * OSTRAKON_BLOCK_BYTES];
        let mut read = ptr::null();
        let mut bytes = 0;
        match request.kind {
            ostrakon_disk_kind::Read => (read, bytes) = (blocks.as_ptr(), blocks.len()),
            ostrakon_disk_kind::Write => blocks.copy_from_slice(&self.buffer),
            ostrakon_disk_kind::Flush => {}
        }
        assert_eq!(complete(request.id, read, bytes), E::None);
        true
    }

    /// Executes the disk request, or waits until the deadline. Returns whether to leave.
    fn advance(&mut self, deadline: u64, complete: impl FnOnce(u32, *const u8, usize) -> E) -> bool {
        if self.execute_request(complete) {
            self.now += 100;
        } else {
            self.now = deadline.clamp(self.now + 1, self.now + 1_000_000);
        }
        assert!(self.now < 600_000_000, "a single node ran for ten minutes");
        self.leaves
            && self
                .leadership
                .is_some_and(|of| of.kind == ostrakon_leadership_kind::Lead)
    }
}

/// Lets all boards use the device and the clock of the first one. Calls `turn` for each board, with
/// its index, once a millisecond.
pub(crate) fn share<const N: usize>(
    mut boards: [&mut Board; N],
    seconds: u64,
    mut turn: impl FnMut(usize, &mut Board),
) {
    let mut device = std::mem::take(&mut boards[0].device);
    let start = boards[0].now;
    for millisecond in 1..=seconds * 1_000 {
        for (index, board) in boards.iter_mut().enumerate() {
            (board.device, board.now) = (device, start + millisecond * 1_000);
            turn(index, board);
            device = std::mem::take(&mut board.device);
        }
    }
    for board in boards {
        board.device.clone_from(&device);
    }
}

/// SAFETY of all functions below: the context is the board, which nobody else touches during the call.
unsafe fn board<'a>(context: *mut c_void) -> &'a mut Board {
    // SAFETY: see above.
    unsafe { &mut *context.cast() }
}

unsafe extern "C" fn now(context: *mut c_void) -> u64 {
    // SAFETY: see `board`.
    unsafe { board(context) }.now
}

unsafe extern "C" fn wait(context: *mut c_void, mount: *mut ostrakon_mount, deadline: u64) {
    // SAFETY: see `board`; the mount is alive.
    unsafe {
        let board = board(context);
        let now = board.now;
        if board.advance(deadline, |id, bytes, length| {
            ostrakon_handle_disk(mount, now, id, 0, bytes, length)
        }) {
            assert_eq!(ostrakon_unmount(mount, board.now), E::None);
        }
    }
}

unsafe extern "C" fn wait_as_elector(context: *mut c_void, elector: *mut ostrakon_elector, deadline: u64) {
    // SAFETY: see `board`; the elector is alive.
    unsafe {
        let board = board(context);
        let now = board.now;
        if board.advance(deadline, |id, bytes, length| {
            ostrakon_elector_handle_disk(elector, now, id, 0, bytes, length)
        }) {
            assert_eq!(ostrakon_elector_unmount(elector, board.now), E::None);
        }
    }
}

unsafe extern "C" fn follow(context: *mut c_void, leadership: *const ostrakon_leadership) -> u32 {
    // SAFETY: see `board`; the leadership pointer is valid.
    let (board, leadership) = unsafe { (board(context), *leadership) };
    board.leadership = Some(leadership);
    if leadership.kind == ostrakon_leadership_kind::StepDown {
        board.steps_down += 1;
    }
    if board.steps_down >= board.stepped_down_after {
        return board.remains;
    }
    ostrakon_remains::Unknown as u32
}

unsafe extern "C" fn tell(context: *mut c_void, event: *const ostrakon_event) {
    // SAFETY: see `board`; the event is valid, and the mount is alive or null.
    unsafe {
        let board = board(context);
        board.events.push(*event);
        board.reentry_result = Some(ostrakon_resign(board.calls_back, board.now));
    }
}

unsafe extern "C" fn net(_: *mut c_void, _: *const ostrakon_net_request) -> u32 {
    0
}

unsafe extern "C" fn send(_: *mut c_void, _: u32, _: *const u8, _: usize) -> u32 {
    panic!("a single node must not send")
}

unsafe extern "C" fn fence(context: *mut c_void, request: *const ostrakon_fence_request) -> u32 {
    // SAFETY: see `board`; the request pointer is valid.
    unsafe { board(context).victims.push((*request).victim) };
    ostrakon_fence_outcome::Pending as u32
}

unsafe extern "C" fn disk_buffer(context: *mut c_void) -> *mut u8 {
    // SAFETY: see `board`.
    let board = unsafe { board(context) };
    match board.pending_request {
        None => board.buffer.as_mut_ptr(),
        Some(_) => ptr::null_mut(),
    }
}

unsafe extern "C" fn disk(context: *mut c_void, request: *const ostrakon_disk_request) {
    // SAFETY: see `board`; the request pointer is valid.
    unsafe { board(context).pending_request = Some(*request) }
}
