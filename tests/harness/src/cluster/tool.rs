//! Runs the commands of the `ostrakon` binary. No other file of this harness spells out their
//! arguments.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use serde_json::Value;

use super::device::{Dump, Status};
use super::node::{Fence, Options};
use super::sandbox::Sandbox;
use crate::failure::{During, Result};
use crate::processes::output;

/// Environment variable for the directory of the nodes' lock files.
const RUNTIME_VARIABLE: &str = "OSTRAKON_RUNTIME_DIR";

/// The binary, and the image that it works on.
#[derive(Clone, Debug)]
pub struct Tool {
    binary: PathBuf,
    image: PathBuf,
    runtime_dir: PathBuf,
}

impl Tool {
    /// This binary, and the image of this directory.
    pub fn new(binary: &Path, sandbox: &Sandbox) -> Self {
        Self {
            binary: binary.to_path_buf(),
            image: sandbox.dir().join("volume.img"),
            runtime_dir: sandbox.runtime_dir(),
        }
    }

    /// The image.
    pub fn image(&self) -> &Path {
        &self.image
    }

    /// Any command of the binary, in this cluster's environment.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.binary);
        command
            .args(arguments)
            .env(RUNTIME_VARIABLE, &self.runtime_dir)
            .stdin(Stdio::null());
        command
    }

    /// Runs a command on the image: `ostrakon VERB IMAGE ARGUMENTS`.
    pub fn run(&self, verb: &str, arguments: &[&str]) -> Result<Output> {
        let mut command = self.command(&[verb]);
        command.arg(&self.image).args(arguments);
        command.output().during(format!("running {command:?}"))
    }

    /// Formats the image. With a size, makes a new file first.
    pub fn format(&self, quorum_count: u16, size: Option<u64>) -> Result<()> {
        let quorum_count = quorum_count.to_string();
        let size = size.map(|bytes| bytes.to_string());
        let mut arguments = vec!["--quorum-count", &quorum_count];
        if let Some(size) = &size {
            arguments.extend(["--size", size]);
        }
        self.succeed("format", &arguments).map(drop)
    }

    /// Makes and formats an image of a size such as `16M`, with room for this many clients.
    pub fn format_for(&self, quorum_count: usize, size: &str, clients: usize) -> Result<()> {
        let arguments = format!("--quorum-count {quorum_count} --size {size} --clients-max {clients}");
        self.succeed("format", &arguments.split(' ').collect::<Vec<_>>())
            .map(drop)
    }

    /// Makes and formats an image with a store, for two voters of which one is enough.
    pub fn format_store(&self, size: &str) -> Result<()> {
        self.succeed("format", &["--quorum-count", "1", "--store", "--size", size])
            .map(drop)
    }

    /// The same without a fence.
    pub fn format_seats(&self, size: &str) -> Result<()> {
        self.succeed(
            "format",
            &["--quorum-count", "1", "--store", "--no-fence", "--size", size],
        )
        .map(drop)
    }

    fn succeed(&self, verb: &str, arguments: &[&str]) -> Result<String> {
        output(self.command(&[verb]).arg(&self.image).args(arguments))
    }

    /// `ostrakon status --json`, from the device alone. Releases before 0.4.0 need no option for that.
    pub fn status(&self) -> Result<Status> {
        let status = self.json("status", &["--json", "--offline"]);
        Status::from_json(&status.or_else(|_| self.json("status", &["--json"]))?)
    }

    /// `ostrakon dump --json`.
    pub fn dump(&self) -> Result<Dump> {
        Dump::from_json(&self.json("dump", &["--json"])?)
    }

    fn json(&self, verb: &str, arguments: &[&str]) -> Result<Value> {
        let text = self.succeed(verb, arguments)?;
        serde_json::from_str(&text).during(format!("reading the response of {verb}: {text:?}"))
    }

    /// `ostrakon mount` with these options.
    pub fn mount_command(&self, options: &Options) -> Command {
        self.mounting("mount", options)
    }

    /// `ostrakon etcd` with the options of a node. Its gateway listens at `clients`.
    pub fn etcd_command(&self, options: &Options, clients: SocketAddr) -> Command {
        let mut command = self.mounting("etcd", options);
        command.args(["--listen-client-urls", &format!("http://{clients}")]);
        command
    }

    fn mounting(&self, verb: &str, options: &Options) -> Command {
        let mut command = self.command(&[verb, "--json"]);
        if let Some(addr) = options.server_addr {
            command.arg("--server-addr").arg(addr.to_string());
        }
        if let Some(fence) = &options.fence {
            command.arg("--fence").arg(self.fence_argument(fence));
        }
        command
            .args(&options.more)
            .arg(&self.image)
            .stdout(Stdio::piped());
        command
    }

    fn fence_argument(&self, fence: &Fence) -> String {
        match fence {
            // The program `ostrakon` is found in PATH, where it is the binary that mounts.
            Fence::Kill => "agent:ostrakon fence-kill".to_owned(),
            Fence::Lease => "lease".to_owned(),
            Fence::Other(value) => value.clone(),
        }
    }
}
