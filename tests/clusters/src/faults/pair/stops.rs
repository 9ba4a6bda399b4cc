//! Planned stops that take long. `status` must show them, and must not prolong them.

use std::fs;
use std::process::Stdio;
use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::{Duration, Instant};

use ostrakon_harness::failure::{During, Result, ensure};
use ostrakon_harness::lan;
use rustix::process::{Pid, Signal};

use super::verdict::printed;
use super::{GATEWAY, LEADER, Pair, Program, STANDBY, WAIT_TIME, is_healthy, within};

/// Longer than the time after which a leader drops a voter that sends no reports.
const OBSERVE_TIME: Duration = Duration::from_secs(8);

fn terminate(pid: u32) -> Result<()> {
    lan::signal(Pid::from_raw(pid as i32).as_slice(), Signal::TERM)
}

impl Pair {
    /// Asks a voter to stop, and keeps it from restarting. Returns once it has begun to.
    fn stop_voter(&self, host: usize) -> Result<()> {
        let mark = self.text("log", host).len();
        self.site.is_on[host].store(false, Ordering::Relaxed);
        terminate(self.site.pids[host].load(Ordering::Relaxed))?;
        self.await_log(host, mark, "unmounting")
    }

    fn await_log(&self, host: usize, mark: usize, event: &str) -> Result<()> {
        let has_event = || self.text("log", host)[mark..].contains(&format!(r#""event":"{event}""#));
        within(WAIT_TIME, event, || ensure(has_event(), String::new)).map(drop)
    }

    fn await_exit(&self, host: usize) -> Result<()> {
        let has_ended = || self.site.pids[host].load(Ordering::Relaxed) == 0;
        within(WAIT_TIME, "the end of a voter", || {
            ensure(has_ended(), String::new)
        })?;
        ensure(self.has_gauge(host, "ostrakon_stopped{", 1), || {
            format!("the metrics of host {host} do not show its stop")
        })
    }

    /// `status` must never report health or a lost connection, and must finally have these words.
    fn observe_stop(&self, words: &str) -> Result<()> {
        let begun = Instant::now();
        let mut has_shown = false;
        while begun.elapsed() < OBSERVE_TIME {
            let status = self.try_admin(STANDBY, "status", &[])?;
            let text = printed(&status);
            // A seat's holder is listed after it has left.
            let is_lost = text.contains("not connected") && self.site.row.program != Program::Etcd;
            ensure(!is_healthy(&status) && !is_lost, || text.clone())?;
            has_shown = text.contains(words);
            sleep(Duration::from_secs(1));
        }
        ensure(has_shown, || format!("status does not say {words:?}"))
    }

    pub(super) fn stop_slow_service(&self) -> Result<()> {
        let flag = self.site.dir.join(format!("work.{LEADER}.slow"));
        fs::write(&flag, "").during("slowing the service")?;
        self.stop_voter(LEADER)?;
        self.observe_stop("is stopping, and waits for its service")?;
        self.await_exit(LEADER)?;
        fs::remove_file(flag).during("restoring the service")?;
        self.set_power(LEADER, true)
    }

    /// All voters stop while a plain client stays. They end after it, although `status --watch` keeps joining.
    pub(super) fn stop_last_quorum(&self) -> Result<()> {
        let spawn = |verb: &str, words: &[&str], output: Stdio| {
            (self
                .site
                .command(STANDBY, verb)
                .args(words)
                .stdout(output)
                .spawn())
            .during(verb)
        };
        let log = self.site.file("client", GATEWAY);
        let mut client = spawn(
            "mount",
            &["--json"],
            fs::File::create(&log).during("the client's log")?.into(),
        )?;
        let mut watch = spawn("status", &["--watch"], Stdio::null())?;
        let voters = 0..self.site.row.voters();
        let stop = || {
            within(WAIT_TIME, "the client", || {
                ensure(
                    self.text("client", GATEWAY).contains(r#""event":"connected""#),
                    String::new,
                )
            })?;
            voters.clone().rev().try_for_each(|host| self.stop_voter(host))?;
            self.observe_stop("is stopping, and waits for client")?;
            terminate(client.id())?;
            voters.clone().try_for_each(|host| self.await_exit(host))?;
            let is_released = |host: usize| {
                self.text("log", host).contains(r#""how":"barrier""#)
                    || self.text("log", host).contains(r#""how":"farewell""#)
            };
            ensure(voters.clone().all(is_released), || {
                "a voter has not left cleanly".to_owned()
            })
        };
        let stopped = stop();
        let _ = (client.kill(), client.wait(), watch.kill(), watch.wait());
        stopped?;
        voters
            .into_iter()
            .try_for_each(|host| self.set_power(host, true))?;
        within(WAIT_TIME, "the restart", || self.is_recovered()).map(drop)
    }
}
