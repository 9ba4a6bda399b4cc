//! Hosts that run etcd gateways on one volume, and their failovers.

use std::net::{SocketAddr, TcpListener};
use std::path::Path;

use crate::cluster::event::Kind;
use crate::cluster::log::Mark;
use crate::cluster::{Cluster, NodeId, Options, TEST_TIMEOUT};
use crate::failure::{Failure, Result};
use crate::http;
use crate::wait::retry;

/// What a host runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// `ostrakon etcd` with a voter. Its gateway ends with the voter.
    Both,
    /// `ostrakon etcd` without a voter. It survives each failover.
    Gateway,
    /// `ostrakon mount`.
    Voter,
}

/// What happens to a voter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// SIGKILL.
    Kill,
    /// SIGSTOP. The voter must lead, so that the fence of its successor kills it. Without a fence,
    /// it is thawed.
    Freeze,
}

struct Host {
    role: Role,
    clients: SocketAddr,
    /// A seat belongs to one address.
    seat_addr: Option<SocketAddr>,
    arguments: Vec<String>,
    node: Option<NodeId>,
}

/// A volume with a store, and its hosts. Hosts have numbers, in the order in which they were added.
pub struct Gateways {
    /// The volume and all processes.
    pub cluster: Cluster,
    hosts: Vec<Host>,
    has_seats: bool,
}

impl Gateways {
    /// Hosts for the image of this cluster, which must be formatted before the first one starts.
    pub fn on(cluster: Cluster) -> Self {
        let hosts = Vec::new();
        Self {
            cluster,
            hosts,
            has_seats: false,
        }
    }

    /// The same for a volume without a fence. The first two hosts get its seats.
    pub fn with_seats(cluster: Cluster) -> Self {
        Self {
            has_seats: true,
            ..Self::on(cluster)
        }
    }

    /// Like [`start`](Self::start), without a fence. The voters get extra arguments.
    pub fn start_with_seats(
        binary: &Path,
        parent: &Path,
        size: &str,
        roles: &[Role],
        arguments: &[&str],
    ) -> Result<Self> {
        let mut gateways = Self::with_seats(Cluster::unformatted(binary, parent, "seats")?);
        gateways.cluster.tool().format_seats(size)?;
        for &role in roles {
            gateways.add(role, if role == Role::Gateway { &[] } else { arguments })?;
        }
        Ok(gateways)
    }

    /// Whether the volume has no fence.
    pub const fn has_seats(&self) -> bool {
        self.has_seats
    }

    /// Formats a volume of a size such as `64M` below `parent`, starts these hosts, and waits until
    /// they serve.
    pub fn start(binary: &Path, parent: &Path, size: &str, roles: &[Role]) -> Result<Self> {
        let mut gateways = Self::on(Cluster::unformatted(binary, parent, "fronts")?);
        gateways.cluster.tool().format_store(size)?;
        for &role in roles {
            gateways.add(role, &[])?;
        }
        Ok(gateways)
    }

    /// Starts a host with extra arguments, and waits until it serves. A voter must come first.
    pub fn add(&mut self, role: Role, arguments: &[&str]) -> Result<usize> {
        self.hosts.push(Host {
            role,
            clients: self.cluster.free_addr()?,
            seat_addr: self.has_seats.then(|| self.cluster.free_addr()).transpose()?,
            arguments: arguments.iter().map(|&word| word.to_owned()).collect(),
            node: None,
        });
        let host = self.hosts.len() - 1;
        self.boot(host).map(|()| host)
    }

    /// Where the gateway of a host listens. A restart keeps the address.
    pub fn addr(&self, host: usize) -> SocketAddr {
        self.hosts[host].clients
    }

    /// The same as a URL.
    pub fn url(&self, host: usize) -> String {
        format!("http://{}", self.addr(host))
    }

    /// The newest process of a host.
    pub fn node(&self, host: usize) -> NodeId {
        self.hosts[host].node.expect("`add` has started the host")
    }

    /// The host that the device names as leader.
    pub fn leader(&self) -> Result<usize> {
        retry("a leader", || {
            let status = self.cluster.status()?;
            let node = status
                .server
                .as_ref()
                .and_then(|one| self.cluster.by_rid(&one.rid));
            let host = self
                .hosts
                .iter()
                .position(|host| node.is_some() && host.node == node);
            host.ok_or_else(|| Failure::new(format!("the device shows {status:?}")))
        })
    }

    /// Starts a host that does not run, and waits until it serves.
    pub fn boot(&mut self, host: usize) -> Result<()> {
        let Host { role, clients, .. } = self.hosts[host];
        let mut options = match (role, self.hosts[host].seat_addr) {
            (Role::Gateway, _) => Options::client(),
            (_, Some(addr)) => Options::seated(addr, host + 1),
            (_, None) => Options::voter(self.cluster.free_addr()?),
        };
        options.more.extend_from_slice(&self.hosts[host].arguments);
        let command = match role {
            Role::Voter => self.cluster.tool().mount_command(&options),
            Role::Both | Role::Gateway => self.cluster.tool().etcd_command(&options, clients),
        };
        let node = self.cluster.start(&format!("host{host}"), options, command)?;
        self.hosts[host].node = Some(node);
        if role != Role::Gateway {
            self.cluster.wait_event(node, Kind::Connected, Mark::START)?;
        }
        if role != Role::Voter {
            self.with_logs(wait_healthy(clients))?;
        }
        Ok(())
    }

    /// Sends the signal of a fault to the voter of a host.
    pub fn inject(&mut self, host: usize, fault: Fault) -> Result<()> {
        let node = self.node(host);
        match fault {
            Fault::Kill => self.cluster.get_mut(node).kill(),
            Fault::Freeze => self.cluster.get_mut(node).freeze(),
        }
    }

    /// Resumes a frozen voter.
    pub fn thaw(&mut self, host: usize) -> Result<()> {
        let node = self.node(host);
        self.cluster.get_mut(node).thaw()
    }

    /// Waits until the voter of a host begins to serve.
    pub fn wait_serving(&self, host: usize, from: Mark) -> Result<()> {
        self.cluster
            .wait_event(self.node(host), Kind::Serving, from)
            .map(drop)
    }

    /// Waits until a host's voter has exited and its gateway has stopped listening.
    pub fn wait_down(&mut self, host: usize) -> Result<()> {
        let node = self.node(host);
        let clients = self.addr(host);
        let ended = self.cluster.get_mut(node).wait_exit(TEST_TIMEOUT);
        self.with_logs(ended)?;
        self.with_logs(retry("a gateway to exit", || {
            TcpListener::bind(clients).map_err(|error| Failure::new(error.to_string()))
        }))
        .map(drop)
    }

    /// Injects a fault into the leader, waits until its successor serves, and restarts the host.
    pub fn fail_over(&mut self, fault: Fault) -> Result<()> {
        let leader = self.leader()?;
        let mark = self.cluster.log().mark();
        let victim = self.node(leader);
        self.inject(leader, fault)?;
        self.cluster.wait(mark, TEST_TIMEOUT, "a successor", |record| {
            (record.node != victim && record.event.kind == Kind::Serving).then_some(())
        })?;
        match fault {
            Fault::Freeze if self.has_seats => self.thaw(leader),
            Fault::Freeze | Fault::Kill => self.restart_after_fault(leader),
        }
    }

    /// Waits for a host to exit after a fault, and restarts it.
    pub fn restart_after_fault(&mut self, host: usize) -> Result<()> {
        self.wait_down(host)?;
        self.boot(host)
    }

    /// Adds the last output of all hosts to a failure.
    pub fn with_logs<T>(&self, result: Result<T>) -> Result<T> {
        result.map_err(|failure| self.cluster.failed(&failure.to_string()))
    }
}

/// Whether `/health` of a gateway or of etcd says that a leader answers.
pub fn is_healthy(addr: SocketAddr) -> Result<bool> {
    let (status, body) = http::get(addr, "/health", TEST_TIMEOUT)?;
    Ok(status == 200 && body.contains("true"))
}

/// Waits until [`is_healthy`].
pub fn wait_healthy(addr: SocketAddr) -> Result<()> {
    retry("a healthy server", || {
        if is_healthy(addr)? {
            Ok(())
        } else {
            Err(Failure::new(format!("{addr} has no leader")))
        }
    })
}
