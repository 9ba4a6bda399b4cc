//! How the tree is used. `Fixture` stands in for the `disk` layer: it serves reads and writes checkpoints.

extern crate std;

use std::collections::BTreeMap;
use std::vec;
use std::vec::Vec;

use super::*;
use crate::store::large_only::LargeOnly;
use crate::store::limits::{Block, CACHE_PAGES_MIN};

const PAGES: u32 = 512;
const ZONE_PAGES: u32 = 32;

struct Fixture {
    state: TreeState,
    frames: Vec<Frame>,
    pages: Vec<Block>,
    map: Vec<u8>,
    /// The blocks on the device, by page number.
    device: BTreeMap<u32, Block>,
}

impl Fixture {
    /// A tree of one empty leaf.
    fn new() -> Self {
        let root = Link { place: 1, birth: 0 };
        let mut frames = vec![Frame::EMPTY; CACHE_PAGES_MIN];
        let mut fixture = Self {
            state: TreeState {
                root,
                dirty_tag: 0,
                cache: CacheState::new(&mut frames, 1),
                space: SpaceState::new(1..PAGES, ZONE_PAGES, Retired::NONE),
            },
            frames,
            pages: vec![[0; _]; CACHE_PAGES_MIN],
            map: vec![0; map_bytes(PAGES, ZONE_PAGES)],
            device: BTreeMap::from([(root.place, tools::Sheet::new(0).0)]),
        };
        fixture.tree().space.restore(root.place);
        fixture.state.space.used = 1;
        // Only a checkpoint fills the allocation zone.
        fixture.checkpoint();
        fixture
    }

    fn tree(&mut self) -> Tree<'_> {
        Tree {
            root: &mut self.state.root,
            dirty_tag: &mut self.state.dirty_tag,
            cache: Cache::new(&mut self.state.cache, &mut self.frames, &mut self.pages),
            space: Space {
                state: &mut self.state.space,
                map: &mut self.map,
                meter: LargeOnly::NONE,
            },
        }
    }

    /// Repeats a step until it no longer waits, and meanwhile does the I/O that it asks for.
    fn run<T>(&mut self, mut step: impl FnMut(&mut Tree<'_>) -> Result<T, Stall>) -> Result<T, Stall> {
        for _ in 0..100 {
            match step(&mut self.tree()) {
                Err(Stall::Wait) if self.state.cache.needs_checkpoint => _ = self.checkpoint(),
                Err(Stall::Wait) => self.read_page(),
                result => return result,
            }
        }
        panic!("the step makes no progress");
    }

    fn read_page(&mut self) {
        let mut cache = Cache::new(&mut self.state.cache, &mut self.frames, &mut self.pages);
        let (read, page_no, _) = cache.next_read(1).expect("the stall has queued a read");
        let link = cache.link_of_read(read).unwrap();
        let block = self.device.get(&page_no);
        cache.end_read(read, block.filter(|block| Page::of(block).is_page_of(link)));
    }

    /// Returns the root that the checkpoint record would name.
    fn begin_checkpoint(&mut self) -> Link {
        let next_tag = self.state.dirty_tag + 1;
        self.tree().freeze(0, next_tag);
        self.state.root
    }

    fn finish_checkpoint(&mut self) {
        let mut buffer = [[0; _]];
        while let Some((page_no, _)) = self.tree().cache.next_write(&mut buffer) {
            self.device.insert(page_no, buffer[0]);
        }
        self.tree().cache.thaw();
    }

    fn checkpoint(&mut self) -> Link {
        let root = self.begin_checkpoint();
        self.finish_checkpoint();
        root
    }

    /// Empties the cache, and reads from the checkpoint with this root from now on.
    fn reopen(&mut self, root: Link) {
        self.state.cache = CacheState::new(&mut self.frames, 1);
        self.state.root = root;
    }

    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.run(|tree| tree.put(key, value)).unwrap();
    }

    fn get(&mut self, key: &[u8]) -> Result<Option<Vec<u8>>, Stall> {
        self.run(|tree| Ok(tree.get(key)?.map(<[u8]>::to_vec)))
    }

    /// All keys, in the order of a scan. Each call of `scan` visits one leaf.
    fn keys(&mut self) -> Vec<Vec<u8>> {
        let mut keys = Vec::new();
        let mut cursor = RowKey::new();
        let mut visit = |key: &[u8], _: &[u8]| {
            keys.push(key.to_vec());
            Some(Flow::Next)
        };
        while self.run(|tree| tree.scan(&mut cursor, &mut visit)).unwrap() == Scanned::More {}
        keys
    }
}

/// Keys with a long common prefix, so that a few hundred split inner pages too.
fn key(number: u16) -> Vec<u8> {
    [&[b'k'; 500][..], &number.to_be_bytes()].concat()
}

#[test]
fn cache_miss_stalls_until_the_page_is_read() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.tree().put(b"key", b"value"), Err(Stall::Wait));
    fixture.read_page();
    assert_eq!(fixture.tree().get(b"key"), Ok(None));
    assert_eq!(fixture.tree().put(b"key", b"value"), Ok(true));
    assert_eq!(fixture.tree().get(b"key"), Ok(Some(&b"value"[..])));
}

#[test]
fn splits_and_merges_keep_every_key_in_order() {
    let mut fixture = Fixture::new();
    // 37 and 300 are coprime, so this inserts each number once, out of order.
    for number in 0..300 {
        fixture.put(&key(number * 37 % 300), b"");
    }
    assert!(fixture.run(|tree| tree.depth()).unwrap() >= 3);
    assert_eq!(fixture.keys(), (0..300).map(key).collect::<Vec<_>>());

    let pages_before = fixture.state.space.used;
    for number in (0..300).filter(|number| number % 10 != 0) {
        assert_eq!(fixture.run(|tree| tree.remove(&key(number))), Ok(true));
    }
    assert_eq!(fixture.keys(), (0..300).step_by(10).map(key).collect::<Vec<_>>());
    assert!(fixture.state.space.used < pages_before / 2);
}

#[test]
fn change_never_overwrites_the_previous_checkpoint() {
    let mut fixture = Fixture::new();
    fixture.put(b"key", b"old");
    let old_root = fixture.checkpoint();
    fixture.put(b"key", b"new");
    let new_root = fixture.checkpoint();

    // After a crash, either checkpoint record may be the newest on the device.
    for (root, value) in [(old_root, b"old"), (new_root, b"new")] {
        fixture.reopen(root);
        assert_eq!(fixture.get(b"key"), Ok(Some(value.to_vec())));
    }
}

#[test]
fn change_during_a_checkpoint_goes_to_a_copy() {
    let mut fixture = Fixture::new();
    fixture.put(b"key", b"old");
    let root = fixture.begin_checkpoint();
    fixture.put(b"key", b"new");
    fixture.finish_checkpoint();
    assert_eq!(fixture.get(b"key"), Ok(Some(b"new".to_vec())));

    fixture.reopen(root);
    assert_eq!(fixture.get(b"key"), Ok(Some(b"old".to_vec())));
}

#[test]
fn checkpoint_tag_exposes_a_lost_write() {
    let mut fixture = Fixture::new();
    fixture.put(b"key", b"old");
    let old_root = fixture.checkpoint();
    fixture.put(b"key", b"new");
    let root = fixture.checkpoint();

    // After a lost write, the block may still hold an intact page of an earlier checkpoint.
    fixture.device.insert(root.place, fixture.device[&old_root.place]);
    fixture.reopen(root);
    assert_eq!(fixture.get(b"key"), Err(Stall::Corrupt(root.place)));
}
