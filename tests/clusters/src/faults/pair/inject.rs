//! Injects and clears a host's faults.

use std::fs::{self, File};
use std::io::Write;
use std::net::TcpListener;
use std::os::unix::fs::symlink;
use std::process::Command;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ostrakon_harness::failure::{During, Result};
use ostrakon_harness::{lan, processes};
use rustix::process::Signal;

use super::{
    CLIENT_PORT, ETCD_GATEWAY, Fault, IMAGE_SECTORS, LEADER, Pair, WAIT_TIME, WITNESS_BYTES, within,
};

impl Pair {
    pub(in crate::faults) fn set_link(&self, host: usize, up: bool) -> Result<()> {
        if up {
            self.site.lan.reconnect(host)
        } else {
            self.site.lan.disconnect(host)
        }
    }

    /// `port1` stands for the switch port of `eth1`.
    pub(in crate::faults) fn set_second_link(&self, host: usize, up: bool) -> Result<()> {
        self.ip(
            host,
            if up {
                "link set port1 up"
            } else {
                "link set port1 down"
            },
        )
    }

    pub(in crate::faults) fn set_address(&self, host: usize, is_installed: bool) -> Result<()> {
        let verb = if is_installed { "add" } else { "delete" };
        let ip = self.site.lan.addr(host).ip();
        self.ip(host, &format!("address {verb} {ip}/24 dev eth0"))
    }

    pub(in crate::faults) fn set_forwarding(&self, host: usize, forwards: bool) -> Result<()> {
        if forwards {
            self.site.lan.rejoin(host)
        } else {
            self.site.lan.isolate(host)
        }
    }

    pub(in crate::faults) fn set_throttled(&self, host: usize, is_throttled: bool) -> Result<()> {
        let line = if is_throttled {
            "qdisc add dev eth0 root tbf rate 64kbit burst 1600 latency 400ms"
        } else {
            "qdisc delete dev eth0 root"
        };
        processes::output(
            &mut self
                .site
                .lan
                .within(host, Command::new("tc").args(line.split(' '))),
        )
        .map(drop)
    }

    pub(in crate::faults) fn set_disk(&self, host: usize, is_installed: bool) -> Result<()> {
        let sectors = if is_installed { IMAGE_SECTORS } else { "1" };
        processes::run("resizepart", &[&self.loops[host].path, "1", sectors]).map(drop)
    }

    pub(in crate::faults) fn set_stall(&self, host: usize, what: Option<&str>) -> Result<()> {
        let file = self.site.file("stall", host);
        what.map_or_else(|| fs::remove_file(&file), |what| fs::write(&file, what))
            .during("the stall file")
    }

    pub(in crate::faults) fn set_power(&self, host: usize, on: bool) -> Result<()> {
        self.site.is_on[host].store(on, Ordering::Relaxed);
        if on { Ok(()) } else { self.site.lan.kill(host) }
    }

    pub(in crate::faults) fn signal(&self, host: usize, signal: Signal) -> Result<()> {
        lan::signal(&self.site.lan.pids(host)?, signal)
    }

    /// `action` is what nftables does with packets from other hosts to the row's port.
    pub(in crate::faults) fn set_firewall(&self, host: usize, action: Option<&str>) -> Result<()> {
        let port = match self.site.row.fault {
            Fault::ClientPortDropped => CLIENT_PORT,
            _ => self.site.lan.addr(host).port(),
        };
        let rules = action.map_or("delete table inet faults".to_owned(), |action| {
            format!(
                "table inet faults {{ chain input {{ type filter hook input priority 0; \
                 iifname eth0 tcp dport {port} {action}; }}; }}"
            )
        });
        processes::output(&mut self.site.lan.within(host, Command::new("nft").arg(rules))).map(drop)
    }

    pub(in crate::faults) fn signal_gateway(&self, host: usize, signal: Signal) -> Result<()> {
        let mut pids = self.site.lan.pids(host)?;
        pids.retain(|pid| {
            fs::read_link(format!("/proc/{}/exe", pid.as_raw_pid()))
                .is_ok_and(|it| it.ends_with("ostrakon-etcd"))
        });
        lan::signal(&pids, signal)
    }

    /// Kills the etcd gateway, and takes its port so that it cannot start again.
    pub(in crate::faults) fn set_gateway(&self, host: usize, may_run: bool) -> Result<()> {
        within(WAIT_TIME, "the gateway's port", || {
            let mut taken: Option<TcpListener> = None;
            if !may_run {
                self.signal_gateway(host, Signal::KILL)?;
                std::thread::sleep(Duration::from_millis(30));
                taken =
                    Some(self.on_host(host, || TcpListener::bind(ETCD_GATEWAY).during("taking the port"))?);
            }
            *self.taken_port.lock().expect("the lock is not poisoned") = taken;
            Ok(())
        })
        .map(drop)
    }

    pub(in crate::faults) fn set_hook(&self, host: usize, is_installed: bool) -> Result<()> {
        let hook = self.site.file("hook", host);
        if is_installed {
            symlink("/bin/true", hook)
        } else {
            fs::remove_file(hook)
        }
        .during("the hook")
    }

    pub(in crate::faults) fn block_undo(&self, host: usize, is_blocked: bool) -> Result<()> {
        let path = format!("{}.undo", self.site.replicas[host]);
        if is_blocked {
            fs::write(path, [1; 8192])
        } else {
            fs::remove_file(path)
        }
        .during("the undo file")
    }

    /// Points the witness's path at its loop device, or at the file behind that.
    pub(in crate::faults) fn link_witness(&self, to_file: bool) -> Result<()> {
        let target = match &self.witness {
            Some(device) if !to_file => device.path.as_str(),
            _ => "witness.img",
        };
        processes::run("ln", &["-sf", target, &self.site.devices[LEADER]]).map(drop)
    }

    pub(in crate::faults) fn erase_witness(&self) -> Result<()> {
        let mut witness = File::options()
            .write(true)
            .open(&self.site.devices[LEADER])
            .during("the witness")?;
        witness
            .write_all(&vec![0; WITNESS_BYTES])
            .and_then(|()| witness.sync_all())
            .during("erasing the witness")
    }
}
