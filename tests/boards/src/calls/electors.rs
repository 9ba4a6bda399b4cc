//! The calls of a pair of electors.

use std::cell::Cell;
use std::mem::MaybeUninit;
use std::ops::ControlFlow;
use std::rc::Rc;

use ostrakon_core::{Elector, Instant};
use ostrakon_kit::kv::Slot;
use ostrakon_kit::{BlockingDisk, Kit, StartError, Unmounted};
use ostrakon_testkit::hardware::sleep;
use ostrakon_testkit::{Hardware, Pair, peer};

use super::bench::{Cost, SETTLING_TIME};
use super::row;

type Call = fn(&mut Elector, Instant);

/// Connects both firmwares to the benchmark.
#[derive(Default)]
struct Probe {
    opens: Cell<u32>,
    call: Cell<Option<(Slot, Call)>>,
}

fn firmware(hw: Hardware, probe: &Probe) -> Result<Unmounted, StartError> {
    let mut buffer = [0; 32 << 10];
    let mut kit = Kit::new(hw.clock, BlockingDisk::new(hw.card, &mut buffer)?, hw.board(), ());
    kit.open_or_format(hw.slot, |_| ())?;
    probe.opens.update(|opens| opens + 1);

    let mut place = MaybeUninit::uninit();
    let elector = kit.start_elector(&mut place, |_| ())?;
    loop {
        if let Some((_, call)) = probe.call.get().filter(|&(slot, _)| slot == hw.slot) {
            probe.call.set(None);
            call(elector, kit.now());
        }
        match kit.poll_elector(elector) {
            ControlFlow::Continue(time) => sleep(time),
            ControlFlow::Break(how) => return Ok(how?),
        }
    }
}

pub(super) fn rows() -> [String; 4] {
    let probe = Rc::new(Probe::default());
    let shared = probe.clone();
    let mut pair = Pair::new(1, move |hw| firmware(hw, &shared));

    let open = |pair: &mut Pair, slot: Slot| {
        let opens = probe.opens.get();
        pair.run_until(|pair| pair.is_running(slot));
        Cost::until(pair, |_| probe.opens.get() > opens)
    };
    let begin = |pair: &mut Pair, slot: Slot, call: Call| {
        pair.run(SETTLING_TIME);
        probe.call.set(Some((slot, call)));
        pair.interrupt(slot);
    };
    let unmount = |pair: &mut Pair, slot: Slot| {
        begin(pair, slot, Elector::unmount);
        Cost::until(pair, |pair| !pair.is_running(slot))
    };

    let format = open(&mut pair, Slot::First);
    let leader = pair.run_until_working();
    let standby_unmount = unmount(&mut pair, peer(leader));
    let reopen = open(&mut pair, peer(leader));
    begin(&mut pair, leader, Elector::resign);
    let handover = Cost::until(&mut pair, |pair| pair.working() == Some(peer(leader)));
    let leader_unmount = unmount(&mut pair, peer(leader));

    [
        row("elector: `open_or_format`, blank card", format, None),
        row("elector: `open_or_format`, used card", reopen, None),
        row("elector: `resign`, until its peer leads", handover, None),
        row("elector: `unmount`", leader_unmount, Some(standby_unmount)),
    ]
}
