//! A boot's memory is freed, and cannot be reached afterwards. This is a program of its own, because it measures
//! the whole process.

#![cfg(target_os = "linux")]

use std::cell::Cell;
use std::os::unix::process::ExitStatusExt;
use std::process::Command;
use std::rc::Rc;

use ostrakon_kit::asynch::{AsyncDisk, AsyncPort};
use ostrakon_kit::kv::{self, Node, Options, Slot};
use ostrakon_kit::link::{Link, LinkMemory};
use ostrakon_kit::{Duration, Kit};
use ostrakon_testkit::hardware::sleep_async;
use ostrakon_testkit::{Hardware, Pair};

type Memory = kv::memory!(volume_bytes: 2 << 20);

const CHILD_VARIABLE: &str = "OSTRAKON_TESTKIT_CHILD";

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
fn memory_does_not_grow_with_boots() {
    let mut pair = Pair::new(1, firmware);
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

#[test]
fn reference_that_outlives_its_boot_faults() {
    if std::env::var_os(CHILD_VARIABLE).is_none() {
        let output = Command::new("sh")
            .args(["-c", "ulimit -c 0; exec \"$0\" outlives"])
            .arg(std::env::current_exe().unwrap())
            .env(CHILD_VARIABLE, "1")
            .output();
        return assert_eq!(output.unwrap().status.signal(), Some(libc::SIGSEGV));
    }

    let first = Rc::new(Cell::new(None));
    let shared = first.clone();
    let mut pair = Pair::new(1, move |hw| {
        let memory: &u64 = hw.memory(1);
        shared.set(shared.get().or(Some(memory)));
    });

    // Later boots must not get the same address.
    pair.run(Duration::from_secs(10));
    std::hint::black_box(*first.get().unwrap());
}
