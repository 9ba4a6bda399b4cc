//! Fault injection for a store with two replicas. Each host is a network namespace.

use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;

use fastrand::Rng;
use ostrakon_harness::failure::{Failure, Result};
use ostrakon_harness::lan::Lan;
use ostrakon_harness::mirrored::{Device, Mirrored, VOTERS};

use super::clients::Front;
use super::{Plan, SHORT_WRITES, Tally, play, wait_for_answers};

/// The target of a fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Part {
    /// The host that leads.
    Leader,
    /// The other voter.
    Standby,
    /// The leader's replica, while its host runs.
    LeadersCopy,
    /// The other replica, while its host runs.
    StandbysCopy,
    /// The witness. The leader is then changed without it.
    Witness,
}

/// The effect of a fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Harm {
    /// A host gets SIGKILL, and a file is deleted.
    Kill,
    /// A host gets SIGSTOP, and a device hangs.
    Freeze,
    /// A host loses its cable or its switch, a replica is unwritable, and the leader loses the witness.
    Cut,
    /// A host is killed and returns without its replica, and a device is zeroed.
    Wipe,
}

/// One fault. It ends when clients have received responses despite it.
#[derive(Clone, Copy, Debug)]
pub struct Blow(pub Part, pub Harm);

impl Blow {
    /// Cycles endlessly through every combination of fault and target.
    pub fn cycle() -> impl Iterator<Item = Self> {
        let parts = [
            Part::Leader,
            Part::StandbysCopy,
            Part::Witness,
            Part::LeadersCopy,
            Part::Standby,
        ];
        let harms = [Harm::Kill, Harm::Freeze, Harm::Cut, Harm::Wipe];
        harms
            .into_iter()
            .flat_map(move |harm| parts.map(|part| Self(part, harm)))
            .cycle()
    }
}

pub(super) fn run(binary: &Path, parent: &Path, plan: &Plan, blows: &[Blow]) -> Result<Tally> {
    let mut hosts = Mirrored::below(binary, parent, Some(Lan::new(VOTERS + 1)?))?;
    let lan = hosts.lan.clone().expect("it was given");
    hosts.options = format!(
        "{} --must-reach {}",
        SHORT_WRITES.join(" "),
        lan.addr(VOTERS).ip()
    );
    hosts.create("128M")?;
    hosts.boot(VOTERS)?;
    let addrs = [0, 1, 2].map(|host| hosts.addr(host));
    let outcome = play(plan, addrs, &|host| lan.enter(host), |fronts, rng| {
        let mut game = Game {
            hosts: &mut hosts,
            lan: &lan,
            fronts,
            rng,
        };
        for (number, &blow) in (1..).zip(blows) {
            let outcome = game.strike(blow);
            outcome.map_err(|failure| Failure::new(format!("blow {number} ({blow:?}): {failure}")))?;
        }
        game.calm().map(drop)
    });
    hosts.explain(outcome)
}

struct Game<'a> {
    hosts: &'a mut Mirrored,
    lan: &'a Lan,
    fronts: &'a [Front],
    rng: &'a mut Rng,
}

impl Game<'_> {
    /// Returns the leader.
    fn calm(&mut self) -> Result<usize> {
        self.hosts.wait_for_two_copies()?;
        wait_for_answers(self.fronts, self.rng)?;
        self.hosts.wait_for_two_copies()
    }

    fn restart(&mut self, host: usize) -> Result<()> {
        self.calm()?;
        self.fronts[host].life.fetch_add(1, SeqCst);
        self.hosts.stop(host)?;
        self.hosts.boot(host)?;
        self.fronts[host].life.fetch_add(1, SeqCst);
        Ok(())
    }

    fn expect_service(&mut self, host: usize) -> Result<()> {
        wait_for_answers(&self.fronts[host..=host], self.rng)
    }

    fn strike(&mut self, Blow(part, harm): Blow) -> Result<()> {
        let stalls = matches!(harm, Harm::Freeze | Harm::Cut);
        if std::mem::replace(&mut self.hosts.can_stall, stalls) != stalls {
            (0..VOTERS).try_for_each(|host| self.restart(host))?;
        }
        let leader = self.calm()?;
        match part {
            Part::Leader => self.strike_host(leader, harm),
            Part::Standby => self.strike_host(1 - leader, harm),
            Part::LeadersCopy => self.strike_copy(leader, harm),
            Part::StandbysCopy => self.strike_copy(1 - leader, harm),
            Part::Witness => self.strike_witness(leader, harm),
        }
    }

    fn strike_host(&mut self, host: usize, harm: Harm) -> Result<()> {
        self.fronts[host].life.fetch_add(1, SeqCst);
        match harm {
            Harm::Kill | Harm::Wipe => {
                self.hosts.kill(host)?;
                if harm == Harm::Wipe {
                    self.hosts.delete(host, Device::Copy)?;
                }
                self.expect_service(1 - host)?;
                self.hosts.boot(host)?;
            }
            Harm::Freeze => {
                self.hosts.process(host).freeze()?;
                self.expect_service(1 - host)?;
                self.hosts.process(host).thaw()?;
            }
            Harm::Cut => self.cut_off(host)?,
        }
        self.fronts[host].life.fetch_add(1, SeqCst);
        Ok(())
    }

    fn cut_off(&mut self, host: usize) -> Result<()> {
        // A witness on NFS uses the same cable.
        let (keeps_link, loses_witness) = (self.rng.bool(), self.rng.bool());
        if keeps_link {
            self.lan.isolate(host)
        } else {
            self.lan.sever(host)
        }?;
        if loses_witness {
            self.hosts.stall(host, Device::Witness)?;
        }
        self.expect_service(1 - host)?;
        if loses_witness {
            self.hosts.release(host, Device::Witness)?;
        }
        if keeps_link {
            self.lan.rejoin(host)
        } else {
            self.lan.heal(host)
        }
    }

    fn strike_copy(&mut self, host: usize, harm: Harm) -> Result<()> {
        let mark = self.hosts.cluster.log().mark();
        match harm {
            Harm::Kill => self.hosts.delete(host, Device::Copy),
            Harm::Freeze => self.hosts.stall(host, Device::Copy),
            Harm::Cut => self.hosts.stall_writes(host, Device::Copy),
            Harm::Wipe => self.hosts.wipe(host, Device::Copy),
        }?;
        self.hosts
            .wait_for(1 - host, mark, "copies", |copies| copies["count"] == 1)?;
        // The gateway of that host keeps running too.
        self.expect_service(host)?;
        match harm {
            Harm::Freeze | Harm::Cut => self.hosts.release(host, Device::Copy),
            Harm::Kill | Harm::Wipe => Ok(()),
        }
    }

    fn strike_witness(&mut self, leader: usize, harm: Harm) -> Result<()> {
        let mark = self.hosts.cluster.log().mark();
        let stalled = match harm {
            Harm::Kill => self.hosts.delete(leader, Device::Witness).map(|()| 0..0)?,
            Harm::Wipe => self.hosts.wipe(leader, Device::Witness).map(|()| 0..0)?,
            Harm::Freeze => 0..VOTERS,
            Harm::Cut => leader..leader + 1,
        };
        stalled
            .clone()
            .try_for_each(|host| self.hosts.stall(host, Device::Witness))?;
        self.hosts
            .wait_for(leader, mark, "impaired", |event| event["part"] == "witness")?;
        self.expect_service(leader)?;
        self.hosts.run(leader, "move WITNESS")?;
        self.expect_service(leader)?;
        if stalled.is_empty() {
            self.hosts.run(leader, "mirror witness WITNESS --copy COPY")?;
        }
        stalled
            .into_iter()
            .try_for_each(|host| self.hosts.release(host, Device::Witness))
    }
}
