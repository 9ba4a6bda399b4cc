//! The image's key-value store, on core's low-level API: a server in static memory, and a client driven
//! by control line commands. The event loop in `host` polls both.

mod jobs;
mod sizes;

use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_core::store::{
    Areas, Block, CallSlot, Client, Frame, Layout, Notice, Parallel, SeatSlot, Store, WithStreams,
};
use ostrakon_core::{NoService, Rid};
use ostrakon_devices::TakeOnce;

use crate::control::Control;
use crate::host::CLIENTS;
use crate::log::{Debug, info, warning};
use jobs::Jobs;
pub(crate) use jobs::{Job, LANES};
use sizes::{CALLS, LOG_BLOCKS, MAP_BYTES, PAGES, REQUEST_BYTES, STORE_BLOCKS_MAX};

/// The mount's service: the store's server and client.
pub(crate) type StoreService = WithStreams<NoService, Store<Areas<'static>>, Client<Jobs, LANES>>;

/// The store server's buffers. `frames` describes the cache `pages`, `calls` holds the requests in
/// progress, and `seats` has one entry per client.
struct StoreMemory {
    pages: TakeOnce<[Block; PAGES]>,
    frames: TakeOnce<[Frame; PAGES]>,
    log: TakeOnce<[Block; LOG_BLOCKS]>,
    maps: TakeOnce<[u8; MAP_BYTES]>,
    requests: TakeOnce<[u8; REQUEST_BYTES]>,
    calls: TakeOnce<[CallSlot; CALLS]>,
    seats: TakeOnce<[SeatSlot; CLIENTS]>,
}

static MEMORY: StoreMemory = StoreMemory {
    pages: TakeOnce::new(),
    frames: TakeOnce::new(),
    log: TakeOnce::new(),
    maps: TakeOnce::new(),
    requests: TakeOnce::new(),
    calls: TakeOnce::new(),
    seats: TakeOnce::new(),
};

/// All memory of the store and of its client.
pub(crate) const BYTES: usize = size_of::<StoreMemory>() + size_of::<StoreService>();

const _: () = assert!(BYTES <= 256 * 1024, "the budget of the store in a bare image");

/// Takes the static memory.
///
/// # Panics
/// If the memory was taken before.
pub(crate) fn take_areas() -> Areas<'static> {
    Areas {
        pages: MEMORY.pages.fill_each(|| [0; BLOCK_BYTES]),
        frames: MEMORY.frames.fill_each(|| Frame::EMPTY),
        log: MEMORY.log.fill_each(|| [0; BLOCK_BYTES]),
        maps: MEMORY.maps.fill_each(|| 0),
        requests: MEMORY.requests.fill_each(|| 0),
        calls: MEMORY.calls.fill_each(|| CallSlot::EMPTY),
        seats: MEMORY.seats.fill_each(|| SeatSlot::EMPTY),
    }
}

/// Creates the store's server and client for the node `rid`.
pub(crate) fn new_service(areas: Areas<'static>, rid: Rid) -> StoreService {
    WithStreams {
        service: NoService,
        // The disk has few buffers, and the election needs some of them.
        backend: Store::new(areas, Parallel::ONE),
        caller: Client::new(Jobs::new(rid)),
    }
}

/// Plans a store layout that fits both this image's memory and `blocks` disk blocks.
///
/// # Errors
/// The number of blocks needed, if there are fewer.
pub(crate) fn plan(blocks: u64) -> Result<Layout, u64> {
    let layout = Layout::plan_for(blocks.min(STORE_BLOCKS_MAX), REQUEST_BYTES)?;
    assert!(2 * layout.map_bytes() <= MAP_BYTES, "the maps fit into memory");
    Ok(layout)
}

/// Logs server notices, starts `new_jobs`, and writes client results to the control line. Call it after
/// each event loop iteration. Returns whether the loop must run again immediately.
pub(crate) fn poll(
    service: &mut StoreService,
    new_jobs: impl Iterator<Item = Job>,
    control: &mut Control,
) -> bool {
    while let Some(notice) = service.backend.poll_notice() {
        match notice {
            Notice::Recovered { revision, .. } => info!("store: serving from revision {}", revision),
            problem => warning!("store: {}", Debug(&problem)),
        }
    }

    for job in new_jobs {
        service.caller.application.add(job);
    }
    let has_begun = jobs::begin_due(&mut service.caller);

    while let Some(report) = service.caller.application.next_report() {
        control.write_line(format_args!("event store {report}"));
    }
    has_begun
}
