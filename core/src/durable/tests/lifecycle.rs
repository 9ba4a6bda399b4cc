//! Absent and fenced clients, upgrades and imports.

mod waits;

use core::cell::Cell;
use core::net::IpAddr;

use super::*;
use crate::FenceOutcome;
use crate::format::ids::{BootId, HostId};
use crate::server::stream::{Membership, Timeouts};

const FENCED: Spec = SPEC.with_fenced_clients(3);
const NEXT: Spec = Spec::new("log", 4, 9_000, 16);
const RECOVERY: Duration = Duration::from_secs(600);
const WRITE_TIME: Duration = Duration::from_secs(5);
const SECOND: Duration = Duration::from_secs(1);

fn address(client: usize) -> IpAddr {
    [10, 0, 0, client as u8].into()
}

impl Rig {
    fn with(spec: Spec) -> Self {
        let mut rig = Self::new();
        rig.clients.fill(Client::new(spec));
        rig.lead(spec);
        rig
    }

    /// An election with the timeouts that a mount reports.
    fn lead(&mut self, spec: Spec) {
        self.elect(spec);
        let timeouts = Timeouts {
            recovery_time: RECOVERY,
            silence_max: Duration::from_secs(3),
            write_time_max: WRITE_TIME,
        };
        self.server
            .handle_membership(Membership::Started(self.now, timeouts));
    }

    fn depart(&mut self, client: usize, how: fn(Rid) -> Membership) {
        self.gone = Some(rid(client));
        self.server.end_stream(Seat(client as u32));
        self.server.handle_membership(how(rid(client)));
        self.server.client_gone();
    }

    fn pass(&mut self, time: Duration) {
        self.run(usize::MAX);
        self.now += time;
        self.run(usize::MAX);
    }

    fn hear_voter_after(&mut self, time: Duration) {
        self.pass(time);
        self.server.handle_membership(Membership::VoterHeard(self.now));
    }

    fn register(&mut self, client: usize, address: IpAddr, boot: u8) -> Result<String, Error> {
        self.clients[client].register(address, HostId(7), BootId([boot; 16]))?;
        self.response(client).unwrap()
    }

    /// The state, as the last byte that client 1 sees.
    fn last(&mut self) -> char {
        self.call(1, "").unwrap().pop().unwrap()
    }

    fn quarantined(&mut self) -> Vec<(Rid, bool)> {
        self.run(usize::MAX);
        let clients = self.server.quarantined(self.now);
        clients.map(|it| (it.rid, it.is_fence_due)).collect()
    }

    fn index(&self, at: BlockNo) -> usize {
        at.0.checked_sub(self.site.first.0)
            .map_or(OWNER, |index| index as usize)
    }

    fn export(&self) -> Stored<Vec<u8>> {
        let read = |at, block: &mut [u8; BLOCK_BYTES]| {
            *block = self.disk[self.index(at)];
            true
        };
        Stored::load(&self.site, vec![0; 20_000], read).unwrap().unwrap()
    }

    /// The write after `writes` is torn.
    fn import(&mut self, state: &Stored<Vec<u8>>, old: Option<&Stored<Vec<u8>>>, mut writes: usize) -> bool {
        let site = self.site;
        let imported = state.import(&site, old, 0, |at, block| {
            let index = self.index(at);
            self.disk[index] = *block;
            writes = writes
                .checked_sub(1)
                .ok_or_else(|| self.disk[index][512..].fill(0xee))?;
            Ok::<(), ()>(())
        });
        imported.is_ok()
    }
}

/// Clients 0 and 1 are registered, and 0 has written.
fn fenced_rig() -> Rig {
    let mut rig = Rig::with(FENCED);
    for client in 0..2 {
        rig.register(client, address(client), 1).unwrap();
    }
    rig.call(0, "a").unwrap();
    rig
}

fn quarantined_rig() -> Rig {
    let mut rig = fenced_rig();
    rig.depart(0, Membership::Evicted);
    assert_eq!(rig.quarantined(), [(rid(0), false)]);
    rig
}

#[test]
fn early_eviction_frees_nothing_before_the_recovery_time() {
    for has_failover in [false, true] {
        let mut rig = Rig::with(SPEC);
        rig.call(0, "a").unwrap();
        rig.pass(RECOVERY);
        rig.server.handle_membership(Membership::EvictingEarly(rig.now));
        rig.depart(0, Membership::Evicted);
        assert_eq!(rig.last(), 'a');
        if has_failover {
            rig.lead(SPEC);
        }
        rig.pass(RECOVERY - SECOND);
        assert_eq!(rig.last(), 'a');
        assert_eq!(rig.server.next_deadline(), Some(rig.now + SECOND));
        rig.pass(SECOND);
        assert_eq!(rig.last(), 'R');
    }
}

#[test]
fn observed_departure_is_reclaimed_at_once_even_before_the_load() {
    for how in [Membership::Left, Membership::Evicted] {
        let mut rig = Rig::with(SPEC);
        rig.call(2, "a").unwrap();
        rig.lead(SPEC);
        // The departure is remembered in the first slot, which client 0 then needs.
        rig.depart(2, how);
        assert_eq!(rig.call(0, "").unwrap(), "2aR");
    }
}

#[test]
fn stopping_leader_commits_a_clean_departure() {
    let mut rig = Rig::with(SPEC);
    rig.call(0, "a").unwrap();
    assert!(!rig.clone().server.finish());
    rig.depart(0, Membership::Left);
    assert!(rig.server.finish());
    let mut block = [0; BLOCK_BYTES];
    while rig.server.poll(rig.now, None) == Phase::Running {
        let transfer = rig.server.poll_disk(rig.now, &mut block).unwrap();
        rig.disk[transfer.first as usize] = block;
        rig.server.handle_disk(rig.now, 0, DiskOutcome::Done);
    }
    rig.lead(SPEC);
    assert_eq!(rig.last(), 'R');
}

#[test]
fn new_client_waits_while_absent_ones_have_all_sessions() {
    let mut rig = Rig::new();
    rig.site.clients = 2;
    rig.lead(SPEC);
    rig.call(0, "a").unwrap();
    rig.call(1, "b").unwrap();
    rig.gone = Some(rid(0));
    rig.lead(SPEC);
    let mut frame: FrameBuffer = [0; _];
    let length = first_request(&mut frame, b"c");
    rig.server.take(Seat(0), rid(2), &frame[..length]).unwrap();
    assert_eq!(rig.call(1, "").unwrap(), "2ab");
    rig.pass(RECOVERY);
    assert_eq!(rig.call(1, "").unwrap(), "4ac");
}

#[test]
fn each_poll_applies_one_request_and_acknowledges_none_before_the_commit() {
    struct Counter(Cell<usize>);
    impl Application for Counter {
        fn apply(&self, _: &mut Buffer<'_>, _: &Request<'_>, _: &mut Buffer<'_>) -> Result<(), Error> {
            self.0.set(self.0.get() + 1);
            Ok(())
        }
        fn reclaim(&self, _: &mut Buffer<'_>, _: Rid) {}
    }
    let counter = Counter(Cell::new(0));
    let rig = Rig::new();
    let mut server = Server::new(SPEC, &counter, vec![0; SPEC.memory_bytes(CLIENTS as u32)]);
    server.start(&rig.site);
    server.expect_late_writes(rig.now);
    server.poll(rig.now, None);
    let mut block = [0; BLOCK_BYTES];
    while let Some(transfer) = server.poll_disk(rig.now, &mut block) {
        match transfer.action {
            Action::Read => server.handle_disk(rig.now, 0, DiskOutcome::Read(&[0; BLOCK_BYTES])),
            _ => server.handle_disk(rig.now, 0, DiskOutcome::Done),
        }
    }
    let mut frame: FrameBuffer = [0; _];
    let length = first_request(&mut frame, b"");
    for seat in 0..5 {
        server
            .take(Seat(seat), rid(seat as usize), &frame[..length])
            .unwrap();
    }
    for applied in 1..=5 {
        server.poll(rig.now, Some(&|_| true));
        assert_eq!(counter.0.get(), applied);
        assert_eq!(server.next_deadline(), Some(rig.now));
        assert_eq!(server.poll_disk(rig.now, &mut block), None);
        if applied == 1 {
            // A duplicate of a request that is applied, but not committed.
            server.take(Seat(0), rid(0), &frame[..length]).unwrap();
        }
    }
    server.poll(rig.now, Some(&|_| true));
    assert!(server.poll_disk(rig.now, &mut block).is_some());
    assert_eq!((counter.0.get(), server.choose_seat(&mut |_| true)), (5, None));
}

#[test]
fn refused_client_learns_why() {
    let mut rig = fenced_rig();
    assert_eq!(rig.call(2, "b"), Err(Error::NotRegistered));
    assert_eq!(rig.register(2, [0; 4].into(), 1), Err(Error::NotFenceable));
    rig.register(2, address(2), 1).unwrap();
    assert_eq!(rig.register(3, address(3), 1), Err(Error::TooManyFencedClients));
    rig.clients[4] = Client::new(SPEC);
    assert_eq!(rig.call(4, "b"), Err(Error::WrongApplication));
    assert_eq!(rig.register(4, address(4), 1), Err(Error::WrongApplication));
    assert_eq!(rig.last(), 'a');
}

#[test]
fn lost_client_keeps_its_resources_until_its_last_write_has_landed() {
    for writes in 0..3 {
        let mut rig = fenced_rig();
        rig.depart(0, Membership::Evicted);
        rig.run(writes);
        rig.lead(FENCED);
        rig.pass(RECOVERY.times(2));
        rig.server.confirm_fence(rid(0), FenceOutcome::Failed).unwrap();
        rig.server.confirm_fence(rid(1), FenceOutcome::Drained).unwrap();
        assert_eq!((rig.quarantined().len(), rig.last()), (1, 'a'));
        rig.server.confirm_fence(rid(0), FenceOutcome::Done).unwrap();
        rig.pass(WRITE_TIME - SECOND);
        assert_eq!((rig.quarantined().len(), rig.last()), (0, 'a'));
        rig.lead(FENCED);
        rig.pass(WRITE_TIME - SECOND);
        assert_eq!(rig.last(), 'a');
        rig.pass(SECOND);
        assert_eq!(rig.call(1, "").unwrap(), "2aR");
    }
}

#[test]
fn only_a_promise_frees_a_fenced_client_without_a_fence() {
    let mut rig = fenced_rig();
    rig.clients[0].release(None).unwrap();
    assert_eq!((rig.response(0), rig.last()), (Some(Ok(String::new())), 'a'));
    rig.pass(WRITE_TIME - SECOND);
    assert_eq!(rig.last(), 'a', "a failed write may still land");
    rig.pass(SECOND);
    assert_eq!(rig.last(), 'R');

    let mut rig = fenced_rig();
    rig.pass(RECOVERY);
    rig.depart(0, Membership::Left);
    assert_eq!(rig.quarantined(), []);
    rig.pass(RECOVERY);
    assert_eq!((rig.quarantined().len(), rig.last()), (1, 'a'));
    rig.gone = None;
    assert_eq!(rig.call(0, "b"), Err(Error::Evicted), "it was readmitted");
    assert_eq!(rig.register(0, address(0), 1), Err(Error::Evicted));
    rig.clients[2].release(Some(rid(0))).unwrap();
    assert_eq!((rig.response(2), rig.last()), (Some(Ok(String::new())), 'a'));
    rig.pass(WRITE_TIME);
    assert_eq!(rig.last(), 'R');
}

#[test]
fn later_boot_of_the_same_host_confirms_the_fence() {
    for (host, boot, expected) in [(0, 2, 'R'), (0, 1, 'a'), (0, 0, 'a'), (2, 2, 'a')] {
        let mut rig = quarantined_rig();
        rig.register(2, address(host), boot).unwrap();
        assert_eq!(rig.last(), 'a');
        rig.pass(WRITE_TIME);
        assert_eq!(rig.last(), expected);
    }
}

#[test]
fn fence_is_due_only_while_another_voter_is_heard() {
    let mut rig = quarantined_rig();
    // The leader is new, so an outage may just have ended.
    for _ in 0..600 {
        assert_eq!(rig.quarantined(), [(rid(0), false)]);
        rig.hear_voter_after(SECOND);
    }
    assert_eq!(rig.quarantined(), [(rid(0), true)]);
    rig.pass(SECOND.times(3));
    for _ in 0..600 {
        assert_eq!(rig.quarantined(), [(rid(0), false)]);
        rig.hear_voter_after(SECOND);
    }
    rig.hear_voter_after(SECOND);
    assert_eq!(rig.quarantined(), [(rid(0), true)]);
}

#[test]
fn upgrade_converts_once_across_a_power_cut_at_any_write() {
    let mut base = Rig::with(SPEC);
    base.call(0, "*a").unwrap();
    for next in [NEXT, NEXT.with_fenced_clients(1)] {
        for writes in 0..=9 {
            let mut rig = base.clone();
            rig.lead(next);
            if let Some(at) = rig.run(writes) {
                rig.disk[at][512..].fill(0xee);
            }
            let mut old = rig.clone();
            old.lead(SPEC);
            old.clients[1].send(b"").unwrap();
            let expected = (writes < 3).then(|| Ok("8500aa".into()));
            assert_eq!((old.response(1), old.server.is_unfit()), (expected, writes >= 3));

            rig.lead(next);
            assert_eq!(rig.call(0, "b"), Err(Error::WrongApplication));
            rig.clients[1] = Client::new(next);
            let _ = rig.register(1, address(1), 1);
            assert_eq!(rig.call(1, "").unwrap(), "8501aU");
            let site = rig.site;
            for at in blocks::LABELS.map(|at| Transfer::locate(site.first, at)) {
                assert_eq!(
                    read_label(&rig.disk[rig.index(at)], at, site.volume, portable),
                    Some(next.label())
                );
            }
        }
    }
}

#[test]
fn refused_upgrade_changes_nothing_and_a_standby_knows_in_advance() {
    let mut upgraded = Rig::with(NEXT);
    upgraded.call(0, "a").unwrap();
    let mut full = Rig::with(SPEC);
    full.call(0, "fill").unwrap();
    for (base, spec, problem) in [
        (
            &upgraded,
            Spec::new("log", 5, 9_000, 16),
            Problem::OtherApplication,
        ),
        (&upgraded, SPEC, Problem::OtherApplication),
        (&upgraded, NEXT.with_fenced_clients(1), Problem::OtherApplication),
        (&full, NEXT, Problem::LimitsTooSmall),
        (&full, Spec::new("log", 3, 8_000, 16), Problem::LimitsTooSmall),
        (&quarantined_rig(), NEXT, Problem::OtherApplication),
        (
            &quarantined_rig(),
            SPEC.with_fenced_clients(1),
            Problem::LimitsTooSmall,
        ),
    ] {
        let mut rig = base.clone();
        let mut standby = Server::new(spec, Log, vec![0; spec.memory_bytes(CLIENTS as u32)]);
        assert_eq!(standby.try_state(&rig.export(), CLIENTS as u32), Err(problem));
        assert!(standby.is_unfit());
        rig.lead(spec);
        assert_eq!((rig.run(0), rig.server.problem()), (None, Some(problem)));
    }
}

#[test]
fn quarantine_survives_an_import_and_an_upgrade() {
    let export = quarantined_rig().export();
    let next = NEXT.with_fenced_clients(3);
    let mut rig = Rig::with(next);
    rig.site.volume = VolumeId([8; 16]);
    assert!(rig.import(&export, None, usize::MAX));
    rig.lead(next);
    rig.pass(WRITE_TIME);
    rig.register(2, address(2), 1).unwrap();
    assert_eq!(rig.call(2, "").unwrap(), "3aI");
    assert_eq!(rig.quarantined(), [(rid(0), false)]);
    // A client of the earlier version can still leave.
    rig.clients[3] = Client::new(FENCED);
    rig.clients[3].release(Some(rid(0))).unwrap();
    assert_eq!(rig.response(3), Some(Ok(String::new())));
    rig.pass(WRITE_TIME);
    assert_eq!(rig.call(2, "").unwrap(), "4aR");
}

#[test]
fn import_is_atomic_and_reported_once() {
    let mut base = Rig::with(SPEC);
    base.call(0, "*a").unwrap();
    let export = base.export();
    base.call(0, "*b").unwrap();
    for writes in 0..=9 {
        let mut rig = base.clone();
        assert_eq!(rig.import(&export, Some(&base.export()), writes), writes == 9);
        let expected = if writes < 3 { "8500bb" } else { "8501aI" };
        for _ in 0..2 {
            rig.lead(SPEC);
            assert_eq!(rig.call(1, "").unwrap(), expected);
        }
    }
}

#[test]
fn application_without_restored_refuses_only_an_imported_state() {
    struct Plain;

    impl Application for Plain {
        fn apply(&self, _: &mut Buffer<'_>, _: &Request<'_>, _: &mut Buffer<'_>) -> Result<(), Error> {
            Ok(())
        }
        fn reclaim(&self, _: &mut Buffer<'_>, _: Rid) {}
    }

    let mut rig = Rig::with(SPEC);
    rig.call(0, "a").unwrap();
    let mut server = Server::new(SPEC, Plain, vec![0; SPEC.memory_bytes(CLIENTS as u32)]);
    let export = rig.export();
    assert_eq!(server.try_state(&export, CLIENTS as u32), Ok(()));

    assert!(rig.import(&export, Some(&export), usize::MAX));
    let refusal = server.try_state(&rig.export(), CLIENTS as u32);
    assert_eq!(refusal, Err(Problem::RestoreUnsupported));
    assert!(server.is_unfit());
}

#[test]
fn state_copied_from_another_volume_is_not_taken_for_an_empty_one() {
    let mut rig = Rig::with(SPEC);
    rig.call(0, "a").unwrap();
    rig.site.volume = VolumeId([8; 16]);
    rig.disk[OWNER].fill(0);
    rig.lead(SPEC);
    assert_eq!(rig.call(1, "b"), Err(Error::Unavailable(Problem::Occupied)));
}

/// These bytes are released. A change needs a new version.
#[test]
fn fenced_client_matches_golden_bytes() {
    let hex = |bytes: &[u8]| -> String { bytes.iter().map(|byte| format!("{byte:02x}")).collect() };
    let label = format!("{:0<62}ff03000000", "6c6f672b66656e636564");
    let identity = format!(
        "0700000000000000{}00000000000000000000ffff0a000000",
        "01".repeat(16)
    );
    let mut rig = Rig::with(FENCED);
    rig.clients[0]
        .register(address(0), HostId(7), BootId([1; 16]))
        .unwrap();
    let mut frame: FrameBuffer = [0; _];
    let length = rig.clients[0].clone().give(&mut frame).unwrap();
    assert_eq!(
        hex(&frame[..length]),
        format!("ff02000100000000000000{label}0000000000000000{identity}00")
    );
    rig.response(0).unwrap().unwrap();
    rig.call(0, "a").unwrap();
    rig.depart(0, Membership::Evicted);
    rig.run(usize::MAX);
    assert_eq!(hex(&rig.export().label().to_bytes()), label);
    assert_eq!(
        hex(rig.export().image()),
        format!("3400000001000100000000000000{identity}0161")
    );
}
