//! The boards' firmware: an elector that keeps loading and saving its settings.

use std::mem::MaybeUninit;
use std::ops::ControlFlow;

use ostrakon_core::{Duration, Elector};
use ostrakon_fakes::i2c_chip::ADDRESS;
use ostrakon_kit::fram::{I2cFram, SpiFram};
use ostrakon_kit::pins::ResetLine;
use ostrakon_kit::shared_memory::{
    Area, Async, AsyncSharedMemory, BUFFER_BYTES, Error, MemoryDisk, SETTINGS_BYTES_MAX,
};
use ostrakon_kit::{Clock as _, Kit};
use ostrakon_testkit::hardware::Clock;

use crate::board::Hardware;
use crate::chassis::{Chassis, MS};
use crate::chip::{CHIP_BYTES, COPY_BYTES, Chip, INVENTORY, LABELS};
use crate::hal::WithCpuTime;
use crate::records::Reader;

type BoardKit<'a, M> = Kit<Clock, MemoryDisk<'a, Async<M>>, Hardware>;

pub(crate) async fn boot(hardware: Hardware) -> Result<(), Error> {
    hardware.chassis().boards[hardware.board].has_booted = true;
    let devices = hardware.devices;
    let reset = ResetLine::new(devices.reset, devices.delay);
    let arbiter = hardware.arbiter(&reset);
    let i2c_chip = match &hardware.chassis().chip {
        Chip::I2c(chip) => Some(chip.clone()),
        Chip::Spi(_) => None,
    };
    let result = if let Some(chip) = i2c_chip {
        let fram = I2cFram::new(hardware.clone(), ADDRESS, hardware.bus_clear(&chip));
        run(&hardware, arbiter.wrap(fram, devices.clock)).await
    } else {
        let fram = SpiFram::new(hardware.clone(), CHIP_BYTES);
        run(&hardware, arbiter.wrap(fram, devices.clock)).await
    };
    if result == Err(Error::LabelCorrupt) {
        assert!(
            hardware.chassis().counts.stray_writes > 1,
            "one stray write keeps the chip from opening"
        );
        hardware.chassis().restore_labels();
    }
    result
}

async fn run(hardware: &Hardware, memory: impl AsyncSharedMemory) -> Result<(), Error> {
    let setup = hardware.chassis().setup;
    let clock = hardware.devices.clock;
    let area = Area::new(CHIP_BYTES, INVENTORY.len() as u32..CHIP_BYTES)?;
    let mut buffer: [u8; BUFFER_BYTES] = [0; _];
    let mut place: MaybeUninit<Elector> = MaybeUninit::uninit();
    let disk = MemoryDisk::open_or_format_async(WithCpuTime(memory), area, &mut buffer).await?;
    let mut kit = Kit::new(clock, disk, hardware.clone(), ());
    let elector = kit.start_elector(&mut place, |config| {
        config.silence_max = Duration::from_millis(setup.silence_ms);
        config.write_time_max = Duration::from_millis(setup.write_time_ms);
    })?;
    elector.allow_slow_heartbeat(setup.has_signal);
    let mut loads_at: u64 = 0;
    while let ControlFlow::Continue(time) = kit.poll_elector_async(elector).await {
        if std::mem::take(&mut hardware.chassis().boards[hardware.board].must_resign) {
            elector.resign(clock.now());
        } else if let Some(bytes_max) = setup.settings_bytes
            && clock.now().0 >= loads_at
            && !hardware.chassis().is_quiet
        {
            match load_and_save(hardware, &mut kit, elector, bytes_max).await {
                Ok(()) | Err(Error::NotLeader | Error::Deposed | Error::Stale | Error::Busy) => {}
                Err(Error::Bus(_) | Error::Unwritable { .. } | Error::Kit(_)) => {}
                Err(error) => panic!("{error}"),
            }
            loads_at = clock.now().0 + hardware.chassis().random.u64(..300 * MS);
        } else {
            hardware.wait_for_interrupt(time.max(Duration(1))).await;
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
