//! Two boards, blocking or async, that power on within seconds of each other.

use ostrakon_core::Duration;
use ostrakon_simulator::appliance::{Appliance, Chassis};

use crate::appliance::{keys, put};

#[test]
fn booting_never_fences_a_board() {
    for seed in 0..6 {
        let mut rig = Appliance::new(seed);
        for boot in 0..4_u8 {
            for board in 0..2 {
                let off = Duration(rig.chassis().dice.between(1, 4_000_000 >> (seed % 2 * 6)));
                rig.chassis().reset(board, Some(off));
            }
            rig.until(Chassis::is_pair);
            assert_eq!(rig.chassis().fences, 0, "seed {seed}, boot {boot}");
            assert_eq!(keys(&mut rig, 0).len(), usize::from(boot));
            put(&mut rig, 1, &[boot + 1], b"value");
        }
    }
}
