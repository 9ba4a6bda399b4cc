//! A cluster of real processes on one image file.
//!
//! A [`Cluster`] owns a directory with the image and each node's stderr and lock file. `ostrakon fence-kill`
//! finds its target by the lock file. The nodes are killed and the directory is removed even if the test
//! process dies: see [`reaper`].

pub mod device;
pub mod event;
pub mod log;
pub mod node;
pub mod reaper;
pub mod sandbox;
pub mod tool;

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use crate::failure::{Failure, Result, ensure};
use device::{Dump, Status};
use event::{Kind, Record};
use log::{Log, Mark};
pub use node::{Fence, Node, NodeId, Options};
use reaper::Reaper;
use sandbox::Sandbox;
use tool::Tool;

/// Timeout for operations that should take milliseconds. The machine may be busy with other tests, or
/// emulated.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Bytes of a volume's image unless the test asks for another size.
pub const IMAGE_BYTES: u64 = 64 << 20;

/// Polling interval for the device.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Polling interval for the log, for conditions that span several events.
const LOG_INTERVAL: Duration = Duration::from_millis(2);

/// A formatted image and its nodes.
pub struct Cluster {
    // Drop order matters: the nodes must exit before the reaper's pipe closes.
    nodes: Vec<Node>,
    log: Log,
    tool: Tool,
    reaper: Reaper,
    sandbox: Sandbox,
}

impl Cluster {
    /// Formats a new image with this `ostrakon` binary, in a new directory below `parent`.
    pub fn format(binary: &Path, parent: &Path, name: &str, quorum_count: u16) -> Result<Self> {
        let cluster = Self::unformatted(binary, parent, name)?;
        cluster.tool.format(quorum_count, Some(IMAGE_BYTES))?;
        Ok(cluster)
    }

    /// Makes the directory and starts the reaper, but makes no image yet.
    pub fn unformatted(binary: &Path, parent: &Path, name: &str) -> Result<Self> {
        let sandbox = Sandbox::create(parent, name)?;
        let reaper = Reaper::start(sandbox.dir())?;
        let tool = Tool::new(binary, &sandbox);
        Ok(Self {
            nodes: Vec::new(),
            log: Log::start(),
            tool,
            reaper,
            sandbox,
        })
    }

    /// The image file.
    pub fn image(&self) -> &Path {
        self.tool.image()
    }

    /// The commands of the binary that read the device.
    pub fn tool(&self) -> &Tool {
        &self.tool
    }

    /// The directory of this cluster. It is removed with the cluster.
    pub fn dir(&self) -> &Path {
        self.sandbox.dir()
    }

    /// Ends this cluster's processes if its owner dies.
    pub fn reaper(&self) -> &Reaper {
        &self.reaper
    }

    /// Events of all nodes, in the order in which they arrived.
    pub fn log(&self) -> &Log {
        &self.log
    }

    /// Keeps the directory after the end of the cluster.
    pub fn keep_dir(&mut self) -> PathBuf {
        self.sandbox.keep();
        self.reaper.keep_dir();
        self.sandbox.dir().to_path_buf()
    }

    /// Starts a node.
    pub fn mount(&mut self, name: &str, options: Options) -> Result<NodeId> {
        let command = self.tool.mount_command(&options);
        self.start(name, options, command)
    }

    /// Starts a node by any command. If its stdout is a pipe, its events are read from there.
    /// Otherwise the caller adds them to the log.
    pub fn start(&mut self, name: &str, options: Options, command: Command) -> Result<NodeId> {
        let id = NodeId(self.nodes.len());
        let stderr = self.dir().join(format!("{name}.stderr"));
        let node = Node::start(id, name, options, command, stderr, &self.log, &self.reaper)?;
        self.nodes.push(node);
        Ok(id)
    }

    /// Starts a voter that fences by killing, on a free address of this cluster's own loopback
    /// network.
    pub fn voter(&mut self, name: &str) -> Result<NodeId> {
        let addr = self.free_addr()?;
        self.mount(name, Options::voter(addr))
    }

    /// Starts a non-voting client.
    pub fn client(&mut self, name: &str) -> Result<NodeId> {
        self.mount(name, Options::client())
    }

    /// A loopback address where nobody listens. No other cluster uses this network.
    pub fn free_addr(&self) -> Result<SocketAddr> {
        self.sandbox.free_addr()
    }

    /// An IP address of this cluster's own loopback network.
    pub fn ip(&self) -> IpAddr {
        self.sandbox.ip()
    }

    /// A node by its number.
    pub fn get(&self, id: NodeId) -> &Node {
        &self.nodes[id.0]
    }

    /// A node by its number, to send signals or to wait for its end.
    pub fn get_mut(&mut self, id: NodeId) -> &mut Node {
        &mut self.nodes[id.0]
    }

    /// All nodes, also those that have ended.
    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// The name a node was started with.
    pub fn name(&self, id: NodeId) -> &str {
        self.get(id).name()
    }

    /// The node's rid, from its last event. A bare-metal machine gets a new one at each reset.
    pub fn rid(&self, id: NodeId) -> Result<String> {
        let rid = |record: &Record| (record.node == id).then(|| record.event.rid.clone()).flatten();
        let what = format!("{} to report its rid", self.name(id));
        let first = self.wait(Mark::START, TEST_TIMEOUT, &what, rid)?;
        Ok(self
            .log
            .since(Mark::START)
            .iter()
            .rev()
            .find_map(rid)
            .unwrap_or(first))
    }

    /// The node with this rid.
    pub fn by_rid(&self, rid: &str) -> Option<NodeId> {
        self.log.find(Mark::START, |record| {
            (record.event.rid.as_deref() == Some(rid)).then_some(record.node)
        })
    }

    /// Waits until `pick` returns something for a record after `from`. On failure the error holds
    /// the last output of every node.
    pub fn wait<T>(
        &self,
        from: Mark,
        limit: Duration,
        what: &str,
        pick: impl FnMut(&Record) -> Option<T>,
    ) -> Result<T> {
        self.log.wait(from, limit, pick).ok_or_else(|| {
            self.failed(&format!(
                "timed out after {} s waiting for {what}",
                limit.as_secs_f32()
            ))
        })
    }

    /// Waits for an event of one node.
    pub fn wait_event(&self, id: NodeId, kind: Kind, from: Mark) -> Result<Record> {
        self.wait(
            from,
            TEST_TIMEOUT,
            &format!("{} to be {kind:?}", self.name(id)),
            |record| (record.node == id && record.event.kind == kind).then(|| record.clone()),
        )
    }

    /// Waits until each of these nodes has connected after `from`, and all are connected to the
    /// newest server. The first server may have yielded to another. Returns the newest server's
    /// `serving` event, and when the last mount connected.
    pub fn wait_settled(&self, ids: &[NodeId], from: Mark) -> Result<(Record, Instant)> {
        self.wait_settled_among(|| ids.to_vec(), from)
    }

    /// Like [`wait_connected`](Self::wait_connected), for a quorum that is no majority. Several candidates can then
    /// seal their ballots, and the highest must fence the others. Returns the nodes that survive this.
    pub fn wait_survivors(&self, ids: &[NodeId], from: Mark) -> Result<Vec<NodeId>> {
        let survivors = || {
            ids.iter()
                .copied()
                .filter(|&id| !self.is_fenced_candidate(id))
                .collect()
        };
        self.wait_settled_among(survivors, from)?;
        Ok(survivors())
    }

    fn is_fenced_candidate(&self, id: NodeId) -> bool {
        let records = self.log.since(Mark::START);
        let of_kind = |kind: Kind| records.iter().filter(move |record| record.event.kind == kind);
        let Some(seal) = of_kind(Kind::Sealed).find(|record| record.node == id) else {
            return false;
        };

        let rid = &seal.event.object["rid"];
        let is_fenced = of_kind(Kind::Fenced).any(|record| record.event.object["victim_rid"] == *rid);
        is_fenced && !self.get(id).is_running()
    }

    fn wait_settled_among(&self, nodes: impl Fn() -> Vec<NodeId>, from: Mark) -> Result<(Record, Instant)> {
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            let ids = nodes();
            if let Some(found) = settled(&self.log.since(Mark::START), &self.log.since(from), &ids) {
                return Ok(found);
            }
            if Instant::now() > deadline {
                let names: Vec<&str> = ids.iter().map(|&id| self.name(id)).collect();
                return Err(self.failed(&format!(
                    "timed out after {} s waiting for {} to be connected to one leader",
                    TEST_TIMEOUT.as_secs_f32(),
                    names.join(", ")
                )));
            }
            std::thread::sleep(LOG_INTERVAL);
        }
    }

    /// Like [`wait_settled`](Self::wait_settled), but returns only the time at which the last node connected.
    pub fn wait_connected(&self, ids: &[NodeId], from: Mark) -> Result<Instant> {
        self.wait_settled(ids, from).map(|(_, connected)| connected)
    }

    /// The result of `ostrakon status`.
    pub fn status(&self) -> Result<Status> {
        self.tool.status()
    }

    /// The result of `ostrakon dump`.
    pub fn dump(&self) -> Result<Dump> {
        self.tool.dump()
    }

    /// Polls the device until it has the expected status.
    pub fn wait_status(
        &self,
        limit: Duration,
        what: &str,
        mut expected: impl FnMut(&Status) -> bool,
    ) -> Result<Status> {
        let started = Instant::now();
        loop {
            let status = self.status()?;
            if expected(&status) {
                return Ok(status);
            }
            if started.elapsed() > limit {
                return Err(self.failed(&format!(
                    "waited for the device to show {what}; it shows {status:?}"
                )));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Waits until a node ends, and fails unless its exit is clean.
    pub fn wait_clean_exit(&mut self, id: NodeId) -> Result<()> {
        let name = self.name(id).to_owned();
        let status = self.get_mut(id).wait_exit(TEST_TIMEOUT);
        match status {
            Ok(status) => ensure(status.success(), || {
                self.failed(&format!("{name} exited with {status}")).to_string()
            }),
            Err(error) => Err(self.failed(&error.to_string())),
        }
    }

    /// Kills a node and reaps its process.
    pub fn kill(&mut self, id: NodeId) -> Result<()> {
        self.get_mut(id).kill()?;
        self.get_mut(id).wait_exit(TEST_TIMEOUT).map(drop)
    }

    /// Fails if anybody was elected, lost its server or stopped serving after `from`.
    pub fn expect_undisturbed(&self, from: Mark) -> Result<()> {
        let disturbances = [Kind::Disconnected, Kind::Elected, Kind::StoppedServing];
        let disturbed = self.log.find(from, |record| {
            disturbances.contains(&record.event.kind).then(|| record.clone())
        });
        ensure(disturbed.is_none(), || {
            self.failed(&format!("disturbed: {disturbed:?}")).to_string()
        })
    }

    /// The last events of all nodes, a line each.
    pub fn tail(&self, count: usize) -> String {
        let names: Vec<&str> = self.nodes.iter().map(Node::name).collect();
        self.log.tail(&names, count)
    }

    /// An error with this message and the recent output of every node.
    pub fn failed(&self, message: &str) -> Failure {
        let mut text = format!("{message}\n{}", self.tail(60));
        for node in &self.nodes {
            text.push_str(&node.stderr_tail(12));
        }
        Failure::new(text)
    }
}

/// The newest server of `all`, if the last event of each of these nodes in `since` connects it to
/// that server. Also returns when the last of them connected.
fn settled(all: &[Record], since: &[Record], ids: &[NodeId]) -> Option<(Record, Instant)> {
    let servers = all.iter().filter(|record| record.event.kind == Kind::Serving);
    let server = servers.max_by_key(|record| (record.event.term, record.event.rid.clone()))?;
    let mut last = server.seen;
    for &id in ids {
        let kinds = [Kind::Started, Kind::Connected, Kind::Disconnected];
        let state = since
            .iter()
            .rev()
            .find(|record| record.node == id && kinds.contains(&record.event.kind))?;
        let to_server = state.event.text("server_rid") == server.event.rid.as_deref();
        if state.event.kind != Kind::Connected || !to_server {
            return None;
        }
        last = last.max(state.seen);
    }
    Some((server.clone(), last))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(node: usize, line: &str) -> Record {
        Record {
            node: NodeId(node),
            seen: Instant::now(),
            event: event::Event::parse(line).expect("an event"),
        }
    }

    #[test]
    fn cluster_is_settled_when_all_are_connected_to_newest_server() {
        let serving = |node, term, rid| {
            record(
                node,
                &format!(r#"{{"event":"serving","rid":"{rid}","at_ms":1,"term":{term}}}"#),
            )
        };
        let connection = |node, event: &str, rid| {
            record(
                node,
                &format!(r#"{{"event":"{event}","rid":"r{node}","at_ms":1,"term":1,"server_rid":"{rid}"}}"#),
            )
        };
        let ids = [NodeId(0), NodeId(1)];
        let mut log = vec![serving(0, 1, "r0"), connection(0, "connected", "r0")];
        assert!(settled(&log, &log, &ids).is_none(), "one has not connected");
        log.push(connection(1, "connected", "r0"));
        let (server, _) = settled(&log, &log, &ids).expect("both have");
        assert_eq!(server.node, NodeId(0));
        assert!(
            settled(&log, &log[3..], &ids).is_none(),
            "they had before the mark"
        );
        log.push(serving(1, 2, "r1"));
        assert!(settled(&log, &log, &ids).is_none(), "to its predecessor");
        log.push(connection(0, "disconnected", "r0"));
        log.push(connection(1, "connected", "r1"));
        assert!(settled(&log, &log, &ids).is_none(), "one of them has not again");
        log.push(connection(0, "connected", "r1"));
        let (server, _) = settled(&log, &log, &ids).expect("both have");
        assert_eq!(server.event.term, Some(2));
    }
}
