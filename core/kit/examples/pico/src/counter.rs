//! The application, which you replace: the leader counts button presses in the shared settings.

use embassy_rp::gpio::Input;
use ostrakon_kit::shared_memory::{Error, MemoryDisk, SharedMemory};
use ostrakon_kit::{Board, Clock, Duration, Elector, Instant, Kit};

pub struct Counter {
    button: Input<'static>,
    was_down: bool,
    next_poll: Instant,
    /// `None` while it must be loaded: after a takeover, and after an error.
    count: Option<u8>,
}

impl Counter {
    /// Also debounces the button.
    pub const POLL_INTERVAL: Duration = Duration::from_millis(20);

    pub const fn new(button: Input<'static>) -> Self {
        Self { button, was_down: false, next_poll: Instant(0), count: None }
    }

    pub fn poll(
        &mut self,
        is_leader: bool,
        kit: &mut Kit<impl Clock, MemoryDisk<'_, impl SharedMemory>, impl Board>,
        elector: &mut Elector,
    ) {
        if kit.now() < self.next_poll {
            return;
        }
        self.next_poll = kit.now() + Self::POLL_INTERVAL;
        let is_down = self.button.is_low();
        let is_pressed = !core::mem::replace(&mut self.was_down, is_down) && is_down;
        let count = self.count.take();
        if !is_leader {
            return;
        }
        let result = match count {
            None => match kit.load(elector, &mut [0]) {
                Ok(Some(&[count])) => Ok(count),
                Ok(_) => Ok(0),
                Err(Error::SettingsCorrupt) => {
                    defmt::warn!("the count is corrupt, and restarts at 0");
                    Ok(0)
                }
                Err(error) => Err(error),
            }
            .inspect(|&count| defmt::info!("loaded count {=u8}", count)),
            Some(count) if is_pressed => {
                let count = count.wrapping_add(1);
                kit.save(elector, &[count])
                    .inspect(|()| defmt::info!("saved count {=u8}", count))
                    .and(Ok(count))
            }
            Some(count) => Ok(count),
        };
        self.count = result.inspect_err(|error| defmt::warn!("settings: {}", error)).ok();
    }
}
