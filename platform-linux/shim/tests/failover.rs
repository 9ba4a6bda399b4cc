//! Takes two processes of `examples/voter.rs` through a failover.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use ostrakon_harness::fixture::free_addr;
use ostrakon_harness::wait;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

fn example(directory: &Path) -> Command {
    let mut command = Command::new(ostrakon_harness::cargo::example("voter"));
    command.current_dir(directory).env("TMPDIR", directory);
    command
}

/// A child process, which is killed on drop.
struct Voter {
    process: Child,
    log_path: PathBuf,
}

impl Voter {
    fn start(directory: &Path) -> Self {
        let addr = free_addr();
        let log_path = directory.join(&addr);
        let process = example(directory)
            .args(["run", "image", &addr])
            .stdout(File::create(&log_path).unwrap())
            .spawn()
            .unwrap();
        Self { process, log_path }
    }

    /// On an overloaded machine, a timeout can get a voter evicted.
    fn restart_if_exited(&mut self) {
        if let Some(status) = self.process.try_wait().unwrap() {
            assert_eq!(status.code(), Some(1), "the voter crashed");
            *self = Self::start(self.log_path.parent().unwrap());
        }
    }

    fn log(&self) -> String {
        fs::read_to_string(&self.log_path).unwrap_or_default()
    }

    fn count(&self, event: &str) -> usize {
        self.log().matches(event).count()
    }

    fn is_leader(&self) -> bool {
        let log = self.log();
        log.rfind("LEADER") > log.rfind("STANDBY")
    }

    /// Checks the role again once the process has stopped, because it may have just stepped down.
    fn freeze_if_leader(&self) -> bool {
        if !self.is_leader() {
            return false;
        }
        let pid = Pid::from_child(&self.process);
        let options =
            WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT | WaitIdOptions::NOHANG;
        kill_process(pid, Signal::STOP).unwrap();
        if wait::find("the leader to stop", || {
            waitid(WaitId::Pid(pid), options).unwrap()
        })
        .stopped()
            && self.is_leader()
        {
            return true;
        }
        kill_process(pid, Signal::CONT).unwrap();
        false
    }
}

impl Drop for Voter {
    fn drop(&mut self) {
        _ = self.process.kill();
        _ = self.process.wait();
        println!("{}:\n{}", self.log_path.display(), self.log());
    }
}

#[test]
fn standby_takes_over_only_after_the_leader_has_exited() {
    let directory = tempfile::tempdir().unwrap();
    assert!(
        example(directory.path())
            .args(["format", "image"])
            .status()
            .unwrap()
            .success()
    );
    let mut voters: [Voter; 2] = std::array::from_fn(|_| Voter::start(directory.path()));
    wait::until("a leader with a connected standby", || {
        for voter in &mut voters {
            voter.restart_if_exited();
        }
        voters.swap(0, 1);
        voters[1].count("Connected") > 0 && voters[0].freeze_if_leader()
    });
    let [leader, mut standby] = voters;

    wait::until("the fence to fail while the leader is frozen", || {
        standby.restart_if_exited();
        assert!(!standby.is_leader(), "split brain");
        standby.count("FenceFailed") > 0
    });

    drop(leader);
    wait::until("the standby to lead", || {
        standby.restart_if_exited();
        standby.is_leader()
    });
}
