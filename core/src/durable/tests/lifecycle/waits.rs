//! How long fenced clients wait for a reclaim, a fence or an entry.

use super::*;
use crate::format::{FenceParam, LogEntry};

impl Rig {
    fn is_listed(&mut self, client: usize) -> bool {
        self.run(usize::MAX);
        self.server.fenced_clients().any(|it| it.rid == rid(client))
    }

    fn release(&mut self, client: usize) {
        self.clients[client].release(None).unwrap();
        assert_eq!(self.response(client), Some(Ok(String::new())));
    }

    fn begin_registration(&mut self, client: usize, address: IpAddr, boot: u8) {
        self.clients[client]
            .register(address, HostId(7), BootId([boot; 16]))
            .unwrap();
        assert_eq!(self.response(client), None);
    }
}

/// This many registered clients, under a leader whose own waits have ended.
fn crowd(count: usize) -> Rig {
    let mut rig = Rig::with(SPEC.with_fenced_clients(count as u16));
    for client in 0..count {
        rig.register(client, address(client), 1).unwrap();
    }
    rig.pass(RECOVERY);
    rig
}

#[test]
fn each_release_waits_between_one_and_two_write_times() {
    const COUNT: usize = 24;
    for stride in [1, 7, COUNT - 1] {
        let mut rig = crowd(COUNT);
        let mut released = Vec::new();
        for step in 0..COUNT + 10 {
            if step < COUNT {
                rig.release(step * stride % COUNT);
                released.push((step * stride % COUNT, rig.now));
            }
            rig.pass(SECOND);
            for &(client, at) in &released {
                let age = rig.now.since(at);
                let allowed = if rig.is_listed(client) {
                    age < WRITE_TIME.times(2)
                } else {
                    age >= WRITE_TIME
                };
                assert!(allowed, "{stride}, {client}: {age:?}");
            }
        }
    }
}

#[test]
fn each_drop_waits_between_one_and_two_recovery_times() {
    const COUNT: usize = 8;
    let mut rig = crowd(COUNT);
    let mut dropped = Vec::new();
    for step in 0..COUNT + 6 {
        if step < COUNT {
            let client = step * 3 % COUNT;
            rig.server.handle_membership(Membership::Left(rid(client)));
            rig.server.client_gone();
            rig.unmounted.push(rid(client));
            dropped.push((client, rig.now));
        }
        rig.pass(RECOVERY.divided(3));
        for &(client, at) in &dropped {
            let age = rig.now.since(at);
            let is_lost = rig.quarantined().contains(&(rid(client), false));
            assert!(
                if is_lost {
                    age >= RECOVERY
                } else {
                    age < RECOVERY.times(2)
                },
                "{client}: {age:?}"
            );
        }
    }
}

#[test]
fn drained_fence_is_immediate_while_others_wait() {
    let mut rig = crowd(3);
    rig.release(1);
    rig.pass(SECOND);
    rig.release(2);
    rig.depart(0, Membership::Evicted);
    rig.run(usize::MAX);
    rig.server.confirm_fence(rid(0), FenceOutcome::Drained).unwrap();
    assert_eq!([0, 1, 2].map(|client| rig.is_listed(client)), [false, true, true]);
    rig.pass(WRITE_TIME - SECOND);
    assert_eq!([1, 2].map(|client| rig.is_listed(client)), [false, true]);
}

#[test]
fn registration_waits_for_the_entry_of_a_closed_client() {
    // The closed client itself may register again.
    for next in [0, 2] {
        let mut rig = crowd(2);
        rig.release(0);
        rig.begin_registration(next, address(next), 1);
        rig.begin_registration(3, address(3), 1);
        assert_eq!(rig.last(), '-');
        rig.pass(WRITE_TIME);
        let responses = [next, 3].map(|client| rig.response(client).unwrap());
        assert!(responses.contains(&Ok(String::new())), "{responses:?}");
        assert!(
            responses.contains(&Err(Error::TooManyFencedClients)),
            "{responses:?}"
        );
    }
}

#[test]
fn registration_that_has_waited_is_no_evidence_of_a_later_boot() {
    let mut rig = crowd(2);
    rig.release(0);
    rig.release(1);
    rig.begin_registration(3, address(9), 1);
    rig.begin_registration(2, address(9), 2);
    rig.pass(WRITE_TIME);
    for client in [2, 3] {
        assert_eq!(rig.response(client), Some(Ok(String::new())));
        assert!(rig.call(client, "").is_ok());
    }
}

#[test]
fn fence_delay_counts_from_when_a_new_leader_can_apply_reports() {
    let mut rig = quarantined_rig();
    rig.lead(FENCED);
    rig.server.expect_late_writes(rig.now + WRITE_TIME);
    rig.pass(WRITE_TIME);
    rig.pass(RECOVERY - SECOND);
    assert!(!rig.server.is_report_overdue(rig.now));
    rig.pass(SECOND);
    assert!(rig.server.is_report_overdue(rig.now));

    let mut frame: FrameBuffer = [0; _];
    rig.clients[1].confirm_fence(rid(5)).unwrap();
    let length = rig.clients[1].give(&mut frame).unwrap();
    rig.server.take(Seat(1), rid(1), &frame[..length]).unwrap();
    assert!(!rig.server.is_report_overdue(rig.now), "a report is queued");
    rig.run(usize::MAX);
    assert!(rig.server.is_report_overdue(rig.now));
}

#[test]
fn first_leaders_after_an_import_wait_for_the_replaced_clients_writes() {
    let mut rig = Rig::with(FENCED);
    rig.run(usize::MAX);
    let empty = rig.export();
    rig.register(0, address(0), 1).unwrap();
    rig.release(0);
    assert!(rig.import(&empty, Some(&rig.export()), usize::MAX));
    for _ in 0..2 {
        rig.lead(FENCED);
        rig.pass(WRITE_TIME - SECOND);
        assert!(!rig.server.is_serving());
    }
    rig.pass(SECOND);
    assert!(rig.server.is_serving());
}

#[test]
fn build_with_a_smaller_table_serves_after_the_closed_clients_writes() {
    let mut rig = crowd(3);
    rig.release(0);
    rig.release(1);
    rig.lead(SPEC.with_fenced_clients(1));
    rig.pass(WRITE_TIME - SECOND);
    assert!(!rig.server.is_serving());
    rig.pass(SECOND);
    assert!(rig.server.is_serving());
    assert_eq!(
        [0, 1, 2].map(|client| rig.is_listed(client)),
        [false, false, true]
    );
}

#[test]
fn client_shares_a_voters_host_only_within_one_boot() {
    let client = fenced_rig().server.fenced_clients().next().unwrap();
    for (last_byte, host, boot, expected) in [
        (0, 7, 1, true),
        (9, 7, 1, true),
        (0, 0, 0, true),
        (0, 7, 2, false),
        (9, 7, 2, false),
        (9, 8, 1, false),
    ] {
        let voter = LogEntry {
            ballot: crate::format::ids::Ballot {
                term: Term(1),
                rid: rid(9),
            },
            host: HostId(host),
            boot: BootId([boot; 16]),
            addr: (address(last_byte), 4790).into(),
            quiet_ms: 0,
            fence_confirmed: true,
            fence_param: FenceParam::default(),
        };
        assert_eq!(client.shares_host_with(&voter), expected, "{voter:?}");
    }
}

#[test]
fn eviction_from_a_full_table_quarantines_one_recovery_time_later() {
    let mut rig = crowd(3);
    let evict = |rig: &mut Rig, client: usize, is_table_full: bool| {
        let now = rig.now;
        rig.server
            .handle_membership(Membership::Evicting { now, is_table_full });
        rig.unmounted.push(rid(client));
        rig.depart(client, Membership::Evicted);
    };

    // The first eviction has freed a slot, but the second host has had no time to use it.
    evict(&mut rig, 0, true);
    evict(&mut rig, 1, false);
    assert_eq!(rig.quarantined(), []);

    rig.pass(RECOVERY);
    assert_eq!(rig.quarantined().len(), 2);

    evict(&mut rig, 2, false);
    assert_eq!(rig.quarantined().len(), 3);
}

#[test]
fn reclaim_waits_for_the_write_time_that_a_client_has_stated() {
    for has_failover in [false, true] {
        let mut rig = Rig::with(FENCED);
        rig.clients[0]
            .register_with_write_time(address(0), HostId(7), BootId([1; 16]), SECOND.times(47))
            .unwrap();
        rig.response(0).unwrap().unwrap();
        for client in [1, 2] {
            rig.register(client, address(client), 1).unwrap();
        }
        rig.pass(RECOVERY);
        assert_eq!(rig.export().format(), 2);

        // The quick clients' waits must not shorten the one between them.
        for client in [1, 0, 2] {
            rig.release(client);
        }
        if has_failover {
            rig.lead(FENCED);
        }
        for _ in 0..47 {
            rig.pass(SECOND);
            assert!(rig.is_listed(0), "{has_failover}");
        }

        rig.pass(SECOND);
        assert!(!rig.is_listed(0), "{has_failover}");
        assert_eq!(rig.export().format(), 1);
    }
}
