//! The boards' firmware, and the executor that runs both in virtual time. A reset drops a board's future.

use std::cell::{RefCell, RefMut};
use std::mem::MaybeUninit;
use std::ops::ControlFlow;
use std::pin::Pin;
use std::rc::Rc;

use ostrakon_core::{Duration, Elector};
use ostrakon_fakes::i2c_chip::{ADDRESS, timed_bus_clear};
use ostrakon_fakes::poll_once;
use ostrakon_kit::fram::{I2cFram, SpiFram};
use ostrakon_kit::shared_memory::{
    Area, Async, AsyncSharedMemory, BUFFER_BYTES, Error, MemoryDisk, SETTINGS_BYTES_MAX,
};
use ostrakon_kit::{Clock, Kit};

use crate::chassis::{BOOT_US, Chassis, Hardware, MS, NEVER, SECOND, Setup};
use crate::chip::{CHIP_BYTES, COPY_BYTES, Chip, INVENTORY, LABELS};
use crate::hal::WithCpuTime;
use crate::records::Reader;

type BoardKit<'a, M> = Kit<Hardware, MemoryDisk<'a, Async<M>>, Hardware>;
type Firmware = Pin<Box<dyn Future<Output = ()>>>;

async fn firmware(hardware: Hardware) {
    let reset = hardware.reset_line();
    let arbiter = hardware.arbiter(&reset);
    let i2c_chip = match &hardware.chassis().chip {
        Chip::I2c(chip) => Some(chip.clone()),
        Chip::Spi(_) => None,
    };
    let result = if let Some(chip) = i2c_chip {
        let fram = I2cFram::new(
            hardware.clone(),
            ADDRESS,
            timed_bus_clear(&chip, hardware.clone()),
        );
        run(&hardware, arbiter.wrap(fram, hardware.clone())).await
    } else {
        let fram = SpiFram::new(hardware.clone(), CHIP_BYTES);
        run(&hardware, arbiter.wrap(fram, hardware.clone())).await
    };
    if result == Err(Error::LabelCorrupt) {
        assert!(
            hardware.chassis().counts.stray_writes > 1,
            "one stray write keeps the chip from opening"
        );
        hardware.chassis().restore_labels();
    }
}

async fn run(hardware: &Hardware, memory: impl AsyncSharedMemory) -> Result<(), Error> {
    let setup = hardware.chassis().setup;
    let area = Area::new(CHIP_BYTES, INVENTORY.len() as u32..CHIP_BYTES)?;
    let mut buffer: [u8; BUFFER_BYTES] = [0; _];
    let mut place: MaybeUninit<Elector> = MaybeUninit::uninit();
    let disk =
        MemoryDisk::open_or_format_async(WithCpuTime(memory, hardware.clone()), area, &mut buffer).await?;
    let mut kit = Kit::new(hardware.clone(), disk, hardware.clone(), ());
    let elector = kit.start_elector(&mut place, |config| {
        config.checksum = crc32c::crc32c;
        config.silence_max = Duration::from_millis(setup.silence_ms);
        config.write_time_max = Duration::from_millis(setup.write_time_ms);
    })?;
    elector.allow_slow_heartbeat(setup.has_signal);
    let mut loads_at: u64 = 0;
    while let ControlFlow::Continue(time) = kit.poll_elector_async(elector).await {
        if std::mem::take(&mut hardware.chassis().boards[hardware.board].must_resign) {
            elector.resign(hardware.now());
        } else if let Some(bytes_max) = setup.settings_bytes
            && hardware.now().0 >= loads_at
            && !hardware.chassis().is_quiet
        {
            match load_and_save(hardware, &mut kit, elector, bytes_max).await {
                Ok(()) | Err(Error::NotLeader | Error::Deposed | Error::Stale | Error::Busy) => {}
                Err(Error::Bus(_) | Error::Unwritable { .. } | Error::Kit(_)) => {}
                Err(error) => panic!("{error}"),
            }
            loads_at = hardware.now().0 + hardware.chassis().random.u64(..300 * MS);
        } else {
            hardware.wait_for_interrupt(time.0.max(1)).await;
        }
    }
    Ok(())
}

async fn load_and_save(
    hardware: &Hardware,
    kit: &mut BoardKit<'_, impl AsyncSharedMemory>,
    elector: &mut Elector,
    bytes_max: usize,
) -> Result<(), Error> {
    let leadership = |chassis: &Chassis| {
        chassis.boards[hardware.board]
            .leads
            .then_some(chassis.counts.leaderships)
    };
    let floor = hardware.chassis().records.floor;
    let leadership_before = leadership(&hardware.chassis());
    let mut buffer: [u8; SETTINGS_BYTES_MAX] = [0; _];
    let loaded = kit.load_async(elector, &mut buffer).await;
    let (index, record) = {
        let chassis = &mut *hardware.chassis();
        if loaded == Err(Error::SettingsCorrupt) {
            let reader = if leadership_before.is_some() && leadership_before == leadership(chassis) {
                Reader::Leader
            } else {
                Reader::Standby
            };
            chassis.counts.lost_records += u64::from(chassis.records.check_corruption(floor, reader));
        } else {
            chassis.records.check_loaded(floor, loaded?);
        }
        chassis.counts.loads += 1;
        let length = chassis.random.usize(size_of::<usize>()..=bytes_max);
        // The standby tries to save as well.
        chassis
            .records
            .next(if chassis.fills_copies { COPY_BYTES } else { length })
    };
    let faults = hardware.chassis().records.faults;
    let saved = kit.save_async(elector, &record).await;
    let chassis = &mut *hardware.chassis();
    chassis.records.faults.interruptions += u64::from(!matches!(saved, Ok(()) | Err(Error::NotLeader)));
    saved?;
    if chassis.label.is_empty() {
        chassis.label = chassis
            .chip
            .with_memory(|memory| memory[LABELS[0].clone()].to_vec());
    }
    assert_eq!(chassis.leader(), Some(hardware.board), "a standby has saved");
    chassis.records.acknowledge(index, faults);
    chassis.counts.saves += 1;
    Ok(())
}

pub(crate) struct Pair {
    chassis: Rc<RefCell<Chassis>>,
    firmware: [Option<Firmware>; 2],
}

impl Pair {
    /// Both boards are about to boot on a blank chip.
    pub(crate) fn new(setup: Setup, seed: u64) -> Self {
        Self {
            chassis: Rc::new(RefCell::new(Chassis::new(setup, seed))),
            firmware: [None, None],
        }
    }

    pub(crate) fn chassis(&self) -> RefMut<'_, Chassis> {
        self.chassis.borrow_mut()
    }

    pub(crate) fn below(&self, limit: u64) -> u64 {
        self.chassis().random.u64(..limit)
    }

    /// Runs for at most `time_us`, and returns whether `is_done` holds.
    pub(crate) fn run_until(&mut self, time_us: u64, is_done: impl Fn(&Chassis) -> bool) -> bool {
        let end = self.chassis().now + time_us;
        while !is_done(&self.chassis()) {
            let mut chassis: RefMut<'_, Chassis> = self.chassis.borrow_mut();
            let board = usize::from(chassis.boards[1].wakes_at < chassis.boards[0].wakes_at);
            let next = chassis.boards[board].wakes_at.clamp(chassis.now, end);
            if chassis.leader().is_none() {
                chassis.counts.leaderless_us += next - chassis.now;
            }
            chassis.now = next;
            if chassis.now == end {
                return false;
            }
            if chassis.boards[1 - board].holds_peer {
                chassis.boards[board].wakes_at = NEVER;
                continue;
            }
            if std::mem::take(&mut chassis.boards[board].is_off) {
                self.firmware[board] = Some(Box::pin(firmware(Hardware {
                    chassis: self.chassis.clone(),
                    board,
                })));
            }
            drop(chassis);
            let running: &mut Firmware = self.firmware[board].as_mut().expect("the board has booted");
            if poll_once(running.as_mut()).is_ready() {
                self.chassis().reset(board, BOOT_US);
            }
        }
        true
    }

    pub(crate) fn run(&mut self, time_us: u64) {
        self.run_until(time_us, |_| false);
    }

    /// Runs until a board leads, and returns the time that this took.
    pub(crate) fn elect(&mut self) -> u64 {
        let start = self.chassis().now;
        assert!(
            self.run_until(300 * SECOND, |chassis| chassis.leader().is_some()),
            "no leader"
        );
        self.chassis().now - start
    }
}
