//! One round: two hosts with one setup and fresh disks, and many faults.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use ostrakon_harness::cargo::target_dir;
use ostrakon_harness::failure::{During, Failure, Result, ensure};
use ostrakon_harness::processes::output;
use ostrakon_harness::rng::Rng;

use super::super::target::Target;
use super::super::{Lab, hosts};
use super::Counts;
use super::plan::{Fault, Setup, pick, time};
use super::proxy::Proxy;
use crate::lab::{self, Node, OFF, Scratch};

/// XFS needs 300 MiB. The mark lies after the filesystem.
const FILESYSTEM_MIB: u64 = 304;

/// Longest time without a working program when all faults are over. It includes a boot.
const TEST_TIMEOUT: Duration = Duration::from_secs(240);

/// Events of ostrakon at which faults are aimed.
const STEPS: [&str; 7] = [
    " elected ",
    " sealed ",
    " fenced ",
    " serving ",
    " hook ",
    " program_",
    " superseded ",
];

const INTRUDE: &str = "rm -f /tmp/leave; (cd /proc/$(pidof scribe)/root/data && \
    until [ -e /tmp/leave ]; do echo >>intruder; sync intruder; sleep 1; done) 2>/dev/null &";
const NO_STANDBY: &str = "standby --node host$HOST --off";
const NO_MAINTENANCE: &str = "maintenance --off";
const PEEK: &str = "(dd of=/dev/null bs=1M count=2; sleep 90) </dev/data 2>/dev/null &";

#[derive(Clone, Copy, PartialEq)]
enum Power {
    Booting,
    Up,
    /// The host is switched on again at this time.
    Off(Instant),
}

struct Host {
    power: Power,
    /// Number of the guest's lines that were read.
    read: usize,
}

const BOOTING: Host = Host {
    power: Power::Booting,
    read: 0,
};

pub(super) struct Round<'a> {
    hosts: [Host; 2],
    lab: Lab,
    proxy: Proxy,
    setup: &'a Setup,
    counts: &'a mut Counts,
    started_at: Instant,
    log: File,
    /// Number of durable records of each term, and when the last one was reported.
    durable: BTreeMap<usize, (usize, Instant)>,
    /// The host that reported the last durable record, and when.
    leader: (usize, Instant),
    /// Number of reported [`STEPS`].
    steps: usize,
}

impl<'a> Round<'a> {
    pub(super) fn start(
        lab_setup: &lab::Setup,
        ostrakon: &Path,
        setup: &'a Setup,
        counts: &'a mut Counts,
    ) -> Result<Self> {
        let scratch = Scratch::create(&target_dir(), "scsi")?;
        let target = Target::start(&scratch, (FILESYSTEM_MIB + 1) << 20)?;
        let proxy = Proxy::start(target.port)?;
        let data = target.disk("data");
        let size = format!("{FILESYSTEM_MIB}m");
        match setup.filesystem {
            "xfs" => output(Command::new("mkfs.xfs").arg(format!("-dsize={size}")).arg(data))?,
            _ => output(Command::new("mkfs.ext4").arg("-b4096").arg(data).arg(size))?,
        };
        let volume = target.disk("volume");
        output(
            Command::new(ostrakon)
                .args(["format", "--quorum-count", "1"])
                .arg(volume),
        )?;

        let variables = if setup.short_timeouts { "HASTY=1" } else { "" };
        let machines = hosts::machines(&scratch, proxy.ports, variables)?;
        let log = File::create(scratch.dir().join("log")).during("creating the log")?;
        let started_at = Instant::now();
        Ok(Self {
            hosts: [BOOTING; 2],
            lab: Lab::power_on(lab_setup, "campaign", scratch, machines, target)?,
            proxy,
            setup,
            counts,
            started_at,
            log,
            durable: BTreeMap::new(),
            leader: (0, started_at),
            steps: 0,
        })
    }

    /// Plays the round. If it fails, its directory stays, with the log and the disks.
    pub(super) fn play(mut self, rng: &mut Rng, length: Duration) -> Result<()> {
        let mut played = self.recover(true);
        while played.is_ok() && self.started_at.elapsed() < length {
            played = if self.setup.has_liar() {
                self.pause_leader()
            } else {
                self.episode(rng)
            };
        }
        let played = played.and_then(|()| self.check_filesystem());

        let writers = std::mem::take(&mut self.proxy.state().writers);
        self.counts.add("writes", writers.writes);
        self.counts.add("terms", writers.terms);
        self.counts.add("host changes", writers.host_changes);
        self.counts.add(
            "durable records",
            self.durable.values().map(|(count, _)| count).sum(),
        );
        played.map_err(|failure| {
            self.note(Instant::now(), &format!("FAILED: {failure}"));
            self.lab.scratch.sandbox.keep();
            self.lab.scratch.reaper.keep_dir();
            Failure::new(format!(
                "{failure}; see {}",
                self.lab.scratch.dir().join("log").display()
            ))
        })
    }

    /// Causes up to four faults that overlap, ends them, and waits for a leader.
    fn episode(&mut self, rng: &mut Rng) -> Result<()> {
        let mut faults = Vec::new();
        let steps = self.steps;
        for _ in 0..pick(rng, &[1, 2, 2, 3, 3, 4]) {
            let fault = self.setup.fault(rng);
            let is_leader = (rng.below(4) > 0) != matches!(fault, Fault::AgentMode(_) | Fault::Peek);
            let host = self.leader.0 ^ usize::from(!is_leader);
            let hosts = if fault.may_hit_both() && rng.below(4) == 0 {
                2
            } else {
                1
            };
            for host in [host, 1 - host].into_iter().take(hosts) {
                if self.hosts[host].power != Power::Up {
                    continue;
                }
                let name = format!("{fault:?}");
                self.counts.add(name.split('(').next().unwrap_or_default(), 1);
                self.set(host, fault, true);
                faults.push((host, fault));
            }
            if rng.below(2) == 0 {
                // The next fault hits a step of a stop or of a failover.
                let steps = self.steps + 1 + rng.index(4);
                self.run_until(Duration::from_secs(6), |round| round.steps >= steps)?;
            } else {
                self.run_for(time(rng, &[100, 1500, 6000]))?;
            }
        }
        if rng.below(2) == 0 {
            // A write that waits for its path does harm only after the next program has begun.
            let terms = self.durable.len();
            self.run_until(Duration::from_secs(7), |round| round.durable.len() > terms)?;
            let is_over =
                |round: &Self| round.durable.len() > terms || (round.works() && round.steps == steps);
            self.run_until(Duration::from_secs(25), is_over)?;
        } else {
            self.run_for(time(rng, &[500, 5000, 20_000]))?;
        }
        while !faults.is_empty() {
            let (host, fault) = faults.swap_remove(rng.index(faults.len()));
            self.set(host, fault, false);
            self.run_for(time(rng, &[100, 2000]))?;
        }
        // Some episodes begin in the middle of a failover.
        match rng.below(8) {
            0 | 1 => Ok(()),
            choice => self.recover(choice > 2),
        }
    }

    /// Pauses the leader's host until the next program works. Only a fence keeps it from writing
    /// afterwards. After most other faults, the old program ends before the next one begins.
    fn pause_leader(&mut self) -> Result<()> {
        let host = self.leader.0;
        self.counts.add("Pause", 1);
        self.set(host, Fault::Pause, true);
        self.run_until(TEST_TIMEOUT, |round| round.leader.0 != host)?;
        self.set(host, Fault::Pause, false);
        self.run_for(Duration::from_secs(10))?;
        self.recover(true)
    }

    /// Begins or ends a fault.
    fn set(&mut self, host: usize, fault: Fault, begins: bool) {
        let what = if begins { "begins" } else { "ends" };
        self.note(
            Instant::now(),
            &format!("FAULT of host {} {what}: {fault:?}", host + 1),
        );
        let mut state = self.proxy.state();
        let routes = &mut state.routes[host];
        match fault {
            Fault::Reset(disk) if begins => routes[disk as usize].reset(),
            Fault::Slow(disk, delay) => {
                routes[disk as usize].delay = Duration::from_millis(if begins { delay } else { 0 })
            }
            Fault::Mute(disk) => routes[disk as usize].mute = begins,
            _ => {}
        }
        drop(state);
        if self.hosts[host].power != Power::Up {
            return;
        }
        let guest = &mut self.lab.guests[host];
        // This fails if the host has just been switched off.
        let _ = match (fault, begins) {
            (Fault::Terminate(target), true) => guest.send_line(&format!("service signal TERM {target}")),
            (Fault::Kill(target), true) => guest.send_line(&format!("service signal KILL {target}")),
            (Fault::Stop(target), true) => guest.send_line(&format!("service signal STOP {target}")),
            (Fault::Stop(_), false) => guest.send_line("service signal CONT all"),
            (Fault::Pause, _) => guest.send_command(if begins { "stop" } else { "cont" }),
            (Fault::Cut(links), _) => {
                let state = if begins { "off" } else { "on" };
                links
                    .iter()
                    .try_for_each(|link| guest.send_command(&format!("set_link {link} {state}")))
            }
            (Fault::HangIscsid, true) => guest.send_line("killall -STOP iscsid"),
            (Fault::HangIscsid, false) => guest.send_line("killall -CONT iscsid"),
            (Fault::Intrude, true) => guest.send_line(INTRUDE),
            (Fault::Intrude, false) => guest.send_line("touch /tmp/leave"),
            (Fault::Peek, true) => guest.send_line(PEEK),
            (Fault::Move, true) => guest.send_line(&admin_command("move")),
            (Fault::Standby, true) => guest.send_line(&admin_command("standby --node host$HOST")),
            (Fault::Maintenance, true) => guest.send_line(&admin_command("maintenance")),
            (Fault::Standby, false) => guest.send_line(&admin_command(NO_STANDBY)),
            (Fault::Maintenance, false) => guest.send_line(&admin_command(NO_MAINTENANCE)),
            (Fault::PowerOff, true) => guest.send_command("quit"),
            (Fault::Reboot, true) => guest.send_line("reboot -f &"),
            (Fault::AgentMode(mode), true) => guest.send_line(&format!("echo {mode} >/tmp/mood")),
            (Fault::AgentMode(_), false) => guest.send_line(": >/tmp/mood"),
            _ => Ok(()),
        };
    }

    /// Waits until a program makes records durable, and if asked until both hosts are up.
    fn recover(&mut self, both: bool) -> Result<()> {
        let started_at = Instant::now();
        let mut retried_at = started_at;
        loop {
            self.run_for(Duration::from_millis(200))?;
            let works = self.leader.1 > started_at + Duration::from_secs(1) && self.works();
            let is_up = self.hosts.iter().all(|host| host.power == Power::Up);
            if works && (is_up || !both) {
                self.counts.longest_recovery = self.counts.longest_recovery.max(started_at.elapsed());
                return Ok(());
            }
            if !works && is_up && retried_at.elapsed() > Duration::from_secs(45) {
                let lasting = [Fault::Standby, Fault::Maintenance];
                // The command that ended one of these may have found no server.
                for (host, fault) in [0, 1]
                    .into_iter()
                    .flat_map(|host| lasting.map(|fault| (host, fault)))
                {
                    self.set(host, fault, false);
                }
                retried_at = Instant::now();
            }
            ensure(started_at.elapsed() < TEST_TIMEOUT, || {
                let what = if works {
                    "a host does not boot"
                } else {
                    "no program is writing"
                };
                format!("{what}, {} s after the last fault", TEST_TIMEOUT.as_secs())
            })?;
        }
    }

    /// Whether a program has just made a record durable.
    fn works(&self) -> bool {
        self.leader.1.elapsed() < Duration::from_secs(2)
    }

    fn run_for(&mut self, time: Duration) -> Result<()> {
        self.run_until(time, |_| false)
    }

    /// Lets at most this time pass, and checks what happens meanwhile.
    fn run_until(&mut self, time: Duration, is_done: impl Fn(&Self) -> bool) -> Result<()> {
        let end = Instant::now() + time;
        loop {
            self.supervise(0)?;
            self.supervise(1)?;
            if let Some(violation) = &self.proxy.state().writers.violation {
                return Err(Failure::new(violation));
            }
            if Instant::now() >= end || is_done(self) {
                return Ok(());
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Reads a host's output, and boots it when it is off.
    fn supervise(&mut self, index: usize) -> Result<()> {
        let host = &mut self.hosts[index];
        let lines = self.lab.guests[index].output_lines()[host.read..].to_vec();
        host.read += lines.len();
        for line in lines {
            self.note(line.at, &format!("host {}: {}", index + 1, line.text));
            self.steps += usize::from(STEPS.iter().any(|step| line.text.contains(step)));
            let host = &mut self.hosts[index];
            match line.text.as_str() {
                "READY" => {
                    let prepare = self.setup.prepare();
                    let service = self.setup.service(index);
                    let _ = self.lab.guests[index]
                        .send_line(&format!("{prepare} || reboot -f; {service} echo PREPARED"));
                }
                "PREPARED" => host.power = Power::Up,
                OFF => host.power = Power::Off(line.at + Duration::from_secs(1)),
                text => self.check_line(index, text, line.at)?,
            }
        }
        if matches!(self.hosts[index].power, Power::Off(until) if until < Instant::now()) {
            self.counts.add("boots", 1);
            // A guest tries each login only once.
            for route in &mut self.proxy.state().routes[index] {
                route.delay = Duration::ZERO;
                route.mute = false;
            }
            self.lab.power_on_again(Node::HOSTS[index])?;
            self.hosts[index] = BOOTING;
        }
        Ok(())
    }

    /// Checks a line of the program `scribe`. The dot shows that the line is complete.
    fn check_line(&mut self, host: usize, text: &str, at: Instant) -> Result<()> {
        let [word, term, number, "."] = text.split(' ').collect::<Vec<_>>()[..] else {
            return Ok(());
        };
        let (Ok(term), Ok(number)) = (term.parse(), number.parse::<usize>()) else {
            return Ok(());
        };
        match (word, self.durable.get(&term)) {
            ("DURABLE", _) => {
                self.durable.insert(term, (number + 1, at));
                self.leader = (host, at);
                Ok(())
            }
            ("FOUND", Some(&(durable, when))) => ensure(number >= durable || when > at, || {
                format!(
                    "term {term} had {durable} durable records, and host {} finds {number}",
                    host + 1
                )
            }),
            _ => Ok(()),
        }
    }

    /// Switches both hosts off. A fresh host replays the journal and counts the records. Then this
    /// machine checks the filesystem.
    fn check_filesystem(&mut self) -> Result<()> {
        self.recover(false)?;
        for guest in &self.lab.guests {
            // This fails if the host is off already.
            let _ = guest.send_command("quit");
        }
        let last = self.durable.keys().max().copied().unwrap_or(1);
        self.lab.boot(&[Node::HOSTS[self.leader.0]])?;
        let guest = &mut self.lab.guests[self.leader.0];
        let filesystem = self.setup.filesystem;
        guest.run_ok(&format!(
            "prepare {filesystem} && mount -t {filesystem} /dev/data /data"
        ))?;
        guest.send_line(&format!("OSTRAKON_TERM={} scribe write &", last + 1))?;
        guest.wait("DURABLE")?;
        guest.run_ok("kill $!; wait $!; umount /data")?;
        let lines = guest.output_lines().to_vec();
        for line in lines {
            self.check_line(self.leader.0, &line.text, line.at)?;
        }
        let (checker, option) = if filesystem == "xfs" {
            ("xfs_repair", "-n")
        } else {
            ("e2fsck", "-fn")
        };
        output(
            Command::new(checker)
                .arg(option)
                .arg(self.lab.storage.disk("data")),
        )
        .map(drop)
    }

    fn note(&self, at: Instant, text: &str) {
        let seconds = at.saturating_duration_since(self.started_at).as_secs_f32();
        // The checks do not depend on the log.
        let _ = (&self.log).write_all(format!("{seconds:8.2} {text}\n").as_bytes());
    }
}

/// The line that runs an operator's command in the background.
fn admin_command(command: &str) -> String {
    format!("ostrakon {command} /dev/volume --wait-ms 8000 >/dev/null &")
}
