//! Faults injected into leaders while a history is recorded.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use fastrand::Rng;
use ostrakon_harness::failure::Result;
use ostrakon_harness::gateways::{Fault, Gateways};

use super::Injection;
use super::clients::Gateway;

/// The most leaders during one freeze.
const LEADERS_MAX: usize = 10;

/// The faults of a run, in their order.
#[derive(Clone, Debug)]
pub enum Faults {
    /// The volume has a fence, which ends a frozen leader.
    Fenced(Vec<Fault>),
    /// The volume has none, and each frozen leader is thawed.
    Unfenced(Vec<Freeze>),
    /// The store has two replicas and a witness. This needs root.
    Mirrored(Vec<Injection>),
}

/// A leader is frozen, and thawed later.
#[derive(Clone, Copy, Debug)]
pub struct Freeze {
    /// The leaders that serve meanwhile. All but the last are killed.
    pub leaders: usize,
    /// The time from the last one until the thaw.
    pub then: Duration,
}

impl Freeze {
    /// This many freezes with at least one further leader. A quarter of them also get one before, which ends
    /// at about the time of the election.
    pub fn draw(count: usize, rng: &mut Rng) -> Vec<Self> {
        let mut freezes = Vec::new();
        for _ in 0..count {
            let leaders = 0;
            let then = Duration::from_millis(rng.u64(400..1100));
            freezes.extend((rng.u8(..4) == 0).then_some(Self { leaders, then }));
            let most = [1, 1, 3, LEADERS_MAX][rng.usize(..4)];
            freezes.push(Self {
                leaders: rng.usize(1..=most),
                then: Duration::from_micros(1 << rng.u32(..19)),
            });
        }
        freezes
    }

    /// The frozen host's gateway keeps running, so its clients use the later leaders too.
    pub(super) fn play(self, hosts: &mut Gateways, gateways: &[Gateway]) -> Result<()> {
        let frozen = hosts.leader()?;
        let mut mark = hosts.cluster.log().mark();
        let other = 1 - frozen;
        hosts.inject(frozen, Fault::Freeze)?;
        for number in 1..=self.leaders {
            hosts.wait_serving(other, mark)?;
            if number < self.leaders {
                std::thread::sleep(self.then / LEADERS_MAX as u32);
                mark = hosts.cluster.log().mark();
                gateways[other].incarnation.fetch_add(1, SeqCst);
                hosts.inject(other, Fault::Kill)?;
                hosts.restart_after_fault(other)?;
                gateways[other].incarnation.fetch_add(1, SeqCst);
            }
        }
        std::thread::sleep(self.then);
        hosts.thaw(frozen)
    }
}
