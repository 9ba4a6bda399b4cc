//! The two superblock copies under torn writes, bit rot, and a crash between any two writes.

extern crate std;

use std::vec::Vec;

use super::{Copies, Refused, SuperError, SuperReader, SuperView, SuperWriter};
use crate::bounds::BLOCK_BYTES;
use crate::format::ids::{Ballot, Fingerprint, Mark, Rid, Term, VolumeId, VolumeKey};
use crate::format::{Geometry, SUPER_COPIES, SuperBlock};
use crate::platform::checksum::portable;
use crate::platform::disk::{DiskError, DiskOutcome, DiskRequest, IoId};
use crate::platform::time::Duration;

const LIMIT: Duration = Duration::from_secs(1);

fn ballot(term: u64) -> Ballot {
    Ballot {
        term: Term(term),
        rid: Rid::new(5).unwrap(),
    }
}

fn state(seq: u64) -> SuperBlock {
    SuperBlock {
        volume: VolumeId([3; 16]),
        seq,
        quorum_count: 2,
        alone: false,
        silent_up_to: Mark::NONE,
        server: None,
        server_addr: None,
        server_fingerprint: Fingerprint::default(),
        unmount_barrier: 0,
        geometry: Geometry::plan(4096, 64).unwrap(),
        key: VolumeKey([9; 32]),
    }
}

fn encoded(state: &SuperBlock, copy: usize) -> Vec<u8> {
    let mut block = std::vec![0; BLOCK_BYTES];
    state.encode(SUPER_COPIES[copy], portable, &mut block);
    block
}

/// Two copies on a device, each valid, torn, or unreadable.
struct Device([Result<Vec<u8>, DiskError>; 2]);

impl Device {
    fn holding(first: &SuperBlock, second: &SuperBlock) -> Self {
        Self([Ok(encoded(first, 0)), Ok(encoded(second, 1))])
    }

    fn tear(mut self, copy: usize) -> Self {
        self.0[copy].as_mut().unwrap()[600] ^= 1;
        self
    }

    /// Reads until the reader has a result; `change` runs before each read.
    fn read(&mut self, mut change: impl FnMut(&mut Self, u32)) -> Result<SuperView, SuperError> {
        let mut reader = SuperReader::new(None);
        reader.start();
        for nr in 0..200 {
            let Some(DiskRequest::Read { id, first, .. }) = reader.poll_disk(IoId(nr), LIMIT) else {
                panic!("the reader wants nothing and has no result");
            };
            change(self, nr);
            let copy = SUPER_COPIES.iter().position(|&at| at == first).unwrap();
            let outcome = match &self.0[copy] {
                Ok(bytes) => DiskOutcome::Read(bytes),
                Err(error) => DiskOutcome::Failed(*error),
            };
            if let Some(result) = reader.handle_disk(id, outcome, portable) {
                return result.map(|reading| *reading);
            }
        }
        panic!("the reader never ends");
    }

    fn read_view(&mut self) -> Result<SuperView, SuperError> {
        self.read(|_, _| {})
    }
}

/// Covers safety rule R10.
#[test]
fn newer_of_two_valid_copies_wins() {
    for (seqs, copies, seq) in [
        ((4, 4), Copies::Equal, 4),
        ((5, 4), Copies::Newer(0), 5),
        ((4, 5), Copies::Newer(1), 5),
    ] {
        let view = Device::holding(&state(seqs.0), &state(seqs.1))
            .read_view()
            .unwrap();
        assert_eq!((view.copies, view.state.seq), (copies, seq));
    }
}

#[test]
fn torn_copy_is_ignored_and_other_copy_reread() {
    let view = Device::holding(&state(5), &state(4)).tear(0).read_view().unwrap();
    assert_eq!((view.copies, view.state.seq), (Copies::Only(1), 4));

    // One pass that finds one valid copy is not enough: this one is being overwritten while it is read.
    let mut device = Device::holding(&state(5), &state(4)).tear(0);
    let view = device.read(|device, nr| {
        if nr == 2 {
            *device = Device::holding(&state(5), &state(5));
        }
    });
    assert_eq!(
        view.map(|view| (view.copies, view.state.seq)),
        Ok((Copies::Equal, 5))
    );
}

/// Requests both copies at once, and completes them in this order. Each pass sees the next entry of `passes`.
/// Returns the number of passes taken.
fn read_passes(order: [usize; 2], passes: &[Device]) -> (u32, Result<SuperView, SuperError>) {
    let mut reader = SuperReader::new(None);
    reader.start();
    for (nr, device) in (0..).zip(passes.iter().chain(core::iter::repeat(passes.last().unwrap()))) {
        let ids = [0, 1].map(|copy| {
            let request = reader
                .poll_disk(IoId(2 * nr + copy), LIMIT)
                .expect("one read for each copy");
            let DiskRequest::Read { id, first, .. } = request else {
                panic!("{request:?}");
            };
            assert_eq!(first, SUPER_COPIES[copy as usize]);
            id
        });
        assert_eq!(reader.poll_disk(IoId(99), LIMIT), None, "one for each");
        for copy in order {
            let bytes = device.0[copy].as_ref().unwrap();
            if let Some(result) = reader.handle_disk(ids[copy], DiskOutcome::Read(bytes), portable) {
                return (nr + 1, result.map(|reading| *reading));
            }
        }
    }
    unreachable!("the passes are endless");
}

/// Covers safety rule R10.
#[test]
fn single_valid_copy_needs_two_matching_reads() {
    for order in [[0, 1], [1, 0]] {
        for torn in [0, 1] {
            let only = |seq| Device::holding(&state(seq), &state(seq)).tear(torn);
            let other = |seq| Device::holding(&state(seq), &state(seq)).tear(1 - torn);
            let neither = || only(4).tear(1 - torn);
            for (passes, expected) in [
                (&[only(4)][..], 2),
                (&[only(4), only(5)], 3),
                (&[only(4), other(4), only(4)], 4),
                (&[only(4), neither(), only(4)], 4),
                (&[neither(), only(4)], 3),
                (&[only(4), only(5), only(4)], 4),
            ] {
                let (took, view) = read_passes(order, passes);
                let copies = view.map(|view| view.copies);
                assert_eq!(
                    (took, copies),
                    (expected, Ok(Copies::Only(1 - torn))),
                    "copy {torn} is torn, in the order {order:?}"
                );
            }
        }
    }
}

#[test]
fn reports_error_of_each_copy_in_any_completion_order() {
    let mut device = Device::holding(&state(5), &state(5)).tear(0);
    device.0[1].as_mut().unwrap().fill(0);
    let results = [[0, 1], [1, 0]].map(|order| read_passes(order, core::slice::from_ref(&device)));
    let (passes, Err(SuperError::Invalid(found))) = results[0] else {
        panic!("{results:?}");
    };
    assert_eq!(passes, super::reader::PASSES_MAX, "then it gives up");
    assert_eq!(results[0], results[1]);
    assert_ne!(found[0], found[1]);
    let of_each = [0, 1].map(|copy| {
        let bytes = device.0[copy].as_ref().unwrap();
        SuperBlock::decode(bytes, SUPER_COPIES[copy], None, portable).unwrap_err()
    });
    assert_eq!(found, of_each);
}

#[test]
fn distinguishes_corruption_from_io_errors() {
    let torn = Device::holding(&state(5), &state(5)).tear(0).tear(1).read_view();
    assert!(matches!(torn, Err(SuperError::Invalid(_))), "{torn:?}");
    let mut device = Device::holding(&state(5), &state(5));
    device.0[1] = Err(DiskError::TimedOut);
    assert_eq!(device.read_view(), Err(SuperError::Io(DiskError::TimedOut)));
    device.0[1] = Err(DiskError::Medium);
    assert_eq!(
        device.read_view().map(|view| view.copies),
        Ok(Copies::Only(0)),
        "bad medium under one copy"
    );
    device.0[0] = Err(DiskError::Medium);
    assert_eq!(device.read_view(), Err(SuperError::Medium));
}

#[test]
fn rejects_superblock_of_foreign_volume() {
    let blocks = [encoded(&state(5), 0), encoded(&state(5), 1)];
    for (volume, found) in [(state(5).volume, true), (VolumeId([4; 16]), false)] {
        let mut reader = SuperReader::new(Some(volume));
        assert!(!reader.is_running(), "nobody started it");
        assert_eq!(reader.poll_disk(IoId(0), LIMIT), None);
        reader.start();
        let result = (0..200).find_map(|nr| {
            assert!(reader.is_running());
            reader.poll_disk(IoId(nr), LIMIT)?;
            reader.handle_disk(IoId(nr), DiskOutcome::Read(&blocks[nr as usize % 2]), portable)
        });
        assert_eq!(result.expect("an end").is_ok(), found, "{volume:?}");
        assert!(!reader.is_running(), "it has its result");
    }
}

#[test]
fn leader_in_superblock_is_live_until_fenced_or_stopped() {
    let live = |server, silent_up_to| {
        let state = SuperBlock {
            server,
            silent_up_to,
            ..state(8)
        };
        SuperView {
            state,
            copies: Copies::Equal,
        }
        .live_server()
    };
    let server = Some(ballot(3));
    let own = ballot(3);
    assert_eq!(live(None, Mark::NONE), None);
    assert_eq!(live(server, Mark::below(own)), server);
    assert_eq!(live(server, Mark::at(own)), None);
    assert_eq!(live(server, Mark::at(ballot(4))), None);
}

#[test]
fn rejects_differing_copies_with_same_sequence() {
    let other = SuperBlock {
        quorum_count: 3,
        ..state(5)
    };
    assert_eq!(
        Device::holding(&state(5), &other).read_view(),
        Err(SuperError::Unsettled)
    );
}

/// Covers safety rule R7.
#[test]
fn clean_stop_requires_both_copies() {
    let stopped = SuperBlock {
        server: Some(ballot(3)),
        silent_up_to: Mark::at(ballot(3)),
        ..state(8)
    };
    let serving = SuperBlock {
        server: Some(ballot(3)),
        silent_up_to: Mark::below(ballot(3)),
        ..state(7)
    };
    let silent_up_to = |mut device: Device| device.read_view().unwrap().silent_up_to();
    assert_eq!(
        silent_up_to(Device::holding(&stopped, &stopped)),
        Mark::at(ballot(3))
    );
    for half_way in [
        Device::holding(&stopped, &serving),
        Device::holding(&serving, &stopped),
        Device::holding(&stopped, &serving).tear(1),
        Device::holding(&serving, &stopped).tear(0),
    ] {
        assert_eq!(
            silent_up_to(half_way),
            Mark::below(ballot(3)),
            "one write of the stopping leader may be outstanding"
        );
    }
}

/// Writes of one update in order: copy and state.
fn writes(writer: &mut SuperWriter, change: impl FnOnce(&mut SuperBlock)) -> Vec<(usize, SuperBlock)> {
    writer.start(change);
    let mut done = Vec::new();
    let mut block = std::vec![0; BLOCK_BYTES];
    while let Some(DiskRequest::Write {
        id, first, durable, ..
    }) = writer.poll_disk(IoId(done.len() as u32), LIMIT, portable, None, &mut block)
    {
        assert!(durable, "each copy is durable before the next one is touched");
        assert!(
            writer
                .poll_disk(IoId(99), LIMIT, portable, None, &mut std::vec![0; BLOCK_BYTES])
                .is_none(),
            "one at a time"
        );
        let copy = SUPER_COPIES.iter().position(|&at| at == first).unwrap();
        done.push((copy, SuperBlock::decode(&block, first, None, portable).unwrap()));
        writer.handle_disk(id, DiskOutcome::Done);
    }
    done
}

/// Covers safety rule R8.
#[test]
fn update_writes_older_copy_first() {
    for (device, order) in [
        (Device::holding(&state(5), &state(4)), [1, 0]),
        (Device::holding(&state(4), &state(5)), [0, 1]),
        (Device::holding(&state(4), &state(5)).tear(0), [0, 1]),
        (Device::holding(&state(5), &state(4)).tear(1), [1, 0]),
    ] {
        let mut device = device;
        let view = device.read_view().unwrap();
        let mut writer = SuperWriter::new(&view);
        let done = writes(&mut writer, |state| state.unmount_barrier += 1);
        assert_eq!(done.iter().map(|(copy, _)| *copy).collect::<Vec<_>>(), order);
        assert!(
            done.iter()
                .all(|(_, state)| state.seq == view.state.seq + 1 && state.unmount_barrier == 1)
        );
        assert_eq!(writer.current().seq, view.state.seq + 1);
    }
}

#[test]
fn superblock_update_is_atomic_across_crashes() {
    for torn in [false, true] {
        for writes_done in 0..=2 {
            let mut device = Device::holding(&state(5), &state(5));
            let view = device.read_view().unwrap();
            let done = writes(&mut SuperWriter::new(&view), |state| state.unmount_barrier = 9);
            for (index, (copy, state)) in done.into_iter().enumerate().take(writes_done + usize::from(torn)) {
                let mut bytes = encoded(&state, copy);
                if index == writes_done {
                    bytes[600] ^= 1;
                }
                device.0[copy] = Ok(bytes);
            }
            let seen = device.read_view().unwrap();
            let expected = if writes_done == 0 { 5 } else { 6 };
            assert_eq!(
                seen.state.seq, expected,
                "after {writes_done} writes, next one torn: {torn}"
            );
        }
    }
}

#[test]
fn failed_write_aborts_update() {
    let view = Device::holding(&state(5), &state(5)).read_view().unwrap();
    let mut writer = SuperWriter::new(&view);
    assert!(!writer.is_writing() && !writer.is_due());
    writer.start(|state| state.unmount_barrier = 1);
    assert!(!writer.is_writing() && writer.is_due());
    let mut block = std::vec![0; BLOCK_BYTES];
    let id = writer
        .poll_disk(IoId(1), LIMIT, portable, None, &mut block)
        .unwrap()
        .id();
    assert!(writer.is_writing() && !writer.is_due(), "issued");
    assert_eq!(
        writer.handle_disk(IoId(7), DiskOutcome::Done),
        None,
        "somebody else's completion"
    );
    let failed = DiskOutcome::Failed(DiskError::Failed);
    let refused = Refused {
        copy: 0,
        error: DiskError::Failed,
    };
    assert_eq!(writer.handle_disk(id, failed), Some(Err(refused)));
    assert!(!writer.is_writing() && !writer.is_due());
    assert!(!writer.is_due(), "a failed update is not tried again");
}

/// Covers safety rule R8.
#[test]
fn update_succeeds_with_one_unwritable_copy() {
    for bad in [0, 1] {
        let mut device = Device::holding(&state(5), &state(5));
        let update = |device: &mut Device, writer: &mut SuperWriter| {
            for (copy, state) in writes(writer, |state| state.unmount_barrier += 1) {
                assert_ne!(copy, bad, "it leaves the bad copy alone");
                device.0[copy] = Ok(encoded(&state, copy));
            }
        };
        let mut writer = SuperWriter::new(&device.read_view().unwrap());
        writer.leave_out(bad);
        update(&mut device, &mut writer);
        let view = device.read_view().unwrap();
        assert_eq!((view, view.is_complete()), (writer.view(), true));
        assert_eq!(view.copies, Copies::Newer(1 - bad));
        update(&mut device, &mut writer);
        let mut next = SuperWriter::new(&device.read_view().unwrap());
        let order = writes(&mut next, |state| state.alone = false);
        let order: Vec<_> = order.iter().map(|(copy, _)| *copy).collect();
        assert_eq!(
            order,
            [bad, 1 - bad],
            "the next leader tries the bad copy again, and first"
        );
    }
}

/// Covers safety rule R8.
#[test]
fn superblock_of_successor_supersedes_late_write_of_predecessor() {
    let of = |term, seq| SuperBlock {
        server: Some(ballot(term)),
        silent_up_to: Mark::below(ballot(term)),
        ..state(seq)
    };
    for (late, claim) in [(of(3, 6), of(4, 6)), (of(3, 7), of(4, 6))] {
        let view = Device::holding(&late, &claim).read_view().unwrap();
        assert_eq!((view.state, view.copies), (claim, Copies::Newer(1)));
    }
}

/// A writer that has written state 6, and has begun a reading since.
fn watching_writer() -> SuperWriter {
    let mut writer = SuperWriter::new(&Device::holding(&state(5), &state(5)).read_view().unwrap());
    writes(&mut writer, |state| state.unmount_barrier = 1);
    writer.reading_begins();
    writer
}

/// Covers safety rule R8.
#[test]
fn undone_update_rewrites_older_copy_first() {
    for (seqs, first) in [((5, 4), 1), ((4, 5), 0)] {
        let mut writer = watching_writer();
        writer.compare(
            &Device::holding(&state(seqs.0), &state(seqs.1))
                .read_view()
                .unwrap(),
        );
        assert!(writer.is_undone());
        assert_eq!(writes(&mut writer, |_| {})[0].0, first);
        assert!(!writer.is_undone());
    }
}

#[test]
fn read_overlapping_update_is_not_mistaken_for_rollback() {
    let mut writer = watching_writer();
    let read = Device::holding(writer.current(), writer.current()).read_view();
    writes(&mut writer, |_| {});
    writer.compare(&read.unwrap());
    assert!(!writer.is_undone());
}

#[test]
fn clean_stop_restores_barrier_undone_by_late_writes() {
    let mut stop = SuperWriter::new(&Device::holding(&state(4), &state(4)).read_view().unwrap());
    stop.continue_after(watching_writer().current());
    let (_, written) = writes(&mut stop, |_| {})[0];
    assert_eq!((written.seq, written.unmount_barrier), (7, 1));
}

#[test]
fn ignores_completion_for_remaining_copy_after_failed_read() {
    let mut reader = SuperReader::new(None);
    let blocks = [0, 1].map(|copy| encoded(&state(1), copy));
    let mut read = |first: DiskOutcome<'_>| -> [Option<bool>; 2] {
        reader.start();
        assert!((0..2).all(|id| reader.poll_disk(IoId(id), LIMIT).is_some()));
        [(0, first), (1, DiskOutcome::Read(&blocks[1]))].map(|(id, outcome)| {
            reader
                .handle_disk(IoId(id), outcome, portable)
                .map(|result| result.is_ok())
        })
    };
    assert_eq!(read(DiskOutcome::Read(&blocks[0])), [None, Some(true)]);
    assert_eq!(read(DiskOutcome::Failed(DiskError::Failed)), [Some(false), None]);
}
