use ostrakon_core::HostId;
use ostrakon_core::bounds::BLOCK_BYTES;
use ostrakon_harness::released;
use ostrakon_linux_shim::disk::Access;
use tempfile::NamedTempFile;

use super::*;
use crate::exclusive::write_durably;
use crate::store::rewrite::{GrowOptions, Unreadable, Voters, grow, repair, upgrade};

const USED: SeatNumber = SeatNumber::One;
const FREE: SeatNumber = SeatNumber::Two;

fn host(number: u8) -> SeatHolder {
    SeatHolder::new(HostId(number.into()), ([10, 0, 0, number], 340).into())
}

fn image() -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, released::stored("0.3.0/store.img").unwrap()).unwrap();
    file
}

fn with_seats<T>(file: &NamedTempFile, work: impl FnOnce(&Seats<'_>) -> Result<T>) -> T {
    let volume = Volume::open(file.path(), Access::ReadWrite).unwrap();
    work(&Seats::read(&Source::open(&volume).unwrap()).unwrap()).unwrap()
}

fn corrupt(file: &NamedTempFile, at: BlockNo) {
    let mut bytes = std::fs::read(file).unwrap();
    bytes[at.0 as usize * BLOCK_BYTES + 70] ^= 1;
    std::fs::write(file, bytes).unwrap();
}

#[test]
fn seat_transfer_keeps_counters_and_writes_corrupt_copy_first() {
    let file = image();
    let numbers = |seats: &Seats<'_>| {
        Ok(seats
            .epoch_records
            .map(|copies| Rules::ALL.marker_number(&copies)))
    };
    let before = with_seats(&file, numbers);
    let blocks = with_seats(&file, |seats| seats.blocks(USED));
    assert!(before.iter().any(|&number| number > Some(0)));
    corrupt(&file, blocks[1].0);
    let mut written = Vec::new();
    with_seats(&file, |seats| {
        seats.hand_over(USED, host(1), &mut |device, at, block| {
            written.push(at);
            write_durably(device, at, block)
        })
    });
    assert_eq!(written, [5, 1, 0, 2, 3].map(|index| blocks[index].0));
    assert_eq!(with_seats(&file, numbers), before);
    assert_eq!(
        with_seats(&file, |seats| seats.owner(USED)),
        SeatOwner::Host(host(1))
    );
}

#[test]
fn losing_seat_claim_leaves_winner_as_owner() {
    let overtakers: [fn(&Seats<'_>) -> Result<()>; 2] = [
        |seats| seats.claim(FREE, host(2), &mut write_durably).map(drop),
        |seats| seats.hand_over(FREE, host(2), &mut write_durably),
    ];
    for overtake in overtakers {
        let file = image();
        let has_won = with_seats(&file, |seats| {
            with_seats(&file, overtake);
            seats.claim(FREE, host(1), &mut write_durably)
        });
        assert!(!has_won);
        assert_eq!(
            with_seats(&file, |seats| seats.owner(FREE)),
            SeatOwner::Host(host(2))
        );
    }
}

#[test]
fn incomplete_seat_claim_identifies_its_host() {
    let file = image();
    let epoch_records = with_seats(&file, |seats| seats.blocks(FREE))[..4].to_vec();
    let mut without_epoch_records = |device: &_, at, block: &[u8]| {
        if epoch_records.iter().any(|record| record.0 == at) {
            Ok(())
        } else {
            write_durably(device, at, block)
        }
    };
    assert!(with_seats(&file, |seats| seats.claim(
        FREE,
        host(1),
        &mut without_epoch_records
    )));
    assert_eq!(with_seats(&file, |seats| seats.owner(FREE)), SeatOwner::Unsettled);
    assert_eq!(with_seats(&file, |seats| seats.writers(FREE)), [host(1)]);
}

#[test]
fn no_tool_rewrites_the_store_while_a_voter_may_be_paused() {
    let file = image();
    let second_label = with_seats(&file, |seats| Ok(seats.source.volume_block(1)));
    corrupt(&file, second_label);
    let never: &mut Write<'_> = &mut |_, at, _| panic!("block {at} is written");
    let upgraded = upgrade(file.path(), Voters::Unknown, Default::default(), never);
    assert!(matches!(upgraded, Err(StoreError::MayBePaused)));
    let repaired = repair(
        file.path(),
        Voters::Unknown,
        Unreadable::Refuse,
        &mut |_, _| {},
        |_, _| Ok(()),
        never,
    );
    assert!(matches!(repaired, Err(StoreError::MayBePaused)));
    let grown = grow(file.path(), GrowOptions::default(), never);
    assert!(matches!(grown, Err(StoreError::MayBePaused)));
}
