//! Fault injection for a store with two replicas. Each host is a network namespace.

use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;

use fastrand::Rng;
use ostrakon_harness::failure::{Failure, Result};
use ostrakon_harness::lan::Lan;
use ostrakon_harness::mirrored::{Device, Mirrored, VOTERS};

use super::clients::Gateway;
use super::{Plan, SHORT_WRITES, Stats, play, wait_for_responses};

/// The target of a fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Target {
    /// The host that leads.
    Leader,
    /// The other voter.
    Standby,
    /// The leader's replica, while its host runs.
    LeaderReplica,
    /// The other replica, while its host runs.
    StandbyReplica,
    /// The witness. The leader is then changed without it.
    Witness,
}

/// The effect of a fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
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
pub struct Injection(pub Target, pub Effect);

impl Injection {
    /// Cycles endlessly through every combination of fault and target.
    pub fn cycle() -> impl Iterator<Item = Self> {
        let parts = [
            Target::Leader,
            Target::StandbyReplica,
            Target::Witness,
            Target::LeaderReplica,
            Target::Standby,
        ];
        let effects = [Effect::Kill, Effect::Freeze, Effect::Cut, Effect::Wipe];
        effects
            .into_iter()
            .flat_map(move |effect| parts.map(|target| Self(target, effect)))
            .cycle()
    }
}

pub(super) fn run(binary: &Path, parent: &Path, plan: &Plan, injections: &[Injection]) -> Result<Stats> {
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
    let outcome = play(plan, addrs, &|host| lan.enter(host), |gateways, rng| {
        let mut injector = Injector {
            hosts: &mut hosts,
            lan: &lan,
            gateways,
            rng,
        };
        for (number, &injection) in (1..).zip(injections) {
            let outcome = injector.inject(injection);
            outcome.map_err(|failure| Failure::new(format!("fault {number} ({injection:?}): {failure}")))?;
        }
        injector.wait_until_healthy().map(drop)
    });
    hosts.with_logs(outcome)
}

struct Injector<'a> {
    hosts: &'a mut Mirrored,
    lan: &'a Lan,
    gateways: &'a [Gateway],
    rng: &'a mut Rng,
}

impl Injector<'_> {
    /// Returns the leader.
    fn wait_until_healthy(&mut self) -> Result<usize> {
        self.hosts.wait_until_in_sync()?;
        wait_for_responses(self.gateways, self.rng)?;
        self.hosts.wait_until_in_sync()
    }

    fn restart(&mut self, host: usize) -> Result<()> {
        self.wait_until_healthy()?;
        self.gateways[host].incarnation.fetch_add(1, SeqCst);
        self.hosts.stop(host)?;
        self.hosts.boot(host)?;
        self.gateways[host].incarnation.fetch_add(1, SeqCst);
        Ok(())
    }

    fn expect_service(&mut self, host: usize) -> Result<()> {
        wait_for_responses(&self.gateways[host..=host], self.rng)
    }

    fn inject(&mut self, Injection(target, effect): Injection) -> Result<()> {
        let stalls = matches!(effect, Effect::Freeze | Effect::Cut);
        if std::mem::replace(&mut self.hosts.can_stall, stalls) != stalls {
            (0..VOTERS).try_for_each(|host| self.restart(host))?;
        }
        let leader = self.wait_until_healthy()?;
        match target {
            Target::Leader => self.inject_host_fault(leader, effect),
            Target::Standby => self.inject_host_fault(1 - leader, effect),
            Target::LeaderReplica => self.inject_replica_fault(leader, effect),
            Target::StandbyReplica => self.inject_replica_fault(1 - leader, effect),
            Target::Witness => self.inject_witness_fault(leader, effect),
        }
    }

    fn inject_host_fault(&mut self, host: usize, effect: Effect) -> Result<()> {
        self.gateways[host].incarnation.fetch_add(1, SeqCst);
        match effect {
            Effect::Kill | Effect::Wipe => {
                self.hosts.kill(host)?;
                if effect == Effect::Wipe {
                    self.hosts.delete(host, Device::Copy)?;
                }
                self.expect_service(1 - host)?;
                self.hosts.boot(host)?;
            }
            Effect::Freeze => {
                self.hosts.process(host).freeze()?;
                self.expect_service(1 - host)?;
                self.hosts.process(host).thaw()?;
            }
            Effect::Cut => self.cut_off(host)?,
        }
        self.gateways[host].incarnation.fetch_add(1, SeqCst);
        Ok(())
    }

    fn cut_off(&mut self, host: usize) -> Result<()> {
        // A witness on NFS uses the same cable.
        let keeps_link = self.rng.bool();
        let loses_witness = self.rng.bool();
        if keeps_link {
            self.lan.isolate(host)
        } else {
            self.lan.disconnect(host)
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
            self.lan.reconnect(host)
        }
    }

    fn inject_replica_fault(&mut self, host: usize, effect: Effect) -> Result<()> {
        let mark = self.hosts.cluster.log().mark();
        match effect {
            Effect::Kill => self.hosts.delete(host, Device::Copy),
            Effect::Freeze => self.hosts.stall(host, Device::Copy),
            Effect::Cut => self.hosts.stall_writes(host, Device::Copy),
            Effect::Wipe => self.hosts.wipe(host, Device::Copy),
        }?;
        self.hosts
            .wait_for(1 - host, mark, "copies", |copies| copies["count"] == 1)?;
        // The gateway of that host keeps running too.
        self.expect_service(host)?;
        match effect {
            Effect::Freeze | Effect::Cut => self.hosts.release(host, Device::Copy),
            Effect::Kill | Effect::Wipe => Ok(()),
        }
    }

    fn inject_witness_fault(&mut self, leader: usize, effect: Effect) -> Result<()> {
        let mark = self.hosts.cluster.log().mark();
        let stalled = match effect {
            Effect::Kill => self.hosts.delete(leader, Device::Witness).map(|()| 0..0)?,
            Effect::Wipe => self.hosts.wipe(leader, Device::Witness).map(|()| 0..0)?,
            Effect::Freeze => 0..VOTERS,
            Effect::Cut => leader..leader + 1,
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
