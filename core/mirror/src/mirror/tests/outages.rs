//! A resync while the witness is unreachable (C8), and a silent link.

use ostrakon_core::Duration;

use super::*;
use crate::Obstacle;

/// Host 0 resyncs host 1 without the witness, and dies. Then the witness returns.
fn survivor_of_resync(leader: Head, peer: Head, is_interrupted: bool) -> Rig {
    let mut rig = Rig::new(Rules::ALL, [leader, peer]);
    rig.hosts[1].mirror.handle_vanished(rig.now, Device::Witness);
    rig.link();
    rig.elect(0, 1);
    rig.settle();
    rig.notify_recovered(0);
    if is_interrupted {
        rig.hosts[1].holds_io =
            |_, request| matches!(*request, DiskRequest::Read { first, .. } if first == test_block());
        rig.settle();
        assert_eq!((rig.header(1).standing, rig.header(1).witness), (Behind, None));
        for host in &mut rig.hosts {
            host.mirror.handle_unlinked(rig.now);
            host.holds_io = |_, _| false;
        }
        rig.link();
    }
    rig.run_for(Duration::from_millis(300));
    assert_eq!(rig.replica_states(), [Paired; 2]);
    (rig.hosts[0].ballot, rig.hosts[0].holds_messages) = (None, true);
    rig.hosts[1].mirror.handle_unlinked(rig.now);
    rig.hosts[1].mirror.handle_opened(rig.now, Device::Witness);
    rig.settle();
    rig
}

#[test]
fn surviving_replica_leads_with_witness_verified_in_previous_pairing() {
    for is_interrupted in [false, true] {
        let mut rig = survivor_of_resync(header(Alone), header(Behind), is_interrupted);
        let read = rig.elect(1, 2);
        assert!(rig.succeeds(1, read), "{is_interrupted}");
    }
}

/// A leader names the witness without proof, so one header does not suffice.
#[test]
fn surviving_replica_needs_peer_unless_both_replicas_recorded_the_witness() {
    let unnamed = |replica_state: Standing| Head {
        witness: None,
        ..header(replica_state)
    };
    let of_other_pairing = Head {
        pair: Some(OTHER_PAIR),
        ..header(Behind)
    };
    for (leader, peer) in [
        (unnamed(Alone), header(Behind)),
        (header(Alone), unnamed(Behind)),
        (header(Alone), of_other_pairing),
    ] {
        assert_eq!(
            survivor_of_resync(leader, peer, false).report(1).obstacle,
            Some(Obstacle::NeedsPeer)
        );
    }
}

#[test]
fn detecting_cloned_witness_invalidates_earlier_witness_verification() {
    let mut rig = Rig::new(Rules::ALL, [header(Alone), header(Behind)]);
    rig.hosts[1].own_witness = Some(rig.witness.clone());
    rig.link();
    rig.elect(0, 1);
    rig.settle();
    assert_eq!(rig.report(1).witness, Some(crate::WitnessTrouble::NotShared));
    rig.hosts[1].mirror.handle_vanished(rig.now, Device::Witness);
    rig.notify_recovered(0);
    rig.settle();
    assert_eq!((rig.header(1).standing, rig.header(1).witness), (Paired, None));
}

#[test]
fn raised_peer_timeout_keeps_replicas_paired_through_longer_stall() {
    let mut rig = before_resync(Rules::ALL);
    rig.notify_recovered(0);
    rig.settle();
    for (silence_ms, timeout_ms) in [(50, 800), (1_500, 800), (60_000, 2_000), (3_000, 1_600)] {
        let settings = &mut rig.hosts[0].mirror.node.io.settings;
        settings.silence_max = Duration::from_millis(silence_ms);
        assert_eq!(settings.link_timeout(), Duration::from_millis(timeout_ms));
    }
    rig.hosts[1].holds_messages = true;
    let write = rig.write(0, 3, true);
    rig.run_for(Duration::from_millis(1_400));
    assert_eq!(rig.replica_states(), [Paired; 2]);
    rig.hosts[1].holds_messages = false;
    assert!(rig.succeeds(0, write));
}
