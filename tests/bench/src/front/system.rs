//! The servers under test: two hosts with a front, or members of etcd.

use std::net::SocketAddr;
use std::time::Duration;

use ostrakon_harness::failure::Result;
use ostrakon_harness::fronts::{Fault, Fronts, Role};
use ostrakon_harness::mirrored::{Device, Mirrored};
use ostrakon_harness::processes::{children, output};

use crate::Bench;
use crate::idle::cpu_and_memory;
use crate::peers::{Etcd, fill, until};

const FRONT_HOSTS: usize = 2;

/// A seat that was killed leads again after W, and a thawed one when it has noticed its successor.
const SEAT_PAUSE: Duration = Duration::from_millis(4500);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Volume {
    Fenced,
    Unfenced,
}

pub(super) enum System {
    Fronts(Fronts),
    Copies(Mirrored),
    Etcd(Etcd),
}

impl System {
    pub(super) fn fronts(bench: &Bench, volume: Volume) -> Result<Self> {
        Self::fronts_with(bench, volume, &[])
    }

    /// Each host gets these further arguments.
    pub(super) fn fronts_with(bench: &Bench, volume: Volume, arguments: &[&str]) -> Result<Self> {
        let cluster = bench.sandbox("front")?;
        // A write to a hole of a file also waits for the journal of its filesystem.
        fill(cluster.image(), if bench.quick { 256 } else { 1024 })?;
        let mut format = cluster.tool().command(&["format", "--store", "--quorum-count=1"]);
        format.args((volume == Volume::Unfenced).then_some("--no-fence"));
        output(format.arg(cluster.image()))?;
        let mut fronts = match volume {
            Volume::Fenced => Fronts::on(cluster),
            Volume::Unfenced => Fronts::with_seats(cluster),
        };
        for _ in 0..FRONT_HOSTS {
            fronts.add(Role::Both, arguments)?;
        }
        Ok(Self::Fronts(fronts))
    }

    /// Two copies of so many MiB, on the disk of the target folder.
    pub(super) fn copies(bench: &Bench, mib: usize) -> Result<Mirrored> {
        let mut hosts = Mirrored::new(&bench.binary, None)?;
        (0..FRONT_HOSTS).try_for_each(|host| fill(&hosts.path(host, Device::Copy), mib))?;
        hosts.run(0, "mirror create WITNESS --copy COPY")?;
        (0..FRONT_HOSTS).try_for_each(|host| hosts.boot(host))?;
        hosts.wait_for_two_copies().map(|_| hosts)
    }

    pub(super) fn hosts(&self) -> usize {
        match self {
            Self::Fronts(_) | Self::Copies(_) => FRONT_HOSTS,
            Self::Etcd(etcd) => etcd.members.len(),
        }
    }

    pub(super) fn addr(&self, host: usize) -> SocketAddr {
        match self {
            Self::Fronts(fronts) => fronts.addr(host),
            Self::Copies(hosts) => hosts.addr(host),
            Self::Etcd(etcd) => etcd.addrs[host],
        }
    }

    pub(super) fn leader(&self) -> Result<usize> {
        match self {
            Self::Fronts(fronts) => fronts.leader(),
            Self::Copies(hosts) => hosts.wait_for_two_copies(),
            Self::Etcd(etcd) => until("etcd to have a leader", || etcd.leader()),
        }
    }

    /// The leader's term. Each election raises it.
    pub(super) fn term(&self) -> Result<u64> {
        until("a leader's term", || match self {
            Self::Fronts(Fronts { cluster, .. }) | Self::Copies(Mirrored { cluster, .. }) => {
                Some(cluster.status().ok()?.server?.term)
            }
            Self::Etcd(etcd) => etcd.term(),
        })
    }

    pub(super) fn strike(&mut self, host: usize, fault: Fault) -> Result<()> {
        match (self, fault) {
            (Self::Fronts(fronts), _) => fronts.strike(host, fault),
            (Self::Copies(hosts), Fault::Kill) => hosts.kill(host),
            (Self::Copies(hosts), Fault::Freeze) => hosts.process(host).freeze(),
            (Self::Etcd(etcd), Fault::Kill) => etcd.cluster.get_mut(etcd.members[host]).kill(),
            (Self::Etcd(etcd), Fault::Freeze) => etcd.cluster.get_mut(etcd.members[host]).freeze(),
        }
    }

    /// Brings a host back that was struck, and waits until it answers.
    pub(super) fn restart(&mut self, host: usize, fault: Fault) -> Result<()> {
        match self {
            Self::Fronts(fronts) if fronts.has_seats() => {
                match fault {
                    Fault::Kill => fronts.revive(host)?,
                    Fault::Freeze => fronts.thaw(host)?,
                }
                std::thread::sleep(SEAT_PAUSE);
                Ok(())
            }
            Self::Fronts(fronts) => fronts.revive(host),
            Self::Copies(hosts) => {
                match fault {
                    Fault::Kill => hosts.boot(host)?,
                    Fault::Freeze => hosts.process(host).thaw()?,
                }
                std::thread::sleep(SEAT_PAUSE);
                Ok(())
            }
            Self::Etcd(etcd) => etcd.restart(host).map(drop),
        }
    }

    /// The processor time of all processes of a host, and their resident memory in MiB.
    pub(super) fn usage(&self, host: usize) -> (Duration, f64) {
        family_usage(match self {
            Self::Fronts(fronts) => fronts.cluster.get(fronts.mount(host)).pid(),
            Self::Copies(hosts) => hosts.cluster.get(hosts.mount(host)).pid(),
            Self::Etcd(etcd) => etcd.cluster.get(etcd.members[host]).pid(),
        })
    }
}

fn family_usage(pid: u32) -> (Duration, f64) {
    // A child may end meanwhile. It then uses nothing.
    let own = cpu_and_memory(pid).unwrap_or_default();
    let children = children(pid).into_iter();
    let usages = children.map(|child| family_usage(child.as_raw_pid().unsigned_abs()));
    usages.fold(own, |sum, usage| (sum.0 + usage.0, sum.1 + usage.1))
}
