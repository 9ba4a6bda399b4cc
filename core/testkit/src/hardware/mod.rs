//! The devices of a simulated board. Each implements the traits of its real counterpart, blocking and async.
//!
//! A device acts on the board whose firmware is running. It panics if the test itself uses it.

mod pins;
mod random;
mod storage;
mod time;
mod uart;

use std::fmt::Display;

use ostrakon_kit::link::{Link, LinkMemory};
use ostrakon_kit::pins::PinBoard;
use ostrakon_kit::volume::Slot;
use ostrakon_kit::{BlockingDisk, Board, Duration, Kit};

use crate::boot::{self, with_world};
use crate::world::{Power, peer};
pub use pins::{BusLine, Heartbeat, Output, PeerBusLine, PeerHeartbeat, Reset};
pub use random::Random;
pub use storage::{Card, Fram};
pub use time::{Clock, Delay};
pub use uart::Uart;

/// The disk buffer of [`Hardware::kit`].
const BUFFER_BYTES: usize = 32 << 10;

/// The type of [`Hardware::board`].
pub type DefaultBoard = PinBoard<Reset, fn(&mut [u8]) -> bool, fn(bool)>;

/// What a firmware function receives at each boot.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Hardware {
    /// This board's slot.
    pub slot: Slot,
    /// The time.
    pub clock: Clock,
    /// Waits for a fixed time.
    pub delay: Delay,
    /// The shared card.
    pub card: Card,
    /// The shared FRAM.
    pub fram: Fram,
    /// The serial port, whose cable leads to the other board.
    pub uart: Uart,
    /// The random source.
    pub random: Random,
    /// The line that resets the other board.
    pub reset: Reset,
    /// The first pin of `PinBoard::with_heartbeat_wire`.
    pub heartbeat: Heartbeat,
    /// Its second pin.
    pub peer_heartbeat: PeerHeartbeat,
    /// The request line of an `Arbiter`. The card and the FRAM also work without one.
    pub request: BusLine,
    /// Its turn line.
    pub turn: BusLine,
    /// The other board's request line.
    pub peer_request: PeerBusLine,
    /// The other board's turn line.
    pub peer_turn: PeerBusLine,
    /// Set this while the board does the leader's work.
    pub output: Output,
}

impl Hardware {
    pub(crate) const fn new(slot: Slot) -> Self {
        Self {
            slot,
            clock: Clock,
            delay: Delay,
            card: Card,
            fram: Fram,
            uart: Uart,
            random: Random,
            reset: Reset,
            heartbeat: Heartbeat,
            peer_heartbeat: PeerHeartbeat,
            request: BusLine(0),
            turn: BusLine(1),
            peer_request: PeerBusLine(0),
            peer_turn: PeerBusLine(1),
            output: Output,
        }
    }

    /// A correct `Board`, for a test that does not need yours. It fences with the reset line, and sets the output
    /// while it leads.
    pub fn board(self) -> DefaultBoard {
        let random: fn(&mut [u8]) -> bool = |bytes| Random.fill(bytes);
        let on_leadership: fn(bool) = |is_leader| Output.set(is_leader);
        PinBoard::new(self.slot, self.reset, random, on_leadership).with_sleep(sleep)
    }

    /// A kit for a blocking store node: the clock, the card with a 32 KiB buffer, `board`, and the serial link.
    ///
    /// # Panics
    /// If [`Setup::bits_per_second`](crate::Setup::bits_per_second) is too low for a link.
    pub fn kit<B: Board>(self, board: B) -> Kit<Clock, BlockingDisk<'static, Card>, B, Link<'static, Uart>> {
        let (buffer, link_memory) = self.memory(([0; BUFFER_BYTES], LinkMemory::EMPTY));
        let bits_per_second = with_world(|world, _| world.setup.bits_per_second);

        let disk = BlockingDisk::new(self.card, buffer);
        let disk = disk.unwrap_or_else(|error| panic!("cannot use the simulated card: {error}"));
        let link = Link::new(self.uart, bits_per_second, link_memory);
        let link = link.unwrap_or_else(|error| panic!("cannot use the simulated cable: {error}"));
        Kit::new(self.clock, disk, board, link)
    }

    /// Replaces a `static` of the firmware, as in `hw.memory(kv::Memory::EMPTY)`. The value is never dropped, and
    /// each boot leaks its memory, unless the test calls
    /// [`Pair::free_memory_after_each_boot`](crate::Pair::free_memory_after_each_boot).
    pub fn memory<T>(self, value: T) -> &'static mut T {
        boot::allocate(value)
    }

    /// Runs an async firmware. Combine its tasks with `join` or `select`.
    pub fn block_on<T>(self, firmware: impl Future<Output = T>) -> T {
        boot::block_on(firmware)
    }

    /// Adds a line to the timeline.
    pub fn log(self, text: impl Display) {
        let text = text.to_string();
        with_world(|world, slot| world.note(slot, text));
    }

    /// Fails the test with this message when the board next waits. Unlike a panic, this does not unwind.
    #[doc(hidden)]
    pub fn fail(self, message: String) {
        with_world(|world, _| world.fail(message));
    }

    /// Reads the other board's power-good pin, for `Board::peer_signal`. It is low while that board is off or
    /// booting, and stays high if it hangs.
    pub fn is_peer_up(self) -> bool {
        boot::count_poll();
        with_world(|world, slot| matches!(world.board(peer(slot)).power, Power::Running | Power::Hung))
    }
}

/// For `Board::sleep`. Serial input and [`Pair::interrupt`](crate::Pair::interrupt) end the sleep early.
pub fn sleep(time_max: Duration) {
    boot::sleep(time_max);
}

/// The timer of an async firmware.
pub async fn sleep_async(time: Duration) {
    boot::wait_until_async(with_world(|world, _| world.now + time)).await;
}
