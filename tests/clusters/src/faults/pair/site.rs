//! The command lines of each host, and the service manager that keeps its voter running.

use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use ostrakon_harness::fixture::namespace;

use super::{CLIENT_PORT, Fault, GATEWAY, Program, Site};

/// With the flag `slow`, it stops serving when it is told to, and then needs 20 s to exit.
const SERVICE: &str = r#"[ -e "$0.broken" ] && sleep 1.5 && exit 1
trap '[ ! -e "$0.slow" ] || sleep 20; exit' TERM
while echo >>"$0"; do sleep 0.25; done"#;

impl Site {
    pub(super) fn file(&self, name: &str, host: usize) -> PathBuf {
        self.dir.join(format!("{name}.{host}"))
    }

    /// `ostrakon` on a host.
    pub(super) fn program(&self, host: usize) -> Command {
        let mut command = Command::new(&self.binary);
        command
            .env("OSTRAKON_RUNTIME_DIR", self.file("run", host))
            .env("OSTRAKON_STATE_DIR", self.file("state", host));
        if self.row.program == Program::Replicas {
            let script = r#"mount --bind "$0/shared" "$0/shared" && exec "$@""#;
            command = namespace::within(
                &[
                    "unshare",
                    "--mount",
                    "sh",
                    "-c",
                    script,
                    &self.dir.to_string_lossy(),
                ],
                &command,
            );
        }
        self.lan.within(host, &command)
    }

    /// `ostrakon VERB DEVICE` on a host.
    pub(super) fn command(&self, host: usize, verb: &str) -> Command {
        let mut command = self.program(host);
        command.args(verb.split(' ')).arg(&self.devices[host]);
        command
    }

    /// The configuration file of a host's voter, or else its device.
    pub(super) fn name(&self, host: usize) -> PathBuf {
        match self.row.program {
            Program::Mount => self.dir.join("cluster.toml"),
            Program::Etcd | Program::Run | Program::Replicas => self.devices[host].clone().into(),
        }
    }

    /// `ostrakon VERB NAME` with the arguments of that host's voter.
    pub(super) fn voter(&self, host: usize, verb: &str) -> Command {
        let mut command = self.program(host);
        command.arg(verb).arg(self.name(host));
        let is_replicated = self.row.program == Program::Replicas;
        command.args((verb != "check").then_some("--json"));
        command.args(is_replicated.then(|| format!("--copy={}", self.replicas[host])));
        command.args(["--server-addr", &self.lan.addr(host).to_string()]);
        command.arg("--metrics-file").arg(self.file("metrics", host));
        match self.row.fault {
            Fault::LinkHangs | Fault::LinkGoneAfterGateway => {
                command.args(["--must-reach", &self.lan.addr(GATEWAY).ip().to_string()])
            }
            Fault::DiskHangs | Fault::DiskWritesHang | Fault::DiskSlow if is_replicated => {
                command.arg("--copy-stall-file").arg(self.file("stall", host))
            }
            Fault::HookGone => command.arg("--on-connected").arg(self.file("hook", host)),
            Fault::WitnessHangs
            | Fault::DiskHangs
            | Fault::DiskWritesHang
            | Fault::DiskSlow
            | Fault::DiskWritesHangOfThreeHosts => {
                command.arg("--io-stall-file").arg(self.file("stall", host))
            }
            Fault::ServiceStopsSlowly => command.arg("--stop-timeout-ms=60000"),
            Fault::LastQuorumStops => command.arg("--unmount-timeout-ms=180000"),
            Fault::SecondNetworkFlaps => command.arg("--address=10.78.0.100/24@eth1"),
            Fault::SwitchRestartWithThirdVoter if verb != "mount" => {
                command.arg("--address=10.78.0.100/24@eth0")
            }
            _ if self.row.has_tls() => command
                .arg(format!(
                    "--listen-client-urls=https://{}:2380",
                    self.lan.addr(host).ip()
                ))
                .args(
                    [("cert", "cert"), ("key", "key"), ("trusted-ca", "ca")]
                        .map(|(option, name)| format!("--{option}-file={}", self.file(name, host).display())),
                ),
            _ => &mut command,
        };
        match self.row.program {
            Program::Etcd | Program::Replicas => command.args([
                format!("--seat={}", host + 1),
                format!("--listen-client-urls=http://0.0.0.0:{CLIENT_PORT}"),
                "--allow-plain-http".to_owned(),
            ]),
            Program::Run | Program::Mount => command.args([
                format!("--fence=script:{}", self.dir.join("switch").display()),
                format!("--fence-param={}", self.lan.namespace(host)),
            ]),
        };
        if self.row.program == Program::Run && verb != "mount" {
            command
                .args([
                    &format!("--node=h{host}"),
                    "--disk=none",
                    "--",
                    "sh",
                    "-c",
                    SERVICE,
                ])
                .arg(self.file("work", host));
        }
        command
    }

    fn start(&self, host: usize) -> std::io::Result<Child> {
        let verb = match self.row.program {
            Program::Run if host == GATEWAY && self.row.has_plain_voter() => "mount",
            Program::Run => "run",
            Program::Mount => "mount",
            Program::Etcd | Program::Replicas => "etcd",
        };
        let mut command = self.voter(host, verb);
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.file("log", host))?;
        command.stdout(log.try_clone()?).stderr(log).spawn()
    }

    /// Restarts each voter 5 s after it exits, as the packaged units do.
    pub(super) fn manage(&self) {
        let mut voters: [(Option<Child>, Instant); 3] = [(); 3].map(|()| (None, Instant::now()));
        while !self.has_exited.load(Ordering::Relaxed) {
            for (host, (voter, due)) in voters.iter_mut().enumerate() {
                if voter
                    .take_if(|voter| !matches!(voter.try_wait(), Ok(None)))
                    .is_some()
                {
                    *due = Instant::now() + Duration::from_secs(5);
                }
                if voter.is_none() && Instant::now() >= *due && self.is_on[host].load(Ordering::Relaxed) {
                    *voter = self.start(host).ok();
                }
                self.pids[host].store(voter.as_ref().map_or(0, Child::id), Ordering::Relaxed);
            }
            thread::sleep(Duration::from_millis(50));
        }
        for (host, (voter, _)) in voters.into_iter().enumerate() {
            if let Some(mut voter) = voter {
                let _ = (voter.kill(), voter.wait());
            }
            let _ = self.lan.kill(host);
        }
    }
}
