//! Times a failover for each way of losing the leader. Both boards keep running, as far as they can.

use ostrakon_core::Duration;
use ostrakon_kit::Order;
use ostrakon_kit::kv::Request;

use crate::{Firmware, Pair};

/// What happens to the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Loss {
    /// It loses its power.
    Power,
    /// It is reset, and boots again after 500 ms. So it does after a fence.
    Reset,
    /// Each of its disk requests fails.
    Disk,
    /// Its cable is pulled, and it reports that at once.
    Link,
    /// Its processor stops. A power-good pin does not show that.
    Hang,
}

impl Pair {
    /// The time until the other elector leads, or until the put that the other voter begins at once is
    /// acknowledged.
    pub fn lose_leader(&mut self, loss: Loss) -> Duration {
        let began = self.now;
        let [leader, standby] = &mut self.boards;
        let state = leader.hardware.own();
        assert!(state.leads.get(), "the leader has changed");
        state.loss.set(Some(loss));
        match loss {
            Loss::Power => leader.power_off(),
            Loss::Reset => state.reset(began),
            Loss::Link => {
                self.chassis.is_cable_dead.set(true);
                state.order.set(Some(Order::Reachable(false)));
                leader.wake_at = began;
            }
            Loss::Disk | Loss::Hang => {}
        }
        standby.wake_at = began;
        if let Firmware::Voter(node) = &mut standby.firmware {
            node.begin(Request::Put(b"key", b"value")).expect("no other call");
        }
        loop {
            self.run(Duration(100));
            let standby = &mut self.boards[1];
            let serves = match &mut standby.firmware {
                Firmware::Elector(..) => standby.hardware.own().leads.get(),
                Firmware::Voter(_) => standby.answer.transpose().expect("an acknowledged put").is_some(),
            };
            let time = standby.hardware.own().now.get().since(began);
            if serves {
                return time;
            }
            assert!(
                self.now.since(began) < Duration::from_secs(60),
                "no leader within a minute"
            );
        }
    }
}
