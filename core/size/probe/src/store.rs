//! What the probe of a mount adds for the store: a client, and in a voter the store itself.

use ostrakon_core::server::service::NoService;
use ostrakon_core::store::{self, Application, Client, Failure, Lane, Piece, Request, WithStreams};

/// Requests that the client can have under way.
const LANES: usize = 4;

#[cfg(feature = "voter")]
type Backend = store::Store<store::Areas<'static>>;
#[cfg(not(feature = "voter"))]
type Backend = ();

/// The service of the mount.
pub type Ends = WithStreams<NoService, Backend, Client<Answers, LANES>>;

/// A store of 4 MiB.
#[cfg(feature = "voter")]
const LAYOUT: store::Layout = match store::Layout::plan_for(1024, store::SMALL_REQUEST_BYTES) {
    Ok(layout) => layout,
    Err(_) => panic!("the store fits"),
};

/// The least memory of that store, with eight call slots and eight clients.
#[cfg(feature = "voter")]
pub type ServiceMemory = (
    [(store::Block, store::Frame); LAYOUT.cache_pages_min()],
    [store::Block; store::LOG_BLOCKS_MIN],
    [(store::CallSlot, store::SeatSlot); 8],
    [u8; LAYOUT.request_bytes() + 2 * LAYOUT.map_bytes()],
);

/// A client needs no memory besides its requests.
#[cfg(not(feature = "voter"))]
pub type ServiceMemory = ();

/// The wishes of the store's user.
pub enum Command<'a> {
    /// Encodes a request into a buffer, and sends it.
    Begin(Lane, Request<'a>, &'a mut [u8]),
    /// Cancels a request.
    Cancel(Lane),
    /// Pauses or resumes a response.
    Hold(Lane, bool),
}

/// An invented user, behind a trait object, so that none of it is measured.
pub trait User {
    /// The memory of the store.
    fn areas(&mut self) -> store::Areas<'static>;
    /// The owner of requests and answers.
    fn application(&mut self) -> &'static mut dyn Application;
    /// The next command.
    fn next_command(&mut self) -> Option<Command<'_>>;
    /// Prints.
    fn notice(&mut self, notice: store::Notice);
}

/// Passes everything to the user's application.
pub struct Answers(&'static mut dyn Application);

impl Application for Answers {
    fn request(&self, lane: Lane) -> &[u8] {
        self.0.request(lane)
    }

    fn piece(&mut self, lane: Lane, piece: Piece<'_>) {
        self.0.piece(lane, piece);
    }

    fn ended(&mut self, lane: Lane, result: Result<(), Failure>) {
        self.0.ended(lane, result);
    }
}

/// Creates the service.
pub(crate) fn ends(user: &mut dyn User) -> Ends {
    WithStreams {
        service: NoService,
        #[cfg(feature = "voter")]
        backend: store::Store::new(user.areas(), store::Parallel::ONE),
        #[cfg(not(feature = "voter"))]
        backend: (),
        caller: Client::new(Answers(user.application())),
    }
}

/// The user's work between two turns.
pub(crate) fn serve(user: &mut dyn User, ends: &mut Ends) {
    #[cfg(feature = "voter")]
    if let Some(notice) = ends.backend.poll_notice() {
        user.notice(notice);
    }
    match user.next_command() {
        Some(Command::Begin(lane, request, buffer)) => {
            if request.encode(buffer).is_err() {
                return;
            }
            ends.caller.begin(lane);
        }
        Some(Command::Cancel(lane)) => ends.caller.cancel(lane),
        Some(Command::Hold(lane, holds)) => ends.caller.hold(lane, holds),
        None => {}
    }
}
