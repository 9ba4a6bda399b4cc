//! Runs hook commands so that a crash cannot lose track of them, and verifies that --on-deposed has
//! undone --on-elected. Files in the runtime directory (*notes*) tell the next node on this host whether
//! a hook is still running, and whether --on-deposed is still due.

use std::fs;
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use super::probes::Probes;
use super::{Added, Leftover, device_note};
use crate::environment::inherited_environment;
use crate::runtime::{self, Note, write_note};
use crate::{inspect, mounted, processes};

/// How often a dead node's hook is polled for its exit.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// An --on-deposed command that may have to run.
pub struct DueHook<'a> {
    /// `None` if this node has none, although the dead one may have had one.
    pub command: Option<&'a str>,
    pub environment: Vec<(&'static str, String)>,
    pub owner: HookOwner<'a>,
}

/// The node whose work the hook undoes. The file `hooked` exists while the hook is due.
#[derive(Clone, Copy)]
pub enum HookOwner<'a> {
    ThisNode {
        hooked: Option<&'a Path>,
        added: &'a Added,
    },
    /// A dead node. Its last hook may still be running, and gets `timeout` to finish.
    DeadNode { hooked: &'a Path, timeout: Duration },
}

impl DueHook<'_> {
    pub(super) fn run(&self, host: &dyn Probes) -> Option<Leftover> {
        match self.owner {
            HookOwner::ThisNode { hooked, added } => self.undo(host, hooked, added),
            HookOwner::DeadNode { hooked, .. } if !inspect::exists(hooked) => None,
            HookOwner::DeadNode { hooked, timeout } => {
                await_end(hooked, timeout).or_else(|| self.undo(host, Some(hooked), &Added::read(hooked)))
            }
        }
    }

    /// Runs the command, and checks that the addresses and mounts that --on-elected has `added` are gone.
    fn undo(&self, host: &dyn Probes, hooked: Option<&Path>, added: &Added) -> Option<Leftover> {
        let command = || match self.command {
            Some(command) => run(command, self.environment.clone(), hooked, true),
            None => Some("not given".to_owned()),
        };
        unmount(host, hooked, added, command).map(Leftover::HookFailed)
    }
}

/// Waits for the hook process whose pid is in the file `hooked`, if it still runs.
fn await_end(hooked: &Path, timeout: Duration) -> Option<Leftover> {
    let begun = Instant::now();
    loop {
        // Once the process has exited, this returns `None`, which means that nothing is left.
        let process = runtime::noted_process(hooked)?;
        if begun.elapsed() >= timeout {
            return Some(Leftover::HookRuns(process));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Runs a shell command, and returns its error. The pid is written to `note` before the command starts.
/// If that fails, for example on a full disk, the command runs only if it `undoes` another one. A later
/// node may then run it a second time.
pub fn run(
    command: &str,
    environment: impl IntoIterator<Item = (&'static str, String)>,
    note: Option<&Path>,
    undoes: bool,
) -> Option<String> {
    match run_shell(command, environment, note, undoes) {
        Ok(status) if status.success() => None,
        Ok(status) => Some(status.to_string()),
        Err(error) => Some(format!("cannot be run: {error}")),
    }
}

/// Like [`run`], but returns the exit status.
fn run_shell(
    command: &str,
    environment: impl IntoIterator<Item = (&'static str, String)>,
    note: Option<&Path>,
    undoes: bool,
) -> io::Result<ExitStatus> {
    let mut shell = Command::new("/bin/sh")
        // The shell waits for a line that we send after writing the note. If this process is killed
        // first, the command never runs.
        .args(["-c", "read -r word && exec /bin/sh -c \"$0\" </dev/null", command])
        .env_clear()
        .envs(inherited_environment())
        .envs(environment)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(crate::output_buffers::stderr_for_hook())
        // If the command fails, its whole process group is killed.
        .process_group(0)
        .spawn()?;

    let noted = note.map_or(Ok(()), |note| runtime::note_process(note, shell.id()));
    let noted = if undoes { Ok(()) } else { noted };
    let released = match shell.stdin.take() {
        Some(mut stdin) if noted.is_ok() => stdin.write_all(b"begin\n"),
        _ => Ok(()),
    };

    let status = shell.wait()?;
    if !status.success() {
        // The hook counts as running until its group is gone. This delays the clean stop.
        processes::end_group(shell.id());
    }
    noted.and(released).map(|()| status)
}

/// Runs an --on-deposed command, and returns its error. Also describes a device that the command
/// has unmounted, but that is still in use. A container may keep it mounted, and so may any user
/// whose mount namespace is a copy of the host's. What --on-elected has `added` must be gone too.
///
/// The file `hooked` exists until the command has succeeded. A second file then lists the unmounted
/// devices, so that a later node can check them without rerunning the command, which would fail.
fn unmount(
    host: &dyn Probes,
    hooked: Option<&Path>,
    added: &Added,
    command: impl FnOnce() -> Option<String>,
) -> Option<String> {
    let before = mounted::mounted_here();
    if let Some(error) = command().or_else(|| added.address_left()) {
        return Some(error);
    }

    // Check the devices that the command has unmounted, and all that --on-elected has mounted.
    let unmounted = &(&before - &mounted::mounted_here()) | &added.devices;
    let note = match hooked {
        Some(hooked) if !unmounted.is_empty() => Some(hooked.with_extension(Note::Unmounted.extension())),
        _ => None,
    };
    let devices = device_note::text(&unmounted);
    let noted = note.as_ref().map_or(Ok(()), |note| write_note(note, &devices));
    // Forget that the hook is due only once the devices are recorded, so that a crash cannot lose both.
    if noted.is_ok() {
        // If the file stays, the command runs once more than needed.
        let _ = hooked.map(fs::remove_file);
        let _ = hooked.map(Added::note).map(fs::remove_file);
    }

    let Some(held) = host.held(&unmounted) else {
        // Remove the note: this node may lead again, and mount the device again.
        let _ = note.map(fs::remove_file);
        return None;
    };
    Some(match noted {
        Err(error) => format!("{held}, and this cannot be recorded: {error}"),
        Ok(()) => held,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leftovers::probes::ThisHost;

    #[test]
    fn only_cleanup_hook_runs_without_state_file() {
        let nowhere = Some(Path::new("/proc/none/note"));
        assert_eq!(run("true", [], nowhere, true), None);
        assert!(run("true", [], nowhere, false).is_some());
    }

    #[test]
    fn unmount_hook_preserves_program_state_file() {
        let folder = tempfile::tempdir().unwrap();
        let hooked = folder.path().join("1.hooked");
        let of_program = hooked.with_extension(Note::Mounted.extension());
        fs::write(&of_program, "mounted 4095:2").unwrap();
        let mut added = Added::default();
        added.devices.insert((4095, 1));
        assert_eq!(unmount(&ThisHost, Some(&hooked), &added, || None), None);
        assert_eq!(fs::read_to_string(of_program).unwrap(), "mounted 4095:2");
    }
}
