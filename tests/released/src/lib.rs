//! A volume in a directory of its own, on which the programs of several releases can work.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use ostrakon_harness::cluster::event::{Kind, Record};
use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::cluster::{Cluster, NodeId, Options};
use ostrakon_harness::failure::{During, Result};
use ostrakon_harness::processes::output;
use ostrakon_harness::released;
use ostrakon_harness::scratch;
use serde_json::Value;

/// The name of the image in command lines.
const IMAGE: &str = "IMAGE";

/// A cluster whose commands are written as lines.
pub struct Trial {
    /// The image and its nodes.
    pub cluster: Cluster,
    /// The program that the next command or node uses.
    pub program: PathBuf,
}

impl Trial {
    /// A directory without an image.
    pub fn new(program: &Path) -> Result<Self> {
        Ok(Self {
            cluster: Cluster::unformatted(program, &scratch::dir(), "released")?,
            program: program.to_owned(),
        })
    }

    /// A directory with an image that a release wrote.
    pub fn of_stored(program: &Path, name: &str) -> Result<Self> {
        let trial = Self::new(program)?;
        trial.write(trial.cluster.image(), released::stored(name)?)?;
        Ok(trial)
    }

    /// Writes a file into the directory, for its owner alone.
    pub fn write(&self, name: impl AsRef<Path>, content: impl AsRef<[u8]>) -> Result<PathBuf> {
        let path = self.cluster.dir().join(name);
        fs::write(&path, content)
            .and_then(|()| fs::set_permissions(&path, fs::Permissions::from_mode(0o700)))
            .during(format!("writing {}", path.display()))?;
        Ok(path)
    }

    /// Builds a command from space-separated arguments. `''` is an empty argument.
    pub fn command(&self, line: &str) -> Command {
        let mut command = Command::new(&self.program);
        for word in line.split_whitespace() {
            match word {
                IMAGE => command.arg(self.cluster.image()),
                "''" => command.arg(""),
                word => command.arg(word),
            };
        }
        let dir = self.cluster.dir();
        command
            .env("OSTRAKON_RUNTIME_DIR", dir.join("runtime"))
            .env("OSTRAKON_STATE_DIR", dir.join("state"));
        command.current_dir(dir).stdin(Stdio::null());
        command
    }

    /// The output of a line that must succeed.
    pub fn run(&self, line: &str) -> Result<String> {
        output(&mut self.command(line))
    }

    /// The output of `status --json`.
    pub fn status(&self) -> Result<Value> {
        serde_json::from_str(&self.run("status IMAGE --json")?).during("reading the status")
    }

    /// Starts a command that prints events.
    pub fn start(&mut self, mut command: Command) -> Result<NodeId> {
        let name = format!("mount{}", self.cluster.nodes().len());
        command.stdout(Stdio::piped());
        self.cluster.start(&name, Options::client(), command)
    }

    /// Starts a line of `mount` or `run` as a voter that fences by killing.
    pub fn voter(&mut self, line: &str) -> Result<NodeId> {
        let mut command = self.command(&format!(
            "{line} --json --server-addr {}",
            self.cluster.free_addr()?
        ));
        command.args(["--fence", "agent:ostrakon fence-kill"]);
        self.start(command)
    }

    /// Starts this many voters, and returns them with the event of their server.
    pub fn elect(&mut self, count: u64) -> Result<(Vec<NodeId>, Record)> {
        let voters = (0..count)
            .map(|_| self.voter("mount IMAGE"))
            .collect::<Result<Vec<_>>>()?;
        let (serving, _) = self.cluster.wait_settled(&voters, Mark::START)?;
        Ok((voters, serving))
    }

    /// Waits for the first event of this kind.
    pub fn wait(&self, node: NodeId, kind: Kind) -> Result<Record> {
        self.cluster.wait_event(node, kind, Mark::START)
    }

    /// Lets these nodes leave together, and fails unless all leave cleanly.
    pub fn leave(&mut self, nodes: &[NodeId]) -> Result<()> {
        nodes
            .iter()
            .try_for_each(|&node| self.cluster.get_mut(node).terminate())?;
        nodes
            .iter()
            .try_for_each(|&node| self.cluster.wait_clean_exit(node))
    }
}
