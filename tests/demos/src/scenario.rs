//! The steps shared by the demo and `run-qemu`. Each is verified on the device.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use ostrakon_harness::cluster::device::{Ballot, Dump};
use ostrakon_harness::cluster::event::{Kind, Record};
use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::cluster::{Cluster, NodeId, Options, TEST_TIMEOUT};
use ostrakon_harness::failure::{During, Failure, Result, ensure};

use super::describe;
use super::run_qemu::guest::{EXIT_LEFT, Qemu};

/// How long a thawed leader is watched. A process that still ran would write many times meanwhile.
const OBSERVATION_TIME: Duration = Duration::from_secs(1);

/// How long a voter that is still needed is watched after it was told to leave, and a device until
/// it counts as quiet.
const SETTLE_TIME: Duration = Duration::from_millis(500);

/// The kind of host.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Machine {
    /// A process of this host.
    Linux,
    /// The x86_64 image under QEMU.
    Image,
    /// The RISC-V board under QEMU.
    Board,
    /// The RISC-V board as an elector, without a network card.
    Elector,
}

/// A host of the scenario.
pub(crate) struct Host {
    pub(crate) name: String,
    pub(crate) machine: Machine,
    /// Server address of a voter.
    pub(crate) addr: Option<SocketAddr>,
    /// Its node, unless the host was lost or has left.
    pub(crate) node: Option<NodeId>,
    /// Control line of a bare machine.
    pub(crate) line: Option<UnixStream>,
    /// Number of its starts so far. It is part of the next node's name.
    nodes: u32,
}

/// What happens to a leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    /// SIGKILL, which is a power cut for a machine under QEMU.
    Kill,
    /// SIGSTOP.
    Freeze,
    /// QEMU pauses the machine, and with it the clock. A Linux node gets SIGSTOP.
    Pause,
    /// The program panics.
    Panic,
    /// The disk does not answer any more.
    Disk,
    /// The network cable is pulled out.
    Network,
}

impl Fault {
    /// The title of the step, and what the leader is afterwards.
    pub(crate) const fn describe(self) -> [&'static str; 2] {
        match self {
            Self::Kill => ["The leader is killed (SIGKILL)", "is killed"],
            Self::Freeze => [
                "The leader freezes (SIGSTOP): connections stay open, but it does not respond",
                "is frozen",
            ],
            Self::Pause => ["The leader's machine is paused, and its clock too", "is paused"],
            Self::Panic => ["The leader panics", "panics"],
            Self::Disk => ["The leader's disk stops responding", "has lost its disk"],
            Self::Network => ["The leader's network cable is unplugged", "has lost its network"],
        }
    }
}

/// A leader that was lost.
pub(crate) struct Lost {
    pub(crate) host: usize,
    pub(crate) node: NodeId,
    pub(crate) ballot: Ballot,
}

/// The cluster and the state of the scenario.
pub(crate) struct Scenario {
    pub(crate) cluster: Cluster,
    pub(crate) hosts: Vec<Host>,
    /// Extra arguments of Linux nodes.
    times: &'static [&'static str],
    /// Starts bare machines, and Linux nodes beside them.
    pub(crate) qemu: Option<Qemu>,
    timings: Vec<(String, Duration)>,
    started: Instant,
    step: u32,
}

impl Scenario {
    pub(crate) fn new(cluster: Cluster, times: &'static [&'static str]) -> Self {
        Self {
            cluster,
            hosts: Vec::new(),
            times,
            qemu: None,
            timings: Vec::new(),
            started: Instant::now(),
            step: 0,
        }
    }

    /// Adds a host, which is switched off.
    pub(crate) fn add(&mut self, name: &str, machine: Machine, votes: bool) -> Result<()> {
        self.hosts.push(Host {
            name: name.to_owned(),
            machine,
            addr: votes.then(|| self.cluster.free_addr()).transpose()?,
            node: None,
            line: None,
            nodes: 0,
        });
        Ok(())
    }

    /// Prints the title of the next step.
    pub(crate) fn step(&mut self, title: &str) {
        self.step += 1;
        println!("\n{}. {title}", self.step);
    }

    /// Prints what happened at a moment.
    pub(crate) fn print(&self, moment: Instant, message: &str) {
        println!("{}", self.line(moment, message));
    }

    /// A line that describes what happened at a moment.
    pub(crate) fn line(&self, moment: Instant, message: &str) -> String {
        describe::line(moment.duration_since(self.started), message)
    }

    pub(crate) fn verified(&self, message: &str) {
        println!("      verified on disk: {message}");
    }

    pub(crate) fn took(&mut self, what: &str, took: Duration) {
        self.timings.push((what.to_owned(), took));
    }

    /// Prints the timings. Adds the last events to a failure that does not have them.
    pub(crate) fn end(&self, outcome: Result<()>) -> Result<()> {
        outcome.map_err(|failure| match failure.to_string() {
            text if text.contains('\n') => failure,
            text => self.cluster.failed(&text),
        })?;
        println!("\nTimings:");
        for (what, took) in &self.timings {
            println!("  {what:58} {:>8.1} ms", took.as_secs_f64() * 1e3);
        }
        let all = self.started.elapsed().as_secs_f32();
        println!("\nEvery step was verified on the device. Total time: {all:.1} s.");
        Ok(())
    }

    /// Nodes of all hosts that are mounted.
    pub(crate) fn running_nodes(&self) -> Vec<NodeId> {
        self.hosts.iter().filter_map(|host| host.node).collect()
    }

    /// Switches a host on, which nodes.
    pub(crate) fn power_on(&mut self, number: usize) -> Result<NodeId> {
        let host = &mut self.hosts[number];
        host.nodes += 1;
        let name = match host.nodes {
            1 => host.name.clone(),
            count => format!("{} (run {count})", host.name),
        };
        let node = match &self.qemu {
            Some(qemu) => qemu.start(&mut self.cluster, number, host, &name)?,
            None => {
                let options = host.addr.map_or_else(Options::client, Options::voter);
                self.cluster.mount(&name, options.with(self.times))?
            }
        };
        host.node = Some(node);
        Ok(node)
    }

    /// The host that the device names as leader.
    pub(crate) fn leader(&self) -> Result<(usize, Ballot)> {
        let status = self.cluster.status()?;
        let ballot = status.server.clone();
        let ballot = ballot.ok_or_else(|| Failure::new("the device names no leader"))?;
        let node = self.cluster.by_rid(&ballot.rid);
        let host = node.and_then(|id| self.hosts.iter().position(|host| host.node == Some(id)));
        let host = host.ok_or_else(|| self.cluster.failed(&format!("unknown leader: {status:?}")))?;
        Ok((host, ballot))
    }

    /// Switches these hosts on, and waits until all are connected.
    pub(crate) fn elect(&mut self, title: &str, hosts: std::ops::Range<usize>) -> Result<()> {
        self.step(title);
        let from = self.cluster.log().mark();
        let moment = Instant::now();
        let mut nodes = Vec::new();
        for host in hosts {
            nodes.push(self.power_on(host)?);
            let Host { name, addr, .. } = &self.hosts[host];
            let role = addr.map_or("a non-voting client".to_owned(), |addr| {
                format!("a voter at {addr}")
            });
            self.print(Instant::now(), &format!("{name} joins as {role}"));
        }
        let (serving, connected) = self.cluster.wait_settled(&nodes, from)?;
        self.print_events(serving.node, from);
        self.print(connected, "all are connected");
        self.took(
            &format!("until {} new hosts are connected", nodes.len()),
            connected - moment,
        );
        self.verify_server(&serving, None)?;
        self.verify_mounted()
    }

    /// Lets the leader fail, and waits until a successor serves all others. `silenced` says whether
    /// the successor must have known before that its predecessor is silent. One that could stop
    /// cleanly needs no proof.
    pub(crate) fn fail_over(&mut self, fault: Fault, silenced: bool) -> Result<Lost> {
        self.fail_over_with(fault, silenced, |_| Ok(()))
    }

    /// Like [`fail_over`](Self::fail_over), and calls `meanwhile` as soon as the leader has failed.
    pub(crate) fn fail_over_with(
        &mut self,
        fault: Fault,
        silenced: bool,
        meanwhile: impl FnOnce(&Self) -> Result<()>,
    ) -> Result<Lost> {
        let [title, done] = fault.describe();
        self.step(title);
        let (host, ballot) = self.leader()?;
        let from = self.cluster.log().mark();
        let moment = Instant::now();
        self.inject(host, fault)?;
        meanwhile(self)?;
        let name = &self.hosts[host].name;
        let term = ballot.term;
        self.print(moment, &format!("{name}, leader of term {term}, {done}"));
        let node = self.hosts[host].node.take();
        let node = node.ok_or_else(|| Failure::new("the leader is not running"))?;
        let (serving, connected) = self.cluster.wait_settled(&self.running_nodes(), from)?;
        self.print_events(serving.node, from);
        self.print(connected, "all others are connected to it");
        self.took(&format!("failover when the leader {done}"), connected - moment);
        let events = self.cluster.log().since(from);
        let known = |record: &Record| {
            let names = ["fenced", "silenced"].map(Some);
            names.contains(&record.event.text("event"))
                && record.event.text("victim_rid") == Some(&ballot.rid)
        };
        let known = events.iter().position(known);
        let served = events
            .iter()
            .position(|record| record.event.kind == Kind::Serving);
        ensure(
            !silenced || known.is_some_and(|known| Some(known) < served),
            || format!("it served before {ballot:?} was known to be fenced: {events:#?}"),
        )?;
        self.verify_server(&serving, Some(&ballot))?;
        // Waits until the lost leader's record is gone. After that its successor has no reason to
        // write.
        self.verify_mounted()?;
        Ok(Lost { host, node, ballot })
    }

    /// Injects a fault into a host.
    pub(crate) fn inject(&mut self, number: usize, fault: Fault) -> Result<()> {
        let host = &self.hosts[number];
        let id = host
            .node
            .ok_or_else(|| Failure::new(format!("{} is off", host.name)))?;
        let node = self.cluster.get_mut(id);
        let command = match fault {
            Fault::Kill => return node.kill(),
            Fault::Freeze => return node.freeze(),
            Fault::Pause if host.machine == Machine::Linux => return node.freeze(),
            Fault::Panic => return self.send_command(number, "panic"),
            Fault::Pause => "stop",
            Fault::Disk => "block_set_io_throttle disk0 1 0 0 0 0 0",
            Fault::Network => "set_link net0 off",
        };
        Qemu::monitor(&self.cluster, id, command)
    }

    /// Writes to the control line of a bare machine.
    pub(crate) fn send_command(&self, number: usize, command: &str) -> Result<()> {
        let Host { name, line, .. } = &self.hosts[number];
        let mut line = line
            .as_ref()
            .ok_or_else(|| Failure::new(format!("{name} has no control line")))?;
        line.write_all(format!("{command}\n").as_bytes())
            .during(format!("telling {name} to {command}"))
    }

    /// Tells a host to leave cleanly.
    pub(crate) fn unmount(&mut self, number: usize) -> Result<()> {
        match (self.hosts[number].machine, self.hosts[number].node) {
            (Machine::Linux, Some(node)) => self.cluster.get_mut(node).terminate(),
            _ => self.send_command(number, "unmount"),
        }
    }

    /// A lost host is switched on again. It is another node, with a new rid.
    pub(crate) fn rejoin(&mut self, lost: &Lost) -> Result<()> {
        let name = self.hosts[lost.host].name.clone();
        self.step(&format!("{name} rejoins"));
        if self.cluster.get(lost.node).is_running() {
            self.cluster.kill(lost.node)?;
        }
        let (_, before) = self.leader()?;
        let from = self.cluster.log().mark();
        let moment = Instant::now();
        let node = self.power_on(lost.host)?;
        let connected = self.cluster.wait_connected(&[node], from)?;
        self.print(connected, &format!("{name} is connected, with a new node ID"));
        self.took(&format!("{name} rejoins"), connected - moment);
        self.still_serves(&before)?;
        self.verify_mounted()
    }

    /// Checks that nobody was deposed.
    pub(crate) fn still_serves(&self, before: &Ballot) -> Result<()> {
        let (_, after) = self.leader()?;
        ensure(*before == after, || {
            format!("{before:?} served before, {after:?} serves now")
        })?;
        self.verified("the leader has not changed");
        Ok(())
    }

    /// Thaws a leader that was fenced, and checks that it writes nothing to the device.
    pub(crate) fn thaw(&mut self, lost: &Lost) -> Result<()> {
        let Lost { host, node, ballot } = lost;
        let name = self.hosts[*host].name.clone();
        let from = self.cluster.log().mark();
        let (_, leader) = self.leader()?;
        let before = self.cluster.dump()?;
        // The new leader may still write records of its clients.
        let mut bytes_before = Vec::new();
        for bytes in std::iter::repeat_with(|| self.outside_region(&before)) {
            let bytes = bytes?;
            if std::mem::replace(&mut bytes_before, bytes.clone()) == bytes {
                break;
            }
            std::thread::sleep(SETTLE_TIME);
        }
        self.cluster.get_mut(*node).thaw()?;
        let started = Instant::now();
        self.print(
            started,
            &format!(
                "{name} is thawed, and watched for {} s",
                OBSERVATION_TIME.as_secs()
            ),
        );
        while started.elapsed() < OBSERVATION_TIME {
            // Checks at every poll, not only at the end: the new leader could overwrite a wrong superblock.
            let (_, now) = self.leader()?;
            ensure(now == leader, || {
                format!("after the thaw the device names {now:?} as leader")
            })?;
            std::thread::sleep(Duration::from_millis(20));
        }
        let after = self.cluster.dump()?;
        let old: BTreeSet<_> = before.written_by(&ballot.rid).into_iter().collect();
        ensure(
            after
                .written_by(&ballot.rid)
                .iter()
                .all(|block| old.contains(block)),
            || {
                format!(
                    "{name} wrote after it was fenced: {:?}",
                    after.written_by(&ballot.rid)
                )
            },
        )?;
        ensure(bytes_before == self.outside_region(&after)?, || {
            "unexpected write outside the quorum region".to_owned()
        })?;
        let printed = self
            .cluster
            .log()
            .find(from, |record| (record.node == *node).then(|| record.clone()));
        let runs = self.cluster.get(*node).is_running();
        ensure(printed.is_none() && !runs, || {
            format!("{name} was fenced but keeps running: {printed:?}")
        })?;
        self.verified(&format!("{name} has written nothing since"));
        Ok(())
    }

    /// The image with zeros in place of the quorum region, where votes may be written at any time. Empty for
    /// `run-qemu`: under its short timeouts a new leader soon writes the client table again.
    fn outside_region(&self, dump: &Dump) -> Result<Vec<u8>> {
        if self.qemu.is_some() {
            return Ok(Vec::new());
        }
        let mut bytes = std::fs::read(self.cluster.image()).during("reading the image")?;
        for block in dump.region() {
            bytes[block as usize * 4096..][..4096].fill(0);
        }
        Ok(bytes)
    }

    /// A voter that is not needed leaves.
    pub(crate) fn one_leaves(&mut self) -> Result<()> {
        self.step("A voter that is not needed leaves (SIGTERM)");
        let (leader, before) = self.leader()?;
        let from = self.cluster.log().mark();
        let moment = Instant::now();
        let leaver = self.follower(leader)?;
        self.unmount(leaver)?;
        let node = self.wait_exit(leaver)?;
        self.took("a voter leaves", moment.elapsed());
        let disturbed = self.cluster.log().find(from, |record| {
            (record.node != node && record.event.kind == Kind::Disconnected).then(|| record.clone())
        });
        ensure(disturbed.is_none(), || {
            format!("it lost its leader when another node left: {disturbed:?}")
        })?;
        self.still_serves(&before)?;
        self.verify_mounted()
    }

    /// All hosts leave. A voter stays until the others can spare it.
    pub(crate) fn all_leave(&mut self) -> Result<()> {
        self.step("All nodes leave; the last voters shut down together");
        let status = self.cluster.status()?;
        let barrier = status.unmount_barrier;
        let (leader, _) = self.leader()?;
        let is_needed = status.quorum_count > 1 && status.voters() as u64 == status.quorum_count;
        let first = is_needed.then(|| self.follower(leader)).transpose()?;
        if let Some(needed) = first {
            self.unmount(needed)?;
            std::thread::sleep(SETTLE_TIME);
            let node = self.hosts[needed].node;
            let stays = node.is_some_and(|node| self.cluster.get(node).is_running());
            let name = &self.hosts[needed].name;
            ensure(stays, || format!("{name} left although it was needed"))?;
            self.print(
                Instant::now(),
                &format!("{name} is asked to leave, but waits: the others need its vote"),
            );
            self.verify_mounted()?;
        }
        let moment = Instant::now();
        let there: Vec<usize> = (0..self.hosts.len())
            .filter(|&host| self.hosts[host].node.is_some())
            .collect();
        for &host in there.iter().filter(|&&host| Some(host) != first) {
            self.unmount(host)?;
        }
        for host in there {
            self.wait_exit(host)?;
        }
        self.took("all remaining nodes leave", moment.elapsed());
        let status = self.cluster.status()?;
        let at_rest = status.clients.is_empty() && status.server_addr.is_none() && status.server.is_none();
        ensure(at_rest && status.unmount_barrier == barrier + 1, || {
            format!(
                "expected an idle volume and barrier {}; the device shows {status:?}",
                barrier + 1
            )
        })?;
        self.verified(&format!(
            "the clean shutdown is recorded (barrier {}); no leader and no nodes remain",
            barrier + 1
        ));
        Ok(())
    }

    /// Waits until a host that was told to leave has ended cleanly.
    pub(crate) fn wait_exit(&mut self, number: usize) -> Result<NodeId> {
        let Host {
            name, machine, node, ..
        } = &mut self.hosts[number];
        let node = node
            .take()
            .ok_or_else(|| Failure::new(format!("{name} is not running")))?;
        let clean = if *machine == Machine::Linux { 0 } else { EXIT_LEFT };
        let status = self.cluster.get_mut(node).wait_exit(TEST_TIMEOUT)?;
        ensure(status.code() == Some(clean), || {
            self.cluster
                .failed(&format!("{name} exited with {status}, expected {clean}"))
                .to_string()
        })?;
        let message = format!("{name} has left");
        self.print(Instant::now(), &message);
        Ok(node)
    }

    fn follower(&self, leader: usize) -> Result<usize> {
        let voters = self.hosts.iter().enumerate();
        let mut voters = voters.filter(|(_, host)| host.addr.is_some() && host.node.is_some());
        let found = voters.find(|&(number, _)| number != leader);
        found
            .map(|(number, _)| number)
            .ok_or_else(|| Failure::new("no voter but the leader is running"))
    }

    /// Checks that the device names this node as server, at its address, and everything up to its
    /// predecessor as silent.
    pub(crate) fn verify_server(&self, serving: &Record, silent: Option<&Ballot>) -> Result<()> {
        let id = serving.node;
        let name = self.cluster.name(id);
        let rid = self.cluster.rid(id)?;
        let addr = self.cluster.get(id).options().server_addr;
        let status = self.cluster.status()?;
        let server = status.server.as_ref();
        let right = server.is_some_and(|server| {
            let above = silent.is_none_or(|old| server.term > old.term && status.silent_up_to >= *old);
            server.rid == rid
                && Some(server.term) == serving.event.term
                && status.silent_up_to < *server
                && above
        });
        ensure(right && status.server_addr == addr && addr.is_some(), || {
            format!("expected {name} ({rid}) as leader after {silent:?}; the device shows {status:?}")
        })?;
        let term = serving.event.term.unwrap_or_default();
        self.verified(&format!(
            "{name} is the leader of term {term}; no earlier leader can write"
        ));
        Ok(())
    }

    /// Checks that the device records exactly the mounted hosts. Records of dead ones may need a
    /// moment to go.
    pub(crate) fn verify_mounted(&self) -> Result<()> {
        let rids: Result<BTreeSet<String>> = self
            .running_nodes()
            .into_iter()
            .map(|id| self.cluster.rid(id))
            .collect();
        let rids = rids?;
        self.cluster.wait_status(
            TEST_TIMEOUT,
            "the client table to list exactly the running nodes",
            |status| {
                status
                    .clients
                    .iter()
                    .map(|client| client.rid.clone())
                    .collect::<BTreeSet<_>>()
                    == rids
            },
        )?;
        self.verified(&format!(
            "the client table lists exactly the {} running nodes",
            rids.len()
        ));
        Ok(())
    }

    /// Prints the steps of a new leader since `from`.
    fn print_events(&self, leader: NodeId, from: Mark) {
        let steps = [
            Kind::Elected,
            Kind::Sealed,
            Kind::Fencing,
            Kind::Fenced,
            Kind::Serving,
        ];
        for record in self.cluster.log().since(from) {
            if record.node == leader
                && steps.contains(&record.event.kind)
                && let Some(line) = self.format_event(&record)
            {
                println!("{line}");
            }
        }
    }

    /// A line about an event, unless only programs need it.
    pub(crate) fn format_event(&self, record: &Record) -> Option<String> {
        let event = describe::event(&self.cluster, record)?;
        let host = describe::host(&self.cluster, record.node);
        Some(self.line(record.seen, &format!("{host} {event}")))
    }
}
