//! Runs your firmware on two simulated boards in virtual time. The guide is `docs/firmware/testing.md` in the
//! repository.
//!
//! A [`Pair`] calls your firmware function at each boot, with that board's [`Hardware`]. The test lets time pass,
//! and injects faults. [`for_each_power_cut`] repeats a scenario with a power cut at each write. Any run fails if
//! both boards set their [`Output`](hardware::Output) at once.
//!
//! ```
//! use core::mem::MaybeUninit;
//! use ostrakon_kit::{BlockingDisk, Kit, StartError, Unmounted};
//! use ostrakon_testkit::{Hardware, Pair, peer};
//!
//! fn firmware(hw: Hardware) -> Result<Unmounted, StartError> {
//!     let (mut buffer, mut place) = ([0; 32 << 10], MaybeUninit::uninit());
//!     let mut kit = Kit::new(hw.clock, BlockingDisk::new(hw.card, &mut buffer)?, hw.board(), ());
//!     kit.open_or_format(hw.slot, |_| {})?;
//!     let elector = kit.start_elector(&mut place, |_| {})?;
//!     Ok(kit.run_elector(elector)?)
//! }
//!
//! let mut pair = Pair::new(1, firmware);
//! let active = pair.run_until_working();
//! pair.hang(active);
//! pair.run_until(|pair| pair.working() == Some(peer(active)));
//! ```

#[cfg(not(unix))]
compile_error!("ostrakon-testkit needs a Unix host. On Windows, run the tests in WSL");

mod boot;
pub mod hardware;
mod medium;
mod pair;
mod power_cuts;
mod setup;
mod world;

#[doc(inline)]
pub use hardware::Hardware;
pub use pair::Pair;
pub use power_cuts::{PowerCut, for_each_power_cut};
pub use setup::{Latency, Setup};
pub use world::{BadBlock, FenceFault, MediumFault, Traffic, WireFault, peer};

// For ostrakon's own simulators. It may change in any release.
#[doc(hidden)]
pub use world::{Advice, Wire};
