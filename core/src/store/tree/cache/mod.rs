//! The B+tree's page cache, hashed by page number (`place`), with CLOCK eviction. A miss queues a read
//! for `disk` to issue. Dirty pages stay pinned until a checkpoint has *frozen* and written them.
//!
//! A *frame* describes one cached page. Frame `n` also holds the head of hash bucket `n`, which is unrelated
//! to its own page. Lists link frames by index, and end with `NONE`, for which `get` finds no frame.

mod frame;

pub use self::frame::Frame;
use self::frame::State;
use super::hints::{Hints, tree_pages};
use super::page::{Link, Page};
use super::{Stall, ZoneEnd};
use crate::store::limits::{Block, CACHE_PAGES_MIN, NONE, READS_LIMIT, SERVES_LARGE, cache_pages_for};

/// Frames that dirty pages must leave available for reads.
const FRAMES_FOR_READERS: usize = 8;

/// An unused inner page stays cached up to this many times as long as a leaf.
const INNER_PASSES_MAX: usize = 16;

/// Dirty or frozen frames: those from the allocation zone's high end, then the rest, each in zone order.
#[derive(Clone, Copy, Debug)]
struct List {
    head: u32,
    tail: u32,
    count: usize,
    /// The number of frames from the high end, which hold MVCC history.
    high: usize,
}

impl List {
    const EMPTY: Self = Self {
        head: NONE,
        tail: NONE,
        count: 0,
        high: 0,
    };
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum LoadStage {
    Due,
    /// The read has failed, perhaps because of a neighbour in its transfer.
    DueAlone,
    Issued,
}

#[derive(Clone, Copy, Debug)]
struct Load {
    frame: u32,
    stage: LoadStage,
    /// The read of the next block in the same transfer.
    follower: Option<u8>,
    /// The counted failures, and the number of passed leadership checks at the last one.
    failures: (u8, u8),
}

#[derive(Clone, Debug)]
// Large fields come last, because a short offset takes less code.
#[repr(C)]
pub(in crate::store) struct CacheState {
    /// The head of the list of empty frames.
    empty: u32,
    /// The frames from here on were never used, and take no memory on Linux. They end the list of empty
    /// frames.
    untouched: u32,
    dirty: List,
    frozen: List,
    /// The next frozen frame to write.
    unwritten: u32,
    /// The CLOCK hand.
    hand: usize,
    /// The number of used entries in `loads`, which is at most `reads_max`.
    loading: usize,
    reads_max: usize,
    /// A change or read is waiting for frames or free pages that a checkpoint would provide.
    pub(in crate::store) needs_checkpoint: bool,
    /// A page was read whose tree is more than one level too deep for this cache.
    pub(in crate::store) is_too_small: bool,
    /// The greatest tree depth seen so far.
    levels: u8,
    loads: [Option<Load>; READS_LIMIT],
}

impl CacheState {
    /// Empties the frames. A small cache limits parallel reads, or they would evict each other's pages.
    pub(in crate::store) fn new(frames: &mut [Frame], reads_max: usize) -> Self {
        for (frame, index) in frames.iter_mut().zip(0_u32..) {
            frame.state = State::Empty;
            frame.bucket = NONE;
            frame.next = index + 1;
        }
        // The last pages of a large cache hold hints, so the list of empty frames ends before them.
        let last = frames.get_mut(tree_pages(frames.len()).wrapping_sub(1));
        if let Some(last) = last {
            last.next = NONE;
        }

        Self {
            empty: 0,
            untouched: 0,
            dirty: List::EMPTY,
            frozen: List::EMPTY,
            unwritten: NONE,
            hand: 0,
            loads: [None; READS_LIMIT],
            loading: 0,
            reads_max: reads_max.min(frames.len() / 32).clamp(1, READS_LIMIT),
            needs_checkpoint: false,
            is_too_small: false,
            levels: 1,
        }
    }

    /// The pages dirtied since the last checkpoint started.
    pub(in crate::store) const fn changed_pages(&self) -> usize {
        self.dirty.count
    }

    /// The number of requests whose leaves are read ahead.
    pub(in crate::store) const fn requests_ahead(&self) -> usize {
        2 * self.reads_max
    }

    /// The number of leaves that a range reads ahead.
    pub(in crate::store) const fn leaves_ahead(&self) -> usize {
        2 * self.reads_max
    }

    pub(in crate::store) const fn is_loading(&self) -> bool {
        self.loading > 0
    }

    /// Further pages that may be read now.
    pub(in crate::store) const fn reads_left(&self) -> usize {
        self.reads_max - self.loading
    }
}

pub(in crate::store) struct Cache<'a> {
    pub(in crate::store) state: &'a mut CacheState,
    pub(in crate::store) frames: &'a mut [Frame],
    pub(in crate::store) pages: &'a mut [Block],
}

impl<'a> Cache<'a> {
    pub(in crate::store) fn new(
        state: &'a mut CacheState,
        frames: &'a mut [Frame],
        pages: &'a mut [Block],
    ) -> Self {
        let (frames, _) = frames.split_at_mut(tree_pages(frames.len()));
        Self { state, frames, pages }
    }

    /// `None` in a small cache.
    pub(in crate::store) fn hints(&mut self) -> Option<Hints<'_>> {
        let used_frames = self.state.untouched as usize;
        Hints::of(self.pages.get_mut(self.frames.len()..)?, used_frames)
    }

    pub(super) fn page(&self, frame: u32) -> &Page {
        Page::of(&self.pages[frame as usize])
    }

    pub(super) fn page_mut(&mut self, frame: u32) -> &mut Page {
        Page::of_mut(&mut self.pages[frame as usize])
    }

    pub(super) fn two_pages(&mut self, one: u32, other: u32) -> [&mut Page; 2] {
        let both = self.pages.get_disjoint_mut([one as usize, other as usize]);
        both.expect("two different frames").map(Page::of_mut)
    }

    pub(super) fn search(&mut self, frame: u32, key: &[u8]) -> usize {
        let index = self
            .page(frame)
            .search(key, self.frames[frame as usize].guess.into());
        self.frames[frame as usize].guess = index as u16;
        index
    }

    pub(super) fn link(&self, frame: u32) -> Link {
        self.frames[frame as usize].link
    }

    pub(super) fn is_dirty(&self, frame: u32) -> bool {
        self.frames[frame as usize].state == State::Dirty
    }

    pub(super) fn is_frozen(&self, frame: u32) -> bool {
        self.frames[frame as usize].state == State::Frozen
    }

    /// Whether this page can be used without a read.
    pub(in crate::store) fn holds(&self, link: Link) -> bool {
        let mut index = self.frames[self.bucket(link.place)].bucket;
        while let Some(frame) = self.frames.get(index as usize) {
            if frame.link == link {
                return matches!(frame.state, State::Clean | State::Dirty | State::Frozen);
            }
            index = frame.chain;
        }
        false
    }

    /// Looks up a page. On a miss, queues a read if a frame and a read slot are available.
    pub(super) fn get(&mut self, link: Link) -> Result<u32, Stall> {
        let mut index = self.frames[self.bucket(link.place)].bucket;
        while let Some(frame) = self.frames.get_mut(index as usize) {
            if frame.link.place == link.place {
                frame.passes = frame.passes.max(1);
                return match frame.state {
                    State::Loading => Err(Stall::Wait),
                    State::Clean | State::Dirty | State::Frozen if frame.link == link => Ok(index),
                    _ => Err(Stall::Corrupt(link.place)),
                };
            }
            index = frame.chain;
        }

        self.load(link);
        Err(Stall::Wait)
    }

    /// Keeps an inner page longer than leaves, because all keys below it need it. A small cache does not,
    /// or the leaves of one change would evict each other.
    pub(super) fn favour(&mut self, frame: u32) {
        self.state.levels = self.state.levels.max(self.page(frame).level + 1);
        self.frames[frame as usize].passes = (self.frames.len() / 64).clamp(1, INNER_PASSES_MAX) as u8;
    }

    fn load(&mut self, link: Link) {
        // With fewer spare frames, the pages of one step could evict each other for ever.
        let needed = cache_pages_for(self.state.levels.into());
        self.state.needs_checkpoint |=
            self.spare() == 0 || self.frames.len() - self.state.dirty.count < needed;
        if self.spare() == 0 || self.state.reads_left() == 0 {
            return;
        }

        let frame = self.evict();
        let stage = LoadStage::Due;
        self.enter(frame, link, State::Loading);
        let free = self.state.loads.iter_mut().find(|load| load.is_none());
        *free.expect("reads are counted") = Some(Load {
            frame,
            stage,
            follower: None,
            failures: (0, 0),
        });
        self.state.loading += 1;
    }

    /// Merges up to `pages_max` adjacent reads. Returns the first read's id and page number, and the count.
    pub(in crate::store) fn next_read(&mut self, pages_max: usize) -> Option<(u8, u32, u32)> {
        if self.state.loading == 0 {
            return None;
        }

        let (mut first, mut page_no, stage) = self.issue(|stage, _| stage != LoadStage::Issued)?;
        let mut last = first;
        let mut count = 1;
        while stage == LoadStage::Due
            && (count as usize) < pages_max
            && let Some((next, ..)) = self.issue(|stage, at| stage == LoadStage::Due && at == page_no + count)
        {
            self.state.loads[usize::from(last)].as_mut()?.follower = Some(next);
            last = next;
            count += 1;
        }

        // History pages are allocated in descending order, so merge downwards too.
        while SERVES_LARGE
            && stage == LoadStage::Due
            && (count as usize) < pages_max
            && let Some((lower, ..)) = self.issue(|stage, at| stage == LoadStage::Due && at + 1 == page_no)
        {
            self.state.loads[usize::from(lower)].as_mut()?.follower = Some(first);
            first = lower;
            page_no -= 1;
            count += 1;
        }

        Some((first, page_no, count))
    }

    /// Marks the first matching read as issued. Returns its id, page number and previous stage.
    fn issue(&mut self, is_wanted: impl Fn(LoadStage, u32) -> bool) -> Option<(u8, u32, LoadStage)> {
        self.state.loads.iter_mut().zip(0..).find_map(|(load, number)| {
            let load = load.as_mut()?;
            let page_no = self.frames[load.frame as usize].link.place;
            if !is_wanted(load.stage, page_no) {
                return None;
            }

            let stage = core::mem::replace(&mut load.stage, LoadStage::Issued);
            Some((number, page_no, stage))
        })
    }

    /// Unlinks and returns the next read that was merged into the same transfer.
    pub(in crate::store) fn take_follower(&mut self, number: u8) -> Option<u8> {
        self.state
            .loads
            .get_mut(usize::from(number))?
            .as_mut()?
            .follower
            .take()
    }

    /// The page of a pending read.
    pub(in crate::store) fn link_of_read(&self, number: u8) -> Option<Link> {
        let load = (*self.state.loads.get(usize::from(number))?)?;
        Some(self.link(load.frame))
    }

    /// Requeues a failed read, to be issued on its own.
    pub(in crate::store) fn repeat_read(&mut self, number: u8) {
        if let Some(Some(load)) = self.state.loads.get_mut(usize::from(number)) {
            load.stage = LoadStage::DueAlone;
        }
    }

    /// Adds a failure's cost, at most once per count of passed leadership `checks`. Returns the total.
    pub(in crate::store) fn count_failure(&mut self, number: u8, cost: u8, checks: Option<u8>) -> u8 {
        let Some(Some(Load { failures, .. })) = self.state.loads.get_mut(usize::from(number)) else {
            return 0;
        };

        let (total, last_checks) = failures;
        if *total == 0 || Some(*last_checks) != checks {
            *total += cost;
            *last_checks = checks.unwrap_or(*last_checks);
        }
        *total
    }

    /// Completes a read. `block` is `None` if the page is corrupt.
    pub(in crate::store) fn end_read(&mut self, number: u8, block: Option<&Block>) {
        let Some(Load { frame, .. }) = self.state.loads[usize::from(number)].take() else {
            return;
        };

        self.state.loading -= 1;
        if let Some(block) = block {
            self.pages[frame as usize] = *block;
            // A page of level `n` proves `n + 1` levels. One level too many is tolerated, so test for `n`.
            self.state.is_too_small |= !self.holds_levels(usize::from(Page::of(block).level).max(1));
        }
        self.frames[frame as usize].state = block.map_or(State::Corrupt, |_| State::Clean);
    }

    /// Forgets which pages are corrupt, so that they are read again.
    pub(in crate::store) fn forget_corrupt(&mut self) {
        self.forget(State::Corrupt);
    }

    /// Forgets the pages of a tree that was never changed. Returns `false` if one is being read.
    pub(in crate::store) fn forget_tree(&mut self) -> bool {
        self.forget(State::Clean);
        self.forget(State::Corrupt);
        self.state.loading == 0
    }

    /// Drops this page from the cache, if it is clean or corrupt.
    pub(super) fn forget_page(&mut self, page_no: u32) -> Result<(), Stall> {
        for index in 0..self.frames.len() {
            match self.frames[index] {
                Frame { link, .. } if link.place != page_no => {}
                Frame {
                    state: State::Loading,
                    ..
                } => return Err(Stall::Wait),
                Frame {
                    state: State::Clean | State::Corrupt,
                    ..
                } => self.drop_page(index as u32),
                _ => {}
            }
        }
        Ok(())
    }

    fn forget(&mut self, state: State) {
        for frame in 0..self.frames.len() as u32 {
            if self.frames[frame as usize].state == state {
                self.drop_page(frame);
            }
        }
    }

    pub(in crate::store) const fn holds_levels(&self, levels: usize) -> bool {
        cache_pages_for(levels) <= self.frames.len()
    }

    /// Whether this many more pages may become dirty before the next checkpoint. Half of the cache
    /// is left for the frozen pages. A small cache lends that half while it is unused, or each put
    /// would need a checkpoint.
    pub(super) fn can_dirty(&self, pages: usize) -> bool {
        let dirty = self.state.dirty.count;
        let shared = self.frames.len() - FRAMES_FOR_READERS;
        let unfrozen = shared.saturating_sub(self.state.frozen.count);
        let dirty_max = (shared / 2).max(unfrozen.min((CACHE_PAGES_MIN - FRAMES_FOR_READERS) / 2));
        pages == 0 || (self.spare() >= pages && (dirty == 0 || dirty + pages <= dirty_max))
    }

    /// Whether a range may read a further page ahead. It leaves a quarter of the reads to others, and
    /// must not evict the pages that it has just read.
    pub(in crate::store) const fn may_read_ahead(&self) -> bool {
        self.state.reads_left() > self.state.reads_max.div_ceil(4)
            && self.spare() > 2 * self.state.leaves_ahead() + FRAMES_FOR_READERS
    }

    /// Frames that are empty or may be evicted.
    const fn spare(&self) -> usize {
        self.frames.len() - self.state.dirty.count - self.state.frozen.count - self.state.loading
    }

    /// Makes a dirty frame for a new page. It evicts a clean page if no frame is empty.
    pub(super) fn add(&mut self, link: Link, end: ZoneEnd) -> u32 {
        let frame = self.evict();
        self.enter_dirty(frame, link, end);
        frame
    }

    /// Copy-on-write: renumbers a clean page, or copies a frozen one. Returns the dirty frame.
    pub(super) fn relocate(&mut self, frame: u32, link: Link) -> u32 {
        let mut moved = frame;
        if self.is_frozen(frame) {
            // The running checkpoint must still write the old content, which its tree links to.
            self.drop_page(frame);
            moved = self.add(link, ZoneEnd::Low);
            self.pages
                .copy_within(frame as usize..=frame as usize, moved as usize);
        } else {
            self.unhash(frame);
            self.enter_dirty(frame, link, ZoneEnd::Low);
        }
        self.page_mut(moved).birth = link.birth.into();
        moved
    }

    /// Forgets a page that has left the tree.
    pub(super) fn drop_page(&mut self, frame: u32) {
        self.unhash(frame);
        match &mut self.frames[frame as usize].state {
            state @ State::Dirty => *state = State::Dropped,
            state @ State::Frozen => *state = State::Replaced,
            _ => self.make_empty(frame),
        }
    }

    /// Hands the dirty pages to a checkpoint.
    pub(super) fn freeze(&mut self) {
        assert!(self.state.frozen.count == 0, "one checkpoint at a time");
        self.state.frozen = core::mem::replace(&mut self.state.dirty, List::EMPTY);
        self.state.unwritten = self.state.frozen.head;
        self.state.needs_checkpoint = false;

        let mut next = self.state.frozen.head;
        while let Some(frame) = self.frames.get_mut(next as usize) {
            if frame.state == State::Dirty {
                frame.state = State::Frozen;
            }
            next = frame.next;
        }
    }

    /// Copies the next run of adjacent frozen pages into `buffer`. Returns its first page number and length.
    pub(in crate::store) fn next_write(&mut self, buffer: &mut [Block]) -> Option<(u32, usize)> {
        let mut first = None;
        let mut count = 0;
        while let Some(frame) = self.frames.get(self.state.unwritten as usize) {
            // A page that left the tree before the freeze is in no checkpoint. A `Replaced` one left later.
            if frame.state != State::Dropped {
                let follows = *first.get_or_insert(frame.link.place) + count as u32 == frame.link.place;
                if !follows {
                    break;
                }
                let Some(block) = buffer.get_mut(count) else {
                    break;
                };
                *block = self.pages[self.state.unwritten as usize];
                count += 1;
            }
            self.state.unwritten = frame.next;
        }
        Some((first?, count))
    }

    /// Unpins the frozen pages once they are durable. History is rarely re-read, so it is evicted first.
    pub(in crate::store) fn thaw(&mut self) {
        let frozen = core::mem::replace(&mut self.state.frozen, List::EMPTY);
        let mut index = frozen.head;
        let mut history = 0..frozen.high;
        while let Some(frame) = self.frames.get_mut(index as usize) {
            let next = frame.next;
            if history.next().is_some() {
                frame.passes = 0;
            }
            match frame.state {
                State::Frozen => frame.state = State::Clean,
                _ => self.make_empty(index),
            }
            index = next;
        }
    }

    fn bucket(&self, page_no: u32) -> usize {
        // Some processors divide 32 bits several times as fast as 64.
        (page_no % self.frames.len() as u32) as usize
    }

    fn enter(&mut self, index: u32, link: Link, state: State) {
        let bucket = self.bucket(link.place);
        let chain = core::mem::replace(&mut self.frames[bucket].bucket, index);
        let frame = &mut self.frames[index as usize];
        frame.link = link;
        frame.state = state;
        frame.passes = 1;
        frame.chain = chain;
        frame.next = NONE;
    }

    fn enter_dirty(&mut self, frame: u32, link: Link, end: ZoneEnd) {
        self.enter(frame, link, State::Dirty);

        let dirty = &mut self.state.dirty;
        match (self.frames.get_mut(dirty.tail as usize), end) {
            (None, _) => {
                dirty.head = frame;
                dirty.tail = frame;
            }
            (Some(last), ZoneEnd::Low) => {
                last.next = frame;
                dirty.tail = frame;
            }
            (Some(_), ZoneEnd::High) => {
                self.frames[frame as usize].next = core::mem::replace(&mut dirty.head, frame);
            }
        }
        dirty.count += 1;
        dirty.high += usize::from(end == ZoneEnd::High);
    }

    fn unhash(&mut self, index: u32) {
        let Frame { link, chain, .. } = self.frames[index as usize];
        let bucket = self.bucket(link.place);
        let mut before = self.frames[bucket].bucket;
        if before == index {
            self.frames[bucket].bucket = chain;
            return;
        }

        while let Some(frame) = self.frames.get_mut(before as usize) {
            before = frame.chain;
            if before == index {
                frame.chain = chain;
                return;
            }
        }
    }

    fn make_empty(&mut self, index: u32) {
        let frame = &mut self.frames[index as usize];
        frame.state = State::Empty;
        frame.next = core::mem::replace(&mut self.state.empty, index);
    }

    /// Takes an empty frame, or evicts a page if there is none.
    fn evict(&mut self) -> u32 {
        assert!(self.spare() > 0, "a change checks its room first");
        if let Some(frame) = self.frames.get(self.state.empty as usize) {
            self.state.untouched += u32::from(SERVES_LARGE && self.state.empty == self.state.untouched);
            return core::mem::replace(&mut self.state.empty, frame.next);
        }

        loop {
            let index = self.state.hand;
            self.state.hand = (index + 1) % self.frames.len();
            let frame = &mut self.frames[index];
            // A dirty or frozen frame is its page's only copy. One spare frame exists, so this loop ends.
            if matches!(frame.state, State::Clean | State::Corrupt) {
                // Each pass of the hand uses up one of a page's `passes`. A page without any is evicted.
                let Some(passes) = frame.passes.checked_sub(1) else {
                    self.unhash(index as u32);
                    return index as u32;
                };
                frame.passes = passes;
            }
        }
    }
}
