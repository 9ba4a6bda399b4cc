//! Resets a board at every edge of SCL and SDA.
//!
//! The reboots and failovers that follow are sampled. `OSTRAKON_SCALE=all` runs them all.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use ostrakon_kit::shared_memory::{MemoryDisk, SharedMemory};
use ostrakon_seeds::Scale;

use crate::pair::{CHIP_BYTES, MARGIN_BYTES, Pair, area};
use ostrakon_fakes::hal::LIMIT;
use ostrakon_fakes::i2c_chip::{Chip, Line, RELEASE_ORDERS, bus_clear, driver, fork};

const RECORDS: [u32; 2] = [0x1020_3040, 0x2143_6587];
const LABEL_BYTES: usize = 24;
/// Two labels, and the marker of each frame.
const FORMAT_BYTES: usize = 2 * LABEL_BYTES + 72;
/// Far from the first run's times, which seeded its rids.
const REBOOT_AT_US: u64 = 1 << 40;

/// A position and its new value.
type LastChange = Option<(usize, u8)>;

struct Contents {
    memory: Vec<u8>,
    /// The old and the new record.
    allowed: [u32; 2],
    is_mid_election: bool,
}

/// Runs a format, an election and two saves. At every edge it tries a reset, and checks the bus clear. Only
/// the chip's contents remain after that, so it returns each distinct one.
fn contents_after_resets(blank: u8) -> Vec<Contents> {
    let pair = Pair::new(vec![blank; CHIP_BYTES]);
    let chip = &pair.chip;
    let clear = RefCell::new(bus_clear(&pair.chip));
    let (edges, newest): (Cell<u64>, Cell<u32>) = Default::default();
    let seen: RefCell<BTreeSet<(usize, LastChange, u32)>> = RefCell::default();
    let contents: RefCell<Vec<Contents>> = RefCell::default();
    let reset = |order: [Line; 2]| {
        chip.borrow_mut().release(order);
        let changes = chip.borrow().changes.len();
        assert!(clear.borrow_mut()());
        let chip: &Chip = &chip.borrow();
        assert!(
            !chip.is_busy() && chip.changes.len() == changes,
            "edge {}",
            edges.get()
        );
        let last = chip.changes.last().map(|&(at, _)| (at, chip.memory[at]));
        if seen.borrow_mut().insert((changes, last, pair.acknowledged.get())) {
            contents.borrow_mut().push(Contents {
                memory: chip.memory.clone(),
                allowed: [pair.acknowledged.get(), newest.get()],
                is_mid_election: changes > FORMAT_BYTES && !pair.is_saving.get(),
            });
        }
    };
    let on_edge = |_: usize| {
        edges.update(|count| count + 1);
        for order in RELEASE_ORDERS {
            fork(chip, || reset(order));
        }
    };
    let mut run_until = pair.power_on(&on_edge);
    for record in RECORDS {
        newest.set(record);
        pair.to_save.set(Some(record));
        run_until(&|| pair.acknowledged.get() == record);
    }
    println!(
        "{} edges leave {} distinct contents",
        edges.get(),
        contents.borrow().len()
    );
    contents.take()
}

/// Boots both boards, and returns the record that the leader loads.
fn record_after_boot(memory: Vec<u8>) -> u32 {
    let pair = Pair::new(memory);
    pair.now_us.set(REBOOT_AT_US);
    pair.power_on(&|_| {})(&|| pair.leader().is_some());
    pair.leader().unwrap().1
}

/// A board can be reset while it repeats a format that its peer has finished. Nothing repairs that marker.
#[test]
fn torn_format_markers_do_not_corrupt_unused_frames() {
    let chip = Chip::new(vec![0; CHIP_BYTES]);
    MemoryDisk::open_or_format(driver(&chip, || {}), area(), &mut [0; _]).unwrap();
    let mut memory = chip.take().memory;
    let labels = [MARGIN_BYTES + 23_832, CHIP_BYTES - MARGIN_BYTES - LABEL_BYTES];
    for (at, byte) in memory.iter_mut().enumerate() {
        let is_in_label = labels
            .iter()
            .any(|&label| (label..label + LABEL_BYTES).contains(&at));
        *byte ^= u8::from(*byte != 0 && !is_in_label);
    }
    assert_eq!(record_after_boot(memory), 0);
}

/// Shows that the model detects the fault that `clear_i2c_bus` avoids.
#[test]
fn naive_bus_clear_writes_stray_byte() {
    let chip = Chip::new(vec![0; CHIP_BYTES]);
    let mut has_stray_byte = false;
    let mut clear_blindly = || {
        let chip: &mut Chip = &mut chip.borrow_mut();
        chip.release(RELEASE_ORDERS[0]);
        for edge in 0..18 {
            chip.drive(Line::Scl, edge % 2 == 1);
        }
        has_stray_byte |= chip.memory[1] == 0xff;
    };
    driver(&chip, || fork(&chip, &mut clear_blindly))
        .write(0, &[2], LIMIT)
        .unwrap();
    assert!(has_stray_byte);
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn first_boot_survives_reset_at_every_clock_edge() {
        let stride = Scale::from_env().stride(97);
        for blank in [0, 0xff] {
            for (index, contents) in contents_after_resets(blank).into_iter().enumerate() {
                for margin in [0, CHIP_BYTES - MARGIN_BYTES] {
                    assert_eq!(contents.memory[margin..][..MARGIN_BYTES], [blank; MARGIN_BYTES]);
                }
                if index.is_multiple_of(stride) || blank == 0 && !contents.is_mid_election {
                    assert!(
                        contents.allowed.contains(&record_after_boot(contents.memory)),
                        "{blank}, {index}"
                    );
                }
            }
        }
    }

    /// Here the standby keeps running, and finds the bus as the reset left it.
    #[test]
    #[ignore = "slow"]
    fn failover_survives_resets_during_a_save() {
        for order in RELEASE_ORDERS {
            let pair = Pair::new(vec![0; CHIP_BYTES]);
            let edges_left: Cell<u32> = Cell::new(0);
            let on_edge = |board: usize| {
                if pair.is_saving.get() && edges_left.replace(edges_left.get().wrapping_sub(1)) == 1 {
                    pair.reset(board, order);
                }
            };
            let mut run_until = pair.power_on(&on_edge);
            run_until(&|| pair.leader().is_some());
            for edge in (1..).step_by(Scale::from_env().stride(101)) {
                let old = pair.leader().unwrap().1;
                edges_left.set(edge);
                pair.to_save.set(Some(edge));
                run_until(&|| pair.to_save.get().is_none() && pair.leader().is_some());
                assert!([old, edge].contains(&pair.leader().unwrap().1), "edge {edge}");
                if pair.acknowledged.get() == edge {
                    println!("a save has fewer than {edge} edges");
                    assert!(edge > 1_000);
                    break;
                }
            }
        }
    }
}
