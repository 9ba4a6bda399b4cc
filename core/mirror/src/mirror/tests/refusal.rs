//! A peer whose status does not decode has no effect, and is reported.

use ostrakon_core::Duration;

use super::rig::superblock;
use super::{disconnected, header};
use crate::blocks::{LABELS, place};
use crate::message::{Body, ShadowWrite};
use crate::rules::Rules;
use crate::rules::Standing::{Alone, Paired};
use crate::{Degraded, Message, Output, Redundancy, Refusal};

const REFUSED: Redundancy = Redundancy::One(Degraded::Refused(Refusal::OlderRelease));

#[test]
fn election_blocks_count_only_once_the_status_has_arrived() {
    for is_refused in [true, false] {
        let mut rig = disconnected(Rules::ALL, [header(Paired); 2]);
        let write = ShadowWrite {
            ticket: None,
            first: LABELS[0].0,
            bytes: superblock(9).to_vec(),
            is_on_witness: false,
        };
        rig.hosts[0].mirror.handle_linked(rig.now);
        rig.hosts[0]
            .mirror
            .handle_message(rig.now, Message(Body::ShadowWrite(write)));
        rig.settle();

        if is_refused {
            rig.hosts[0].mirror.handle_refused(rig.now, Refusal::OlderRelease);
        } else {
            rig.hosts[1].mirror.handle_linked(rig.now);
        }
        rig.settle();
        let is_adopted = rig.hosts[0].replica.block(place(LABELS[0])) == superblock(9);
        assert_eq!(is_adopted, !is_refused);
    }
}

#[test]
fn leader_claims_the_witness_and_sends_only_its_status_to_a_refused_peer() {
    let mut rig = disconnected(Rules::ALL, [header(Paired); 2]);
    rig.elect(0, 1);
    for _ in 0..20 {
        let ballot = rig.hosts[0].ballot;
        let mirror = &mut rig.hosts[0].mirror;
        mirror.handle_linked(rig.now);
        mirror.poll(rig.now, ballot);
        assert!(mirror.node.io.outputs.iter().all(|output| match output {
            Output::Send(Message(body)) => matches!(body, Body::Status(..)),
            _ => true,
        }));
        mirror.handle_refused(rig.now, Refusal::OlderRelease);
        rig.settle();
    }
    assert_eq!((rig.header(0).standing, rig.report(0).replicas), (Alone, REFUSED));
}

#[test]
fn refusal_is_reported_until_the_peer_is_upgraded_or_stopped() {
    for is_upgraded in [true, false] {
        let mut rig = disconnected(Rules::ALL, [header(Paired); 2]);
        for _ in 0..5 {
            rig.hosts[0].mirror.handle_refused(rig.now, Refusal::OlderRelease);
            rig.hosts[0].mirror.handle_linked(rig.now);
            assert_eq!(rig.report(0).replicas, REFUSED);
        }
        rig.hosts[0].mirror.handle_refused(rig.now, Refusal::OlderRelease);

        let is_paused = |ms| {
            rig.hosts[0]
                .mirror
                .is_link_paused(rig.now + Duration::from_millis(ms))
        };
        assert_eq!([900, 1_100].map(is_paused), [true, false]);

        if is_upgraded {
            rig.link();
            rig.hosts[0].mirror.handle_unlinked(rig.now);
        } else {
            rig.run_for(Duration::from_secs(6));
        }
        assert_eq!(rig.report(0).replicas, Redundancy::One(Degraded::Peer));
    }
}
