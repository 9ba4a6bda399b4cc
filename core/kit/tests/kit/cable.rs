//! Two voters whose serial cable is dead, or echoes.

use ostrakon_core::*;
use ostrakon_fakes::{DISK_BLOCKS, RamDisk, VirtualClock};
use ostrakon_kit::link::Link;
use ostrakon_kit::{Clock, Error, LinkState};

use crate::line::{Port, line};
use crate::mounts::{Voter, run, step};

struct Pair {
    medium: RamDisk,
    ports: [Port; 2],
    voters: [Voter<Link<'static, Port>>; 2],
}

impl Pair {
    /// Voter 0 leads.
    fn new() -> Self {
        let medium = RamDisk::formatted(&VirtualClock::default(), 8);
        let ports = line(&medium.time, 115_200, None, 1);
        let mut first = Voter::start(&medium, 1, 1, ports[0].link(0));
        run(&medium, 2, &mut [&mut first]);
        let mut second = Voter::start(&medium, 2, 2, ports[1].link(0));
        run(&medium, 2, &mut [&mut first, &mut second]);
        assert!(second.is_client());
        Self {
            medium,
            ports,
            voters: [first, second],
        }
    }

    fn drop_input(&self, drops_input: [bool; 2]) {
        for (port, drops) in self.ports.iter().zip(drops_input) {
            port.incoming.borrow_mut().receive_capacity = if drops { 0 } else { usize::MAX };
        }
    }

    /// Runs the voters from `first` on, until `is_done`. An evicted voter starts again.
    fn until(&mut self, first: usize, time_max: Duration, is_done: fn(&mut Self) -> bool) -> Duration {
        let start = self.medium.time.now();
        while !is_done(self) && self.medium.time.now() < start + time_max {
            step(&self.medium, &mut self.voters.each_mut()[first..]);
            if self.voters[1]
                .ended
                .take_if(|ended| *ended == Ok(Unmounted::Evicted))
                .is_some()
            {
                self.voters[1].restart(2);
            }
        }
        self.medium.time.now().since(start)
    }

    fn run_for(&mut self, milliseconds: u64) {
        self.until(0, Duration::from_millis(milliseconds), |_| false);
    }

    fn fail_over(&mut self) -> Duration {
        assert!(self.voters[0].leads());
        self.until(1, Duration::from_secs(60), |pair| pair.voters[1].leads())
    }

    fn links(&mut self) -> [Vec<LinkState>; 2] {
        self.voters
            .each_mut()
            .map(|voter| std::mem::take(&mut voter.kit.board().links))
    }
}

#[test]
fn dead_cable_delays_failover_by_at_most_5s() {
    let usual = Pair::new().fail_over();
    // The eviction comes after about 14 s.
    let times = [1_000, 4_000, 9_000, 40_000]
        .into_iter()
        .chain((12_500..18_000).step_by(700));
    for (milliseconds, drops_input) in
        times.zip([[true, true], [true, false], [false, true]].into_iter().cycle())
    {
        let mut pair = Pair::new();
        pair.drop_input(drops_input);
        pair.run_for(milliseconds);
        let time = pair.fail_over();
        assert!(
            time <= usual + Duration::from_secs(5),
            "{time:?} after {milliseconds} ms of {drops_input:?}, {usual:?} with the cable"
        );
    }
}

#[test]
fn standby_detects_eviction_from_disk_despite_read_errors() {
    let geometry = Geometry::plan(DISK_BLOCKS, 8).unwrap();
    for copy in 0..2 {
        let mut pair = Pair::new();
        pair.drop_input([true, true]);
        pair.run_for(11_000);
        pair.medium.read_error.set(Some(DiskError::Failed));
        pair.until(1, Duration::from_millis(400), |_| false);
        pair.medium.read_error.set(None);
        // No write reaches this copy any more.
        let at = (geometry.clients.0 + copy * u64::from(geometry.clients_blocks)) as usize * 4096;
        let old = pair.medium.bytes.borrow()[at..][..4096].to_vec();
        for _ in 0..2_500 {
            step(&pair.medium, &mut pair.voters.each_mut()[..1]);
            pair.medium.bytes.borrow_mut()[at..][..4096].copy_from_slice(&old);
            step(&pair.medium, &mut pair.voters.each_mut()[1..]);
            if pair.voters[1].ended.is_some() {
                break;
            }
        }
        assert_eq!(pair.voters[1].ended, Some(Ok(Unmounted::Evicted)), "copy {copy}");
        assert!(pair.medium.time.now() < Instant(20_000_000), "copy {copy}");
    }
}

#[test]
fn disconnected_leader_is_not_fenced_for_tolerable_stall() {
    let mut pair = Pair::new();
    pair.drop_input([true, true]);
    for phase in 0..20 {
        pair.run_for(3_000 + 37 * phase);
        // At W itself a pending write fails, which silences the leader for another W (R2).
        pair.until(1, Duration::from_millis(3_990), |_| false);
    }
    pair.run_for(2_000);
    assert!(pair.voters[0].leads() && pair.voters[1].kit.board().fenced.is_empty());
}

#[test]
fn both_boards_report_link_down_and_up_once() {
    for drops_input in [[true, true], [true, false], [false, true]] {
        let mut pair = Pair::new();
        pair.run_for(5_000);
        assert_eq!(pair.links(), [[LinkState::Up]; 2]);
        pair.drop_input(drops_input);
        pair.run_for(if drops_input == [true, true] { 5_000 } else { 9_000 });
        assert_eq!(pair.links(), [[LinkState::Down]; 2], "{drops_input:?}");
        assert_eq!(pair.voters[0].kit.board().warning, Some(Error::LinkDown));
        pair.run_for(15_000);
        pair.drop_input([false, false]);
        pair.run_for(4_000);
        assert_eq!(pair.links(), [[LinkState::Up]; 2], "{drops_input:?}");
        assert!(pair.voters[1].is_client());
    }
}

#[test]
fn detects_echoing_line() {
    let mut pair = Pair::new();
    for (voter, port) in pair.voters.iter_mut().zip(&pair.ports) {
        voter.kit.network().port().outgoing = port.incoming.clone();
    }
    pair.run_for(100);
    let before = pair.voters.each_mut().map(|voter| voter.kit.network().counters());
    pair.run_for(20_000);
    assert_eq!(pair.links(), [[LinkState::Up, LinkState::Echoes]; 2]);
    for (voter, before) in pair.voters.iter_mut().zip(before) {
        let counters = voter.kit.network().counters();
        assert!(
            counters.good_frames == before.good_frames && counters.echoed_frames > 20,
            "{counters:?}"
        );
        assert_eq!(voter.kit.board().warning, Some(Error::LinkEchoes));
    }
}

#[test]
fn leader_keeps_leadership_if_serial_link_never_came_up() {
    let medium = RamDisk::formatted(&VirtualClock::default(), 8);
    let ports = line(&medium.time, 115_200, None, 1);
    for port in &ports {
        port.incoming.borrow_mut().receive_capacity = 0;
    }
    let mut first = Voter::start(&medium, 1, 1, ports[0].link(0));
    run(&medium, 2, &mut [&mut first]);
    let mut second = Voter::start(&medium, 2, 2, ports[1].link(0));
    run(&medium, 15, &mut [&mut first, &mut second]);
    assert!(first.leads());
    assert_eq!(first.kit.board().warning, Some(Error::LinkDown));
}
