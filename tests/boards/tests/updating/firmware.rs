//! A firmware that runs the guide's programs, and installs each version that the test stages.

use std::cell::Cell;
use std::rc::Rc;

use embassy_futures::join::join;
use ostrakon_kit::asynch::{AsyncDisk, AsyncPort};
use ostrakon_kit::embedded_hal::delay::DelayNs;
use ostrakon_kit::kv::{self, Error, Node, Options, Slot};
use ostrakon_kit::link::{Link, LinkMemory};
use ostrakon_kit::{Duration, Kit};
use ostrakon_testkit::hardware::sleep_async;
use ostrakon_testkit::{Hardware, Setup};

use crate::guide::{serve_until_update, wait_for_update};

const INSTALL_TIME_MS: u32 = 8_000;

type Memory = kv::memory!(volume_bytes: 2 << 20, watches: 0);

#[derive(Clone, Copy, Debug)]
pub(crate) enum Style {
    Blocking,
    Async,
}

#[derive(Default)]
pub(crate) struct Controller {
    pub(crate) version: Cell<u32>,
    /// The board has left, and writes its flash. An interrupted installation keeps the old version.
    pub(crate) is_installing: Cell<bool>,
    /// The board has begun to ask whether it may leave.
    pub(crate) is_asking: Cell<bool>,
}

/// What survives a reset, and what the test observes.
#[derive(Default)]
pub(crate) struct Controllers {
    pub(crate) staged_version: Cell<u32>,
    slots: [Controller; 2],
}

impl Controllers {
    pub(crate) fn of(&self, slot: Slot) -> &Controller {
        &self.slots[usize::from(slot == Slot::Second)]
    }

    pub(crate) fn are_up_to_date(&self) -> bool {
        let is_current = |controller: &Controller| controller.version == self.staged_version;
        self.slots.iter().all(is_current)
    }

    pub(crate) fn firmware(self: &Rc<Self>, style: Style) -> impl Fn(Hardware) -> Result<(), Error> + use<> {
        let controllers = self.clone();
        move |hw| controllers.run(hw, style)
    }

    fn run(&self, mut hw: Hardware, style: Style) -> Result<(), Error> {
        let own = self.of(hw.slot);
        let is_update_staged = || {
            own.is_asking.set(own.version != self.staged_version);
            own.is_asking.get()
        };
        let memory: &mut Memory = hw.memory(kv::Memory::EMPTY);
        let options = Options::serial(hw.slot);

        match style {
            Style::Blocking => {
                let mut store = Node::new(hw.kit(hw.board()), memory, options)?;
                serve_until_update(&mut store, is_update_staged)?;
            }
            Style::Async => {
                let port = AsyncPort::new(hw.uart, hw.uart);
                let link = Link::new(
                    port,
                    Setup::default().bits_per_second,
                    hw.memory(LinkMemory::EMPTY),
                )?;
                let disk = AsyncDisk::new(hw.card, hw.memory([0; 32 << 10]))?;
                let (store, runner) =
                    Node::new(Kit::new(hw.clock, disk, hw.board(), link), memory, options)?.split();

                let pause = async || sleep_async(Duration::from_millis(100)).await;
                let update = wait_for_update(store, is_update_staged, pause);
                let (_, left) = hw.block_on(join(runner.run(sleep_async), update));
                left?;
            }
        }

        hw.log("installs the update");
        own.is_asking.set(false);
        own.is_installing.set(true);
        hw.delay.delay_ms(INSTALL_TIME_MS);
        own.version.set(self.staged_version.get());
        own.is_installing.set(false);
        Ok(())
    }
}
