//! Starts `ostrakon etcd` on a new store.

use std::fs::File;
use std::net::TcpStream;
use std::path::PathBuf;
use std::time::Duration;

use ostrakon_harness::processes::children;
use rustix::process::Pid;

use super::client::Client;
use ostrakon_harness::fixture::{Fixture, Node, free_addr};
use ostrakon_harness::wait::find;

/// A step fails after this time. Each should take much less.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn store(size: &str) -> Fixture {
    let fixture = Fixture::empty();
    fixture.expect(
        0,
        &[
            "format",
            "IMAGE",
            "--size",
            size,
            "--quorum-count",
            "1",
            "--store",
        ],
    );
    fixture
}

pub(crate) struct Gateway {
    pub(crate) command: Node,
    pub(crate) addr: String,
    log: PathBuf,
}

impl Gateway {
    pub(crate) fn with_voter(fixture: &Fixture, more: &[&str]) -> Self {
        let voter = [
            "--server-addr",
            &free_addr(),
            "--fence",
            "agent:ostrakon fence-kill",
        ];
        Self::standalone(fixture, &[&voter, more].concat())
    }

    pub(crate) fn standalone(fixture: &Fixture, more: &[&str]) -> Self {
        Self::with_variables(fixture, more, &[])
    }

    pub(crate) fn with_variables(fixture: &Fixture, more: &[&str], variables: &[(&str, &str)]) -> Self {
        let addr = free_addr();
        let scheme = if more.contains(&"--cert-file") {
            "https"
        } else {
            "http"
        };
        let own = [
            "etcd",
            "IMAGE",
            "--json",
            "--listen-client-urls",
            &format!("{scheme}://{addr}"),
        ];
        let mut command = fixture.command(&[&own, more].concat());
        let log = fixture.image().with_file_name(&addr);
        command
            .stderr(File::create(&log).unwrap())
            .envs(variables.iter().copied());
        let gateway = Self {
            command: Node::start(command),
            addr,
            log,
        };
        gateway.wait_for_log("serving clients");
        gateway
    }

    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap()
    }

    pub(crate) fn wait_for_log(&self, words: &str) {
        find(&format!("the log says {words:?}"), || {
            self.log().contains(words).then_some(())
        });
    }

    pub(crate) fn listens(&self) -> bool {
        TcpStream::connect(&self.addr).is_ok()
    }

    /// The process of `ostrakon-etcd`.
    pub(crate) fn process(&self) -> Pid {
        let name = |pid: &Pid| std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        find("the gateway runs", || {
            children(self.command.pid())
                .into_iter()
                .find(|pid| name(pid) == "ostrakon-etcd\n")
        })
    }

    pub(crate) async fn client(&self) -> Client {
        Client::connect(&self.addr).await
    }
}
