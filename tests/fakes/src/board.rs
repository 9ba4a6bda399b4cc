//! A mock of the kit's `Board`.

use ostrakon_core::{Duration, Event, FenceOutcome, FenceParam, FenceRequest, Instant, Leadership, Remains};
use ostrakon_kit::{Board, Error, LinkState, Order};
use rand_core::{Rng, SeedableRng};
use rand_xoshiro::Xoshiro256PlusPlus;

/// A mock board that records the kit's calls.
pub struct MockBoard {
    /// `None` gives bytes that are all the same.
    pub random: Option<Xoshiro256PlusPlus>,
    /// Whether the generator reports success.
    pub has_entropy: bool,
    /// The board's own fence parameter.
    pub param: FenceParam,
    /// The victims of successful fences.
    pub fenced: Vec<FenceParam>,
    /// Whether the board is the leader.
    pub leads: bool,
    /// The result of `follow`.
    pub remains: Option<Remains>,
    /// Commands for the kit, which takes the last one first.
    pub orders: Vec<Order>,
    /// All events, oldest first.
    pub events: Vec<Event>,
    /// The latest warning.
    pub warning: Option<Error>,
    /// All link state changes, oldest first.
    pub links: Vec<LinkState>,
    /// The longest sleep that the kit requested.
    pub longest_sleep: Duration,
    /// The latest deadline passed to `guard`.
    pub watchdog_deadline: Option<Instant>,
    /// The longest time for which the work or the watchdog was allowed to continue.
    pub longest_grant: Duration,
    /// Fences the victim, and returns whether that succeeded. The default only succeeds.
    pub on_fence: Box<dyn Fn(FenceParam) -> bool>,
    /// Runs while the board sleeps for at most this long. The default returns at once.
    pub on_sleep: Box<dyn Fn(Duration)>,
}

/// The fence parameter of the [`MockBoard`] with this number.
pub fn fence_param(number: u8) -> FenceParam {
    let mut param = FenceParam::default();
    param.0[0] = number;
    param
}

impl MockBoard {
    /// A healthy board. Number 0 has no fence parameter.
    pub fn new(number: u8, seed: u64) -> Self {
        Self {
            random: Some(Xoshiro256PlusPlus::seed_from_u64(seed)),
            has_entropy: true,
            param: fence_param(number),
            fenced: Vec::new(),
            leads: false,
            remains: Some(Remains::Nothing),
            orders: Vec::new(),
            events: Vec::new(),
            warning: None,
            links: Vec::new(),
            longest_sleep: Duration::ZERO,
            watchdog_deadline: None,
            longest_grant: Duration::ZERO,
            on_fence: Box::new(|_| true),
            on_sleep: Box::new(|_| {}),
        }
    }
}

impl Board for MockBoard {
    fn random(&mut self, bytes: &mut [u8]) -> bool {
        match &mut self.random {
            Some(random) => random.fill_bytes(bytes),
            None => bytes.fill(0xff),
        }
        self.has_entropy
    }

    fn fence_param(&self) -> FenceParam {
        self.param
    }

    fn fence(&mut self, _: Instant, request: &FenceRequest) -> Option<FenceOutcome> {
        if !(self.on_fence)(request.victim.fence_param) {
            return Some(FenceOutcome::Failed);
        }
        self.fenced.push(request.victim.fence_param);
        self.orders
            .push(Order::Fenced(request.victim.ballot, FenceOutcome::Drained));
        None
    }

    fn is_fence_immediate(&self) -> bool {
        true
    }

    fn follow(&mut self, now: Instant, leadership: Leadership) -> Option<Remains> {
        if let Leadership::Lead { until, .. } | Leadership::StepDown { until, .. } = leadership {
            self.longest_grant = self.longest_grant.max(until.since(now));
        }
        self.leads =
            matches!(leadership, Leadership::Lead { .. }) || (self.leads && leadership == Leadership::None);
        self.remains
    }

    fn sleep(&mut self, time_max: Duration) {
        self.longest_sleep = self.longest_sleep.max(time_max);
        (self.on_sleep)(time_max);
    }

    fn next_order(&mut self, _: Instant) -> Option<Order> {
        self.orders.pop()
    }

    fn supports_lease(&self) -> bool {
        true
    }

    fn guard(&mut self, now: Instant, until: Option<Instant>) {
        self.longest_grant = self.longest_grant.max(until.unwrap_or(now).since(now));
        self.watchdog_deadline = until;
    }

    fn tell(&mut self, event: &Event) {
        self.events.push(event.clone());
    }

    fn warn(&mut self, error: Error) {
        self.warning = Some(error);
    }

    fn link_changed(&mut self, state: LinkState) {
        self.links.push(state);
    }
}
