//! The settings application of `docs/firmware/store.md` on Embassy. `hardware.rs` simulates the board.

mod hardware;
mod settings;

use embassy_executor::Spawner;
use hardware::Input;
use ostrakon_kit::kv::{self, Change, Handle, Node, Options};
use settings::Settings;
use static_cell::ConstStaticCell;

static MEMORY: ConstStaticCell<kv::memory!(volume_bytes: 4 << 20)> = ConstStaticCell::new(kv::Memory::EMPTY);

#[embassy_executor::main]
async fn main(spawner: Spawner) {
    let options = Options::serial(hardware::slot()).with_maintenance();
    let (store, runner) = Node::new(hardware::kit(), MEMORY.take(), options)
        .unwrap()
        .split();
    spawner.spawn(apply_settings(store).unwrap());
    spawner.spawn(console(store).unwrap());
    hardware::reset(runner.run(hardware::sleep).await);
}

#[embassy_executor::task]
async fn apply_settings(store: Handle) {
    let mut watch = store.watch(b"cfg/").await.unwrap();
    let mut staged = Settings::default();
    loop {
        match watch.next(&mut [0; kv::KEY_BYTES_MAX + 256]).await {
            Ok(Change::Reset) => staged = Settings::default(),
            Ok(Change::Put { key, value }) => staged.set(key, Some(value)),
            Ok(Change::Delete { key }) => staged.set(key, None),
            Ok(Change::Synced | Change::Committed) => staged.apply(),
            Ok(_) => {}
            Err(error) => hardware::log(error),
        }
    }
}

#[embassy_executor::task]
async fn console(store: Handle) {
    count_boot(store)
        .await
        .map_or_else(hardware::log, hardware::show_boots);
    loop {
        let result = match hardware::input().await {
            Input::Set(key, value) => store.put(&key, &value).await,
            Input::FactoryReset => store.factory_reset().await,
        };
        result.unwrap_or_else(hardware::log);
    }
}

/// Both controllers add to one counter.
async fn count_boot(store: Handle) -> Result<u32, kv::Error> {
    loop {
        let mut buffer = [0; 4];
        let old = store.get(b"boots", &mut buffer).await?;
        let bytes = old.and_then(|old| old.try_into().ok());
        let new = (bytes.map_or(0, u32::from_le_bytes) + 1).to_le_bytes();
        if store.compare_and_swap(b"boots", old, Some(&new)).await? {
            return Ok(u32::from_le_bytes(new));
        }
    }
}
