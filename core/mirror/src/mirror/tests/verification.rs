//! What a leader keeps of a verification when its link breaks (C21).

use ostrakon_core::Duration;

use super::histories::{history, put_replica};
use super::rig::{Rig, checkpoint_record};
use super::{before_resync, header, paired};
use crate::Verification;
use crate::rules::Rules;
use crate::rules::Standing::{Alone, Behind, Paired};

const SECOND: Duration = Duration::from_secs(1);

fn write_checkpoint(rig: &mut Rig, seq: u64) {
    let (at, block) = checkpoint_record(seq);
    let write = rig.write_at(0, at, &block, true);
    assert!(rig.succeeds(0, write));
}

/// The peer's resync is complete, and waits for a verification that began at checkpoint 7. Then its link
/// breaks, the leader writes checkpoint 9, and the verification ends.
fn interrupted(mut rig: Rig, result: Verification) -> Rig {
    rig.hosts[0].verification = None;
    rig.hosts[0].verified_from.clear();
    rig.restart(1);
    rig.run_for(SECOND);
    write_checkpoint(&mut rig, 7);
    rig.link();
    rig.run_for(SECOND);
    assert_eq!(rig.hosts[0].verified_from, [1]);

    rig.restart(1);
    write_checkpoint(&mut rig, 9);
    rig.hosts[0].mirror.handle_verified(result);
    rig
}

fn verifications_after_return(rig: &mut Rig) -> &[u64] {
    rig.link();
    rig.run_for(SECOND);
    assert_eq!(rig.replica_states(), [Alone, Behind]);
    &rig.hosts[0].verified_from[1..]
}

#[test]
fn resumed_resync_verifies_only_the_pages_since_an_intact_verification_began() {
    let mut rig = interrupted(paired(Rules::ALL), Verification::Intact);
    assert_eq!(verifications_after_return(&mut rig), [7]);

    rig.hosts[0].verification = Some(Verification::Intact);
    rig.run_for(SECOND);
    assert!(rig.replica_states() == [Paired; 2] && rig.hosts[1].exports.is_empty());
}

#[test]
fn corrupt_page_from_after_a_kept_verification_has_the_peer_exported() {
    let mut rig = interrupted(paired(Rules::ALL), Verification::Intact);
    verifications_after_return(&mut rig);

    rig.hosts[0].verification = Some(Verification::Corrupt(checkpoint_record(9).0));
    rig.run_for(SECOND);
    assert!(rig.replica_states() == [Paired; 2] && rig.hosts[1].exports.len() == 1);
}

#[test]
fn failed_verification_is_repeated_in_full() {
    for result in [
        Verification::Failed,
        Verification::Corrupt(checkpoint_record(7).0),
    ] {
        let mut rig = interrupted(paired(Rules::ALL), result);
        assert_eq!(verifications_after_return(&mut rig), [1]);
    }
}

#[test]
fn next_leadership_repeats_a_verification_in_full() {
    let mut rig = interrupted(paired(Rules::ALL), Verification::Intact);
    rig.elect(0, 2);
    rig.settle();
    rig.notify_recovered(0);
    assert_eq!(verifications_after_return(&mut rig), [1]);
}

#[test]
fn verification_does_not_count_for_another_branch_of_the_peer() {
    // The rig is deterministic, so this is an ancestor of the leader below.
    let older = history(&before_resync(Rules::ALL), 0);
    let mut rig = interrupted(paired(Rules::ALL), Verification::Intact);
    put_replica(&mut rig, 1, header(Behind), older);
    rig.restart(1);
    assert!(matches!(verifications_after_return(&mut rig), [0 | 1]));
}
