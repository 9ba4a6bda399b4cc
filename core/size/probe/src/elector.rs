//! The probe for firmware in Rust without a network: one elector, its buffer, and the loop.

use core::mem::MaybeUninit;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::platform::checksum;
use ostrakon_core::*;

/// Input of the board.
pub enum Input<'a> {
    /// A disk request ended.
    Disk(IoId, DiskOutcome<'a>),
    /// A fence was answered.
    Fenced(Ballot, FenceOutcome),
    /// The user wants to leave.
    Unmount,
}

/// An invented board, behind a trait object, so that none of it is measured.
pub trait Board: ElectorPlatform {
    /// The configuration and the seed.
    fn config(&self) -> (Config, u64);
    /// The next input and its time, waiting until `deadline` at most.
    fn input(&mut self, deadline: Option<Instant>) -> (Instant, Option<Input<'_>>);
}

/// As large as all RAM needed: the elector and the disk buffer.
#[unsafe(no_mangle)]
pub static OSTRAKON_PROBE_RAM: [u8; size_of::<Elector>() + BLOCK_BYTES] = [0; _];

/// As large as the elector.
#[unsafe(no_mangle)]
pub static OSTRAKON_PROBE_MOUNT: [u8; size_of::<Elector>()] = [0; _];

/// Begins to take part.
#[unsafe(no_mangle)]
#[inline(never)]
pub fn ostrakon_probe_start(board: &mut dyn Board, place: &mut MaybeUninit<Elector>) {
    let (mut config, seed) = board.config();
    config.transfer_blocks = 1;
    config.checksum = checksum::compact;
    Elector::new_in(place, board.now(), config, seed);
}

/// The loop.
#[unsafe(no_mangle)]
#[inline(never)]
pub fn ostrakon_probe_loop(board: &mut dyn Board, elector: &mut Elector) {
    elector.run(&mut Port(board));
}

struct Port<'a>(&'a mut dyn Board);

impl ElectorPlatform for Port<'_> {
    fn now(&self) -> Instant {
        self.0.now()
    }

    fn wait(&mut self, elector: &mut Elector, deadline: Option<Instant>) {
        let (now, input) = self.0.input(deadline);
        match input {
            Some(Input::Disk(id, outcome)) => elector.handle_disk(now, id, outcome),
            Some(Input::Fenced(victim, outcome)) => elector.handle_fence(now, victim, outcome),
            Some(Input::Unmount) => elector.unmount(now),
            None => {}
        }
    }

    fn follow(&mut self, leadership: Leadership) -> Option<Remains> {
        self.0.follow(leadership)
    }

    fn tell(&mut self, event: Event) {
        self.0.tell(event);
    }

    fn fence(&mut self, request: &FenceRequest) -> Option<FenceOutcome> {
        self.0.fence(request)
    }

    fn disk_buffer(&mut self) -> Option<&mut [u8]> {
        self.0.disk_buffer()
    }

    fn disk(&mut self, request: DiskRequest) {
        self.0.disk(request);
    }
}
