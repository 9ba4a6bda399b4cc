//! Runs other programs, and finds their children.

use std::fmt::Display;
use std::fs;
use std::io::{BufRead, BufReader};
use std::panic::resume_unwind;
use std::process::{Command, Stdio};
use std::sync::{Arc, Once};
use std::thread;

use rustix::fs::{Access, access};
use rustix::process::{Pid, setpriority_process};
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT};

use crate::failure::{During, Result, ensure};

/// For programs that start another one, such as `unshare`.
pub trait Wrapper {
    /// Adds the program, the arguments and the environment of `inner`.
    fn wrap(&mut self, inner: &Command) -> &mut Self;
}

impl Wrapper for Command {
    fn wrap(&mut self, inner: &Command) -> &mut Self {
        let set = inner.get_envs().filter_map(|(name, value)| Some((name, value?)));
        self.arg(inner.get_program()).args(inner.get_args()).envs(set)
    }
}

/// Whether this program is in `PATH`. It is not run, because no probe option works for all programs.
pub fn is_installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).any(|dir| {
        let file = dir.join(program);
        file.is_file() && access(&file, Access::EXEC_OK).is_ok()
    })
}

/// Makes child processes start with default signal dispositions.
///
/// A child inherits ignored signals, as under `nohup`, but not handlers. So install a no-op handler for each
/// ignored signal.
pub fn reset_child_signals() {
    static DONE: Once = Once::new();
    DONE.call_once(|| {
        let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
        let ignored = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
        for signal in [SIGHUP, SIGINT, SIGQUIT] {
            if ignored.is_some_and(|mask| mask & (1 << (signal - 1)) != 0) {
                signal_hook::flag::register(signal, Arc::default()).expect("these signals can be caught");
            }
        }
    });
}

/// Runs a command that must succeed. It inherits stdout and stderr.
pub fn succeed(command: &mut Command) -> Result<()> {
    let status = command.status().during(format!("running {command:?}"))?;
    ensure(status.success(), || format!("{command:?} exited with {status}"))
}

/// Runs a command, and returns its trimmed stdout. If the command fails, the error holds its
/// stderr.
pub fn output(command: &mut Command) -> Result<String> {
    let output = command.output().during(format!("running {command:?}"))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    ensure(output.status.success(), || {
        format!(
            "{command:?} exited with {}: {}",
            output.status,
            text(&output.stderr)
        )
    })?;
    Ok(text(&output.stdout))
}

/// Runs a command that must succeed. Prints each line of its stdout, and passes the line to `read`.
pub fn follow(command: &mut Command, mut read: impl FnMut(&str)) -> Result<()> {
    let child = command.stdout(Stdio::piped()).spawn();
    let mut child = child.during(format!("running {command:?}"))?;
    for line in BufReader::new(child.stdout.take().expect("a pipe")).lines() {
        let line = line.during("reading the output")?;
        println!("{line}");
        read(&line);
    }
    let status = child.wait().during("waiting for the command")?;
    ensure(status.success(), || format!("{command:?} exited with {status}"))
}

/// The [`output`] of a program with these arguments.
pub fn run(program: &str, arguments: &[&str]) -> Result<String> {
    output(Command::new(program).args(arguments))
}

/// Runs `main` here, and `background` in a thread that has the lowest priority. The programs that
/// `background` starts inherit this priority. Returns both results.
pub fn with_background<A, B: Send>(
    main: impl FnOnce() -> A,
    background: impl FnOnce() -> B + Send,
) -> (A, B) {
    thread::scope(|scope| {
        let background = scope.spawn(|| {
            // On Linux this changes only the calling thread.
            setpriority_process(None, 19).expect("every thread may lower its priority");
            background()
        });
        (
            main(),
            background.join().unwrap_or_else(|panic| resume_unwind(panic)),
        )
    })
}

/// Runs `work` in a new thread, which may enter a namespace, and waits for its result.
pub fn in_own_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    thread::scope(|scope| scope.spawn(work).join()).unwrap_or_else(|panic| resume_unwind(panic))
}

/// The children of all threads of a process.
pub fn children(process: impl Display) -> Vec<Pid> {
    let tasks = fs::read_dir(format!("/proc/{process}/task"))
        .into_iter()
        .flatten();
    let of_task = |task: fs::DirEntry| fs::read_to_string(task.path().join("children")).unwrap_or_default();
    let pids: String = tasks.flatten().map(of_task).collect();
    let pids = pids.split_whitespace().filter_map(|pid| pid.parse().ok());
    pids.filter_map(Pid::from_raw).collect()
}

/// Whether a process is gone, or is a zombie whose threads have all ended.
pub(crate) fn has_exited(process: Pid) -> bool {
    let path = format!("/proc/{}/status", process.as_raw_nonzero());
    let Ok(status) = fs::read_to_string(path) else {
        return true;
    };
    status.contains("\nState:\tZ") && status.contains("\nThreads:\t1\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_program_whose_version_flag_fails() {
        assert!(run("false", &["--version"]).is_err());
        assert!(is_installed("false") && is_installed("/bin/sh"));
        assert!(!is_installed("no-such-program") && !is_installed("/etc/passwd"));
    }
}
