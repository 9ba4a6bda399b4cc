//! Adds the key-value store to the size probe in `mount.rs`: the client, and in a voter also the server.
//! A *lane* is one of the client's request slots.

use ostrakon_core::NoService;
use ostrakon_core::store::{self, Application, Client, Failure, Lane, Piece, Request, WithStreams};

/// Maximum number of client requests in flight.
const LANES: usize = 4;

#[cfg(feature = "voter")]
type Backend = store::Store<store::Areas<'static>>;
#[cfg(not(feature = "voter"))]
type Backend = ();

/// The mount's service: the store's two endpoints, server and client.
pub type Ends = WithStreams<NoService, Backend, Client<Answers, LANES>>;

/// A store of 4 MiB.
#[cfg(feature = "voter")]
const LAYOUT: store::Layout = match store::Layout::plan_for(1024, store::SMALL_REQUEST_BYTES) {
    Ok(layout) => layout,
    Err(_) => panic!("the store fits"),
};

/// The minimum cache, log and buffers for `LAYOUT`, with eight request slots and eight clients.
#[cfg(feature = "voter")]
pub type ServiceMemory = (
    [(store::Block, store::Frame); LAYOUT.cache_pages_min()],
    [store::Block; store::LOG_BLOCKS_MIN],
    [(store::CallSlot, store::SeatSlot); 8],
    [u8; LAYOUT.request_bytes() + 2 * LAYOUT.map_bytes()],
);

/// A client needs only its request buffers, which belong to the application and are not counted.
#[cfg(not(feature = "voter"))]
pub type ServiceMemory = ();

/// A call from the application to the store client.
pub enum Command<'a> {
    /// Encodes a request into a buffer, and sends it.
    Begin(Lane, Request<'a>, &'a mut [u8]),
    /// Cancels a request.
    Cancel(Lane),
    /// Pauses or resumes a response.
    Hold(Lane, bool),
}

/// A placeholder for the application. It is used as a trait object, so none of its code is measured.
pub trait User {
    /// The memory of the store.
    fn areas(&mut self) -> store::Areas<'static>;
    /// The callbacks that supply requests and receive responses.
    fn application(&mut self) -> &'static mut dyn Application;
    /// The next command.
    fn next_command(&mut self) -> Option<Command<'_>>;
    /// Receives a notice from the store server, such as corruption.
    fn notice(&mut self, notice: store::Notice);
}

/// Forwards the store client's callbacks to the application.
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

/// Passes on one server notice and executes one command, between two event loop iterations.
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
