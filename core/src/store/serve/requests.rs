//! Reassembles requests from client frames, validates them, and queues them for execution.
//!
//! A request that finds no memory is dropped. Once memory is reserved, its client is asked to resend
//! it, so partly received requests cannot deadlock. `client_no` is a client table index, a `lane` is a
//! request slot, and a `ticket` numbers its requests.

use super::calls::{Calls, Queue};
use crate::format::ids::Rid;
use crate::server::stream::BadFrame;
use crate::store::data::FilterBit;
use crate::store::disk::Layout;
use crate::store::limits::{Format, LONG_LIST_BYTES, LONG_WATCH_BYTES, SERVES_LARGE, SMALL_REQUEST_BYTES};
use crate::store::protocol::extension::{Extension, split_precondition};
use crate::store::protocol::frames::{
    ACCEPTS_UNFINISHED_IMPORT, ClientFrame, ResumeMark, TAKES_BARE_ITEMS, TAKES_LONG_KEYS,
};
use crate::store::protocol::list::Limits;
use crate::store::protocol::parsed::Parsed;
use crate::store::protocol::request::Keys;
use crate::store::protocol::response::Failure;

/// The memory for long requests is handed out in at most this many units.
const UNITS_MAX: usize = 1024;

/// A part of the memory for long requests.
#[derive(Clone, Copy, Debug)]
pub(super) struct Extent {
    pub(super) offset: usize,
    pub(super) length: usize,
}

/// A bitmap allocator for the memory that long requests share.
#[derive(Clone, Debug)]
pub(super) struct RequestPool {
    /// Set after recovery. Until then, log replay uses the memory.
    pub(super) is_open: bool,
    bytes: usize,
    /// One bit for each unit that is allocated.
    used: [u8; UNITS_MAX / 8],
}

impl RequestPool {
    pub(super) const fn new(bytes: usize) -> Self {
        Self {
            is_open: false,
            bytes,
            used: [0; _],
        }
    }

    fn unit_bytes(&self) -> usize {
        self.bytes.div_ceil(UNITS_MAX).max(1)
    }

    /// First-fit allocation.
    pub(super) fn allocate(&mut self, length: usize) -> Option<Extent> {
        if !self.is_open {
            return None;
        }

        let unit_bytes = self.unit_bytes();
        // `offset` is the start of the current run of free units.
        let mut offset = 0;
        for unit in 0..UNITS_MAX {
            let end = ((unit + 1) * unit_bytes).min(self.bytes);
            if self.used[unit / 8] & 1 << (unit % 8) != 0 {
                offset = end;
            } else if end - offset >= length {
                self.flip(Extent { offset, length });
                return Some(Extent { offset, length });
            }
        }
        None
    }

    pub(super) fn release(&mut self, extent: Extent) {
        // A watch's own buffer lies outside the pool.
        if !SERVES_LARGE || extent.offset < self.bytes {
            self.flip(extent);
        }
    }

    /// Inverts the bits of an extent's units, which allocates a free extent and frees an allocated one.
    fn flip(&mut self, Extent { offset, length }: Extent) {
        for unit in offset / self.unit_bytes()..(offset + length).div_ceil(self.unit_bytes()) {
            self.used[unit / 8] ^= 1 << (unit % 8);
        }
    }
}

/// The header of a call's first frame.
#[derive(Clone, Copy)]
struct Begin {
    client: Rid,
    session: u64,
    ticket: u64,
    length: usize,
    mark: Option<ResumeMark>,
}

impl Calls<'_> {
    /// Handles a client frame. `layout` supplies the request limits.
    pub(super) fn handle_frame(
        &mut self,
        client_no: u32,
        client: Rid,
        frame: &[u8],
        layout: &Layout,
    ) -> Result<(), BadFrame> {
        if client_no as usize >= self.clients.len() {
            return Err(BadFrame);
        }

        let (lane, frame) = ClientFrame::decode(frame).ok_or(BadFrame)?;
        match (frame, self.find(client_no, lane)) {
            (
                ClientFrame::Begin {
                    is_requested_resend,
                    session,
                    ticket,
                    length,
                    mark,
                    bytes,
                },
                old,
            ) => {
                let begin = Begin {
                    client,
                    session,
                    ticket,
                    length: length as usize,
                    mark,
                };
                if let Some(call) = self.slot_for(client_no, lane, old, ticket, is_requested_resend) {
                    self.begin(call, begin, layout.request_bytes());
                    return self.receive(call, 0, bytes, layout);
                }
            }
            // These announcements are `More` frames with reserved offsets, so they must come first.
            (TAKES_LONG_KEYS, _) if SERVES_LARGE => self.clients[client_no as usize].takes_long_keys = true,
            (TAKES_BARE_ITEMS, _) => self.clients[client_no as usize].takes_bare_items = true,
            (ACCEPTS_UNFINISHED_IMPORT, _) => {
                self.clients[client_no as usize].accepts_unfinished_import = true
            }
            (ClientFrame::More { offset, bytes }, Some(call)) => {
                return self.receive(call, offset as usize, bytes, layout);
            }
            (ClientFrame::Pause(is_paused), Some(call)) => self.set_paused(call, is_paused),
            (ClientFrame::Cancel, Some(call)) => self.cancel(call),
            (ClientFrame::Cancel, None) => self.set_refused(client_no, lane, false),
            (ClientFrame::Greeting, _) => self.clients[client_no as usize].has_greeted = true,
            (ClientFrame::More { .. } | ClientFrame::Pause(_), None) => {}
        }
        Ok(())
    }

    /// The call slot for a `Begin` frame. `None` if the frame is a duplicate, or must wait for a slot.
    /// `old` is the lane's current call.
    fn slot_for(
        &mut self,
        client_no: u32,
        lane: u8,
        old: Option<u32>,
        ticket: u64,
        is_requested_resend: bool,
    ) -> Option<u32> {
        match old {
            // The slot was reserved for this frame.
            Some(call) if self.slot(call).awaits_resend => return Some(call),
            // A duplicate: the client followed a `Resend` frame meant for an earlier call.
            Some(call) if self.slot(call).call_id.ticket == ticket => {
                self.set_paused(call, false);
                return None;
            }
            // Also a duplicate, whose original may have completed meanwhile.
            _ if is_requested_resend => return None,
            // A new request replaces whatever the lane had.
            Some(call) => self.cancel(call),
            None => self.set_refused(client_no, lane, false),
        }
        self.open(client_no, lane)
    }

    fn set_paused(&mut self, call: u32, is_paused: bool) {
        self.slot(call).is_paused = is_paused;
        if self.slot(call).queue() == Queue::Paused {
            self.move_to(call, Queue::Ready);
        }
    }

    /// Prepares a call slot to receive a request. One that is too long fails at once.
    fn begin(
        &mut self,
        call: u32,
        Begin {
            client,
            session,
            ticket,
            length,
            mark,
        }: Begin,
        length_max: usize,
    ) {
        // Memory that was reserved for a resend is kept only if the length still matches.
        if self.slot(call).length != length {
            self.release_extent(call);
        }

        let is_first_to_wait = self.state.first(Queue::NeedsBuffer).is_none();
        let slot = &mut self.slots[call as usize];
        slot.call_id.client = Some(client);
        slot.call_id.ticket = ticket;
        slot.length = length;
        slot.received = 0;
        slot.awaits_resend = false;
        slot.is_paused = false;
        slot.resumes = mark.is_some();
        slot.failure = (length > length_max).then_some(Failure::TooLong(length_max as u64));
        slot.call_id.session = session;
        slot.response.reset(mark);

        // A long request must not overtake those that already wait for memory.
        let needs_buffer = |extent: Option<Extent>| length > SMALL_REQUEST_BYTES && extent.is_none();
        if slot.failure.is_none() && needs_buffer(slot.extent) && is_first_to_wait {
            slot.extent = self.state.pool.allocate(length);
        }

        let queue = match slot.failure {
            Some(_) => Queue::Ready,
            None if needs_buffer(slot.extent) => Queue::NeedsBuffer,
            None => Queue::Receiving,
        };
        self.move_to(call, queue);
    }

    /// Buffers part of a request. Parts of a dropped request are ignored.
    fn receive(&mut self, call: u32, offset: usize, bytes: &[u8], layout: &Layout) -> Result<(), BadFrame> {
        let slot = &mut self.slots[call as usize];
        if slot.queue() != Queue::Receiving || slot.awaits_resend || slot.received != offset {
            return Ok(());
        }

        let buffer = slot
            .extent
            .map_or(&mut slot.short[..], |extent| &mut self.long[extent.offset..]);
        let target = buffer[..slot.length].get_mut(offset..offset + bytes.len());
        target.ok_or(BadFrame)?.copy_from_slice(bytes);
        slot.received += bytes.len();

        if slot.received == slot.length {
            self.admit(call, layout);
        }
        Ok(())
    }

    /// Validates and queues a complete request. Watches never end, so they may use only three quarters of
    /// the slots.
    fn admit(&mut self, call: u32, layout: &Layout) {
        // One slot belongs to the leader's internal requests.
        let watches_max = (self.slots.len() - 1) * 3 / 4;
        let slot = &mut self.slots[call as usize];
        let resumes = slot.resumes;
        let bytes = slot.split(self.long).0;
        let format = layout.format;
        // Preconditions exist only from format 3 on.
        let is_possible = format >= Format::Three || split_precondition(bytes).0.is_none();
        let limits = Limits {
            key_bytes: layout.key_bytes(),
            list_length: layout.list_length(),
        };
        let request = Parsed::check(bytes, limits).filter(|request| is_possible && request.fits(format));

        let watched = match request {
            Some(Parsed::Watch(watch)) => Some(watch.keys),
            _ => request.and_then(|request| request.awaited_key()).map(Keys::One),
        };
        let filter_bit = watched.map_or(FilterBit::ANY, FilterBit::of);
        let is_long_list = matches!(request, Some(Parsed::Extension(extension)) if extension.is_long_list());

        // A response with a lease's keys spans frames only if it holds a single long key. If the client
        // resumes one, execute the request again, and skip the one piece that it has: the outcome.
        let restarts = layout.is_large()
            && resumes
            && matches!(request, Some(Parsed::Extension(Extension::KeysOf { .. })));
        (slot.failure, slot.is_watch) = if restarts {
            (None, false)
        } else {
            match request {
                // Only the leader itself may issue an internal request.
                None | Some(Parsed::Internal(_)) => (Some(Failure::Malformed), false),
                // These responses have no MVCC history, so they cannot be rebuilt for a resuming client.
                Some(Parsed::Extension(Extension::GetPrivate { .. })) if resumes => {
                    (Some(Failure::STALE), false)
                }
                Some(Parsed::Control(_) | Parsed::Extension(_) | Parsed::Open) if resumes => {
                    (Some(Failure::Malformed), false)
                }
                Some(_) if watched.is_some() && self.state.watches == watches_max => {
                    (Some(Failure::TooManyWatches), false)
                }
                Some(_) => (None, watched.is_some()),
            }
        };

        slot.filter_bit = filter_bit;
        if restarts {
            slot.resumes = false;
            slot.response.reset(Some(ResumeMark {
                pieces: 1,
                ..slot.response.mark()
            }));
        }

        self.state.watches += usize::from(slot.is_watch);
        if layout.is_large() && slot.is_watch {
            self.set_watch_aside(call);
        } else if is_long_list && slot.failure.is_none() {
            self.reserve_list(call);
        }
        let queue = self.slot(call).failure.map_or(Queue::Due, |_| Queue::Ready);
        self.move_to(call, queue);
    }

    /// Moves a request to an extent that also has space for its long list. It does not wait for memory,
    /// because its client can ask for a short list instead.
    fn reserve_list(&mut self, call: u32) {
        let slot = &mut self.slots[call as usize];
        let Some(extent) = self.state.pool.allocate(slot.length + LONG_LIST_BYTES) else {
            slot.failure = Some(Failure::Malformed);
            return;
        };

        match slot.extent.replace(extent) {
            Some(old) => {
                self.long
                    .copy_within(old.offset..old.offset + old.length, extent.offset);
                self.state.pool.release(old);
            }
            None => self.long[extent.offset..][..slot.length].copy_from_slice(&slot.short[..slot.length]),
        }
    }

    /// Moves a long watch request from the shared pool to its call's own buffer.
    fn set_watch_aside(&mut self, call: u32) {
        // These buffers follow the pool. Call 0 is the internal one, and has none.
        let offset = self.state.pool.bytes + (call as usize - 1) * LONG_WATCH_BYTES;
        if let Some(extent) = &mut self.slots[call as usize].extent {
            self.long
                .copy_within(extent.offset..extent.offset + extent.length, offset);
            self.state.pool.release(*extent);
            extent.offset = offset;
        }
    }
}
