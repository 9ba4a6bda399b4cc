//! Finds out whether a volume has a store. This needs none of the store's memory.

use super::blocks::{Headers, Root};
use super::layout::{LAST_LABEL, Layout, MAPS, MARKERS, ROOTS};
use super::reader::BlockReader;
use super::seat::{OwnSeat, marker_block};
use super::seat_steps::{MarkerReader, SeenMarkers};
use crate::format::ids::BlockNo;
use crate::platform::disk::DiskOutcome;
use crate::platform::time::{Duration, Instant};
use crate::server::stream::{Site, Transfer};
use crate::store::rules::{Rules, SLOTS, TURNS};

/// A leader with a seat gives way after the try that follows this pause.
const LAST_PAUSE: Duration = Duration::from_secs(8);

/// The longest pause before the platform is asked for memory again.
const MEMORY_PAUSE_MAX: Duration = Duration::from_secs(8);

/// Reads the label, the markers and the roots. It writes nothing.
#[derive(Clone, Debug)]
pub(in crate::store) struct Opening {
    pub(in crate::store) site: Site,
    pub(in crate::store) headers: Headers,
    reader: BlockReader,
    next: u64,
    /// One bit for each block that the device cannot read.
    unreadable: u32,
    /// One closed copy of the label is enough. It says that the log is empty, which must stay true.
    is_closed: bool,
    pub(in crate::store) layout: Option<Layout>,
    /// The highest generation in a valid marker.
    pub(in crate::store) marker: Option<u64>,
    /// The newest root. The recovery reads the roots again, when its marker is durable (S1).
    root: Option<Root>,
    seat: Option<OwnSeat>,
    seat_reader: MarkerReader,
    /// The markers of a store with seats. They are read last.
    pub(in crate::store) seat_markers: Option<SeenMarkers>,
}

impl Opening {
    pub(in crate::store) fn new(site: &Site, seat: Option<OwnSeat>) -> Self {
        let Site {
            volume,
            first,
            checksum,
            ..
        } = *site;
        Self {
            site: *site,
            headers: Headers {
                volume,
                first,
                checksum,
            },
            reader: BlockReader::default(),
            next: if site.blocks < MAPS { MAPS } else { 0 },
            unreadable: 0,
            is_closed: false,
            layout: None,
            marker: None,
            root: None,
            seat,
            seat_reader: MarkerReader::default(),
            seat_markers: None,
        }
    }

    /// An unreadable block that must not count as empty. A label may hide the whole store. A marker
    /// may hide a generation, if a root of its turn is unreadable too. With seats, each marker is needed
    /// (F3).
    pub(in crate::store) fn missing_block(&self) -> Option<BlockNo> {
        if let Some(markers) = &self.seat_markers {
            let turn = markers.iter().position(|copies| *copies == [None, None])?;
            return Some(self.headers.block(marker_block(turn as u64, 0)));
        }
        let is_unreadable = |at: u64| self.unreadable >> at & 1 == 1;
        // With parted copies, the recovery judges the roots.
        let adjacent = self.layout.filter(|layout| !layout.has_parted_copies());
        let lacks_root = |turn, slot| {
            adjacent.is_some_and(|layout| {
                layout
                    .root_copies(turn * SLOTS + slot)
                    .into_iter()
                    .all(is_unreadable)
            })
        };
        let turns = (0..TURNS).filter(|&turn| (0..SLOTS).any(|slot| lacks_root(turn, slot)));
        let labels = (0..MARKERS).chain(self.marker.map(|_| LAST_LABEL));
        let labels = labels.filter(|_| self.layout.is_none());
        let mut needed = labels.chain(turns.map(|turn| MARKERS + turn));
        needed
            .find(|&at| is_unreadable(at))
            .map(|at| self.headers.block(at))
    }

    /// Lets a store without a usable label begin with this layout, in order to be reset.
    pub(in crate::store) fn assume(&mut self, layout: Layout) {
        let fits = layout.blocks() <= self.site.blocks && !layout.has_seats;
        self.layout = self.layout.or(fits.then_some(layout));
    }

    /// The next try, which begins after a pause.
    pub(in crate::store) fn repeat(&self, now: Instant) -> Self {
        let mut next = Self::new(&self.site, self.seat);
        next.reader.pause = self.reader.pause;
        next.reader.back_off(now);
        next
    }

    /// The next try after a lack of memory. It cannot stall the disk, so the pause stays short.
    pub(in crate::store) fn repeat_soon(&self, now: Instant) -> Self {
        let mut next: Self = self.repeat(now);
        next.reader.retry_at = next.reader.retry_at.min(Some(now + MEMORY_PAUSE_MAX));
        next.reader.pause = next.reader.pause.min(Some(MEMORY_PAUSE_MAX));
        next
    }

    /// Whether the host of the other seat should try, because this one cannot read a block. With a
    /// fence the leader stays: nothing shows that the others have tried, and each election moves the service.
    pub(in crate::store) fn should_give_way(&self) -> bool {
        let has_failed = self.reader.has_failed || self.seat_reader.reader.has_failed;
        self.seat.is_some() && has_failed && self.reader.pause >= Some(LAST_PAUSE)
    }

    pub(in crate::store) fn is_repeated(&self) -> bool {
        self.reader.pause.is_some()
    }

    pub(in crate::store) fn is_done(&mut self, now: Instant) -> bool {
        self.reader.wake(now);
        self.seat_reader.reader.wake(now);
        self.next >= MAPS && self.seat_to_read().is_none()
    }

    /// The own seat, while the markers of the seats are due.
    fn seat_to_read(&self) -> Option<OwnSeat> {
        let is_due = self.next >= MAPS && self.layout.is_some() && self.seat_markers.is_none();
        self.seat.filter(|_| is_due)
    }

    /// A volume without a label has no roots to read, but the last copy of the label may follow them.
    const fn end(&self) -> u64 {
        if self.next >= MARKERS && self.next < ROOTS && self.layout.is_none() {
            ROOTS
        } else {
            MAPS
        }
    }

    pub(in crate::store) fn has_mirror(&self) -> bool {
        self.root.is_some_and(|root| root.has_mirror)
    }

    pub(in crate::store) fn next_deadline(&self) -> Option<Instant> {
        self.reader.retry_at.or(self.seat_reader.reader.retry_at)
    }

    pub(in crate::store) fn poll_disk(&mut self, now: Instant, blocks_max: u64) -> Option<Transfer> {
        if self.seat_to_read().is_some() {
            return self.seat_reader.poll(now, blocks_max);
        }
        self.reader.read(
            now,
            self.next,
            self.end().saturating_sub(self.next).min(blocks_max),
        )
    }

    pub(in crate::store) fn handle_disk(&mut self, now: Instant, outcome: DiskOutcome<'_>) {
        if let Some(seat) = self.seat_to_read() {
            self.seat_markers = self.seat_reader.handle(now, outcome, (&self.headers, &seat));
            return;
        }
        for (at, bytes) in self.reader.blocks(now, outcome) {
            self.unreadable |= u32::from(bytes.is_empty()) << at;
            let label = (at < MARKERS || at == LAST_LABEL).then(|| self.headers.read_any_label(bytes, at));
            if let Some(label @ Some(_)) = label {
                let layout = label
                    .map(|label| label.layout)
                    .filter(|layout| layout.fits(self.site.blocks))
                    .filter(|layout| layout.has_seats == self.seat.is_some());
                self.is_closed |= label.is_some_and(|label| label.is_closed);
                self.layout = self.layout.or(layout).filter(|_| !self.is_closed);
            } else if at < ROOTS {
                self.marker = self.marker.max(self.headers.read_marker(bytes, at));
            } else {
                let is_newer = |root: &Root| {
                    self.root
                        .is_none_or(|old| Rules::ALL.is_newer(root.name, old.name))
                };
                self.root = self.headers.read_root(bytes, at).filter(is_newer).or(self.root);
            }
            self.next = at + 1;
        }
        if self.next == ROOTS && self.layout.is_none() {
            self.next = LAST_LABEL;
        }
    }
}
