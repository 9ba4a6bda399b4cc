//! Fuzzes a store and its client. Frames are forged in both directions, and blocks are torn or
//! forged. The store may then answer anything, but neither end may panic.

use std::collections::BTreeMap;

use arbitrary::{Result, Unstructured};
use ostrakon_core::bounds::{BLOCK_BYTES, SECTOR_BYTES};
use ostrakon_core::format::Kind;
use ostrakon_core::server::stream::{Action, Backend, Caller, FrameBuffer, Phase, Seat, Site};
use ostrakon_core::store::*;
use ostrakon_core::testing::VOLUME;
use ostrakon_core::{BlockNo, DiskOutcome, Duration, Geometry, Instant, Rid, SuperBlock, Term, VolumeKey};

use crate::mutate::{checksum, damage, repair};

const LANES: usize = 4;
const REQUEST_BYTES: usize = 16_000;

/// The memory of a server.
struct Memory {
    blocks: Vec<Block>,
    frames: [Frame; CACHE_PAGES_MIN],
    maps: Vec<u8>,
    requests: Vec<u8>,
    calls: Vec<CallSlot>,
    seats: [SeatSlot; 1],
}

impl Memory {
    fn new() -> Self {
        Self {
            blocks: vec![[0; _]; CACHE_PAGES_MIN + LOG_BLOCKS_MIN],
            frames: [Frame::EMPTY; _],
            maps: Vec::new(),
            requests: Vec::new(),
            calls: vec![CallSlot::EMPTY; LANES],
            seats: [SeatSlot::EMPTY],
        }
    }
}

impl StoreMemory for Memory {
    fn prepare(&mut self, needs: &Needs) {
        (self.maps, self.requests) = (vec![0; needs.map_bytes], vec![0; needs.request_bytes]);
    }

    fn areas(&mut self) -> Areas<'_> {
        let (pages, log) = self.blocks.split_at_mut(CACHE_PAGES_MIN);
        Areas {
            pages,
            frames: &mut self.frames,
            log,
            maps: &mut self.maps,
            requests: &mut self.requests,
            calls: &mut self.calls,
            seats: &mut self.seats,
        }
    }
}

/// The request of each lane. Answers are dropped.
#[derive(Default)]
struct Requests([Vec<u8>; LANES]);

impl Application for Requests {
    fn request(&self, lane: Lane) -> &[u8] {
        &self.0[usize::from(lane.0)]
    }
    fn piece(&mut self, _: Lane, piece: Piece<'_>) {
        let _ = Finding::of(&piece);
    }
    fn ended(&mut self, _: Lane, _: std::result::Result<(), Failure>) {}
}

struct World {
    now: Instant,
    site: Site,
    /// The blocks that were written, counted from the first block of the store.
    device: BTreeMap<u64, Block>,
    store: Box<dyn Backend>,
    client: Client<Requests, LANES>,
}

/// Runs a sequence of requests and faults.
pub fn run(u: &mut Unstructured<'_>) -> Result<()> {
    run_with(u, false)
}

/// The same for a store that is also verified, repaired and reset.
pub fn run_maintained(u: &mut Unstructured<'_>) -> Result<()> {
    run_with(u, true)
}

fn run_with(u: &mut Unstructured<'_>, is_maintained: bool) -> Result<()> {
    let mut world = World::new(is_maintained);
    while !u.is_empty() {
        match u.int_in_range(0..=15)? {
            0 => world.corrupt_block(u)?,
            1 => world.elect(),
            2 => world.now += Duration::from_secs(u.int_in_range(1..=12)?),
            3 => world
                .client
                .hold(Lane(u.choose_index(LANES)? as u8), u.arbitrary()?),
            4 | 5 if is_maintained => world.maintain(u)?,
            _ => world.begin(u)?,
        }
        // Of eight frames in the next turns, this many are forged.
        let odds = *u.choose(&[0, 0, 0, 1, 4])?;
        for _ in 0..u.int_in_range(0..=40)? {
            world.turn(u, odds)?;
        }
    }
    Ok(())
}

impl World {
    fn new(is_maintained: bool) -> Self {
        let layout = Layout::plan_for(600, REQUEST_BYTES).expect("a store fits");
        let geometry = Geometry::plan(2_000, 1).expect("a volume fits");
        let state = SuperBlock::of_new_volume(VOLUME, VolumeKey([1; 32]), 1, geometry);
        let mut device = BTreeMap::new();
        let write = |at: BlockNo, bytes: &[u8]| {
            bytes
                .try_into()
                .map(|block| _ = device.insert(at.0 - geometry.reserved.0, block))
        };
        let written = NewStore::new(&state, layout, checksum).lay_out(&mut [0; _], write);
        written.expect("whole blocks are written");
        let store = Store::new(Memory::new(), Parallel::ONE);
        let client = Client::new(Requests::default());
        let mut world = Self {
            now: Instant(1),
            site: Site {
                volume: VOLUME,
                first: geometry.reserved,
                blocks: layout.blocks(),
                term: Term(0),
                clients: 1,
                checksum,
            },
            device,
            store: if is_maintained {
                Box::new(Maintained::new(store, layout))
            } else {
                Box::new(store)
            },
            client: if is_maintained {
                client.renewing_sessions()
            } else {
                client
            },
        };
        world.elect();
        world
    }

    fn elect(&mut self) {
        self.site.term.0 += 1;
        self.store.stop();
        self.store.start(&self.site);
        self.store.expect_late_writes(self.now);
        self.client.begin_stream();
    }

    /// Most blocks are log blocks, so the kind is chosen first. The next leader reads the block.
    fn corrupt_block(&mut self, u: &mut Unstructured<'_>) -> Result<()> {
        self.elect();
        let kind = u
            .int_in_range(Kind::StoreLabel as u8..=20)?
            .min(Kind::StorePage as u8);
        let of_kind: Vec<_> = self
            .device
            .values_mut()
            .filter(|block| block[10] == kind)
            .collect();
        let Ok(block) = u.choose_iter(of_kind) else {
            return Ok(());
        };
        match u.int_in_range(0..=3)? {
            0 => u
                .choose_iter(block.chunks_mut(SECTOR_BYTES))?
                .fill(u.arbitrary()?),
            // Fields follow the header, and a page's rows are at its end.
            part => {
                damage(
                    u,
                    &mut block[[64..200, 64..BLOCK_BYTES, 3_700..BLOCK_BYTES][part - 1].clone()],
                )?;
                repair(block);
            }
        }
        Ok(())
    }

    fn begin(&mut self, u: &mut Unstructured<'_>) -> Result<()> {
        let lane = Lane(u.choose_index(LANES)? as u8);
        let request = any_request(u)?;
        self.client.cancel(lane);
        self.client.application.0[usize::from(lane.0)] = request;
        self.client.begin(lane);
        Ok(())
    }

    /// Such a request takes many turns.
    fn maintain(&mut self, u: &mut Unstructured<'_>) -> Result<()> {
        use Maintenance::{FactoryReset, Repair, Verify};
        self.client.cancel(Lane(0));
        self.client.application.0[0] = u
            .choose(&[Repair, Repair, Repair, Verify, FactoryReset])?
            .to_bytes()
            .into();
        self.client.begin(Lane(0));
        (0..u.int_in_range(0..=255)?).try_for_each(|_| self.turn(u, 0))
    }

    /// Moves one frame in each direction, and executes one transfer.
    fn turn(&mut self, u: &mut Unstructured<'_>, odds: u8) -> Result<()> {
        self.now += Duration(100);
        let mut frame = [0; _];
        let rid = Rid::new(1).expect("it is not 0");
        let mut is_broken = false;
        match self.store.poll(self.now, Some(&|client| client == rid)) {
            Phase::Running => {
                if let Some(length) = self.client.give(&mut frame) {
                    is_broken |= self
                        .store
                        .take(Seat(0), rid, forge(u, odds, &mut frame, length)?)
                        .is_err();
                }
                if self.store.choose_seat(&mut |_| true).is_some()
                    && let Some(length) = self.store.give(&mut frame)
                {
                    is_broken |= self.client.take(forge(u, odds, &mut frame, length)?).is_err();
                }
            }
            Phase::Failed(_) => self.elect(),
            Phase::Starting | Phase::Unavailable | Phase::Off => {}
        }
        if is_broken | self.store.take_restart() {
            self.store.end_stream(Seat(0));
            self.client.begin_stream();
        }
        self.transfer();
        Ok(())
    }

    fn transfer(&mut self) {
        let mut buffer = [[0; BLOCK_BYTES]; 8];
        let Some(transfer) = self.store.poll_disk(self.now, buffer.as_flattened_mut()) else {
            return;
        };
        assert!(
            transfer.first + u64::from(transfer.count) <= self.site.blocks,
            "{transfer:?}"
        );
        let blocks = &mut buffer[..transfer.count as usize];
        for (block, at) in blocks.iter_mut().zip(transfer.first..) {
            match transfer.action {
                Action::Read => *block = self.device.get(&at).copied().unwrap_or([0; _]),
                _ => _ = self.device.insert(at, *block),
            }
        }
        let outcome = match transfer.action {
            Action::Read => DiskOutcome::Read(blocks.as_flattened()),
            _ => DiskOutcome::Done,
        };
        self.store.handle_disk(self.now, transfer.tag, outcome);
    }
}

/// Changes a frame or its length, in `odds` of eight cases.
fn forge<'a>(
    u: &mut Unstructured<'_>,
    odds: u8,
    frame: &'a mut FrameBuffer,
    length: usize,
) -> Result<&'a [u8]> {
    if odds == 0 || u.int_in_range(0..=7)? >= odds {
        return Ok(&frame[..length]);
    }
    damage(u, &mut frame[..length.min(80)])?;
    let length = if u.ratio(1, 8)? {
        u.int_in_range(0..=frame.len())?
    } else {
        length
    };
    Ok(&frame[..length])
}

fn any_request(u: &mut Unstructured<'_>) -> Result<Vec<u8>> {
    let key = vec![u.arbitrary()?; *u.choose(&[1, 2, KEY_BYTES_MAX])?];
    let value = vec![7; *u.choose(&[0, 300, 1_000, 15_000])?];
    let keys = *u.choose(&[Keys::One(&key), Keys::Prefix(&key[..1]), Keys::From(&key)])?;
    let number = u.int_in_range(0..=40)?;
    let flag = u.arbitrary()?;
    let lease = LeaseId(number);
    let previous = flag;
    let put = Op::put(&key, &value);
    let ops = [*u.choose(&[
        Op::Put {
            key: &key,
            value: &value,
            lease,
            previous,
        },
        Op::Delete { keys, previous },
        Op::Range(Range {
            revision: number,
            salvage: flag,
            ..Range::of(keys)
        }),
    ])?];
    let relation = Relation::Less;
    let field = Field::Version(number);
    let control = *u.choose(&[
        Control::Grant(number * 200),
        Control::KeepAlive(lease),
        Control::Revoke(lease),
        Control::Leases(lease),
        Control::Compact(number),
        Control::Usage,
    ])?;
    let compares = [Compare {
        keys,
        relation,
        field,
    }];
    let puts = [put];
    let request = *u.choose(&[
        Request::of(&puts),
        Request::of(&ops),
        Request::Txn {
            compares: &compares,
            then: &puts,
            otherwise: &ops,
        },
        Request::Watch(Watch {
            keys,
            from: number,
            previous,
        }),
        Request::Control(control),
    ])?;
    let (Ok(length) | Err(length)) = request.encode(&mut []);
    let mut bytes = vec![0; length];
    request.encode(&mut bytes).expect("the length was measured");
    Ok(bytes)
}
