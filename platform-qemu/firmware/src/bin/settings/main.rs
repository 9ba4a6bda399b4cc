//! The settings application of `docs/firmware/store.md` in blocking Rust. `hardware.rs` has the
//! drivers, and `cargo xtask run-qemu --settings` boots two boards.

#![no_std]
#![no_main]

mod hardware;
mod settings;

use core::convert::Infallible;

use hardware::{BoardKit, Input};
use ostrakon_kit::kv::{self, Change, Node, Options, Slot};
use ostrakon_kit::{Clock, Duration};
use settings::Settings;
use static_cell::ConstStaticCell;

static MEMORY: ConstStaticCell<kv::memory!(volume_bytes: 4 << 20)> = ConstStaticCell::new(kv::Memory::EMPTY);

fn run(kit: BoardKit<impl Clock>, slot: Slot) -> Result<Infallible, kv::Error> {
    let mut store = Node::new(kit, MEMORY.take(), Options::serial(slot).with_maintenance())?;
    let mut buffer = [0; 80];

    // Both controllers add to one counter.
    loop {
        let old = store.get(b"boots", &mut buffer)?;
        let bytes = old.and_then(|old| old.try_into().ok());
        let boots = bytes.map_or(0, u32::from_le_bytes) + 1;
        if store.compare_and_swap(b"boots", old, Some(&boots.to_le_bytes()))? {
            break hardware::show_boots(boots);
        }
    }

    let watch = store.watch(b"cfg/")?;
    let mut staged = Settings::default();
    loop {
        match store.next_change(&watch) {
            Ok(Some(Change::Reset)) => staged = Settings::default(),
            Ok(Some(Change::Put { key, value })) => staged.set(key, Some(value)),
            Ok(Some(Change::Delete { key })) => staged.set(key, None),
            Ok(Some(Change::Synced | Change::Committed)) => staged.apply(),
            Ok(_) => {}
            Err(error) => hardware::log(error),
        }

        let result = match hardware::input(store.board(), &mut buffer) {
            Some(Input::Set(key, value)) => store.put(key, value),
            Some(Input::FactoryReset) => store.factory_reset(),
            None => Ok(()),
        };
        result.unwrap_or_else(hardware::log);
        store.wait(Duration::from_millis(100))?;
    }
}
