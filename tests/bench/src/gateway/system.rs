//! The servers under test: two hosts with a gateway, or members of etcd.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use ostrakon_harness::cluster::Cluster;
use ostrakon_harness::failure::Result;
use ostrakon_harness::gateways::{Fault, Gateways, Role};
use ostrakon_harness::mirrored::{Device, Mirrored};
use ostrakon_harness::processes::{children, output};

use crate::Bench;
use crate::idle::cpu_and_memory;
use crate::peers::{Etcd, EtcdOptions, fill, until};

const GATEWAY_HOSTS: usize = 2;

/// A seat that was killed leads again after W, and a thawed one when it has noticed its successor.
const SEAT_PAUSE: Duration = Duration::from_millis(4500);

const STORE_MIB: usize = 1024;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Setup {
    OneDisk,
    Replicas,
    OneMember,
    ThreeMembers,
}

impl Setup {
    pub(super) const ALL: [Self; 4] = [Self::OneDisk, Self::Replicas, Self::OneMember, Self::ThreeMembers];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::OneDisk => "ostrakon, one disk",
            Self::Replicas => "ostrakon, two replicas",
            Self::OneMember => "etcd, one member",
            Self::ThreeMembers => "etcd, three members",
        }
    }
}

pub(super) enum System {
    Gateways(Gateways),
    Replicas(Mirrored),
    Etcd(Etcd),
}

impl System {
    pub(super) fn start(bench: &Bench, setup: Setup, disk_delay: Duration) -> Result<Self> {
        Self::start_with(bench, setup, disk_delay, &[])
    }

    /// Only ostrakon gets the `options`.
    pub(super) fn start_with(
        bench: &Bench,
        setup: Setup,
        disk_delay: Duration,
        options: &[&str],
    ) -> Result<Self> {
        let delay = format!("--io-delay-ms={}", disk_delay.as_millis());
        let options = [options, &[&delay]].concat();
        let etcd = |members: u16| {
            Etcd::start_with(
                bench,
                EtcdOptions {
                    disk_delay,
                    ..EtcdOptions::members(members)
                },
            )
        };
        match setup {
            Setup::OneDisk => Self::one_disk(bench, &options),
            Setup::Replicas => Self::replicas(bench, options.join(" ")).map(Self::Replicas),
            Setup::OneMember => etcd(1).map(Self::Etcd),
            Setup::ThreeMembers => etcd(3).map(Self::Etcd),
        }
    }

    /// Each host gets these extra arguments.
    pub(super) fn one_disk(bench: &Bench, arguments: &[&str]) -> Result<Self> {
        let cluster = bench.sandbox("front")?;
        // A write to a hole of a file also waits for the journal of its filesystem.
        fill(cluster.image(), STORE_MIB)?;
        let mut format = cluster.tool().command(&["format", "--store", "--quorum-count=1"]);
        output(format.arg("--no-fence").arg(cluster.image()))?;
        let mut gateways = Gateways::with_seats(cluster);
        for _ in 0..GATEWAY_HOSTS {
            gateways.add(Role::Both, arguments)?;
        }
        Ok(Self::Gateways(gateways))
    }

    fn replicas(bench: &Bench, options: String) -> Result<Mirrored> {
        let mut hosts = Mirrored::new(&bench.binary, None)?;
        hosts.options = options;
        (0..GATEWAY_HOSTS).try_for_each(|host| fill(&hosts.path(host, Device::Copy), STORE_MIB))?;
        hosts.run(0, "mirror create WITNESS --copy COPY")?;
        (0..GATEWAY_HOSTS).try_for_each(|host| hosts.boot(host))?;
        hosts.wait_until_in_sync().map(|_| hosts)
    }

    pub(super) const fn cluster(&self) -> &Cluster {
        match self {
            Self::Gateways(Gateways { cluster, .. })
            | Self::Replicas(Mirrored { cluster, .. })
            | Self::Etcd(Etcd { cluster, .. }) => cluster,
        }
    }

    pub(super) fn hosts(&self) -> usize {
        match self {
            Self::Gateways(_) | Self::Replicas(_) => GATEWAY_HOSTS,
            Self::Etcd(etcd) => etcd.members.len(),
        }
    }

    pub(super) fn addr(&self, host: usize) -> SocketAddr {
        match self {
            Self::Gateways(gateways) => gateways.addr(host),
            Self::Replicas(hosts) => hosts.addr(host),
            Self::Etcd(etcd) => etcd.addrs[host],
        }
    }

    pub(super) fn leader(&self) -> Result<usize> {
        match self {
            Self::Gateways(gateways) => gateways.leader(),
            Self::Replicas(hosts) => hosts.wait_until_in_sync(),
            Self::Etcd(etcd) => until("etcd to have a leader", || etcd.leader()),
        }
    }

    /// The leader's term. Each election raises it.
    pub(super) fn term(&self) -> Result<u64> {
        until("a leader's term", || match self {
            Self::Gateways(Gateways { cluster, .. }) | Self::Replicas(Mirrored { cluster, .. }) => {
                Some(cluster.status().ok()?.server?.term)
            }
            Self::Etcd(etcd) => etcd.term(),
        })
    }

    pub(super) fn inject(&mut self, host: usize, fault: Fault) -> Result<()> {
        match (self, fault) {
            (Self::Gateways(gateways), _) => gateways.inject(host, fault),
            (Self::Replicas(hosts), Fault::Kill) => hosts.kill(host),
            (Self::Replicas(hosts), Fault::Freeze) => hosts.process(host).freeze(),
            (Self::Etcd(etcd), Fault::Kill) => etcd.cluster.get_mut(etcd.members[host]).kill(),
            (Self::Etcd(etcd), Fault::Freeze) => etcd.cluster.get_mut(etcd.members[host]).freeze(),
        }
    }

    /// Restarts a host after a fault, and waits until it responds.
    pub(super) fn restart(&mut self, host: usize, fault: Fault) -> Result<()> {
        match self {
            Self::Gateways(gateways) => {
                match fault {
                    Fault::Kill => gateways.restart_after_fault(host)?,
                    Fault::Freeze => gateways.thaw(host)?,
                }
                std::thread::sleep(SEAT_PAUSE);
                Ok(())
            }

            Self::Replicas(hosts) => {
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

    /// Returns the time until the keys of an etcd snapshot are served.
    pub(super) fn import(&mut self, snapshot: &Path) -> Result<Duration> {
        let began = Instant::now();
        match self {
            Self::Gateways(Gateways { cluster, .. }) | Self::Replicas(Mirrored { cluster, .. }) => {
                output(
                    cluster
                        .tool()
                        .command(&["kv", "import"])
                        .arg(cluster.image())
                        .arg(snapshot),
                )?;
                Ok(began.elapsed())
            }
            Self::Etcd(etcd) => etcd.restore(snapshot),
        }
    }

    /// The resident memory of all processes of a host.
    pub(super) fn memory_mib(&self, host: usize) -> f64 {
        family_mib(match self {
            Self::Gateways(gateways) => gateways.cluster.get(gateways.node(host)).pid(),
            Self::Replicas(hosts) => hosts.cluster.get(hosts.node(host)).pid(),
            Self::Etcd(etcd) => etcd.cluster.get(etcd.members[host]).pid(),
        })
    }
}

fn family_mib(pid: u32) -> f64 {
    // A child may end meanwhile. It then uses nothing.
    let (_, own) = cpu_and_memory(pid).unwrap_or_default();
    children(pid).into_iter().fold(own, |sum, child| {
        sum + family_mib(child.as_raw_pid().unsigned_abs())
    })
}
