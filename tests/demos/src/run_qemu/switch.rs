//! The power switch of a cluster: it kills the process of a machine that others want fenced.

use std::fs::{File, Permissions};
use std::io::{BufRead, BufReader};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use ostrakon_harness::cluster::event::{Event, Kind};
use ostrakon_harness::cluster::log::{Log, Mark};
use ostrakon_harness::cluster::{Cluster, NodeId};
use ostrakon_harness::failure::{During, Failure, Result};
use rustix::io::Errno;
use rustix::process::{
    Pid, PidfdFlags, Signal, WaitId, WaitIdOptions, pidfd_open, pidfd_send_signal, waitid,
};

use crate::scenario::Host;

/// The fence agent of Linux nodes. It passes each request through a pipe to this program.
const AGENT: &str = r#"while IFS='=' read -r key value; do [ "$key" != ostrakon_rid ] || rid=$value; done
answer=$0.$$
mkfifo "$answer" && echo "$rid $answer" >"$0.asks" && [ "$(cat "$answer")" = done ]
"#;

/// The switch. Threads that read control lines share it.
#[derive(Clone)]
pub(crate) struct Switch {
    log: Log,
    /// Each node's process handle. Unlike a pid, it is never reused.
    plugs: Arc<Mutex<Vec<(NodeId, OwnedFd)>>>,
}

impl Switch {
    /// The switch of this cluster. It answers the fence agents of Linux nodes.
    pub(super) fn new(cluster: &Cluster, hosts: &[Host]) -> Result<Self> {
        let switch = Self {
            log: cluster.log().clone(),
            plugs: Arc::default(),
        };
        let [agent, requests, map] = ["agent", "agent.asks", "plugs"].map(|name| cluster.dir().join(name));
        std::fs::write(&agent, AGENT).during("writing a fence agent")?;
        // Without a map, a fence would take all machines for one host: they share an IP address.
        let voters = hosts
            .iter()
            .filter_map(|host| Some(format!("{} plug={}\n", host.addr?, host.name)));
        std::fs::write(&map, voters.collect::<String>()).during("writing the fence map")?;
        std::fs::set_permissions(&map, Permissions::from_mode(0o600)).during("restricting the fence map")?;
        let made = Command::new("mkfifo")
            .arg(&requests)
            .status()
            .during("running mkfifo")?;
        if !made.success() {
            return Err(Failure::new("cannot make a pipe for fence agents"));
        }
        // Also opened for writing, so that there is no EOF when an agent closes the pipe.
        let requests = File::options()
            .read(true)
            .write(true)
            .open(&requests)
            .during("opening the agents' pipe")?;
        let responder = switch.clone();
        thread::spawn(move || {
            for line in BufReader::new(requests).lines().map_while(std::io::Result::ok) {
                let Some((rid, response)) = line.split_once(' ') else {
                    continue;
                };
                let word = if responder.silence(rid) { "done" } else { "failed" };
                let response = response.to_owned();
                // Waits for the agent to read, which may be gone.
                thread::spawn(move || std::fs::write(response, word));
            }
        });
        Ok(switch)
    }

    /// The fence agent and the map for a Linux node.
    pub(super) fn agent(&self, dir: &Path) -> [String; 2] {
        [
            format!("agent:sh {}/agent", dir.display()),
            format!("{}/plugs", dir.display()),
        ]
    }

    /// Notes the process of a node.
    pub(super) fn plug_in(&self, id: NodeId, pid: u32) -> Result<()> {
        let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
        let pid = pid.ok_or_else(|| Failure::new("a process without a pid"))?;
        let process = pidfd_open(pid, PidfdFlags::empty()).during("looking for a machine's process")?;
        self.plugs
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push((id, process));
        Ok(())
    }

    /// Makes sure that no write of a node can reach the disk any more. `false` if it is unknown.
    pub(super) fn silence(&self, rid: &str) -> bool {
        let records = self.log.since(Mark::START);
        let starts = records
            .iter()
            .rev()
            .filter(|record| record.event.kind == Kind::Started);
        let mut starts = starts.map(|record| (record.node, record.event.rid.as_deref()));
        let Some((node, _)) = starts.clone().find(|(_, started)| *started == Some(rid)) else {
            return false;
        };
        // After a reset, a machine is a new node.
        if starts.find(|(id, _)| *id == node) != Some((node, Some(rid))) {
            return true;
        }
        let plugs = self.plugs.lock().unwrap_or_else(PoisonError::into_inner);
        let process = plugs.iter().find(|(id, _)| *id == node);
        process.is_some_and(|(_, process)| {
            // Both fail if the process is gone.
            let _ = pidfd_send_signal(process, Signal::KILL);
            let end = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
            while matches!(waitid(WaitId::PidFd(process.as_fd()), end), Err(Errno::INTR)) {}
            let event = Event::parse(r#"{"event":"switched_off"}"#).expect("an event");
            self.log.add(node, event);
            true
        })
    }
}
