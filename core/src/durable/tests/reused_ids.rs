//! A client that has the node ID of an earlier boot, and clients that must not be mistaken for one.

use core::cell::RefCell;

use super::*;
use crate::format::ids::{BootId, HostId};

const FENCED: Spec = SPEC.with_fenced_clients(2);

fn register(client: &mut Client) {
    client
        .register([10, 0, 0, 1].into(), HostId(0), BootId([0; 16]))
        .unwrap();
}

fn reboot_and_fail_over(rig: &mut Rig, spec: Spec) {
    rig.clients[0] = Client::new(spec);
    rig.elect(spec);
}

/// Sends client 0's next frame to a leader that dies before it responds.
fn lose_frame(rig: &mut Rig) {
    let mut frame: FrameBuffer = [0; _];
    rig.clients[0].give(&mut frame).unwrap();
    rig.elect(SPEC);
}

#[test]
fn client_with_reused_id_inherits_no_result() {
    for (earlier_requests, loses_frame) in [(1, false), (1, true), (2, false), (2, true)] {
        let mut rig = Rig::new();
        for _ in 0..earlier_requests {
            rig.call(0, "a").unwrap();
        }
        reboot_and_fail_over(&mut rig, SPEC);

        for _ in 0..3 {
            rig.clients[0].send(b"b").unwrap();
            if loses_frame && !rig.clients[0].has_reused_rid() {
                lose_frame(&mut rig);
            }
            assert_eq!(rig.response(0), None);
            assert!(Caller::has_reused_rid(&&RefCell::new(rig.clients[0].clone())));
            rig.clients[0].cancel();
        }
        assert_eq!(rig.call(1, "").unwrap(), format!("{earlier_requests}aa"));
    }
}

#[test]
fn fenced_client_with_reused_id_inherits_no_result() {
    for releases in [false, true] {
        let mut rig = Rig::new();
        reboot_and_fail_over(&mut rig, FENCED);
        register(&mut rig.clients[0]);
        rig.response(0).unwrap().unwrap();
        if !releases {
            rig.call(0, "a").unwrap();
        }

        reboot_and_fail_over(&mut rig, FENCED);
        if releases {
            rig.clients[0].release(Some(rid(1))).unwrap();
        } else {
            register(&mut rig.clients[0]);
        }

        assert_eq!(rig.response(0), None);
        assert!(rig.clients[0].has_reused_rid());
    }
}

#[test]
fn resent_or_cancelled_first_request_is_never_taken_for_reused_id() {
    for (writes, cancels) in (0..9).flat_map(|writes| [(writes, false), (writes, true)]) {
        let mut rig = Rig::new();
        rig.clients[0].send(b"a").unwrap();
        lose_frame(&mut rig);
        rig.cut_power(writes, false);
        if cancels {
            rig.clients[0].cancel();
            rig.clients[0].send(b"").unwrap();
        }

        let response = rig.response(0).unwrap().unwrap();
        assert!(response == "1aa" || cancels && response == "0--", "{response}");
        assert!(!rig.clients[0].has_reused_rid());
    }
}
