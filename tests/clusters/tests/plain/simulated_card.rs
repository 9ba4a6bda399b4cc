//! The command reads a card that the test kit has saved.

use ostrakon_harness::fixture::Fixture;
use ostrakon_kit::Duration;
use ostrakon_kit::kv::{self, Node, Options};
use ostrakon_testkit::{Hardware, Pair};

fn firmware(hw: Hardware) -> Result<(), kv::Error> {
    let memory: &mut kv::memory!(volume_bytes: 2 << 20) = hw.memory(kv::Memory::EMPTY);
    let mut store = Node::new(hw.kit(hw.board()), memory, Options::serial(hw.slot))?;
    store.put(b"cfg/fan", b"auto")?;
    loop {
        store.wait(Duration::from_secs(1))?;
    }
}

#[test]
fn saved_card_shows_its_leader_and_keys() {
    let mut pair = Pair::new(1, firmware);
    pair.run_until_working();
    pair.run(Duration::from_secs(5));

    let fixture = Fixture::empty();
    pair.save_card(fixture.image()).unwrap();

    assert_eq!(fixture.status()["log"].as_array().unwrap().len(), 1);
    let (export, _) = fixture.expect(0, &["kv", "export", "IMAGE", "--salvage"]);
    assert!(export.contains("cfg/fan") && export.contains("auto"), "{export}");
}
