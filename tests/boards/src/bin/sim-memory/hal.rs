//! One board's `embedded-hal` pins, delay and buses, and the kit's arbiter and driver on them.

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::rc::Rc;

use ostrakon_core::{DiskError, Duration};
use ostrakon_fakes::hal::{self, Pin};
use ostrakon_fakes::i2c_chip::{Chip, timed_bus_clear};
use ostrakon_kit::embedded_hal::delay::DelayNs;
use ostrakon_kit::embedded_hal::digital::OutputPin;
use ostrakon_kit::embedded_hal::{i2c, spi};
use ostrakon_kit::embedded_hal_async;
use ostrakon_kit::pins::{Arbiter, Lines, ResetLine};
use ostrakon_kit::shared_memory::AsyncSharedMemory;
use ostrakon_testkit::hardware::{BusLine, Delay, PeerBusLine, Reset, sleep_async};

use crate::board::Hardware;
use crate::chassis::{Outage, WriteFault};
use crate::chip::ROUTINE;
use crate::wires::Transaction;

/// The assumed CPU time after each driver call.
const CPU_TIME: Duration = Duration(400);
/// A board that waits for the bus notices a change of its peer's lines after half a poll interval.
const POLL_LATENCY: Duration = Duration(25);

/// The arbiter's line to the peer's reset input.
pub(crate) type PeerReset = ResetLine<Reset, Delay>;

impl Hardware {
    /// An output that also wakes a peer that polls it.
    fn own_line(&self, mut line: BusLine) -> Pin<'static> {
        let hardware = self.clone();
        let mut is_high = false;
        Pin::new(move |level| {
            if let Some(level) = level
                && level != is_high
            {
                is_high = level;
                let Ok(()) = line.set_state(level.into());

                let chassis = &mut hardware.chassis();
                if chassis.boards[1 - hardware.board].polls_lines {
                    chassis.interrupt(1 - hardware.board);
                }
            }
            Some(is_high)
        })
    }

    pub(crate) fn arbiter<'a>(
        &self,
        reset: &'a PeerReset,
    ) -> Arbiter<Pin<'static>, PeerBusLine, &'a PeerReset, Self> {
        let devices = self.devices;
        let own = Lines::new(self.own_line(devices.request), self.own_line(devices.turn));
        let peer = Lines::new(devices.peer_request, devices.peer_turn);
        let hold_max = Duration(self.chassis().setup.bus_hold_us_max);
        Arbiter::new(devices.slot, own, peer, reset, self.clone(), hold_max)
    }

    /// The time of a bus clear passes after it, because the chip model cannot tell which board drives a line.
    pub(crate) fn bus_clear<'a>(&self, chip: &'a RefCell<Chip>) -> impl FnMut() -> bool + use<'a> {
        let time_us = Rc::new(Cell::new(0));
        let sum = time_us.clone();
        let mut clear = timed_bus_clear(chip, hal::Delay::new(move |us| sum.update(|sum| sum + us)));

        let mut delay = self.devices.delay;
        move || {
            let is_clear = clear();
            delay.delay_us(time_us.take() as u32);
            is_clear
        }
    }

    /// Fails if this board's side of the bus does. A board whose HAL hangs stays here, and keeps the bus.
    async fn begin_transaction(&self) -> Result<(), ()> {
        if self.chassis().hanging_board == Some(self.board) {
            pending::<()>().await;
        }
        let chassis = &mut self.chassis();
        assert!(
            chassis.boards[1 - self.board].transaction.is_none(),
            "both boards use the bus"
        );
        let outage = chassis.outages[self.board];
        chassis.boards[self.board].had_bus_error |= outage.is_some();
        if outage == Some(Outage::Errors) {
            Err(())
        } else {
            Ok(())
        }
    }

    async fn move_data(&self, address: u8, sent: Vec<u8>, reply: &mut [u8]) -> Result<(), ()> {
        let time_us = self.chassis().setup.bus.transfer_us(sent.len() + reply.len());
        let written_bytes = self.chassis().written(&sent).map(|(_, data)| data.len());
        let offset = sent
            .get(usize::from(address == 0)..)
            .and_then(<[u8]>::first_chunk);
        if offset.is_some_and(|&offset| {
            !ROUTINE
                .iter()
                .any(|part| part.contains(&u16::from_be_bytes(offset).into()))
        }) {
            self.chassis().counts.check_us += time_us;
        }
        self.chassis().boards[self.board].transaction = Some(Transaction {
            address,
            sent,
            reply_bytes: reply.len(),
        });
        sleep_async(Duration(time_us)).await;
        let fault = written_bytes.and_then(|bytes| self.chassis().note_write(bytes));
        match fault {
            Some(WriteFault::Hang) => pending().await,
            Some(WriteFault::Reset) => {
                self.chassis().pending_reset = Some(self.board);
                pending::<()>().await;
            }
            Some(WriteFault::BusError) | None => {}
        }
        let chassis = &mut *self.chassis();
        let transaction = chassis.boards[self.board]
            .transaction
            .take()
            .expect("it was stored above");
        let percent = chassis.noise.failure_percent;
        let is_cut = fault.is_some() || percent > 0 && chassis.random.u8(..100) < percent;
        let works = chassis.transact(&transaction, reply, is_cut);
        chassis.boards[self.board].had_bus_error |=
            !works || chassis.is_write_protected || chassis.recent_flips != 0;
        if written_bytes.is_none() {
            let mut stuck_at = (chassis.dead_reads > 0).then_some(0xff);
            chassis.dead_reads = chassis.dead_reads.saturating_sub(1);
            if let Some(Outage::StuckAt(byte)) = chassis.outages[self.board] {
                stuck_at = Some(byte);
                chassis.boards[self.board].had_bus_error = true;
            }
            chassis.boards[self.board].was_last_read_dead = stuck_at.is_some();
            if let Some(byte) = stuck_at {
                reply.fill(byte);
            }
        }
        if works { Ok(()) } else { Err(()) }
    }
}

impl DelayNs for Hardware {
    fn delay_ns(&mut self, time_ns: u32) {
        // The kit asks for less than a microsecond only to reach a timer tick.
        if time_ns >= 1000 {
            self.devices.delay.delay_ns(time_ns);
        }
    }
}

impl embedded_hal_async::delay::DelayNs for Hardware {
    /// Only the arbiter calls this. Polls that would find the lines unchanged are skipped, for up to 1 ms.
    async fn delay_ns(&mut self, _: u32) {
        self.chassis().boards[self.board].polls_lines = true;
        let has_changed = self.wait_for_interrupt(Duration::from_millis(1)).await;
        self.chassis().boards[self.board].polls_lines = false;
        if has_changed {
            sleep_async(POLL_LATENCY).await;
        }
    }
}

impl i2c::ErrorType for Hardware {
    type Error = i2c::ErrorKind;
}

impl embedded_hal_async::i2c::I2c for Hardware {
    async fn transaction(
        &mut self,
        address: u8,
        operations: &mut [i2c::Operation<'_>],
    ) -> Result<(), Self::Error> {
        use i2c::Operation::{Read, Write};
        self.begin_transaction().await.map_err(|()| i2c::ErrorKind::Bus)?;
        let result = match operations {
            [Write(sent), Read(reply)] => self.move_data(address, sent.to_vec(), reply).await,
            [Read(reply)] => self.move_data(address, Vec::new(), reply).await,
            other => panic!("the driver does not use {other:?}"),
        };
        result.map_err(|()| i2c::ErrorKind::Bus)
    }
}

impl spi::ErrorType for Hardware {
    type Error = spi::ErrorKind;
}

impl embedded_hal_async::spi::SpiDevice for Hardware {
    async fn transaction(&mut self, operations: &mut [spi::Operation<'_, u8>]) -> Result<(), Self::Error> {
        use spi::Operation::{Read, Write};
        self.begin_transaction()
            .await
            .map_err(|()| spi::ErrorKind::Other)?;
        let result = match operations {
            [Write(command), Write(data)] => self.move_data(0, [*command, *data].concat(), &mut []).await,
            [Write(command @ [_, _, ..]), Read(reply)] => self.move_data(0, command.to_vec(), reply).await,
            _ => {
                self.devices.delay.delay_us(1);
                let chassis = &mut self.chassis.borrow_mut();
                let floating = match chassis.outages[self.board] {
                    Some(Outage::StuckAt(byte)) => Some(byte),
                    _ => None,
                };
                chassis.command(operations, floating);
                chassis.boards[self.board].had_bus_error |= chassis.recent_flips != 0;
                Ok(())
            }
        };
        result.map_err(|()| spi::ErrorKind::Other)
    }
}

/// A driver whose calls take CPU time after they have released the bus.
pub(crate) struct WithCpuTime<M>(pub(crate) M);

impl<M: AsyncSharedMemory> AsyncSharedMemory for WithCpuTime<M> {
    async fn read(&mut self, offset: u32, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        let result = self.0.read(offset, bytes, limit).await;
        sleep_async(CPU_TIME).await;
        result
    }

    async fn write(&mut self, offset: u32, bytes: &[u8], limit: Duration) -> Result<(), DiskError> {
        let result = self.0.write(offset, bytes, limit).await;
        sleep_async(CPU_TIME).await;
        result
    }

    fn block_protection(&self) -> u8 {
        self.0.block_protection()
    }
}
