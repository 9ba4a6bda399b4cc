//! Inspects processes through `/proc/<pid>/stat`, mainly to verify that a process group has exited. Field
//! numbers are those of proc_pid_stat(5).

use std::{fs, io};

use rustix::process::{Pid, Signal};

use super::inspect::{self, entries};

/// The process group of each live process. Zombies are excluded.
fn groups() -> impl Iterator<Item = i32> {
    entries("/proc".as_ref()).filter_map(|process| {
        let stat = stat_of(process.file_name()?.to_str()?.parse().ok()?)?;
        let field = |number: usize| stat.split_whitespace().nth(number - 3);
        // The state is the main thread's, which may exit first, so check the thread count too.
        let has_ended = ["Z", "X"].contains(&field(3)?) && ["0", "1"].contains(&field(20)?);
        if has_ended {
            return None;
        }
        field(5)?.parse().ok()
    })
}

pub(crate) fn is_group_alive(group: i32) -> bool {
    groups().any(|found| found == group)
}

/// Kills a process group, and waits until all members have exited. Blocks indefinitely if one hangs in
/// the kernel.
pub(crate) fn end_group(group: u32) {
    while is_group_alive(group as i32) {
        let _ =
            Pid::from_raw(group as i32).map(|group| rustix::process::kill_process_group(group, Signal::KILL));
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
}

/// Fails unless [`children`] works. In the `/proc` of another pid namespace it would name the wrong processes.
pub(crate) fn require_child_lists() -> io::Result<()> {
    let own = std::process::id().to_string();
    let is_own_namespace = fs::read_link("/proc/self").is_ok_and(|link| link.as_os_str() == &*own);
    if is_own_namespace && fs::exists("/proc/thread-self/children")? {
        return Ok(());
    }
    Err(io::Error::other(
        "/proc does not list the children of this process, so they could not be killed. Mount /proc for this pid \
         namespace, on a kernel with CONFIG_PROC_CHILDREN",
    ))
}

/// The children of all threads of a process, including zombies.
pub(crate) fn children(parent: Pid) -> Vec<Pid> {
    let threads = fs::read_dir(format!("/proc/{}/task", parent.as_raw_pid()));
    let mut children = Vec::new();
    for thread in threads.into_iter().flatten().flatten() {
        let list = fs::read_to_string(thread.path().join("children")).unwrap_or_default();
        children.extend(
            list.split_whitespace()
                .filter_map(|pid| Pid::from_raw(pid.parse().ok()?)),
        );
    }
    children
}

/// Sends SIGKILL to these processes and their descendants, parents first. That also reaches those below a process
/// that hangs in the kernel, or belongs to another user. A subreaper repeats this until it has no child left.
pub(crate) fn kill_trees(mut pending: Vec<Pid>) {
    while let Some(process) = pending.pop() {
        pending.extend(children(process));
        let _ = rustix::process::kill_process(process, Signal::KILL);
    }
}

/// Whether `ancestor` has started or adopted this process, or one of its ancestors.
pub(crate) fn descends_from(pid: Pid, ancestor: Pid) -> bool {
    let parent = |&pid: &i32| stat_of(pid)?.split_whitespace().nth(4 - 3)?.parse().ok();
    std::iter::successors(parent(&pid.as_raw_pid()), parent).any(|found| found == ancestor.as_raw_pid())
}

/// Start time of a process, in ticks since the machine started.
pub(crate) fn start_ticks(pid: i32) -> Option<u64> {
    stat_of(pid)?.split_whitespace().nth(22 - 3)?.parse().ok()
}

/// Fields of a process from its `stat` file in `/proc`, from the third on. The second is the name
/// in parentheses, which may contain anything.
pub(crate) fn stat_of(pid: i32) -> Option<String> {
    let stat = inspect::read(format!("/proc/{pid}/stat")).ok()?;
    Some(String::from_utf8_lossy(&stat).rsplit_once(')')?.1.to_owned())
}

/// Whether this process ignores a signal.
pub(crate) fn ignores_signal(signal: i32) -> io::Result<bool> {
    let status = fs::read_to_string("/proc/self/status")?;
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    Ok(ignored.is_some_and(|mask| mask & (1 << (signal - 1)) != 0))
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::unix::process::CommandExt;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn detects_live_process_with_non_utf8_name() {
        let mut shell = Command::new("sh");
        shell.args(["-c", r"printf '\303' >/proc/$$/comm; echo; read -r nothing"]);
        let shell = shell
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut child = shell.spawn().unwrap();
        child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        assert!(is_group_alive(child.id() as i32));
        child.wait().unwrap();
        assert!(!is_group_alive(child.id() as i32));
    }
}
