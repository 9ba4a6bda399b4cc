//! A `Board` wrapper that implements `random` with a `rand_core` generator, and forwards every other call
//! from the kit to the wrapped board.

use ostrakon_core::{
    Ballot, Duration, Event, FenceOutcome, FenceParam, FenceRequest, Instant, Leadership, PeerSignal, Remains,
};
use rand_core::{TryCryptoRng, TryRng, utils};

use crate::{Board, Error, LinkState, Order};

/// A [`Board`] that takes its entropy from a `rand_core` generator, so the wrapped board need not
/// implement [`random`](Board::random).
pub struct WithRng<B, R> {
    board: B,
    rng: R,
}

impl<B: Board, R: TryCryptoRng> WithRng<B, R> {
    /// `rng` must be a hardware generator, or have been seeded from one since power-on.
    pub const fn new(board: B, rng: R) -> Self {
        Self { board, rng }
    }

    /// The wrapped board.
    pub const fn inner(&mut self) -> &mut B {
        &mut self.board
    }
}

impl<B: Board, F: FnMut(&mut [u8]) -> bool> WithRng<B, RngFn<F>> {
    /// Takes a function with the contract of [`Board::random`]. Use this for a generator of another
    /// `rand_core` version.
    pub const fn from_fn(board: B, fill: F) -> Self {
        Self::new(board, RngFn(fill))
    }
}

/// The generator of [`WithRng::from_fn`].
pub struct RngFn<F>(F);

impl<F: FnMut(&mut [u8]) -> bool> TryRng for RngFn<F> {
    type Error = Error;

    fn try_next_u32(&mut self) -> Result<u32, Error> {
        utils::next_word_via_fill(self)
    }

    fn try_next_u64(&mut self) -> Result<u64, Error> {
        utils::next_word_via_fill(self)
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Error> {
        if (self.0)(bytes) {
            Ok(())
        } else {
            Err(Error::Entropy)
        }
    }
}

impl<F: FnMut(&mut [u8]) -> bool> TryCryptoRng for RngFn<F> {}

// A method that is not forwarded would silently fall back to the trait's default.
#[deny(clippy::missing_trait_methods)]
impl<B: Board, R: TryCryptoRng> Board for WithRng<B, R> {
    fn random(&mut self, bytes: &mut [u8]) -> bool {
        self.rng.try_fill_bytes(bytes).is_ok()
    }

    fn fence_param(&self) -> FenceParam {
        self.board.fence_param()
    }

    fn fence(&mut self, now: Instant, request: &FenceRequest) -> Option<FenceOutcome> {
        self.board.fence(now, request)
    }

    fn is_one_of_two(&self) -> bool {
        self.board.is_one_of_two()
    }

    fn peer(&self) -> Option<crate::Peer> {
        self.board.peer()
    }

    fn is_fence_immediate(&self) -> bool {
        self.board.is_fence_immediate()
    }

    fn check_fence(&mut self, now: Instant, peer_alive_at: Instant) -> Option<bool> {
        self.board.check_fence(now, peer_alive_at)
    }

    fn follow(&mut self, now: Instant, leadership: Leadership) -> Option<Remains> {
        self.board.follow(now, leadership)
    }

    fn sleep(&mut self, time_max: Duration) {
        self.board.sleep(time_max);
    }

    fn next_order(&mut self, now: Instant) -> Option<Order> {
        self.board.next_order(now)
    }

    fn peer_signal(&mut self) -> Option<PeerSignal> {
        self.board.peer_signal()
    }

    fn poll_heartbeat_wire(&mut self, turn: crate::WireTurn) -> Option<crate::WireStatus> {
        self.board.poll_heartbeat_wire(turn)
    }

    fn supports_lease(&self) -> bool {
        self.board.supports_lease()
    }

    fn guard(&mut self, now: Instant, until: Option<Instant>) {
        self.board.guard(now, until);
    }

    fn tell(&mut self, event: &Event) {
        self.board.tell(event);
    }

    fn warn(&mut self, error: Error) {
        self.board.warn(error);
    }

    fn hear(&mut self, leader: Option<Ballot>) {
        self.board.hear(leader);
    }

    fn link_changed(&mut self, state: LinkState) {
        self.board.link_changed(state);
    }
}
