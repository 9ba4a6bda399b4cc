//! Runs the `ostrakon` command on an image file, in a directory that is removed at the end of the test.

pub mod namespace;
pub mod stage;

use std::io::{BufRead, BufReader, Read};
use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, waitid};
use serde_json::Value;

use crate::cargo::binary_under_test;
use crate::cluster::PATIENCE;
use crate::cluster::reaper::Reaper;
use crate::cluster::sandbox::Sandbox;
use crate::scratch;

/// Without these arguments, a voter on an image file waits for the disks of all other tests.
pub const NO_DISK: &[&str] = &["--disk", "none"];

/// Holds the directories of all benches, so that a killed test leaves none.
static FOLDERS: LazyLock<Sandbox> =
    LazyLock::new(|| Sandbox::create(&scratch::folder(), "ostrakon").unwrap());

/// Kills the nodes and removes [`FOLDERS`], when this process ends.
static REAPER: LazyLock<Reaper> = LazyLock::new(|| Reaper::start(FOLDERS.folder()).unwrap());

/// A test fixture: a directory for one image. Its methods panic on failure.
pub struct Bench {
    folder: Sandbox,
}

impl Bench {
    /// A directory without an image.
    pub fn empty() -> Self {
        LazyLock::force(&REAPER);
        Self {
            folder: Sandbox::create(FOLDERS.folder(), "bench").unwrap(),
        }
    }

    /// The same on a disk, for tests that mount filesystems. Under `/dev/shm`, a program's mounts disappear
    /// when it exits.
    pub fn on_disk() -> Self {
        Self {
            folder: Sandbox::create(&std::env::temp_dir(), "ostrakon").unwrap(),
        }
    }

    /// A directory with a formatted image.
    pub fn formatted(quorum_count: &str) -> Self {
        Self::empty().with_image(quorum_count)
    }

    /// Formats the image.
    #[must_use]
    pub fn with_image(self, quorum_count: &str) -> Self {
        let made = self.run(&[
            "format",
            "IMAGE",
            "--size",
            "8M",
            "--clients-max",
            "100",
            "--quorum-count",
            quorum_count,
        ]);
        assert!(made.status.success(), "{made:?}");
        self
    }

    /// The path of the image.
    pub fn image(&self) -> PathBuf {
        self.folder.folder().join("image")
    }

    /// The command with these arguments. `IMAGE` stands for the path of the image.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(binary_under_test());
        let image = self.image();
        command
            .env("OSTRAKON_RUNTIME_DIR", self.folder.folder())
            .stdin(Stdio::null());
        for &argument in arguments {
            match argument {
                "IMAGE" => command.arg(&image),
                argument => command.arg(argument),
            };
        }
        command
    }

    /// Runs the command to completion.
    pub fn run(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().unwrap()
    }

    /// Runs the command and checks its exit code. Returns its stdout and stderr.
    pub fn expect(&self, code: i32, arguments: &[&str]) -> (String, String) {
        let output = self.run(arguments);
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        let (out, err) = (text(&output.stdout), text(&output.stderr));
        assert_eq!(output.status.code(), Some(code), "{arguments:?}\n{out}\n{err}");
        (out, err)
    }

    /// The output of a command that must succeed, as JSON.
    pub fn json(&self, arguments: &[&str]) -> Value {
        serde_json::from_str(&self.expect(0, arguments).0).unwrap()
    }

    /// The output of `status --json`, from the device alone.
    pub fn status(&self) -> Value {
        self.json(&["status", "IMAGE", "--json", "--offline"])
    }

    /// Starts a plain client.
    pub fn client(&self, more: &[&str]) -> Mount {
        Mount::start(self.command(&[&["mount", "IMAGE", "--json"], more].concat()))
    }

    /// Starts a voter on a free port, with `ostrakon fence-kill` as agent.
    pub fn voter(&self, more: &[&str]) -> Mount {
        self.voter_with_agent("ostrakon fence-kill", more)
    }

    /// Starts a voter on a free port with this fence agent.
    pub fn voter_with_agent(&self, agent: &str, more: &[&str]) -> Mount {
        let (addr, agent) = (free_addr(), format!("agent:{agent}"));
        let own = [
            "mount",
            "IMAGE",
            "--json",
            "--server-addr",
            &addr,
            "--fence",
            &agent,
        ];
        let has_hook = more
            .iter()
            .any(|word| ["--on-elected", "--on-deposed"].contains(word));
        let disks = if has_hook && !more.contains(&"--disk") {
            NO_DISK
        } else {
            &[]
        };
        Mount::start(self.command(&[&own, disks, more].concat()))
    }
}

/// A free port on a separate loopback address. On a shared address, an outgoing connection could take the
/// port first. A fence would also mistake two voters with one address for one host.
pub fn free_addr() -> String {
    static HOSTS: AtomicU8 = AtomicU8::new(0);
    let [_, high, low, _] = (std::process::id() << 8).to_be_bytes();
    let host = 2 + HOSTS.fetch_add(1, Ordering::Relaxed) % 250;
    TcpListener::bind((Ipv4Addr::new(127, high, low, host), 0))
        .unwrap()
        .local_addr()
        .unwrap()
        .to_string()
}

/// A node process that is killed at the end of the test.
pub struct Mount {
    child: Child,
    lines: Receiver<Value>,
    told: Vec<Value>,
    looked: usize,
}

impl Mount {
    /// Starts a node that prints its events to stdout.
    pub fn start(mut command: Command) -> Self {
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let out = child.stdout.take().unwrap();
        Self::listen(child, out)
    }

    /// Starts a node that runs a program, and prints its events to stderr.
    pub fn start_run(mut command: Command) -> Self {
        let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
        let out = child.stderr.take().unwrap();
        Self::listen(child, out)
    }

    fn listen(child: Child, out: impl Read + Send + 'static) -> Self {
        REAPER.watch(child.id()).unwrap();
        let out = BufReader::new(out);
        let (send, lines) = mpsc::channel();
        std::thread::spawn(move || {
            for line in out.lines().map_while(Result::ok) {
                let line = serde_json::from_str(&line).unwrap_or_else(|error| panic!("{line}: {error}"));
                if send.send(line).is_err() {
                    break;
                }
            }
        });
        Self {
            child,
            lines,
            told: Vec::new(),
            looked: 0,
        }
    }

    /// The id of the process.
    pub fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// Sends a signal to the process.
    pub fn signal(&self, signal: Signal) {
        rustix::process::kill_process(self.pid(), signal).unwrap();
    }

    /// Sends SIGSTOP, and waits until all threads have stopped.
    pub fn freeze(&self) {
        self.signal(Signal::STOP);
        let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        waitid(WaitId::Pid(self.pid()), options).unwrap();
    }

    /// Waits for the next event of this name.
    pub fn wait(&mut self, event: &str) -> Value {
        let begun = Instant::now();
        loop {
            while self.looked < self.told.len() {
                self.looked += 1;
                if self.told[self.looked - 1]["event"] == event {
                    return self.told[self.looked - 1].clone();
                }
            }
            match self.lines.recv_timeout(PATIENCE.saturating_sub(begun.elapsed())) {
                Ok(line) => self.told.push(line),
                Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {
                    panic!("no event {event:?}; told: {:#?}", self.told)
                }
            }
        }
    }

    /// The rid in the first event.
    pub fn rid(&mut self) -> String {
        if self.told.is_empty() {
            self.wait("started");
        }
        self.told[0]["rid"].as_str().unwrap().to_owned()
    }

    /// Waits for the process to exit.
    pub fn end(&mut self) -> ExitStatus {
        let begun = Instant::now();
        loop {
            if self.has_ended() {
                REAPER.forget(self.child.id());
                return self.child.wait().unwrap();
            }
            assert!(
                begun.elapsed() < PATIENCE,
                "the mount does not end; told: {:#?}",
                self.told
            );
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Does not reap the process, because the reaper must forget its pid first.
    fn has_ended(&self) -> bool {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        !matches!(waitid(WaitId::Pid(self.pid()), options), Ok(None))
    }

    /// All events so far.
    pub fn so_far(&mut self) -> &[Value] {
        self.told.extend(self.lines.try_iter());
        &self.told
    }

    /// All events until the end.
    pub fn all(&mut self) -> &[Value] {
        self.told.extend(self.lines.iter());
        &self.told
    }

    /// Stops the node, and checks that it exits cleanly and was not superseded.
    pub fn expect_unchallenged_end(&mut self) {
        self.signal(Signal::TERM);
        assert_eq!(self.end().code(), Some(0));
        let told = self.all();
        assert!(
            told.iter().all(|event| event["event"] != "superseded"),
            "{told:#?}"
        );
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = self.child.kill();
        REAPER.forget(self.child.id());
        let _ = self.child.wait();
    }
}
