//! One board's `embedded-hal` pins, delay and buses, and the kit's arbiter and driver on them.

use std::future::pending;

use ostrakon_core::volume::Slot;
use ostrakon_core::{DiskError, Duration};
use ostrakon_fakes::hal::Pin;
use ostrakon_kit::embedded_hal::delay::DelayNs;
use ostrakon_kit::embedded_hal::{i2c, spi};
use ostrakon_kit::embedded_hal_async;
use ostrakon_kit::pins::{Arbiter, Lines, ResetLine};
use ostrakon_kit::shared_memory::AsyncSharedMemory;

use crate::chassis::{BOOT_US, Hardware, MS, NEVER, Outage, WriteFault};
use crate::chip::ROUTINE;
use crate::wires::Transaction;

/// The assumed CPU time after each driver call.
const CPU_US: u64 = 400;
/// A board that waits for the bus notices a change of its peer's lines after half a poll interval.
const POLL_LATENCY_US: u64 = 25;

pub(crate) type Reset = ResetLine<Pin<'static>, Hardware>;

impl Hardware {
    /// The request (0) or turn (1) line of `owner`.
    fn line(&self, owner: usize, line: usize) -> Pin<'static> {
        let hardware = self.clone();
        Pin::new(move |level| {
            let chassis = &mut *hardware.chassis();
            if let Some(level) = level
                && std::mem::replace(&mut chassis.boards[owner].lines[line], level) != level
                && chassis.boards[1 - owner].polls_lines
            {
                let peer = &mut chassis.boards[1 - owner];
                peer.wakes_at = peer.wakes_at.min(chassis.now + POLL_LATENCY_US);
            }
            Some(chassis.boards[owner].lines[line])
        })
    }

    pub(crate) fn reset_line(&self) -> Reset {
        let hardware = self.clone();
        let pin = Pin::new(move |level| {
            let chassis = &mut hardware.chassis();
            if let Some(level) = level {
                chassis.hold_peer(hardware.board, !level);
            }
            Some(!chassis.boards[hardware.board].holds_peer)
        });
        ResetLine::new(pin, self.clone())
    }

    pub(crate) fn arbiter<'a>(
        &self,
        reset: &'a Reset,
    ) -> Arbiter<Pin<'static>, Pin<'static>, &'a Reset, Self> {
        let [own, peer] =
            [self.board, 1 - self.board].map(|owner| Lines::new(self.line(owner, 0), self.line(owner, 1)));
        let hold_max = Duration(self.chassis().setup.bus_hold_us_max);
        Arbiter::new(
            [Slot::First, Slot::Second][self.board],
            own,
            peer,
            reset,
            self.clone(),
            hold_max,
        )
    }

    /// Fails if this board's side of the bus does. A board whose HAL hangs stays here, and keeps the bus.
    async fn begin_transaction(&self) -> Result<(), ()> {
        if self.chassis().hanging_board == Some(self.board) {
            self.sleep(NEVER).await;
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
        self.sleep(time_us).await;
        let fault = written_bytes.and_then(|bytes| self.chassis().note_write(bytes));
        match fault {
            Some(WriteFault::Hang) => self.sleep(NEVER).await,
            Some(WriteFault::Reset) => {
                let off_us = self.chassis().random.u64(MS..BOOT_US);
                self.chassis().reset(self.board, off_us);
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
        self.chassis().boards[self.board].busy_us += u64::from(time_ns / 1000);
    }
}

impl embedded_hal_async::delay::DelayNs for Hardware {
    /// Only the arbiter calls this. Polls that would find the lines unchanged are skipped, for up to 1 ms.
    async fn delay_ns(&mut self, _: u32) {
        self.sleep(0).await;
        self.chassis().boards[self.board].polls_lines = true;
        self.wait_for_interrupt(MS).await;
        self.chassis().boards[self.board].polls_lines = false;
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
                let chassis = &mut self.chassis();
                let floating = match chassis.outages[self.board] {
                    Some(Outage::StuckAt(byte)) => Some(byte),
                    _ => None,
                };
                chassis.command(operations, floating);
                chassis.boards[self.board].had_bus_error |= chassis.recent_flips != 0;
                chassis.boards[self.board].busy_us += 1;
                Ok(())
            }
        };
        result.map_err(|()| spi::ErrorKind::Other)
    }
}

/// A driver whose calls take CPU time after they have released the bus.
pub(crate) struct WithCpuTime<M>(pub(crate) M, pub(crate) Hardware);

impl<M: AsyncSharedMemory> AsyncSharedMemory for WithCpuTime<M> {
    async fn read(&mut self, offset: u32, bytes: &mut [u8], limit: Duration) -> Result<(), DiskError> {
        let result = self.0.read(offset, bytes, limit).await;
        self.1.sleep(CPU_US).await;
        result
    }

    async fn write(&mut self, offset: u32, bytes: &[u8], limit: Duration) -> Result<(), DiskError> {
        let result = self.0.write(offset, bytes, limit).await;
        self.1.sleep(CPU_US).await;
        result
    }

    fn block_protection(&self) -> u8 {
        self.0.block_protection()
    }
}
