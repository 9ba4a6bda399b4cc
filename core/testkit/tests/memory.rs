//! A boot's memory is freed if the test asks for that. This is a program of its own, because it measures
//! the whole process.

#![cfg(target_os = "linux")]

use ostrakon_kit::asynch::{AsyncDisk, AsyncPort};
use ostrakon_kit::kv::{self, Node, Options, Slot};
use ostrakon_kit::link::{Link, LinkMemory};
use ostrakon_kit::{Duration, Kit};
use ostrakon_testkit::hardware::sleep_async;
use ostrakon_testkit::{Hardware, Pair};

type Memory = kv::memory!(volume_bytes: 2 << 20);

fn firmware(hw: Hardware) -> Result<(), kv::Error> {
    let memory: &mut Memory = hw.memory(kv::Memory::EMPTY);
    let options = Options::serial(hw.slot);
    if hw.slot == Slot::First {
        return Node::new(hw.kit(hw.board()), memory, options)?.put(b"key", b"value");
    }

    let (mut buffer, mut link_memory) = (vec![0; 32 << 10], LinkMemory::EMPTY);
    let link = Link::new(AsyncPort::new(hw.uart, hw.uart), 115_200, &mut link_memory)?;
    let kit = Kit::new(hw.clock, AsyncDisk::new(hw.card, &mut buffer)?, hw.board(), link);
    let (_, runner) = Node::new(kit, memory, options)?.split();
    hw.block_on(runner.run(sleep_async)).map(drop)
}

/// The KiB of anonymous memory and page tables, and the number of mappings.
fn usage() -> (usize, usize) {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let kib = |name| -> usize {
        let line = status.lines().find_map(|line| line.strip_prefix(name)).unwrap();
        line.trim_end_matches("kB").trim().parse().unwrap()
    };

    let mappings = std::fs::read_to_string("/proc/self/maps")
        .unwrap()
        .lines()
        .count();
    (kib("RssAnon:") + kib("VmPTE:"), mappings)
}

#[test]
fn freed_memory_does_not_grow_with_boots() {
    let mut pair = Pair::new(1, firmware);
    #[allow(unsafe_code, reason = "this tests the call")]
    // SAFETY: the firmware shares nothing with the test.
    unsafe {
        pair.free_memory_after_each_boot();
    }
    pair.run_until_working();
    let mut reboot = |times| {
        for _ in 0..times {
            pair.reset(Slot::First);
            pair.reset(Slot::Second);
            pair.run_until(|pair| pair.is_running(Slot::First) && pair.is_running(Slot::Second));
            pair.run(Duration::from_millis(5));
        }
        pair.reset(Slot::First);
        pair.reset(Slot::Second);
        usage()
    };

    let before = reboot(100);
    let after = reboot(1_000);

    // A leak of the nodes' memory would take 300 MiB, and one page per boot 8 MiB.
    println!("{before:?} before, and {after:?} after 2,000 boots");
    assert!(after.0 < before.0 + 1_024 && after.1 < before.1 + 50);
}
