//! Runs the program of `ostrakon lock` in its own session, and kills that session before the lock can
//! expire. A watchdog process, the *keeper*, enforces the deadline even if ostrakon is killed or stopped.

use std::io::{self, PipeWriter};
use std::os::fd::OwnedFd;
use std::process::{Child, Command, Stdio};

use ostrakon_core::platform::time::Instant;
use rustix::process::{Pid, Signal};
use rustix::time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec};

use crate::clock;
use crate::sys::{kernel, processes};

/// The keeper kills the program's session if ostrakon dies or misses the deadline. It is a shell, so it
/// survives `killall ostrakon`. Its stdin delivers the process group ID, and reaches EOF when ostrakon
/// exits. Its descriptor 1 is a timerfd, which yields 8 bytes at the deadline.
///
/// A shell reads /proc byte by byte, which is too slow on a busy host, so grep finds the session's
/// members first. `command eval` survives a failed fork, and the later rounds need no new process.
const KEEPER_SCRIPT: &str = r#"trap '' HUP INT QUIT TERM
read -r group || exit
sweep() {
    for file do
        read -r stat <"$file" && set -- ${stat##*) } && [ "$4" = "$group" ] && kill -s KILL -- "-$3"
    done
}
end() {
    kill -s KILL -- "-$group"
    command eval 'sweep $(command -p grep -l ") . [0-9]* [0-9]* $group " /proc/[0-9]*/stat)'
    for round in 1 2 3; do
        sweep /proc/[0-9]*/stat
    done
    kill -s KILL 0
}
{ command -p head -c 8 <&1 >/dev/null; end; } &
read -r nothing
end"#;

/// The program's session. Dropping this kills all its processes, and waits until they are gone. A session
/// can have several process groups: `timeout` creates one, and so does a shell with job control.
#[derive(Debug)]
pub(super) struct Holder {
    pub(super) group: Pid,
    keeper: Keeper,
}

impl Holder {
    /// Starts the program. The keeper kills it at `until`, and the kernel when the calling thread
    /// ends.
    pub(super) fn start(mut program: Command, until: Instant) -> io::Result<(Self, Child)> {
        let keeper = Keeper::start()?;
        keeper.set_deadline(until)?;
        // The keeper must know the group before the program can fork. The child sends its own PID,
        // because this process could die before doing so.
        kernel::in_own_session(&mut program);
        kernel::announce_pid(&mut program, keeper.input.try_clone()?.into());
        kernel::start_before(&mut program, until);
        let child = kernel::kill_with_parent(&mut program).spawn()?;
        let group = Pid::from_child(&child);
        Ok((Self { group, keeper }, child))
    }

    /// Whether the keeper can still kill the program.
    pub(super) fn has_keeper(&mut self) -> io::Result<bool> {
        Ok(self.keeper.process.try_wait()?.is_none())
    }

    /// Lets the program run until a later time. Returns `false` if the old deadline has passed.
    pub(super) fn extend(&self, until: Instant) -> io::Result<bool> {
        Ok(self.keeper.set_deadline(until)? != Timespec::default())
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        // Scanning /proc for the session's other groups takes time, so kill the main group first.
        let _ = rustix::process::kill_process_group(self.group, Signal::KILL);
        let own = |(group, session)| {
            if session == self.group.as_raw_pid() {
                Pid::from_raw(group)
            } else {
                None
            }
        };
        while let groups @ [_, ..] = &processes::groups_and_sessions()
            .filter_map(own)
            .collect::<Vec<_>>()[..]
        {
            for &group in groups {
                let _ = rustix::process::kill_process_group(group, Signal::KILL);
            }
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
    }
}

/// Runs [`KEEPER_SCRIPT`]. Dropping this stops the keeper without triggering it.
#[derive(Debug)]
struct Keeper {
    process: Child,
    input: PipeWriter,
    timer: OwnedFd,
}

impl Keeper {
    fn start() -> io::Result<Self> {
        let (stdin, input) = io::pipe()?;
        let timer = rustix::time::timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC)?;
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", KEEPER_SCRIPT]).env_clear();
        // The keeper must survive if ostrakon's own session is killed.
        kernel::in_own_session(&mut shell);
        shell
            .stdin(stdin)
            .stdout(timer.try_clone()?)
            .stderr(Stdio::null());
        let process = shell.spawn()?;
        Ok(Self {
            process,
            input,
            timer,
        })
    }

    /// Returns the time that was left until the old deadline.
    fn set_deadline(&self, until: Instant) -> io::Result<Timespec> {
        let deadline = Itimerspec {
            it_interval: Timespec::default(),
            it_value: clock::std_duration(until.since(Instant(0)))
                .try_into()
                .map_err(io::Error::other)?,
        };
        Ok(rustix::time::timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &deadline)?.it_value)
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        let _ = rustix::process::kill_process_group(Pid::from_child(&self.process), Signal::KILL);
        let _ = self.process.wait();
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use ostrakon_core::platform::time::Duration;

    use super::*;

    /// The command may have been stopped since it last read the clock.
    #[test]
    fn program_starts_only_before_its_deadline() {
        let start = |until| Holder::start(Command::new("true"), until).map(|(_, mut child)| child.wait());
        assert!(start(clock::now() + Duration::from_secs(60)).is_ok());
        match start(clock::now()) {
            Err(error) => assert_eq!(error.kind(), io::ErrorKind::TimedOut),
            // The keeper may kill the child before the child has read the clock.
            Ok(status) => assert_eq!(status.unwrap().signal(), Some(Signal::KILL.as_raw())),
        }
    }
}
