//! Times a failover for each way of losing the leader. Both boards keep running, as far as they can.

use ostrakon_core::Duration;
use ostrakon_kit::Order;
use ostrakon_kit::kv::Slot;

use crate::hardware::Call;
use crate::{Pair, Role};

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
    /// Its processor stops.
    Hang,
}

impl Pair {
    /// The time until the other elector leads, or until the put that the other voter begins at once is
    /// acknowledged.
    pub fn lose_leader(&mut self, loss: Loss) -> Duration {
        let [leader, standby] = [Slot::First, Slot::Second];
        assert_eq!(self.boards.working(), Some(leader), "the leader has changed");
        let began = self.now();

        self.chassis.board(leader).loss.set(Some(loss));
        match loss {
            Loss::Power => self.cut_power(leader),
            Loss::Reset => self.boards.reset(leader),
            Loss::Disk => self.boards.fail_disk(leader),
            Loss::Link => {
                self.boards.pull_cable();
                self.chassis
                    .board(leader)
                    .order
                    .set(Some(Order::Reachable(false)));
                self.boards.interrupt(leader);
            }
            Loss::Hang => self.boards.hang(leader),
        }

        self.boards.interrupt(standby);
        if self.role == Role::Electors {
            self.boards.run_until(|boards| boards.working() == Some(standby));
        } else {
            self.call(standby, Call::PolledPut(b"key".into(), b"value".into()));
        }
        self.now().since(began)
    }
}
