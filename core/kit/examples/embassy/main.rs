//! Two controllers on Embassy's executor, alongside a blink task. The leader loses power, and the
//! other controller takes over.
//!
//! ```sh
//! cargo run -p ostrakon-kit --example embassy              # voters, with a serial line
//! cargo run -p ostrakon-kit --example embassy -- electors  # without a line
//! ```
//!
//! This file is the firmware. `hardware.rs` simulates the appliance, so that it runs on a host.

mod hardware;

use core::mem::MaybeUninit;
use core::sync::atomic::{AtomicU32, Ordering};

use embassy_executor::Spawner;
use embassy_futures::select::select;
use embassy_time::Timer;
use ostrakon_kit::asynch::{AsyncDisk, AsyncPort};
use ostrakon_kit::link::{Link, LinkMemory};
use ostrakon_kit::*;

use hardware::{SLOTS, SharedDisk, Slot};

struct Controller(&'static Slot);

impl Board for Controller {
    fn fence_param(&self) -> FenceParam {
        let mut param = FenceParam::default();
        param.0[0] = self.0.name as u8;
        param
    }

    fn fence(&mut self, _: Instant, request: &FenceRequest) -> Option<FenceOutcome> {
        let name = char::from(request.victim.fence_param.0[0]);
        let Some(victim) = SLOTS.iter().find(|slot| slot.name == name) else {
            return Some(FenceOutcome::Failed);
        };
        println!("{}: fences {name}", self.0.name);
        victim.reset();
        Some(FenceOutcome::Done)
    }

    fn is_fence_immediate(&self) -> bool {
        true
    }

    fn follow(&mut self, _: Instant, leadership: Leadership) -> Option<Remains> {
        let leads = matches!(leadership, Leadership::Lead { .. });
        self.0.set_active(leads);
        (!leads).then_some(Remains::Nothing)
    }

    fn tell(&mut self, event: &Event) {
        println!("{}: {event:?}", self.0.name);
        if let Event::Spares(spares) = event {
            self.0.set_has_spare(spares.suffice());
        }
    }

    fn link_changed(&mut self, state: LinkState) {
        println!("{}: link {state:?}", self.0.name);
    }
}

fn now() -> Instant {
    Instant(embassy_time::Instant::now().as_micros())
}

/// A board that sends commands to the kit would also wake up for those here.
async fn sleep(time: Duration) {
    Timer::after_micros(time.0).await;
}

async fn run_elector(slot: &'static Slot, buffer: &mut [u8]) -> Result<Unmounted, StartError> {
    let board = WithRng::new(Controller(slot), hardware::Trng);
    let mut kit = Kit::new(now, AsyncDisk::new(SharedDisk, buffer)?, board, ());
    let mut place = MaybeUninit::uninit();
    let adjust: fn(&mut Config) = |config| config.silence_max = Duration::from_secs(2);
    let position = match slot.name {
        'A' => volume::Slot::First,
        _ => volume::Slot::Second,
    };
    kit.open_or_format_async(position, adjust, sleep).await?;
    let elector = kit.start_elector(&mut place, adjust)?;
    Ok(kit.run_elector_async(elector, sleep).await?)
}

async fn run_voter(slot: &'static Slot, buffer: &mut [u8]) -> Result<Unmounted, Error> {
    let board = WithRng::new(Controller(slot), hardware::Trng);
    let (receiver, sender) = slot.uart();
    let mut memory = LinkMemory::EMPTY;
    let link = Link::new(AsyncPort::new(receiver, sender), 115_200, &mut memory)?;
    let mut kit = Kit::new(now, AsyncDisk::new(SharedDisk, buffer)?, board, link);
    let mut place = MaybeUninit::<Mount<FixedMemory<8, 12>, NoService>>::uninit();
    let addr = ([10, 0, 0, slot.name as u8], 7000).into();
    loop {
        let mount = kit.start_mount(&mut place, Some(addr), |_config| NoService)?;
        match kit.run_mount_async(mount, sleep).await? {
            Unmounted::Evicted | Unmounted::Superseded => {}
            how => return Ok(how),
        }
    }
}

#[embassy_executor::task(pool_size = 2)]
async fn controller(slot: &'static Slot, is_elector: bool) {
    let mut buffer = [0; 8 * 4096];
    while slot.boot().await {
        let firmware = async {
            let end = if is_elector {
                run_elector(slot, &mut buffer).await
            } else {
                run_voter(slot, &mut buffer).await.map_err(StartError::Kit)
            };
            println!("{}: stops with {end:?}", slot.name);
        };
        // Simulates a hardware reset by cancelling the firmware.
        select(slot.until_reset(), firmware).await;
    }
}

static BLINKS: AtomicU32 = AtomicU32::new(0);

/// Stands in for the firmware's other work.
#[embassy_executor::task]
async fn blink() {
    loop {
        Timer::after_millis(50).await;
        BLINKS.fetch_add(1, Ordering::Relaxed);
    }
}

async fn until(holds: fn(&Slot) -> bool) -> &'static Slot {
    loop {
        if let Some(slot) = SLOTS.iter().find(|slot| holds(slot)) {
            return slot;
        }
        Timer::after_millis(10).await;
    }
}

#[embassy_executor::main]
async fn main(spawner: Spawner) {
    let is_elector = match std::env::args().nth(1).as_deref() {
        None | Some("voters") => false,
        Some("electors") => true,
        Some(other) => {
            eprintln!("error: found `{other}`, expected `voters` or `electors`");
            std::process::exit(2);
        }
    };
    if !is_elector {
        hardware::format(8);
    }
    spawner.spawn(blink().unwrap());
    for slot in &SLOTS {
        spawner.spawn(controller(slot, is_elector).unwrap());
    }
    let first = until(|slot| slot.is_active() && slot.has_spare()).await;
    println!("{} leads, and loses its power", first.name);
    first.switch_off();
    BLINKS.store(0, Ordering::Relaxed);
    let second = until(Slot::is_active).await;
    println!(
        "{} has taken over after {} blinks",
        second.name,
        BLINKS.load(Ordering::Relaxed)
    );
    std::process::exit(0);
}
