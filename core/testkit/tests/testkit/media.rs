//! Electors on the card and on the FRAM, in blocking and async Rust.

use std::cell::Cell;
use std::mem::MaybeUninit;
use std::ops::ControlFlow;
use std::rc::Rc;

use ostrakon_kit::asynch::AsyncDisk;
use ostrakon_kit::embedded_hal::digital::StatefulOutputPin;
use ostrakon_kit::pins::PinBoard;
use ostrakon_kit::shared_memory::{Area, BUFFER_BYTES, Error, MemoryDisk};
use ostrakon_kit::{BlockingDisk, Board, Config, Duration, Kit, StartError, Unmounted, WithRng};
use ostrakon_testkit::hardware::{sleep, sleep_async};
use ostrakon_testkit::{Hardware, Pair, for_each_power_cut, peer};

fn elector(hw: Hardware, board: impl Board) -> Result<Unmounted, StartError> {
    let (mut buffer, mut place) = ([0; 32 << 10], MaybeUninit::uninit());
    let mut kit = Kit::new(hw.clock, BlockingDisk::new(hw.card, &mut buffer)?, board, ());
    kit.open_or_format(hw.slot, |_| {})?;

    let elector = kit.start_elector(&mut place, |_| {})?;
    Ok(kit.run_elector(elector)?)
}

async fn async_elector(hw: Hardware) -> Result<Unmounted, StartError> {
    let (mut buffer, mut place) = ([0; 32 << 10], MaybeUninit::uninit());
    let mut kit = Kit::new(hw.clock, AsyncDisk::new(hw.card, &mut buffer)?, hw.board(), ());
    kit.open_or_format_async(hw.slot, |_| {}, sleep_async).await?;

    let elector = kit.start_elector(&mut place, |_| {})?;
    Ok(kit.run_elector_async(elector, sleep_async).await?)
}

fn check_failover(mut pair: Pair) {
    let active = pair.run_until_working();
    pair.run(Duration::from_secs(2));
    pair.hang(active);

    assert_eq!(pair.run_until_working(), peer(active));
    // The volume's first leader has reset its peer too.
    assert_eq!((pair.boots(active), pair.boots(peer(active))), (2, 2));
}

#[test]
fn blocking_electors_fail_over() {
    check_failover(Pair::new(1, |hw| {
        elector(hw, WithRng::new(hw.board(), hw.random))
    }));
}

#[test]
fn async_electors_fail_over() {
    check_failover(Pair::new(1, |hw| hw.block_on(async_elector(hw))));
}

#[test]
fn time_passes_for_a_board_that_never_sleeps() {
    check_failover(Pair::new(1, |hw| {
        let random = |bytes: &mut [u8]| hw.random.fill(bytes);
        elector(
            hw,
            PinBoard::new(hw.slot, hw.reset, random, |leads| hw.output.set(leads)),
        )
    }));
}

#[test]
fn firmware_reads_its_output_to_learn_whether_it_is_active() {
    let active = Rc::new(Cell::new(None));
    let shared = active.clone();
    let mut pair = Pair::new(1, move |mut hw| -> Result<(), ostrakon_kit::kv::Error> {
        let mut store = crate::mistakes::node(hw, hw.kit(hw.board()));
        loop {
            store.wait(Duration::from_millis(100))?;
            assert_eq!(hw.output.is_set_high(), Ok(store.board().is_leader()));
            if hw.output.is_set() {
                shared.set(Some(hw.slot));
            }
        }
    });

    let first = pair.run_until_working();
    pair.run_until(|_| active.get() == Some(first));
    pair.cut_power(first);
    pair.run_until(|_| active.get() == Some(peer(first)));
}

const OLD: [u8; 200] = [1; _];
const NEW: [u8; 200] = [2; _];

#[derive(Default)]
struct Records {
    to_save: Cell<Option<[u8; 200]>>,
    acknowledged: Cell<u8>,
    loaded: Cell<Option<[u8; 200]>>,
}

const fn configure(config: &mut Config) {
    config.write_time_max = Duration::from_millis(200);
}

/// The leader saves each new record, and loads the current one in each turn.
macro_rules! fram_firmware {
    ($hw:ident, $records:ident, $open:ident, $load:ident, $save:ident, $poll:ident, $sleep:ident $(, $await:tt)?) => {{
        let (mut buffer, mut place) = ([0; BUFFER_BYTES], MaybeUninit::uninit());
        let disk = MemoryDisk::$open($hw.fram, Area::new(32_768, 0..32_768)?, &mut buffer)$(.$await)??;
        let mut kit = Kit::new($hw.clock, disk, $hw.board().drained(), ());
        let elector = kit.start_elector(&mut place, configure)?;

        loop {
            if kit.board().is_leader() {
                let mut record = [0; 200];
                kit.$load(elector, &mut record)$(.$await)??;
                $records.loaded.set(Some(record));

                if let Some(record) = $records.to_save.take() {
                    kit.$save(elector, &record)$(.$await)??;
                    $records.acknowledged.set(record[0]);
                }
            }
            match kit.$poll(elector)$(.$await)? {
                ControlFlow::Continue(time) => $sleep(time)$(.$await)?,
                ControlFlow::Break(outcome) => return Ok(outcome?),
            }
        }
    }};
}

fn on_fram(hw: Hardware, records: &Records) -> Result<Unmounted, Error> {
    fram_firmware!(hw, records, open_or_format, load, save, poll_elector, sleep)
}

async fn on_fram_async(hw: Hardware, records: &Records) -> Result<Unmounted, Error> {
    fram_firmware!(
        hw,
        records,
        open_or_format_async,
        load_async,
        save_async,
        poll_elector_async,
        sleep_async,
        await
    )
}

fn cut_power_during_a_save(firmware: fn(Hardware, &Records) -> Result<Unmounted, Error>) {
    let writes = for_each_power_cut(|cut| {
        let records = Rc::new(Records::default());
        let shared = records.clone();
        let mut pair = Pair::new(1, move |hw| firmware(hw, &shared));
        records.to_save.set(Some(OLD));
        pair.run_until(|_| records.loaded.get() == Some(OLD));

        records.to_save.set(Some(NEW));
        pair.with_power_cut(cut, |pair| {
            pair.run_until(|pair| records.acknowledged.get() == NEW[0] || pair.working().is_none());
        });

        records.to_save.take();
        records.loaded.take();
        pair.run_until(|_| records.loaded.get().is_some());
        let loaded = records.loaded.get().unwrap();
        assert!(loaded == NEW || loaded == OLD && records.acknowledged.get() == OLD[0]);
    });
    assert!(writes >= 4, "a save writes two copies and their headers");
}

#[test]
fn blocking_save_on_the_fram_is_atomic() {
    cut_power_during_a_save(on_fram);
}

#[test]
fn async_save_on_the_fram_is_atomic() {
    cut_power_during_a_save(|hw, records| hw.block_on(on_fram_async(hw, records)));
}
