//! The client of the store, as a plain client of a leader in Rust.

use std::ffi::c_void;
use std::ptr;

use ostrakon_c::*;
use ostrakon_core::store::{
    Areas, CallSlot, Frame, Layout, NewStore, Parallel, SeatSlot, Store, WithStreams,
};
use ostrakon_core::{
    BlockNo, Closed, Config, ConnId, DiskOutcome, DiskRequest, Event, FenceOutcome, FenceParam, FenceRequest,
    FixedMemory, Geometry, Instant, Leadership, Mount, NetRequest, NewVolume, NoService, Platform, Remains,
    Rid, Service, SuperBlock, VolumeId, VolumeKey, VoterConfig,
};
use ostrakon_error as E;
use ostrakon_store_end as End;
use ostrakon_store_piece_kind as Kind;

use crate::board::{Board, CLIENTS, Memory, voter};

const BLOCK: usize = OSTRAKON_BLOCK_BYTES;
const DEVICE_BLOCKS: usize = 640;
const REQUEST_BYTES: usize = 4096;

/// The client's board, and all that its functions share with the leader. It is the context of both.
#[repr(C)]
struct Fixture {
    board: Board,
    wants_connection: bool,
    /// The leader's ID for the connection.
    conn: Option<ConnId>,
    up: Vec<u8>,
    down: Vec<u8>,
    has_room: bool,
    /// The lane, the piece, its key and its value.
    pieces: Vec<(u32, ostrakon_store_piece, Vec<u8>, Vec<u8>)>,
    ends: Vec<(u32, End, u64)>,
    /// The leader's buffer, and its disk request.
    buffer: Vec<u8>,
    message: Vec<u8>,
    pending_request: Option<DiskRequest>,
}

impl Platform for Fixture {
    fn now(&self) -> Instant {
        Instant(self.board.now)
    }

    fn wait<M: ostrakon_core::Memory, S: Service>(&mut self, mount: &mut Mount<M, S>, _: Option<Instant>) {
        let now = self.now();
        let device = &mut self.board.device;
        match self.pending_request.take() {
            Some(DiskRequest::Read { id, first, .. }) => {
                let block = &device[first.0 as usize * BLOCK..][..BLOCK];
                mount.handle_disk(now, id, DiskOutcome::Read(block));
            }
            Some(DiskRequest::Write { id, first, .. }) => {
                device[first.0 as usize * BLOCK..][..BLOCK].copy_from_slice(&self.buffer);
                mount.handle_disk(now, id, DiskOutcome::Done);
            }
            Some(DiskRequest::Flush { id, .. }) => mount.handle_disk(now, id, DiskOutcome::Done),
            None => {}
        }
        if let Some(conn) = self.conn {
            let consumed = mount.handle_bytes(now, conn, &mut self.up);
            self.up.drain(..consumed);
        }
    }

    fn follow(&mut self, _: Leadership) -> Option<Remains> {
        Some(Remains::Nothing)
    }

    fn tell(&mut self, _: Event) {}

    fn net(&mut self, _: NetRequest) -> Result<(), Closed> {
        Ok(())
    }

    fn message_buffer(&mut self) -> &mut [u8] {
        &mut self.message
    }

    fn send(&mut self, _: ConnId, length: usize) -> Result<(), Closed> {
        self.down.extend(&self.message[..length]);
        Ok(())
    }

    fn fence(&mut self, _: &FenceRequest) -> Option<FenceOutcome> {
        panic!("the first leader has no predecessor")
    }

    fn disk_buffer(&mut self) -> Option<&mut [u8]> {
        self.pending_request.is_none().then_some(&mut self.buffer)
    }

    fn disk(&mut self, request: DiskRequest) {
        self.pending_request = Some(request);
    }
}

/// SAFETY of all functions below: the context is the fixture, which nobody else touches during the
/// call.
unsafe fn fixture<'a>(context: *mut c_void) -> &'a mut Fixture {
    // SAFETY: see above.
    unsafe { &mut *context.cast() }
}

unsafe fn copy(bytes: *const u8, length: usize) -> Vec<u8> {
    // SAFETY: the library passes as many bytes as it says.
    (0..length).map(|at| unsafe { *bytes.add(at) }).collect()
}

unsafe extern "C" fn net(context: *mut c_void, request: *const ostrakon_net_request) -> u32 {
    // SAFETY: see `fixture`.
    unsafe { fixture(context).wants_connection = (*request).kind == ostrakon_net_kind::Connect };
    0
}

unsafe extern "C" fn send(context: *mut c_void, _: u32, message: *const u8, length: usize) -> u32 {
    // SAFETY: see `fixture`.
    unsafe { fixture(context).up.extend(copy(message, length)) };
    0
}

unsafe extern "C" fn piece(context: *mut c_void, lane: u32, piece: *const ostrakon_store_piece) {
    // SAFETY: see `fixture`.
    unsafe {
        let piece = *piece;
        let key = copy(piece.key, piece.key_length);
        let value = copy(piece.value, piece.value_length);
        fixture(context).pieces.push((lane, piece, key, value));
    }
}

unsafe extern "C" fn ended(context: *mut c_void, lane: u32, end: End, number: u64) {
    // SAFETY: see `fixture`.
    unsafe { fixture(context).ends.push((lane, end, number)) };
}

unsafe extern "C" fn has_room(context: *mut c_void, _: u32) -> u32 {
    // SAFETY: see `fixture`.
    unsafe { fixture(context).has_room.into() }
}

fn board_with_store() -> Board {
    let mut board = Board::new();
    board.device = vec![0; DEVICE_BLOCKS * BLOCK];
    let geometry = Geometry::plan(DEVICE_BLOCKS as u64, CLIENTS).unwrap();
    let state = SuperBlock::of_new_volume(VolumeId([1; 16]), VolumeKey([2; 32]), 1, geometry);
    let layout = Layout::plan_for(geometry.reserved_blocks, REQUEST_BYTES).unwrap();
    let checksum = ostrakon_core::platform::checksum::compact;
    let mut write = |at: BlockNo, block: &[u8]| {
        board.device[at.0 as usize * BLOCK..][..BLOCK].copy_from_slice(block);
        Ok::<(), ()>(())
    };
    NewStore::new(&state, layout, checksum)
        .lay_out(&mut [0; BLOCK], &mut write)
        .unwrap();
    NewVolume { state }
        .lay_out(checksum, &mut [0; BLOCK], write)
        .unwrap();
    board
}

type Leader = Mount<FixedMemory<8, 12>, WithStreams<NoService, Store<Areas<'static>>, ()>>;

fn leader() -> Leader {
    let areas = Areas {
        pages: vec![[0; BLOCK]; 40].leak(),
        frames: vec![Frame::EMPTY; 40].leak(),
        log: vec![[0; BLOCK]; 2].leak(),
        maps: vec![0; 2048].leak(),
        requests: vec![0; REQUEST_BYTES].leak(),
        calls: vec![CallSlot::EMPTY; 8].leak(),
        seats: vec![SeatSlot::EMPTY; 8].leak(),
    };
    let config = Config {
        voter: Some(VoterConfig::fencing(
            ([127, 0, 0, 1], 7000).into(),
            FenceParam::default(),
        )),
        transfer_blocks: 1,
        ..Config::client(Rid::new(1).unwrap())
    };
    let ends = WithStreams {
        service: NoService,
        backend: Store::new(areas, Parallel::ONE),
        caller: (),
    };
    Mount::new(Instant(0), config, [1; 32], FixedMemory::default(), ends)
}

/// A leader, and a client that is called as from C.
struct Pair {
    leader: Leader,
    /// Lives as long as the test.
    fixture: *mut Fixture,
    mount: *mut ostrakon_mount,
    _memory: Memory,
}

impl Pair {
    fn new() -> Self {
        let mut memory = Memory::new();
        let config = ostrakon_config { voter: 0, ..voter() };
        let (error, mount) = memory.start_with(Memory::BYTES, 0, &config);
        assert_eq!(error, E::None);
        let fixture = Box::new(Fixture {
            board: board_with_store(),
            wants_connection: false,
            conn: None,
            up: Vec::new(),
            down: Vec::new(),
            has_room: true,
            pieces: Vec::new(),
            ends: Vec::new(),
            buffer: vec![0; BLOCK],
            message: vec![0; OSTRAKON_MESSAGE_BYTES],
            pending_request: None,
        });
        Self {
            leader: leader(),
            fixture: Box::into_raw(fixture),
            mount,
            _memory: memory,
        }
    }

    fn fixture(&mut self) -> &mut Fixture {
        // SAFETY: no library call is in progress.
        unsafe { &mut *self.fixture }
    }

    fn attach(&mut self) {
        let context = self.fixture.cast();
        let user = ostrakon_store_user {
            context,
            piece,
            ended,
            has_room,
        };
        // SAFETY: the mount and the bench live.
        assert_eq!(unsafe { ostrakon_store_attach(self.mount, &user) }, E::None);
    }

    /// Gives both a turn in each millisecond.
    fn run(&mut self, time_ms: u64) {
        for _ in 0..time_ms {
            // SAFETY: no library call is in progress.
            let fixture = unsafe { &mut *self.fixture };
            fixture.board.now += 1000;
            fixture.wait(&mut self.leader, None);
            assert_eq!(self.leader.turn(fixture), None);
            self.turn_client();
        }
    }

    fn turn_client(&mut self) {
        let mount = self.mount;
        let now = self.fixture().board.now;
        let conn = OSTRAKON_CONN_CLIENT;
        let platform = ostrakon_platform {
            context: self.fixture.cast(),
            net,
            send,
            ..self.fixture().board.platform()
        };
        let mut down = std::mem::take(&mut self.fixture().down);
        let mut consumed = 0;
        // SAFETY: the mount is alive, and the bench is not borrowed while its functions are called.
        unsafe {
            let board = &mut self.fixture().board;
            board.execute_request(|id, bytes, length| ostrakon_handle_disk(mount, now, id, 0, bytes, length));
            if std::mem::take(&mut self.fixture().wants_connection) {
                self.fixture().conn = self.leader.handle_accept(Instant(now));
                assert_eq!(ostrakon_handle_connected(mount, now, conn), E::None);
            }
            if !down.is_empty() {
                let error =
                    ostrakon_handle_bytes(mount, now, conn, down.as_mut_ptr(), down.len(), &mut consumed);
                assert_eq!(error, E::None);
            }
            assert_eq!(ostrakon_turn(mount, &platform, &mut 0), E::None);
        }
        self.fixture().down = down.split_off(consumed);
    }

    fn begin(&mut self, lane: u32, request: &'static [u8]) -> E {
        // SAFETY: the mount is alive, and the request is never freed.
        unsafe { ostrakon_store_begin(self.mount, lane, request.as_ptr(), request.len()) }
    }

    /// Sends a request on lane 0, and returns how it has ended.
    fn call(&mut self, request: &'static [u8]) -> (End, u64) {
        self.fixture().pieces.clear();
        assert_eq!(self.begin(0, request), E::None);
        self.run(200);
        let (lane, end, number) = self.fixture().ends.pop().expect("an answer");
        assert_eq!((lane, self.fixture().ends.len()), (0, 0));
        (end, number)
    }

    /// The pieces of a lane since the last request, without THROUGH.
    fn pieces(&mut self, lane: u32) -> Vec<ostrakon_store_piece> {
        let pieces = self.fixture().pieces.iter().filter(|of| of.0 == lane);
        pieces
            .map(|of| of.1)
            .filter(|piece| piece.kind != Kind::Through)
            .collect()
    }
}

fn encoded(encode: impl FnOnce(*mut u8, usize, *mut usize) -> E) -> &'static [u8] {
    let buffer = vec![0; 2 * REQUEST_BYTES].leak();
    let mut length = 0;
    assert_eq!(encode(buffer.as_mut_ptr(), buffer.len(), &mut length), E::None);
    &buffer[..length]
}

fn keys(kind: ostrakon_store_keys_kind, key: &'static [u8]) -> ostrakon_store_keys {
    ostrakon_store_keys {
        key: key.as_ptr(),
        length: key.len(),
        kind: kind as u32,
    }
}

/// Puts the key `lock` if it is missing, and reads it otherwise.
fn lock(lease: u64, value: &[u8]) -> &'static [u8] {
    lock_or(ostrakon_store_op_kind::Get, lease, value)
}

fn lock_or(read: ostrakon_store_op_kind, lease: u64, value: &[u8]) -> &'static [u8] {
    let keys = keys(ostrakon_store_keys_kind::One, b"lock");
    let missing = ostrakon_store_compare {
        keys,
        field: ostrakon_store_field::Version as u32,
        relation: ostrakon_store_relation::Equal as u32,
        number: 0,
        value: ptr::null(),
        value_length: 0,
    };
    let op = |kind| ostrakon_store_op {
        keys,
        kind: kind as u32,
        previous: 0,
        revision: 0,
        limit: 0,
        lease,
        value: value.as_ptr(),
        value_length: value.len(),
    };
    let [put, get] = [ostrakon_store_op_kind::Put, read].map(op);
    let txn = ostrakon_store_txn {
        compares: &missing,
        compares_count: 1,
        then: &put,
        then_count: 1,
        otherwise: &get,
        otherwise_count: 1,
    };
    // SAFETY: all pointers are ours.
    encoded(|to, room, length| unsafe { ostrakon_store_encode_txn(&txn, to, room, length) })
}

fn control(control: ostrakon_store_control, number: u64) -> &'static [u8] {
    // SAFETY: all pointers are ours.
    encoded(|to, room, length| unsafe {
        ostrakon_store_encode_control(control as u32, number, to, room, length)
    })
}

fn watch(prefix: &'static [u8]) -> &'static [u8] {
    let keys = keys(ostrakon_store_keys_kind::Prefix, prefix);
    // SAFETY: all pointers are ours.
    encoded(|to, room, length| unsafe { ostrakon_store_encode_watch(&keys, 0, 0, to, room, length) })
}

fn kinds(pieces: &[ostrakon_store_piece]) -> Vec<Kind> {
    let mut kinds: Vec<_> = pieces.iter().map(|piece| piece.kind).collect();
    kinds.dedup();
    kinds
}

#[test]
fn c_client_locks_reads_and_watches() {
    let mut pair = Pair::new();
    assert_eq!(pair.begin(1, watch(b"lo")), E::PlatformFunction);
    pair.attach();
    assert_eq!(
        pair.begin(OSTRAKON_STORE_LANES as u32, watch(b"lo")),
        E::UnknownValue
    );
    assert_eq!(pair.begin(1, watch(b"lo")), E::None);
    assert_eq!(pair.begin(1, watch(b"lo")), E::NotNow);
    pair.fixture().has_room = false;
    pair.run(15_000);
    assert!(pair.fixture().conn.is_some() && pair.fixture().pieces.is_empty());
    pair.fixture().has_room = true;
    pair.run(200);
    assert_eq!(pair.fixture().pieces[0].1.kind, Kind::Through);

    assert_eq!(
        pair.call(control(ostrakon_store_control::Grant, 60_000)),
        (End::Complete, 0)
    );
    let lease = pair.pieces(0)[1].lease;
    let value: Vec<_> = (0..3000).map(|at| (at % 251) as u8).collect();
    assert_eq!(pair.call(lock(lease, &value)), (End::Complete, 0));
    let taken = pair.pieces(0)[0];
    assert_eq!((taken.kind, taken.flag), (Kind::Outcome, 1));
    assert_eq!(kinds(&pair.pieces(1)), [Kind::Put, Kind::Value]);

    let mut own = 0;
    // SAFETY: the mount is alive.
    let error = unsafe { ostrakon_store_mount_lease(pair.mount, &mut own) };
    assert_eq!(error, E::None);
    assert_eq!(pair.call(lock(own, b"")), (End::Complete, 0));
    let pieces = pair.pieces(0);
    assert_eq!(
        kinds(&pieces),
        [Kind::Outcome, Kind::Found, Kind::Value, Kind::Done]
    );
    let held = (
        pieces[0].flag,
        pieces[1].created,
        pieces[1].lease,
        pieces[1].number,
    );
    assert_eq!(held, (0, taken.revision, lease, 3000));
    let response: Vec<_> = pair.fixture().pieces.iter().filter(|of| of.0 == 0).collect();
    assert_eq!(response[1].2, b"lock");
    assert_eq!(
        response.iter().flat_map(|of| of.3.clone()).collect::<Vec<_>>(),
        value
    );

    pair.call(lock_or(ostrakon_store_op_kind::Keys, own, b""));
    assert_eq!(kinds(&pair.pieces(0)), [Kind::Outcome, Kind::Found, Kind::Done]);
    pair.call(lock_or(ostrakon_store_op_kind::Count, own, b""));
    assert_eq!(
        (pair.pieces(0)[1].kind, pair.pieces(0)[1].number),
        (Kind::Done, 1)
    );
    pair.call(control(ostrakon_store_control::Leases, 0));
    assert_eq!(kinds(&pair.pieces(0)), [Kind::Outcome, Kind::Lease, Kind::Done]);

    assert_eq!(
        pair.call(control(ostrakon_store_control::Revoke, lease)),
        (End::Complete, 0)
    );
    assert_eq!(kinds(&pair.pieces(1)), [Kind::Deleted]);
    assert_eq!(pair.call(lock(lease, b"")), (End::NoSuchLease, 0));
    assert_eq!(
        pair.call(lock(own, &[0; REQUEST_BYTES])),
        (End::TooLong, REQUEST_BYTES as u64)
    );

    // SAFETY: the mount is alive.
    assert_eq!(unsafe { ostrakon_store_cancel(pair.mount, 1) }, E::None);
    assert_eq!(pair.call(lock(own, b"")), (End::Complete, 0));
    assert_eq!((pair.pieces(0)[0].flag, pair.pieces(1).len()), (1, 0));
}
