//! Owns the `SdCard` of an SD card on SPI, and restores the card after an error.
//!
//! A board that boots makes the card idle for both boards, and one that dies can leave a command unfinished.
//! `SdCard` recovers from neither.

use core::cell::{Cell, RefCell};

use embedded_hal::delay::DelayNs;
use embedded_hal::spi::SpiDevice;
use embedded_sdmmc::sdcard::spi::{AcquireOpts, Error as CardError};
use embedded_sdmmc::{Block, BlockCount, BlockDevice, BlockIdx, SdCard};

use super::Sdmmc;
use super::checked_spi::CheckedSpi;
use crate::Error;

/// What a card sends while it is neither busy nor responding.
const IDLE_BYTE: u8 = 0xff;
/// Precedes the data of a write.
const DATA_TOKEN: u8 = 0xfe;
/// Exceeds a sector with its token, its CRC and the card's response.
const FLUSH_BYTES: usize = 528;
const FLUSH_CHUNK: [u8; 16] = [IDLE_BYTE; _];
/// A card may program a sector for 500 ms.
const BUSY_MS_MAX: u32 = 600;
/// Each unanswered CMD0 takes about 300 ms. With the default of 50, an empty socket would hold a shared bus for
/// so long that the peer resets this board.
const RESET_RETRIES: u32 = 5;

/// What the card needs from its SPI bus next. See [`Sdmmc::on_spi`].
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum SpiSpeed {
    /// Set the clock to at most 400 kHz, and send ten bytes of 0xff **with chip select high**.
    Initialization,
    /// Set the clock to its working rate, at most 25 MHz.
    Transfer,
}

/// The device of [`Sdmmc::on_spi`].
pub struct SpiCard<S: SpiDevice, D: DelayNs, F> {
    is_initialized: Cell<bool>,
    has_restarted: Cell<bool>,
    delay: D,
    set_speed: RefCell<F>,
    card: SdCard<CheckedSpi<S>, D>,
}

impl<S: SpiDevice, D: DelayNs + Clone, F: FnMut(&mut S, SpiSpeed)> Sdmmc<SpiCard<S, D, F>> {
    /// Initializes an SD card with embedded-sdmmc's `SdCard`, which the driver then owns. On a shared bus, call
    /// this while you hold the bus.
    ///
    /// After an error, the driver ends any unfinished command, and initializes the card again if it has lost its
    /// state. That request still fails. `set_speed` is called before and after each initialization.
    ///
    /// | fault | result |
    /// |---|---|
    /// | The card has lost its state, after a swap, a brownout or the peer's interrupted boot | It is initialized again. The request fails, so that the kit checks the volume's ID |
    /// | A board has died within a command | The transfer is ended. A card that awaits data gets a sector with a wrong CRC, which it discards |
    /// | The card is still programming a sector at a boot | The driver waits up to 600 ms, because a reset command could destroy data |
    /// | The card rejects a read or write command | The request fails, and no data is sent |
    ///
    /// `SdCard` counts its timeouts in delays of 10 µs. A coarser `delay` lengthens them, to three times at
    /// 32,768 Hz.
    ///
    /// # Errors
    /// If the card does not respond, or cannot check CRCs.
    pub fn on_spi(spi: S, delay: D, set_speed: F) -> Result<Self, Error> {
        let options = AcquireOpts {
            use_crc: true,
            acquire_retries: RESET_RETRIES,
        };
        let card = SpiCard {
            is_initialized: Cell::new(false),
            has_restarted: Cell::new(false),
            set_speed: RefCell::new(set_speed),
            card: SdCard::new_with_options(CheckedSpi::new(spi), delay.clone(), options),
            delay,
        };

        card.initialize();
        if !card.is_initialized.get() {
            let lacks_crc = card.card.spi(|spi| spi.has_rejected_crc);
            return Err(if lacks_crc {
                Error::NoCardCrc
            } else {
                Error::NoDisk
            });
        }

        Ok(Self {
            // `SdCard` begins no command while the card is busy.
            has_ordered_writes: true,
            take_restart: |card| card.has_restarted.take(),
            ..Self::new(card)?
        })
    }

    /// Declares that this card is the only storage that the boards share. A failover then need not wait for W:
    /// `SdCard` begins no command while the card is busy, so a new leader's claim follows the old one's last write.
    ///
    /// **Do not call this if a leader also writes to another shared device.**
    #[must_use]
    pub const fn as_only_shared_storage(mut self) -> Self {
        self.is_drained_by_fence = true;
        self
    }
}

impl<S: SpiDevice, D: DelayNs + Clone, F: FnMut(&mut S, SpiSpeed)> SpiCard<S, D, F> {
    fn initialize(&self) {
        self.change_speed(SpiSpeed::Initialization);
        // A reset command to a busy card can destroy its data. A failure here shows in the next step.
        let _ = self.finish_command();

        self.card.mark_card_uninit();
        self.is_initialized.set(self.card.get_card_type().is_some());
        if self.is_initialized.get() {
            self.change_speed(SpiSpeed::Transfer);
        }
    }

    fn change_speed(&self, speed: SpiSpeed) {
        self.card
            .spi(|spi| self.set_speed.borrow_mut()(&mut spi.device, speed));
    }

    /// Ends a transfer that either board has left open, and waits until the card has programmed its sector.
    ///
    /// A card that awaits a write's data ignores all commands. It gets a sector with a wrong CRC, and discards it.
    fn finish_command(&self) -> Result<(), S::Error> {
        self.card.spi(|spi| {
            let spi = &mut spi.device;
            // Complete a write that may be waiting for its data. Then poll until the card is no longer busy.
            spi.write(&[DATA_TOKEN])?;
            for _ in 0..FLUSH_BYTES / FLUSH_CHUNK.len() {
                spi.write(&FLUSH_CHUNK)?;
            }

            let mut delay = self.delay.clone();
            for _ in 0..BUSY_MS_MAX {
                let mut level = [IDLE_BYTE];
                spi.transfer_in_place(&mut level)?;
                if level == [IDLE_BYTE] {
                    break;
                }
                delay.delay_ms(1);
            }
            Ok(())
        })
    }

    /// Runs a command, and restores the card if it fails. No command follows an initialization within one call,
    /// because its deadline may have passed by then.
    fn run<T>(&self, command: impl FnOnce() -> Result<T, CardError>) -> Result<T, CardError> {
        let mut result = Err(CardError::CardNotFound);
        if self.is_initialized.get() {
            result = command();
            // A card that reports its size has kept its state, so a bad sector or a CRC error costs no reset.
            if result.is_ok() || (self.finish_command().is_ok() && self.card.num_blocks().is_ok()) {
                return result;
            }
        }

        self.has_restarted.set(true);
        self.initialize();
        result
    }
}

impl<S: SpiDevice, D: DelayNs + Clone, F: FnMut(&mut S, SpiSpeed)> BlockDevice for SpiCard<S, D, F> {
    type Error = CardError;

    fn read(&self, blocks: &mut [Block], first: BlockIdx) -> Result<(), CardError> {
        self.run(|| self.card.read(blocks, first))
    }

    fn write(&self, blocks: &[Block], first: BlockIdx) -> Result<(), CardError> {
        self.run(|| self.card.write(blocks, first))
    }

    fn num_blocks(&self) -> Result<BlockCount, CardError> {
        self.run(|| self.card.num_blocks())
    }
}
