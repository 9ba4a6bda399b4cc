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
use crate::chip::{CHIP_BYTES, Chip, INVENTORY, LABELS};
use crate::hal::WithCpuTime;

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
    if result == Err(Error::LabelCorrupt) && hardware.chassis().counts.stray_writes > 0 {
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

/// Checks that a load returns a whole record, and none older than one that was visible when it began. Only a
/// stray write on the settings, during or since the last acknowledged save, may cause that.
async fn load_and_save(
    hardware: &Hardware,
    kit: &mut BoardKit<'_, impl AsyncSharedMemory>,
    elector: &mut Elector,
    bytes_max: usize,
) -> Result<(), Error> {
    let oldest = hardware.chassis().visible;
    let mut buffer: [u8; SETTINGS_BYTES_MAX] = [0; _];
    let harmless_strays = hardware.chassis().strays_before_save;
    let loaded = kit.load_async(elector, &mut buffer).await;
    let is_corrupt = loaded == Err(Error::SettingsCorrupt);
    let loaded = if is_corrupt { None } else { loaded? };
    let (index, record) = {
        let chassis = &mut hardware.chassis();
        let found = loaded.map(|bytes| usize::from_le_bytes(*bytes.first_chunk().unwrap()));
        if is_corrupt || found < oldest {
            assert!(
                chassis.strays_on_settings > harmless_strays,
                "loaded record {found:?} after {oldest:?}"
            );
            chassis.counts.lost_records += 1;
            chassis.visible = None;
        }
        assert!(
            loaded == found.map(|index| &*chassis.records[index]),
            "a torn record"
        );
        chassis.visible = chassis.visible.max(found);
        chassis.counts.loads += 1;
        // The standby tries to save as well.
        let index = chassis.records.len();
        let mut record = vec![index as u8; chassis.random.usize(size_of::<usize>()..=bytes_max)];
        record[..size_of::<usize>()].copy_from_slice(&index.to_le_bytes());
        chassis.records.push(record.clone());
        (index, record)
    };
    let strays = hardware.chassis().strays_on_settings;
    kit.save_async(elector, &record).await?;
    let chassis = &mut *hardware.chassis();
    chassis.strays_before_save = strays;
    if chassis.label.is_empty() {
        chassis.label = chassis
            .chip
            .with_memory(|memory| memory[LABELS[0].clone()].to_vec());
    }
    assert_eq!(chassis.leader(), Some(hardware.board), "a standby has saved");
    chassis.visible = chassis.visible.max(Some(index));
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
