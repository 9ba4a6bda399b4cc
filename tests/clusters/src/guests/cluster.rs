//! A running pair of hosts with its clients, and the checks that scenarios share.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use ostrakon_harness::failure::{Failure, Result, ensure};

use super::clients::{Endpoint, Writer};
use super::lab::{Lab, within};
use super::machine::Node;

/// Longest wait for a cluster that has all its components. It covers TCP's backoff and NFSv4's grace period.
pub(super) const RECOVERY_LIMIT: Duration = Duration::from_secs(240);
/// Longest wait for a failover or a start. It is below systemd's 90 s and open-iscsi's 120 s, so that
/// waiting for one of those timeouts fails.
pub(super) const FAILOVER_LIMIT: Duration = Duration::from_secs(75);
/// The same for a command, a restart or a shutdown.
pub(super) const COMMAND_LIMIT: Duration = Duration::from_secs(45);

pub(super) struct Cluster<'a> {
    pub(super) lab: Lab<'a>,
    /// The name of the configuration.
    name: &'static str,
    writers: Vec<Writer>,
}

impl<'a> Cluster<'a> {
    /// Starts the clients, and waits until the cluster is healthy.
    pub(super) fn attach(mut lab: Lab<'a>, name: &'static str, endpoints: &[Endpoint]) -> Result<Self> {
        // The setup must survive a power cut.
        for node in Node::ALL {
            lab.must(node, "sync")?;
        }
        let writers: Vec<Writer> = endpoints.iter().copied().map(Writer::start).collect();
        let mut cluster: Self = Self { lab, name, writers };
        cluster.wait_until_healthy("the setup")?;
        Ok(cluster)
    }

    pub(super) fn leader(&mut self) -> Result<Node> {
        let status: String = self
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
        let begun: Instant = Instant::now();
        self.wait_for_writes(RECOVERY_LIMIT, event)?;
        let command: String = format!("ostrakon status {} --require-successor", self.name);
        within(RECOVERY_LIMIT, &format!("a successor after {event}"), || {
            Node::HOSTS
                .into_iter()
                .try_for_each(|host| self.lab.must(host, &command).map(drop))
        })?;
        self.verify(format!("healthy {:.0?} after {event}", begun.elapsed()))
    }

    /// Waits until the cluster serves, even if it is degraded.
    pub(super) fn wait_until_serving(&mut self, event: &str) -> Result<()> {
        let begun: Instant = Instant::now();
        self.wait_for_writes(FAILOVER_LIMIT, event)?;
        self.verify(format!("serving {:.0?} after {event}", begun.elapsed()))
    }

    /// Waits until each endpoint that has power acknowledges a new write.
    fn wait_for_writes(&mut self, limit: Duration, event: &str) -> Result<()> {
        let begun: Instant = Instant::now();
        within(limit, &format!("acknowledged writes after {event}"), || {
            let is_served: bool = self.live_writers().all(|writer| {
                writer
                    .acknowledged()
                    .last()
                    .is_some_and(|write| write.sent_at > begun)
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
            let found: BTreeSet<String> = within(FAILOVER_LIMIT, "a read", || writer.endpoint.read_all())?;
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

    /// Shuts the leader down, which must be quick and clean, and returns it.
    pub(super) fn shut_down_leader(&mut self) -> Result<Node> {
        let leader: Node = self.leader()?;
        let took: Duration = self.lab.shut_down(leader)?;
        self.check_duration("the leader's shutdown", took)?;
        self.check_journal_lacks(leader, "Failed unmounting")?;
        self.wait_until_serving("the shutdown")?;
        Ok(leader)
    }

    pub(super) fn check_duration(&self, what: &str, took: Duration) -> Result<()> {
        let observation: String = format!("{what} took {took:.1?}");
        ensure(took <= COMMAND_LIMIT, || {
            format!("{observation}, expected at most {COMMAND_LIMIT:?}")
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
