//! The etcd and the etcdctl in PATH.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};

use ostrakon_harness::cluster::{Cluster, NodeId, Options};
use ostrakon_harness::failure::Result;
use ostrakon_harness::gateways::wait_healthy;
use ostrakon_harness::processes::{is_installed, output};

/// An etcd with one member.
pub struct Etcd {
    /// Where it listens for clients.
    pub addr: SocketAddr,
    /// Its process.
    pub process: NodeId,
}

impl Etcd {
    /// Starts an etcd with its data in the directory `name` of the cluster, from a snapshot or empty.
    pub fn start(cluster: &mut Cluster, name: &str, snapshot: Option<&Path>) -> Result<Self> {
        let addr = cluster.free_addr()?;
        let peer = cluster.free_addr()?;
        let member = format!(
            "--data-dir={name} --initial-advertise-peer-urls=http://{peer} --initial-cluster=default=http://{peer}"
        );
        if let Some(snapshot) = snapshot {
            let mut restore = offline_tool();
            restore
                .args(["snapshot", "restore"])
                .arg(snapshot)
                .args(member.split(' '));
            output(restore.current_dir(cluster.dir()))?;
        }
        // Even a lone member waits for an election.
        let arguments = format!(
            "{member} --listen-peer-urls=http://{peer} --listen-client-urls=http://{addr} \
             --advertise-client-urls=http://{addr} --heartbeat-interval=10 --election-timeout=100 --bcrypt-cost=4"
        );
        let mut command = Command::new("etcd");
        command.args(arguments.split(' ')).current_dir(cluster.dir());
        command.stdin(Stdio::null()).stdout(Stdio::null());
        let process = cluster.start(name, Options::default(), command)?;
        wait_healthy(addr).map_err(|failure| cluster.failed(&failure.to_string()))?;
        Ok(Self { addr, process })
    }
}

/// The program that verifies and restores a snapshot.
pub fn offline_tool() -> Command {
    let mut command = Command::new(if is_installed("etcdutl") {
        "etcdutl"
    } else {
        "etcdctl"
    });
    command.env("ETCDCTL_API", "3");
    command
}

/// Runs a script in the directory of the cluster. Its `etcdctl` talks to this server.
pub fn script(cluster: &Cluster, server: SocketAddr, script: &str) -> Result<String> {
    let mut shell = Command::new("sh");
    shell.args(["-ec", script]).current_dir(cluster.dir());
    shell
        .env("ETCDCTL_API", "3")
        .env("ETCDCTL_ENDPOINTS", server.to_string());
    output(
        shell
            .env("ETCDCTL_COMMAND_TIMEOUT", "120s")
            .env("ETCDCTL_DIAL_TIMEOUT", "60s"),
    )
}
