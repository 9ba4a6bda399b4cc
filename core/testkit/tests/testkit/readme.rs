//! The README's firmware program, and a test of it.

use ostrakon_kit::kv::{self, Node, Options, Slot};
use ostrakon_kit::{Board, Clock, Disk, Duration, Kit, Network};

fn run(
    kit: Kit<impl Clock, impl Disk, impl Board, impl Network>,
    memory: &'static mut kv::memory!(volume_bytes: 2 << 20),
    slot: Slot,
) -> Result<(), kv::Error> {
    let mut store = Node::new(kit, memory, Options::serial(slot))?;
    store.put(b"cfg/fan", b"auto")?; // on either controller, even during a failover
    loop {
        store.wait(Duration::from_millis(100))?; // keeps the node running
    }
}

#[test]
fn standby_takes_over_despite_a_power_cut_at_any_write() {
    use ostrakon_testkit::{Pair, for_each_power_cut, peer};

    for_each_power_cut(|cut| {
        let mut pair = Pair::new(1, |hw| {
            run(hw.kit(hw.board()), hw.memory(kv::Memory::EMPTY), hw.slot)
        });
        let active = pair.run_until_working();
        pair.run(Duration::from_secs(1));

        pair.cut_power(active);
        let successor = pair.with_power_cut(cut, |pair| pair.run_until_working());
        assert_eq!(successor, peer(active));
    });
}
