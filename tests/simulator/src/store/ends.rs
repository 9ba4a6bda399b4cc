//! The store and the client of one node.

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::server::stream::{
    Backend, BadFrame, FrameBuffer, IsMounted, Membership, Phase, Seat, Site, Transfer,
};
use ostrakon_core::store::{
    Application, Areas, Block, CALLS_MIN, CallSlot, Client, Failure, Frame, LOG_BLOCKS_MIN,
    LONG_KEY_CALL_BYTES, Lane, Layout, Needs, Parallel, Piece, SeatHolder, SeatNumber, SeatSlot, Store,
    StoreMemory,
};
use ostrakon_core::{DiskOutcome, Instant, Rid};

use super::ledger::Version;
use super::{LANES, StoreProfile};

/// The server and client endpoints of one node.
#[derive(Clone, Debug)]
pub struct Ends {
    pub backend: Watched,
    pub client: Client<ClientApp, LANES>,
}

impl Ends {
    pub fn new(profile: StoreProfile, seat: Option<(SeatNumber, SeatHolder)>) -> Box<Self> {
        let memory = Smallest::new(profile.more_calls);
        let parallel = Parallel {
            writes: profile.writes,
            ..Parallel::ONE
        };
        let store = Store::new(memory, parallel);
        Box::new(Self {
            backend: Watched {
                store: match seat {
                    Some((number, holder)) => store.with_seat(number, holder),
                    None => store,
                },
                was_driven: false,
            },
            client: Client::new(ClientApp::default()),
        })
    }

    pub fn begin(&mut self, lane: Lane, request: Vec<u8>) {
        let desk = &mut self.client.application;
        let index = usize::from(lane.0);
        (desk.requests[index], desk.items[index]) = (request, None);
        self.client.begin(lane);
    }
}

/// The least memory that the volume allows. It initially holds garbage.
#[derive(Clone, Debug, Default)]
pub struct Smallest {
    pages: Vec<Block>,
    frames: Vec<Frame>,
    log: Vec<Block>,
    maps: Vec<u8>,
    requests: Vec<u8>,
    calls: Vec<CallSlot>,
    seats: Vec<SeatSlot>,
}

impl Smallest {
    pub const fn is_starved(&self) -> bool {
        self.calls.is_empty()
    }

    pub fn new(more_calls: usize) -> Self {
        Self {
            calls: vec![CallSlot::EMPTY; CALLS_MIN + more_calls],
            ..Self::default()
        }
    }
}

impl StoreMemory for Smallest {
    fn prepare(&mut self, needs: &Needs) {
        let pages = super::layout(false).cache_pages_min();
        self.pages.resize(pages, [0xa5; BLOCK_BYTES]);
        self.frames.resize(pages, Frame::EMPTY);
        self.log.resize(LOG_BLOCKS_MIN, [0xa5; BLOCK_BYTES]);
        self.maps.resize(needs.map_bytes, 0xa5);
        self.requests.resize(needs.request_bytes, 0xa5);
        self.seats.resize(needs.seats, SeatSlot::EMPTY);
    }

    fn prepare_for(&mut self, layout: &Layout, needs: &Needs) {
        self.prepare(needs);
        self.pages.resize(layout.cache_pages_min(), [0xa5; BLOCK_BYTES]);
        self.frames.resize(self.pages.len(), Frame::EMPTY);
        if layout.is_large() {
            self.requests
                .resize(needs.request_bytes + self.calls.len() * LONG_KEY_CALL_BYTES, 0xa5);
        }
    }

    fn areas(&mut self) -> Areas<'_> {
        Areas {
            pages: &mut self.pages,
            frames: &mut self.frames,
            log: &mut self.log,
            maps: &mut self.maps,
            requests: &mut self.requests,
            calls: &mut self.calls,
            seats: &mut self.seats,
        }
    }
}

/// A store that notes the calls for which the server needs the right to act.
#[derive(Clone, Debug)]
pub struct Watched {
    pub store: Store<Smallest>,
    pub was_driven: bool,
}

impl Watched {
    const fn drive(&mut self) -> &mut Store<Smallest> {
        self.was_driven = true;
        &mut self.store
    }
}

impl Backend for Watched {
    fn start(&mut self, site: &Site) {
        self.store.start(site);
    }
    fn expect_late_writes(&mut self, until: Instant) {
        self.store.expect_late_writes(until);
    }
    fn take_restart(&mut self) -> bool {
        self.store.take_restart()
    }
    fn grown_blocks(&self) -> u64 {
        self.store.grown_blocks()
    }
    fn has_seat(&self) -> bool {
        self.store.has_seat()
    }
    fn is_unfit(&self) -> bool {
        self.store.is_unfit()
    }

    fn recheck_fitness(&mut self) {
        self.store.recheck_fitness();
    }

    fn finish(&mut self) -> bool {
        self.store.finish()
    }
    fn stop(&mut self) {
        self.store.stop();
    }
    fn poll(&mut self, now: Instant, is_mounted: Option<IsMounted<'_>>) -> Phase {
        self.drive().poll(now, is_mounted)
    }
    fn next_deadline(&self) -> Option<Instant> {
        self.store.next_deadline()
    }
    fn take(&mut self, seat: Seat, client: Rid, frame: &[u8]) -> Result<(), BadFrame> {
        self.store.take(seat, client, frame)
    }
    fn end_stream(&mut self, seat: Seat) {
        self.store.end_stream(seat);
    }
    fn client_gone(&mut self) {
        self.store.client_gone();
    }
    fn handle_membership(&mut self, change: Membership) {
        self.store.handle_membership(change);
    }
    fn choose_seat(&mut self, has_room: &mut dyn FnMut(Seat) -> bool) -> Option<Seat> {
        self.drive().choose_seat(has_room)
    }
    fn give(&mut self, frame: &mut FrameBuffer) -> Option<usize> {
        self.drive().give(frame)
    }
    fn poll_disk(&mut self, now: Instant, buffer: &mut [u8]) -> Option<Transfer> {
        self.drive().poll_disk(now, buffer)
    }
    fn handle_disk(&mut self, now: Instant, tag: u8, outcome: DiskOutcome<'_>) {
        self.store.handle_disk(now, tag, outcome);
    }
}

/// A part of a response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ResponsePart {
    /// The revision, and whether all compares held.
    Outcome(u64, bool),
    /// An item with its whole value.
    Item(Version),
    Through(u64),
    Ended(Result<(), Failure>),
}

/// Keeps the requests of a client, and collects the responses until the world checks them.
#[derive(Clone, Debug, Default)]
pub struct ClientApp {
    requests: [Vec<u8>; LANES],
    /// An item whose value is not complete: its length, and the bytes so far.
    items: [Option<(Version, usize, Vec<u8>)>; LANES],
    pub heard: Vec<(Lane, ResponsePart)>,
}

impl Application for ClientApp {
    fn request(&self, lane: Lane) -> &[u8] {
        &self.requests[usize::from(lane.0)]
    }

    fn piece(&mut self, lane: Lane, piece: Piece<'_>) {
        let open = &mut self.items[usize::from(lane.0)];
        match (piece, &mut *open) {
            (Piece::Value(bytes), Some((.., value))) => value.extend(bytes),
            (Piece::Item(item), None) => {
                *open = Some((Version::of(&item), item.value_bytes as usize, item.value.to_vec()));
            }
            (Piece::Outcome { revision, succeeded }, None) => {
                self.heard
                    .push((lane, ResponsePart::Outcome(revision, succeeded)));
            }
            (Piece::Through(revision), None) => self.heard.push((lane, ResponsePart::Through(revision))),
            (Piece::Done { .. }, None) => {}
            _ => panic!("{piece:?} does not belong here"),
        }
        if let Some((version, _, value)) = open.take_if(|(_, length, value)| value.len() >= *length) {
            self.heard
                .push((lane, ResponsePart::Item(version.with_value(&value))));
        }
    }

    fn ended(&mut self, lane: Lane, result: Result<(), Failure>) {
        self.heard.push((lane, ResponsePart::Ended(result)));
    }
}
