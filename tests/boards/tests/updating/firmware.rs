//! A firmware for each kind of pair. It runs the guide's programs, and installs each image that the test stages.

use std::cell::Cell;
use std::mem::MaybeUninit;
use std::ops::ControlFlow;
use std::rc::Rc;

use embassy_futures::select::{Either, select};
use ostrakon_kit::asynch::{AsyncDisk, AsyncPort};
use ostrakon_kit::embedded_hal::delay::DelayNs;
use ostrakon_kit::kv::{self, Node, Options, Slot};
use ostrakon_kit::link::{Link, LinkMemory};
use ostrakon_kit::shared_memory::{Area, BUFFER_BYTES, MemoryDisk};
use ostrakon_kit::{BlockingDisk, Board, Clock, Disk, Duration, Elector, HandoverError, Kit, PeerSignal};
use ostrakon_testkit::hardware::{sleep, sleep_async};
use ostrakon_testkit::{Hardware, Setup};

use crate::guide::{elect_until_update, elect_until_update_async, serve_until_update, wait_for_update};
use crate::image::{Image, ImageBoard, ImageDriver};

const INSTALL_TIME_MS: u32 = 8_000;
const PAUSE: Duration = Duration::from_millis(100);

type Memory = kv::memory!(volume_bytes: 2 << 20, watches: 0);

/// After `Ok`, the board installs its update.
type Outcome = Result<(), Box<dyn std::error::Error>>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Store,
    Electors,
    Fram,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Style {
    Blocking,
    Async,
}

/// What survives a reset of one board, and what the test observes.
#[derive(Default)]
pub(crate) struct Controller {
    pub(crate) image: Cell<Image>,
    pub(crate) staged: Cell<Option<Image>>,
    /// The board has left, and writes its flash. An interrupted installation keeps the old image.
    pub(crate) is_installing: Cell<bool>,
    pub(crate) is_hung: Cell<bool>,
    pub(crate) has_slow_heartbeat: Cell<bool>,
    pub(crate) wants_switchover: Cell<bool>,
    /// A blocking elector polls a switchover only until it has resigned.
    pub(crate) abandons_switchover: Cell<bool>,
    /// The last switchover's result, as text.
    pub(crate) switchover: Cell<Option<String>>,
}

#[derive(Default)]
pub(crate) struct Controllers([Controller; 2]);

impl Controllers {
    pub(crate) fn of(&self, slot: Slot) -> &Controller {
        &self.0[usize::from(slot == Slot::Second)]
    }

    pub(crate) fn stage(&self, image: Image) {
        for controller in &self.0 {
            controller.staged.set(Some(image));
        }
    }

    pub(crate) fn are_up_to_date(&self) -> bool {
        !self.0.iter().any(Controller::is_update_staged)
    }

    pub(crate) fn firmware(
        self: &Rc<Self>,
        kind: Kind,
        style: Style,
    ) -> impl Fn(Hardware) -> Outcome + use<> {
        let controllers = self.clone();
        move |hw| controllers.of(hw.slot).run(hw, kind, style)
    }
}

impl Controller {
    pub(crate) fn is_update_staged(&self) -> bool {
        self.staged.get().is_some()
    }

    fn run(&self, mut hw: Hardware, kind: Kind, style: Style) -> Outcome {
        self.is_hung.set(false);
        match (kind, style) {
            (Kind::Store, Style::Blocking) => self.run_store(hw),
            (Kind::Store, Style::Async) => hw.block_on(self.run_store_async(hw)),
            (Kind::Electors, Style::Blocking) => self.run_on_card(hw),
            (Kind::Electors, Style::Async) => hw.block_on(self.run_on_card_async(hw)),
            (Kind::Fram, Style::Blocking) => self.run_on_fram(hw),
            (Kind::Fram, Style::Async) => hw.block_on(self.run_on_fram_async(hw)),
        }?;

        hw.log("installs the update");
        self.is_installing.set(true);
        hw.delay.delay_ms(INSTALL_TIME_MS);
        self.image.set(self.staged.take().expect("a staged image"));
        self.is_installing.set(false);
        Ok(())
    }

    fn board(&self, hw: Hardware) -> ImageBoard<'_> {
        ImageBoard::new(hw, self.image.get(), &self.is_hung)
    }

    fn driver<T>(&self, device: T) -> ImageDriver<T> {
        ImageDriver(device, self.image.get())
    }

    fn note_switchover(&self, result: impl std::fmt::Debug) {
        self.switchover.set(Some(format!("{result:?}")));
    }

    fn run_store(&self, hw: Hardware) -> Outcome {
        let (mut buffer, mut link_memory) = ([0; 32 << 10], LinkMemory::EMPTY);
        let disk = BlockingDisk::new(self.driver(hw.card), &mut buffer)?;
        let link = Link::new(hw.uart, Setup::default().bits_per_second, &mut link_memory)?;
        let kit = Kit::new(hw.clock, disk, self.board(hw), link);
        let memory: &mut Memory = hw.memory(kv::Memory::EMPTY);
        let mut store = Node::new(kit, memory, Options::serial(hw.slot))?;

        while !self.is_update_staged() {
            store.wait(PAUSE)?;
            if self.wants_switchover.take() {
                self.note_switchover(store.switch_over());
            }
        }
        Ok(serve_until_update(&mut store, || self.is_update_staged())?)
    }

    async fn run_store_async(&self, hw: Hardware) -> Outcome {
        let (mut buffer, mut link_memory) = ([0; 32 << 10], LinkMemory::EMPTY);
        let disk = AsyncDisk::new(self.driver(hw.card), &mut buffer)?;
        let port = AsyncPort::new(hw.uart, hw.uart);
        let link = Link::new(port, Setup::default().bits_per_second, &mut link_memory)?;
        let kit = Kit::new(hw.clock, disk, self.board(hw), link);
        let memory: &mut Memory = hw.memory(kv::Memory::EMPTY);
        let (store, runner) = Node::new(kit, memory, Options::serial(hw.slot))?.split();

        let pause = async || sleep_async(PAUSE).await;
        let mut update = std::pin::pin!(async {
            while !self.is_update_staged() {
                pause().await;
                if self.wants_switchover.take() {
                    self.note_switchover(store.switch_over().await);
                }
            }
            wait_for_update(store, || self.is_update_staged(), pause).await
        });

        match select(runner.run(sleep_async), update.as_mut()).await {
            Either::First(Ok(_)) => Ok(update.await?),
            Either::First(Err(error)) => Err(error.into()),
            Either::Second(left) => Ok(left?),
        }
    }

    fn configure(&self, hw: Hardware, elector: &mut Elector) {
        if self.has_slow_heartbeat.get() {
            elector.allow_slow_heartbeat(true);
            elector.set_peer_signal(hw.clock.now(), PeerSignal::Alive);
        }
    }

    fn run_on_card(&self, hw: Hardware) -> Outcome {
        let mut buffer = [0; 32 << 10];
        let disk = BlockingDisk::new(self.driver(hw.card), &mut buffer)?;
        let mut kit = Kit::new(hw.clock, disk, self.board(hw), ());
        kit.open_or_format(hw.slot, |_| {})?;
        self.run_elector(hw, &mut kit)
    }

    fn run_on_fram(&self, hw: Hardware) -> Outcome {
        let mut buffer = [0; BUFFER_BYTES];
        let disk =
            MemoryDisk::open_or_format(self.driver(hw.fram), Area::new(32_768, 0..32_768)?, &mut buffer)?;
        self.run_elector(hw, &mut Kit::new(hw.clock, disk, self.board(hw), ()))
    }

    fn run_elector(&self, hw: Hardware, kit: &mut Kit<impl Clock, impl Disk, impl Board>) -> Outcome {
        let mut place = MaybeUninit::uninit();
        let elector = kit.start_elector(&mut place, |_| {})?;
        self.configure(hw, elector);

        while !self.is_update_staged() {
            match kit.poll_elector(elector) {
                ControlFlow::Continue(time) => sleep(time),
                ControlFlow::Break(outcome) => return Err(HandoverError::Stopped(outcome?).into()),
            }
            if self.wants_switchover.take() {
                self.note_switchover(kit.switch_over(elector));
            }
            if self.abandons_switchover.take() {
                while elector.spares().is_some()
                    && let ControlFlow::Continue(time) = kit.poll_switch_over(elector)
                {
                    sleep(time);
                }
            }
        }
        Ok(elect_until_update(kit, elector, || self.is_update_staged())?)
    }

    async fn run_on_card_async(&self, hw: Hardware) -> Outcome {
        let (mut buffer, mut place) = ([0; 32 << 10], MaybeUninit::uninit());
        let disk = AsyncDisk::new(self.driver(hw.card), &mut buffer)?;
        let mut kit = Kit::new(hw.clock, disk, self.board(hw), ());
        kit.open_or_format_async(hw.slot, |_| {}, sleep_async).await?;
        let elector = kit.start_elector(&mut place, |_| {})?;
        self.configure(hw, elector);

        while !self.is_update_staged() {
            let is_due = || self.is_update_staged() || self.wants_switchover.get();
            if let Some(how) = kit.run_elector_until_async(elector, sleep_async, is_due).await? {
                return Err(HandoverError::Stopped(how).into());
            }
            if self.wants_switchover.take() {
                self.note_switchover(kit.switch_over_async(elector, sleep_async).await);
            }
        }
        Ok(elect_until_update_async(&mut kit, elector, || self.is_update_staged(), sleep_async).await?)
    }

    async fn run_on_fram_async(&self, hw: Hardware) -> Outcome {
        let (mut buffer, mut place) = ([0; BUFFER_BYTES], MaybeUninit::uninit());
        let area = Area::new(32_768, 0..32_768)?;
        let disk = MemoryDisk::open_or_format_async(self.driver(hw.fram), area, &mut buffer).await?;
        let mut kit = Kit::new(hw.clock, disk, self.board(hw), ());
        let elector = kit.start_elector(&mut place, |_| {})?;
        self.configure(hw, elector);

        while !self.is_update_staged() {
            match kit.poll_elector_async(elector).await {
                ControlFlow::Continue(time) => sleep_async(time).await,
                ControlFlow::Break(outcome) => return Err(HandoverError::Stopped(outcome?).into()),
            }
            if self.wants_switchover.take() {
                self.note_switchover(kit.switch_over_async(elector, sleep_async).await);
            }
        }
        loop {
            match kit.leave_for_update_async(elector, sleep_async).await {
                Err(HandoverError::PeerNotReady) => {}
                left => return Ok(left?),
            }
        }
    }
}
