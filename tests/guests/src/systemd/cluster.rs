//! A running pair of hosts with its clients, and the checks that scenarios share.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use ostrakon_harness::failure::{Failure, Result, ensure};

use super::Lab;
use super::clients::{Endpoint, Writer};
use crate::lab::{Node, within};

/// Longest wait for a cluster that has all its components. It covers TCP's backoff and NFSv4's grace period.
pub(super) const RECOVERY_LIMIT: Duration = Duration::from_secs(240);
/// Longest wait for a failover or a start. It is below systemd's 90 s and open-iscsi's 120 s, so that
/// waiting for one of those timeouts fails.
pub(super) const FAILOVER_LIMIT: Duration = Duration::from_secs(75);
/// The same for a restart or a shutdown, most of which is systemd's work on a slow guest.
pub(super) const STOP_LIMIT: Duration = Duration::from_secs(45);
/// Longest time for a command while a device hangs.
pub(super) const COMMAND_LIMIT: Duration = Duration::from_secs(15);

pub(super) struct Cluster {
    pub(super) lab: Lab,
    /// The name of the configuration.
    name: &'static str,
    writers: Vec<Writer>,
}

impl Cluster {
    /// Starts the clients, and waits until the cluster is healthy.
    pub(super) fn attach(mut lab: Lab, name: &'static str, endpoints: &[Endpoint]) -> Result<Self> {
        // The setup must survive a power cut.
        for node in Node::ALL {
            lab.run_ok(node, "sync")?;
        }
        let writers = endpoints.iter().copied().map(Writer::start).collect();
        let mut cluster = Self { lab, name, writers };
        cluster.wait_until_healthy("the setup")?;
        Ok(cluster)
    }

    pub(super) fn leader(&mut self) -> Result<Node> {
        let status = self
            .lab
            .run(Node::A, &format!("ostrakon status {}", self.name))?
            .text;
        let leads = |host: &Node| status.contains(&format!("{}:340  leader", host.ip()));
        Node::HOSTS
            .into_iter()
            .find(leads)
            .ok_or_else(|| Failure::new(format!("no leader: {status}")))
    }

    /// Waits until the cluster serves, and both hosts report that it could fail over.
    pub(super) fn wait_until_healthy(&mut self, event: &str) -> Result<()> {
        let started_at = Instant::now();
        self.wait_for_writes(RECOVERY_LIMIT, event)?;
        let command = format!("ostrakon status {} --require-successor", self.name);
        within(RECOVERY_LIMIT, &format!("a successor after {event}"), || {
            for host in Node::HOSTS {
                self.lab.run_ok(host, &command)?;
            }
            Ok(())
        })?;
        self.verify(format!("healthy {:.0?} after {event}", started_at.elapsed()))
    }

    /// Waits until the cluster serves, even if it is degraded.
    pub(super) fn wait_until_serving(&mut self, event: &str) -> Result<()> {
        let started_at = Instant::now();
        self.wait_for_writes(FAILOVER_LIMIT, event)?;
        self.verify(format!("serving {:.0?} after {event}", started_at.elapsed()))
    }

    /// Waits until each endpoint that has power acknowledges a new write.
    fn wait_for_writes(&mut self, limit: Duration, event: &str) -> Result<()> {
        let started_at = Instant::now();
        within(limit, &format!("acknowledged writes after {event}"), || {
            let is_served = self.live_writers().all(|writer| {
                writer
                    .acknowledged()
                    .last()
                    .is_some_and(|write| write.sent_at > started_at)
            });
            ensure(is_served, || "a client is not served".to_owned())
        })
    }

    fn live_writers(&mut self) -> impl Iterator<Item = &mut Writer> {
        self.writers.iter_mut().filter(|writer| match writer.endpoint {
            Endpoint::Gateway(host) => self.lab.is_on(host),
            Endpoint::App => true,
        })
    }

    /// Reads every acknowledged write back through each endpoint that has power.
    fn verify(&mut self, state: String) -> Result<()> {
        let writes = self.writers.iter_mut().flat_map(Writer::acknowledged);
        let expected: BTreeSet<String> = writes.map(|write| write.record.clone()).collect();
        for writer in self.live_writers() {
            let found = within(FAILOVER_LIMIT, "a read", || writer.endpoint.read_all())?;
            let lost: Vec<&String> = expected.difference(&found).collect();
            ensure(lost.is_empty(), || {
                format!("{state}, but acknowledged writes are lost: {lost:?}")
            })?;
        }
        self.lab.report(format!(
            "{state}, with all {} acknowledged writes",
            expected.len()
        ));
        Ok(())
    }

    /// Cuts the leader's power, and returns its successor. Unlike a clean stop, this needs the witness.
    pub(super) fn fail_over(&mut self) -> Result<Node> {
        let leader = self.leader()?;
        self.lab.cut_power(&[leader])?;
        self.wait_until_serving("the leader's power cut")?;
        Ok(leader.peer())
    }

    /// Shuts the leader down, waits for its successor, and returns the host that is off.
    pub(super) fn shut_down_leader(&mut self) -> Result<Node> {
        let leader = self.leader()?;
        self.shut_down(leader)?;
        self.wait_until_serving("the shutdown")?;
        Ok(leader)
    }

    /// The shutdown must be quick, and stop the unit before its storage.
    pub(super) fn shut_down(&mut self, host: Node) -> Result<()> {
        let earlier_lines = self.lab.journal(host)?.lines().count();
        let took = self.lab.shut_down(host)?;
        self.check_duration(&format!("the shutdown of {host}"), took, STOP_LIMIT)?;
        let journal = self.lab.journal(host)?;
        let position = |words: &str| {
            journal
                .lines()
                .skip(earlier_lines)
                .position(|line| line.contains(words))
        };
        let unit = position("Stopped ostrakon-");
        let storage = position("Unmounting mnt-nas").or_else(|| position("Stopping open-iscsi"));
        ensure(unit.is_some() && unit < storage, || {
            format!("expected {host} to stop the unit, and then release its storage")
        })?;
        self.check_journal_lacks(host, "Failed unmounting")
    }

    pub(super) fn check_duration(&self, what: &str, took: Duration, limit: Duration) -> Result<()> {
        let observation = format!("{what} took {took:.1?}");
        ensure(took <= limit, || {
            format!("{observation}, expected at most {limit:?}")
        })?;
        self.lab.report(observation);
        Ok(())
    }

    pub(super) fn check_journal_lacks(&self, host: Node, words: &str) -> Result<()> {
        match self.lab.journal(host)?.lines().find(|line| line.contains(words)) {
            Some(line) => Err(Failure::new(format!("{host} has logged: {line}"))),
            None => Ok(()),
        }
    }
}
