//! Volumes in released formats can still be read and taken over. These fixtures must never change. See
//! `docs/internals/formats.md#versions` for the rules on format changes.

#![forbid(unsafe_code)]

use ostrakon_core::bounds::{BLOCK_BYTES, MESSAGE_BYTES_MAX, REGION_BLOCKS, SEAL_BLOCKS};
use ostrakon_core::format::{Doorbell, RegionBlock, SUPER_COPIES, TableBlock, VERSION};
use ostrakon_core::platform::checksum::portable;
use ostrakon_core::{
    Ballot, BlockNo, Closed, Config, ConnId, DiskOutcome, DiskRequest, Duration, Event, FenceOutcome,
    FenceParam, FenceRequest, FixedMemory, Instant, Leadership, Memory, Mount, NetRequest, NoService,
    Platform, Remains, Rid, Service, Silenced, SuperBlock, Term, VolumeId, VoterConfig,
};

const V1: &str = include_str!("frozen/v1.txt");
const V1_BLOCKS: usize = 1024;
const V1_VOLUME: VolumeId = VolumeId(0x10aa_dc10_5f55_0b02_e573_100f_8717_b238_u128.to_be_bytes());

fn image() -> Vec<u8> {
    let mut image = vec![0; V1_BLOCKS * BLOCK_BYTES];
    for line in V1.lines().filter(|line| !line.starts_with('#')) {
        let (offset, text) = line.split_once(": ").expect("offset and bytes");
        let offset: usize = offset.parse().expect("an offset");
        for (index, digit) in (0..text.len()).step_by(2).enumerate() {
            let pair = &text[digit..digit + 2];
            image[offset + index] = u8::from_str_radix(pair, 16).expect("two hexadecimal digits");
        }
    }
    image
}

fn block(image: &[u8], at: BlockNo) -> &[u8] {
    &image[at.0 as usize * BLOCK_BYTES..][..BLOCK_BYTES]
}

fn leader() -> Ballot {
    Ballot {
        term: Term(2),
        rid: Rid::new(0x91e6_a3cc_6440_c9af).expect("not 0"),
    }
}

#[test]
fn decodes_every_block_of_version_1_image() {
    assert_eq!(
        VERSION, 1,
        "a new version needs a frozen image of its own, and this one must still be read"
    );
    let image = image();
    let supers =
        SUPER_COPIES.map(|at| SuperBlock::decode(block(&image, at), at, None, portable).expect("a copy"));
    let [state, other] = supers;
    assert_eq!(state, other);
    assert_eq!((state.volume, state.seq, state.quorum_count), (V1_VOLUME, 5, 1));
    assert_eq!(state.server, Some(leader()));
    assert_eq!(state.server_addr, Some(([127, 0, 0, 1], 7112).into()));
    assert_eq!(
        (state.silent_up_to.term, state.silent_up_to.rid),
        (Term(2), leader().rid.value() - 1)
    );
    assert_eq!((state.unmount_barrier, state.geometry.clients_max), (0, 8));

    let carries = (0..REGION_BLOCKS as u64).filter(|index| {
        let at = BlockNo(state.geometry.region.0 + index);
        match RegionBlock::decode(block(&image, at), at, V1_VOLUME, portable).expect("a quorum block") {
            RegionBlock::Empty => false,
            RegionBlock::Written(_, mut log) => log.any(|entry| entry.ballot == leader()),
        }
    });
    assert!(carries.count() >= SEAL_BLOCKS, "the leader had sealed its ballot");

    let bell = state.geometry.doorbell;
    Doorbell::decode(block(&image, bell), bell, V1_VOLUME, portable).expect("the doorbell");
    let copies = [0, 1].map(|copy| {
        let at = BlockNo(state.geometry.clients.0 + copy * u64::from(state.geometry.clients_blocks));
        TableBlock::decode(block(&image, at), at, V1_VOLUME, portable).expect("a copy of the table")
    });
    let newest = copies.iter().max_by_key(|copy| copy.seq).expect("two copies");
    let records: Vec<_> = (0..8).filter_map(|place| newest.record(place)).collect();
    let [record] = records.as_slice() else {
        panic!("{records:?}");
    };
    assert_eq!(
        (record.rid, record.voter, record.evicted),
        (leader().rid, true, false)
    );
}

/// Runs a single node on the image until it serves, with a fence that always succeeds. Returns its events.
fn takes_over(image: &mut [u8], transfer_blocks: u32) -> Vec<Event> {
    let rid = Rid::new(77).expect("not 0");
    let addr = ([127, 0, 0, 1], 7200).into();
    let config = Config {
        voter: Some(VoterConfig::fencing(addr, FenceParam::default())),
        transfer_blocks,
        ..Config::client(rid)
    };
    let mut mount = Mount::new(
        Instant(0),
        config,
        [5; 32],
        FixedMemory::<8, 24>::default(),
        NoService,
    );
    let mut host = Alone {
        now: Instant(0),
        image,
        disk: vec![0; transfer_blocks as usize * BLOCK_BYTES],
        request: None,
        message: [0; MESSAGE_BYTES_MAX],
        told: Vec::new(),
    };
    while !host
        .told
        .iter()
        .any(|event| matches!(event, Event::Serving { .. }))
    {
        assert!(host.now < Instant(0) + Duration::from_secs(60), "{:?}", host.told);
        mount.turn(&mut host);
        let deadline = mount.next_deadline();
        host.wait(&mut mount, deadline);
    }
    host.told
}

/// A host whose disk is an image in memory. No other host answers.
struct Alone<'a> {
    now: Instant,
    image: &'a mut [u8],
    disk: Vec<u8>,
    request: Option<DiskRequest>,
    message: [u8; MESSAGE_BYTES_MAX],
    told: Vec<Event>,
}

impl Platform for Alone<'_> {
    fn now(&self) -> Instant {
        self.now
    }

    fn wait<M: Memory, S: Service>(&mut self, mount: &mut Mount<M, S>, deadline: Option<Instant>) {
        let range = |first: BlockNo, count: u32| {
            let first = first.0 as usize * BLOCK_BYTES;
            first..first + count as usize * BLOCK_BYTES
        };
        self.now += Duration(100);
        match self.request.take() {
            None => self.now = self.now.max(deadline.unwrap_or(self.now)),
            Some(DiskRequest::Read { id, first, count, .. }) => {
                mount.handle_disk(self.now, id, DiskOutcome::Read(&self.image[range(first, count)]));
            }
            Some(DiskRequest::Write { id, first, count, .. }) => {
                self.image[range(first, count)].copy_from_slice(&self.disk[range(BlockNo(0), count)]);
                mount.handle_disk(self.now, id, DiskOutcome::Done);
            }
            Some(DiskRequest::Flush { id, .. }) => mount.handle_disk(self.now, id, DiskOutcome::Done),
        }
    }

    fn follow(&mut self, _: Leadership) -> Option<Remains> {
        Some(Remains::Nothing)
    }

    fn tell(&mut self, event: Event) {
        self.told.push(event);
    }

    fn net(&mut self, request: NetRequest) -> Result<(), Closed> {
        match request {
            NetRequest::Connect(..) => Err(Closed),
            _ => Ok(()),
        }
    }

    fn message_buffer(&mut self) -> &mut [u8] {
        &mut self.message
    }

    fn send(&mut self, _: ConnId, _: usize) -> Result<(), Closed> {
        panic!("there is nobody to talk to")
    }

    fn fence(&mut self, _: &FenceRequest) -> Option<FenceOutcome> {
        Some(FenceOutcome::Done)
    }

    fn disk_buffer(&mut self) -> Option<&mut [u8]> {
        self.request.is_none().then_some(&mut self.disk)
    }

    fn disk(&mut self, request: DiskRequest) {
        self.request = Some(request);
    }
}

#[test]
fn takes_over_version_1_volume_from_dead_leader() {
    // In pieces of one block, as firmware reads, and whole, as Linux does.
    for transfer_blocks in [1, 64] {
        let mut image = image();
        let told = takes_over(&mut image, transfer_blocks);
        let fenced = Event::Silenced {
            victim: leader(),
            how: Silenced::Fenced,
        };
        assert!(told.contains(&fenced), "{told:?}");
        let state = SuperBlock::decode(block(&image, SUPER_COPIES[0]), SUPER_COPIES[0], None, portable)
            .expect("a copy");
        let server = state.server.expect("the mount serves");
        assert_eq!((server.term, server.rid.value()), (Term(3), 77));
    }
}
