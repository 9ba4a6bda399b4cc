//! Replicas that are extended for an online growth (C15).

use ostrakon_core::{BlockNo, Duration};

use super::rig::{Rig, test_block, version};
use super::{before_resync, paired};
use crate::rules::Rules;
use crate::rules::Standing::{Alone, Behind, Paired};

const EXTENT: u64 = 1_500;

fn extend(rig: &mut Rig, host: usize) {
    rig.hosts[host].mirror.handle_extended(EXTENT);
    rig.run_for(Duration::from_secs(1));
}

#[test]
fn growth_requires_new_size_in_both_labels() {
    let mut rig = paired(Rules::ALL);
    extend(&mut rig, 0);
    assert_eq!(rig.hosts[0].mirror.shared_extent(), 0);
    assert_eq!(rig.hosts[1].mirror.missing_extent(0), Some(EXTENT));
    extend(&mut rig, 1);
    assert_eq!(
        [
            rig.hosts[0].mirror.shared_extent(),
            rig.label(0).extent,
            rig.label(1).extent
        ],
        [EXTENT; 3]
    );
    let write = rig.write_at(0, BlockNo(EXTENT - 1), &version(5), true);
    assert!(rig.succeeds(0, write) && rig.replica_states() == [Paired; 2]);
    assert!(rig.hosts[1].replica.block(BlockNo(EXTENT - 1)) == version(5));
}

#[test]
fn resync_waits_for_equal_sizes_and_covers_new_blocks() {
    for larger in 0..2 {
        let mut rig = before_resync(Rules::ALL);
        extend(&mut rig, larger);
        rig.notify_recovered(0);
        rig.settle();
        assert!(
            rig.replica_states() == [Alone, Behind] && rig.hosts[1].replica.block(test_block()) == version(1)
        );
        extend(&mut rig, 1 - larger);
        assert_eq!(rig.replica_states(), [Paired; 2]);
        assert!(
            rig.hosts[1]
                .replica
                .blocks_read
                .keys()
                .any(|at| at.0 >= EXTENT - 64)
        );
    }
}
