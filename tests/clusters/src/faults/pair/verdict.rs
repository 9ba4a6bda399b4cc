//! Tests what `status` says by acting on it: kills the leader of a healthy cluster, and runs advice.

use std::fs;
use std::process::Output;

use ostrakon_harness::failure::{During, Failure, Result, ensure};
use ostrakon_harness::processes;
use serde_json::Value;

use super::{Fault, LEADER, Pair, STANDBY, WAIT_TIME, within};

const REFUSED: i32 = 3;

/// The commands that only show something.
const DIAGNOSTICS: [&str; 3] = ["status", "check", "dump"];

/// The arguments of each `ostrakon` command in `text` that changes something. One in a sentence that
/// begins with "If" is about a permanent loss, and counts only if `is_lost`.
pub(super) fn remedies(text: &str, is_lost: bool) -> Vec<String> {
    text.lines()
        .flat_map(|line| line.trim_start_matches([' ', '-', '>']).split(". "))
        .filter(|message| is_lost || !message.starts_with("If "))
        .flat_map(|message| message.split("`ostrakon ").skip(1))
        .filter_map(|rest| Some(rest.split_once('`')?.0.to_owned()))
        .filter(|line| !DIAGNOSTICS.iter().any(|verb| line.starts_with(verb)))
        .collect()
}

pub(super) fn printed(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

impl Pair {
    /// The leader, if `status` on this host calls the cluster healthy.
    pub(in crate::faults) fn healthy_leader(&self, host: usize) -> Result<usize> {
        let status: Value = serde_json::from_slice(&self.try_admin(host, "status", &["--json"])?.stdout)
            .during("the status")?;
        (0..self.site.row.voters())
            .find(|&it| {
                status["verdict"] == "healthy" && status["server_addr"] == self.site.lan.addr(it).to_string()
            })
            .ok_or_else(|| Failure::new(format!("not healthy: {}", status["leader"])))
    }

    /// Keeps the leader off until another host serves, and can be reached over the network.
    pub(in crate::faults) fn fail_over(&self, leader: usize) -> Result<()> {
        let others: Vec<usize> = (0..self.site.row.voters())
            .filter(|&host| host != leader)
            .collect();
        self.set_power(leader, false)?;
        for &host in &others {
            // It may be fresh from the drill.
            let _ = fs::remove_file(self.site.file("work", host));
        }
        within(
            WAIT_TIME,
            "service after a healthy cluster has lost its leader",
            || {
                let serves = others
                    .iter()
                    .any(|&host| self.serves(host).is_ok() && self.accepts(host));
                ensure(serves, || "no other host serves".to_owned())
            },
        )?;
        self.set_power(leader, true)
    }

    /// The hosts that the fence agent has found running.
    pub(in crate::faults) fn powered_off(&self) -> Vec<usize> {
        let is_recorded = |&host: &usize| {
            let name = format!("powered-off.{}", self.site.lan.namespace(host));
            self.site.dir.join(name).exists()
        };
        (0..self.site.row.voters()).filter(is_recorded).collect()
    }

    pub(in crate::faults) fn leads(&self, host: usize) -> Result<()> {
        ensure(self.has_gauge(host, "ostrakon_leads{", 1), || {
            format!("host {host} does not lead")
        })
    }

    pub(super) fn accepts(&self, host: usize) -> bool {
        self.on_host(super::GATEWAY, || {
            std::net::TcpStream::connect_timeout(&self.site.lan.addr(host), super::REQUEST_TIME)
                .during("connecting")
        })
        .is_ok()
    }

    /// The commands that `status` and `check` advise on this host, and `move` if it must refuse.
    fn advice(&self, host: usize, with_refusal: bool) -> Result<Vec<String>> {
        let mut text = printed(&self.try_admin(host, "status", &[])?);
        text += &printed(&self.site.voter(host, "check").output().during("check")?);
        // That list is the same for every cluster, and no remedy for a fault.
        text.truncate(text.find("Only you can confirm:").unwrap_or(text.len()));
        if with_refusal {
            for verb in ["move", "drill"] {
                let output = self.try_admin(host, verb, &[])?;
                ensure(output.status.code() == Some(REFUSED), || {
                    format!("expected {verb} to refuse: {}", printed(&output))
                })?;
                text += &printed(&output);
            }
        }
        Ok(remedies(&text, self.site.row.fault == Fault::WitnessLost))
    }

    /// Runs the first advised command as printed. The cluster must become healthy, and all advice must end.
    pub(in crate::faults) fn follow_advice(&self, host: usize) -> Result<()> {
        if self.site.row.rejects_clients() {
            let check = (self.site.voter(self.site.row.victims()[0], "check").output()).during("check")?;
            ensure(printed(&check).contains("failover would not work"), || {
                printed(&check)
            })?;
            ensure(self.drill().is_err(), || "the drill has passed".to_owned())?;
        }
        let advice = self.advice(host, self.site.row.blocks_move())?;
        let Some(line) = advice.first() else {
            return ensure(!self.site.row.has_remedy(), || "no command is advised".to_owned());
        };
        let mut command = self.site.program(host);
        processes::output(command.args(line.split(' '))).during("following the advice")?;
        within(WAIT_TIME, &format!("`ostrakon {line}` to help"), || {
            self.healthy_leader(LEADER)?;
            let left = self.advice(host, false)?;
            ensure(left.is_empty(), || format!("still advised: {left:?}"))
        })
        .map(drop)
    }

    /// Moves to the standby from its own host, where the command cannot see a firewall.
    pub(in crate::faults) fn fail_to_move(&self) -> Result<()> {
        let output = self.try_admin(STANDBY, "move", &[])?;
        let text = printed(&output);
        // On a slow machine, a probe may come first.
        let is_explained = text.contains("has handed back") || text.contains("cannot connect to");
        ensure(!output.status.success() && is_explained, || {
            format!("expected a failed move: {text}")
        })
    }
}
