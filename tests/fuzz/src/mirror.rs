//! Fuzzes the mirror: its blocks, and both unauthenticated and authenticated peers on its link.
//!
//! The simulator checks the safety rules. This target checks that a mirror never panics, and that no message
//! makes it write outside its devices.

use std::collections::BTreeMap;

use arbitrary::{Arbitrary, Result, Unstructured};
use ostrakon_core::bounds::{BLOCK_BYTES, TRANSFER_BLOCKS_MAX};
use ostrakon_core::store::{Block, SeatNumber};
use ostrakon_core::testing::{KEY, VOLUME, rid};
use ostrakon_core::{
    BlockNo, Config, DiskOutcome, DiskRequest, Duration, FixedMemory, Geometry, Instant, IoId, Mount,
    NoService, SuperBlock,
};
use ostrakon_mirror::blocks::{
    Codec, CopyLabel, Identity, LABELS, Label, ReplicaHistories, SeatHistories, StatusRecord, UNDO_HEADER,
    UndoId, history_blocks, identify, witness_blocks,
};
use ostrakon_mirror::history::{BranchId, History, Position};
use ostrakon_mirror::rules::{Head, PairId, Rank, Rules, Slot, Standing, WitnessId};
use ostrakon_mirror::{Device, Message, Mirror, Output, Settings, Tunnel, UndoPolicy, Verification};

use crate::mutate::{checksum, damage, repair};
use crate::volume::CLIENTS;

const IDENTITY: Identity = Identity {
    volume: VOLUME,
    mirror: [8; 16],
};

const STORE_BLOCKS: u64 = 256;

/// A mirror that is not done with one input after this many turns never will be.
const TURNS_MAX: usize = 1_000;

/// Runs one of the three tests.
pub fn run(u: &mut Unstructured<'_>) -> Result<()> {
    match u.int_in_range(0..=3)? {
        0 => read_blocks(u).and_then(|()| read_histories(u)),
        1 => fuzz_unauthenticated_peer(u),
        _ => fuzz_authenticated_peer(u),
    }
}

fn settings() -> Settings {
    let geometry = Geometry {
        reserved_blocks: STORE_BLOCKS,
        ..Geometry::plan(1 << 20, CLIENTS).expect("it fits").with_seats()
    };
    Settings {
        codec: Codec {
            identity: IDENTITY,
            checksum,
        },
        state: SuperBlock::of_new_volume(VOLUME, KEY, 1, geometry),
        seat: SeatNumber::One,
        addr: ([10, 0, 0, 1], 341).into(),
        write_time_max: Duration::from_secs(4),
        silence_max: Duration::from_millis(1_500),
        cut_off_delay: Duration::ZERO,
        scrub_period: Duration::from_secs(60),
        undo_policy: UndoPolicy::Optional,
        rules: Rules::ALL,
    }
}

/// The label has small numbers, so that a message can name them.
fn any_label(u: &mut Unstructured<'_>) -> Result<CopyLabel> {
    let head = Head {
        standing: *u.choose(&[Standing::Behind, Standing::Paired, Standing::Alone])?,
        epoch: u.int_in_range(0..=2)?,
        pair: PairId::new(u.int_in_range(0..=2)?),
        witness: WitnessId::new(u.int_in_range(0..=2)?),
    };
    Ok(CopyLabel {
        head,
        ..CopyLabel::first(WitnessId::MIN)
    })
}

/// At most one decoder accepts a block, and its result round-trips through the encoder.
fn read_blocks(u: &mut Unstructured<'_>) -> Result<()> {
    let at = LABELS[0];
    let seat = SeatNumber::One;
    let witness = WitnessId::MIN;
    let Settings { codec, addr, .. } = settings();
    let status_record = StatusRecord {
        stamp: u.arbitrary()?,
        addr,
        own: any_label(u)?.head.rank(),
        newest: Rank::default(),
        names_histories: u.arbitrary()?,
    };
    let mut bytes = match u.int_in_range(0..=3)? {
        0 => codec.label(at, &Label::Copy(any_label(u)?)),
        1 => codec.label(at, &Label::Witness(Some(witness))),
        2 => codec.status_record(seat, &status_record),
        _ => codec.slot(at, Slot { witness, epoch: 1 }),
    };
    damage(u, &mut bytes[..192])?;
    repair(&mut bytes);
    let is_cut = u.ratio(1, 32)?;
    check_decoders(
        &bytes[..if is_cut {
            u.choose_index(BLOCK_BYTES)?
        } else {
            BLOCK_BYTES
        }],
    );
    Ok(())
}

/// A history that is accepted has only one encoding, and can be extended and compared.
fn read_histories(u: &mut Unstructured<'_>) -> Result<()> {
    let codec = Codec {
        identity: IDENTITY,
        checksum,
    };
    let label = CopyLabel {
        names_histories: true,
        ..any_label(u)?
    };
    let fork = |from: Option<&History>| {
        History::standalone(from, &label.head, Position::default(), BranchId::MAX, 1)
    };
    let own = Some(fork(None));
    let seat = SeatNumber::One;
    let mut bytes = if u.arbitrary()? {
        codec.replica_histories(
            history_blocks(label.seq)[0],
            label.seq,
            &ReplicaHistories { own, rival: None },
        )
    } else {
        codec.seat_histories(
            seat,
            &SeatHistories {
                present: own,
                ..SeatHistories::default()
            },
        )
    };
    damage(u, &mut bytes[..384])?;
    repair(&mut bytes);
    let published = codec.read_seat_histories(seat, &bytes);
    let view = codec.read_witness(|_| &bytes[..]);
    assert_eq!(view.histories[0], published);
    assert!(published.is_none_or(|found| codec.seat_histories(seat, &found) == bytes));
    let stored = codec.read_replica_histories(&label, [&bytes, &[]], BranchId::MIN);
    if let Some(found) = stored.own {
        let mut promoted = fork(None);
        promoted.abandon(&found);
        assert!(
            found.tip == promoted.tip
                || found.position.committed > found.position.logged
                || promoted.covers(Rules::ALL, &found)
        );
    }
    Ok(())
}

fn check_decoders(bytes: &[u8]) {
    let at = LABELS[0];
    let seat = SeatNumber::One;
    let codec = Codec {
        identity: IDENTITY,
        checksum,
    };
    let label = codec.read_label(at, bytes);
    let status_record = codec.read_status_record(seat, bytes);
    let slot = codec.read_slot(at, bytes);
    let kinds = [label.is_some(), status_record.is_some(), slot.is_some()];
    assert!(kinds.iter().filter(|&&is| is).count() <= 1, "two kinds at once");
    assert_eq!(
        label,
        label.and_then(|label| codec.read_label(at, &codec.label(at, &label)))
    );
    assert_eq!(
        status_record,
        status_record.and_then(
            |status_record| codec.read_status_record(seat, &codec.status_record(seat, &status_record))
        )
    );
    assert_eq!(
        slot,
        slot.and_then(|slot| codec.read_slot(at, &codec.slot(at, slot)))
    );
    if let Ok(block) = Block::try_from(bytes) {
        let entry = codec.undo_entry(UndoId::MIN, at, block);
        let saved = codec.read_undo_entry(UndoId::MIN, at, &entry, || block);
        assert!(saved == Some(block) || label.is_none() && saved == Some([0; BLOCK_BYTES]));
        assert!(label.is_none() || !Codec::is_undo_header(&block));

        let as_entry = codec.read_undo_entry(UndoId::MIN, at, &block, || block);
        assert!(label.is_none() || as_entry == Some([0; BLOCK_BYTES]));
    }
    let undo_id = codec.read_undo_header(bytes).map(|header| header.id);
    assert!(label.is_none() || undo_id.is_none());
    assert_eq!(
        codec.is_undo_header_of(UndoId::MIN, bytes),
        undo_id == Some(UndoId::MIN)
    );
    let own = identify([bytes, &[]], checksum).filter(|(identity, _)| *identity == IDENTITY);
    assert_eq!(own.map(|(_, label)| label), label);
}

/// A host with another key is at the other end, and its bytes may be damaged.
fn fuzz_unauthenticated_peer(u: &mut Unstructured<'_>) -> Result<()> {
    let ours = settings();
    let mut theirs = settings();
    theirs.state.key.0[u.choose_index(KEY.0.len())?] ^= 1;
    let (listens, connects) = if u.arbitrary()? {
        (&ours, &theirs)
    } else {
        (&theirs, &ours)
    };
    let mut ends = [
        Tunnel::accepted(listens, u.arbitrary()?),
        Tunnel::connected(connects, u.arbitrary()?),
    ];
    for _ in 0..4 {
        let [from, to] = &mut ends;
        let mut wire = Vec::new();
        from.transmit(&mut wire).expect("the keys are new");
        if u.ratio(1, 2)? {
            wire.extend(Vec::<u8>::arbitrary(u)?);
            damage(u, &mut wire)?;
        }
        let is_broken = to.receive(&mut wire).is_err();
        assert!(!to.is_open(), "a link to an unauthenticated peer is open");
        assert!(
            matches!(to.next_message(), Ok(None)),
            "an unauthenticated message was accepted"
        );
        if is_broken {
            break;
        }
        ends.reverse();
    }
    Ok(())
}

/// Most fields of a message are small numbers. Zeros follow, so that it can carry blocks.
fn any_message(u: &mut Unstructured<'_>) -> Result<Option<Message>> {
    let mut bytes = Vec::new();
    for _ in 0..u.int_in_range(1..=24)? {
        let number = match u.int_in_range(0..=7)? {
            0..=3 => u.int_in_range(0..=4)?,
            4 => u.int_in_range(0..=settings().state.geometry.total_blocks())?,
            5 => u.int_in_range(0..=2)? * BLOCK_BYTES as u64,
            6 => u64::MAX - u.int_in_range(0..=2)?,
            _ => u.arbitrary()?,
        };
        postcard::to_extend(&number, &mut bytes).expect("a vector takes each number");
    }
    bytes.resize(bytes.len() + 3 * BLOCK_BYTES, 0);
    Ok(postcard::from_bytes(&bytes).ok())
}

/// The blocks that were written, by device.
#[derive(Default)]
struct Devices([BTreeMap<u64, Block>; 3]);

impl Devices {
    /// Returns the bytes of a read.
    fn execute(&mut self, device: Device, request: DiskRequest, bytes: &[u8]) -> Option<Vec<u8>> {
        let (DiskRequest::Read { first, count, .. } | DiskRequest::Write { first, count, .. }) = request
        else {
            return None;
        };
        let geometry = settings().state.geometry;
        let blocks = first.0..first.0 + u64::from(count);
        let end = match device {
            Device::Copy | Device::Undo => geometry.total_blocks(),
            Device::Witness => witness_blocks(&geometry),
        };
        assert!(
            (first >= LABELS[0] || (device, first) == (Device::Undo, UNDO_HEADER))
                && blocks.end <= end
                && (1..=TRANSFER_BLOCKS_MAX).contains(&count),
            "{request:?} for the {device:?}"
        );
        let written = &mut self.0[device as usize];
        if matches!(request, DiskRequest::Read { .. }) {
            let block = |at| written.get(&at).copied().unwrap_or([0; BLOCK_BYTES]);
            return Some(blocks.map(block).collect::<Vec<_>>().concat());
        }
        assert_eq!(bytes.len(), count as usize * BLOCK_BYTES, "{request:?}");
        written.extend(blocks.zip(bytes.as_chunks().0.iter().copied()));
        None
    }

    /// Serves the mirror until it asks for nothing more.
    fn settle(&mut self, now: Instant, mirror: &mut Mirror, mount: &mut Client) {
        for _ in 0..TURNS_MAX {
            mirror.turn(now, mount, false);
            let outputs: Vec<_> = std::iter::from_fn(|| mirror.next_output()).collect();
            if outputs.is_empty() {
                return;
            }
            for output in outputs {
                match output {
                    Output::Transfer(device, request, bytes) => {
                        let read = self.execute(device, request, &bytes);
                        let outcome = read.as_deref().map_or(DiskOutcome::Done, DiskOutcome::Read);
                        mirror.handle_transfer(now, device, request.id(), outcome);
                    }
                    Output::Disconnect => mirror.handle_linked(now),
                    Output::Reopen => panic!("the mirror cannot use a copy that only it has written"),
                    Output::Export(_) => mirror.handle_exported(now, true),
                    Output::Verify { .. } => mirror.handle_verified(Verification::Intact),
                    Output::Connect(_) | Output::Send(_) | Output::Answer(..) => {}
                }
            }
        }
        panic!("the mirror never becomes idle");
    }
}

type Client = Mount<FixedMemory<1, 1>, NoService>;

/// A host that does not lead gets any messages, between writes of its own election.
fn fuzz_authenticated_peer(u: &mut Unstructured<'_>) -> Result<()> {
    let settings = settings();
    let mut now = Instant(1);
    let mut devices = Devices::default();
    let codec = settings.codec;
    let geometry = settings.state.geometry;
    let label = Label::Copy(any_label(u)?);
    let [copy, witness, _] = &mut devices.0;
    copy.extend(LABELS.map(|at| (at.0, codec.label(at, &label))));
    witness.extend(
        codec
            .new_witness(geometry, WitnessId::MIN)
            .map(|(at, block)| (at.0, block)),
    );
    let mut mount = Client::new(
        now,
        Config::client(rid(1)),
        [1; 32],
        FixedMemory::default(),
        NoService,
    );
    let mut mirror = Mirror::new(now, settings, &[], [2; 32]);
    mirror.handle_opened(now, Device::Copy);
    mirror.handle_opened(now, Device::Witness);
    mirror.handle_linked(now);
    devices.settle(now, &mut mirror, &mut mount);
    while !u.is_empty() {
        match u.int_in_range(0..=15)? {
            0 => now += Duration::from_millis(u.int_in_range(0..=2_000)?),
            1 => {
                let request = DiskRequest::Write {
                    id: IoId(1),
                    first: BlockNo(u.int_in_range(0..=geometry.total_blocks())?),
                    count: 1,
                    durable: true,
                    limit: settings.write_time_max,
                };
                mirror.submit(now, request, &[0; BLOCK_BYTES]);
            }
            _ => match any_message(u)? {
                Some(message) => mirror.handle_message(now, message),
                None => continue,
            },
        }
        devices.settle(now, &mut mirror, &mut mount);
    }
    let labels = LABELS.map(|at| &devices.0[Device::Copy as usize][&at.0][..]);
    assert!(
        identify(labels, checksum).is_some(),
        "the copy has lost its label"
    );
    Ok(())
}
