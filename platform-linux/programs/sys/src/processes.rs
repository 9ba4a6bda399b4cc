//! Inspects processes through `/proc`, mainly to find those that a program has left. Field numbers are those of
//! proc_pid_stat(5).

use std::{fmt, fs, io};

use ostrakon_linux_shim::untrusted::printable;
use rustix::process::{Pid, Signal};

use super::inspect::{self, entries};
use super::kernel;
use super::pipes::{self, PipeEnd};

/// Names a process even after its pid is reused.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct ProcessId {
    pub pid: Pid,
    /// `None` if `/proc` hides the processes of other users.
    start_ticks: Option<u64>,
}

/// A live process in a tree.
#[derive(Debug)]
pub struct Process {
    pub id: ProcessId,
    /// `None` for the root of the tree.
    pub parent: Option<Pid>,
    /// `None` if the group's leader is outside our pid namespace.
    pub group: Option<Pid>,
    /// `None` if the session's leader is outside our pid namespace.
    pub session: Option<Pid>,
}

impl Process {
    fn find(pid: Pid, parent: Option<Pid>) -> Option<Self> {
        let stat = stat_of(pid.as_raw_pid()).unwrap_or_default();
        if has_ended(&stat) {
            return None;
        }

        let start_ticks = field(&stat, 22).and_then(|ticks| ticks.parse().ok());
        Some(Self {
            id: ProcessId { pid, start_ticks },
            parent,
            group: kernel::group_of(pid).ok()?,
            session: kernel::session_of(pid).ok()?,
        })
    }

    /// Whether this is the end of a pipeline that has all its input, and so is about to finish by itself. The
    /// leader of a session never counts.
    pub fn drains_a_pipe(&self) -> bool {
        self.session != Some(self.id.pid)
            && PipeEnd::stdin_of(self.id.pid)
                .filter(PipeEnd::is_input)
                .and_then(|stdin| stdin.open())
                .is_some_and(|pipe| !pipes::has_writer(&pipe))
    }

    /// Whether this has given up its standard streams, as a daemon does. A shell's background command may have none
    /// either, but it ignores SIGINT and SIGQUIT.
    pub fn is_detached(&self) -> bool {
        let pid = self.id.pid.as_raw_pid();
        let is_unused = |fd: &u8| match fs::read_link(format!("/proc/{pid}/fd/{fd}")) {
            Ok(target) => target.as_os_str() == "/dev/null",
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        };
        let keyboard_signals = (1 << (Signal::INT.as_raw() - 1)) | (1 << (Signal::QUIT.as_raw() - 1));
        let ignored = stat_of(pid).and_then(|stat| field(&stat, 33)?.parse::<u64>().ok());
        [0, 1, 2].iter().all(is_unused) && ignored.is_some_and(|ignored| ignored & keyboard_signals == 0)
    }
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pid = self.id.pid.as_raw_pid();
        match fs::read(format!("/proc/{pid}/comm")) {
            Ok(name) => write!(f, "{} (pid {pid})", printable(name.trim_ascii_end())),
            Err(_) => write!(f, "pid {pid}"),
        }
    }
}

/// These processes and their descendants, parents first. Zombies are excluded.
pub fn trees(roots: Vec<Pid>) -> Vec<Process> {
    let mut pending: Vec<_> = roots.into_iter().map(|root| (root, None)).collect();
    let mut found = Vec::new();
    while let Some((pid, parent)) = pending.pop() {
        found.extend(Process::find(pid, parent));
        pending.extend(children(pid).into_iter().map(|child| (child, Some(pid))));
    }
    found
}

/// A field of the result of [`stat_of`].
fn field(stat: &str, number: usize) -> Option<&str> {
    stat.split_whitespace().nth(number - 3)
}

fn has_ended(stat: &str) -> bool {
    // The state is the main thread's, which may exit first, so check the thread count too.
    matches!(field(stat, 3), Some("Z" | "X")) && matches!(field(stat, 20), Some("0" | "1"))
}

/// Each process with its [`stat_of`].
fn all() -> impl Iterator<Item = (Pid, String)> {
    entries("/proc".as_ref()).filter_map(|process| {
        let pid = process.file_name()?.to_str()?.parse().ok()?;
        Some((Pid::from_raw(pid)?, stat_of(pid)?))
    })
}

/// The process group of each live process. Zombies are excluded.
fn groups() -> impl Iterator<Item = i32> {
    all()
        .filter(|(_, stat)| !has_ended(stat))
        .filter_map(|(_, stat)| field(&stat, 5)?.parse().ok())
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
pub fn require_child_lists() -> io::Result<()> {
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
pub fn children(parent: Pid) -> Vec<Pid> {
    if matches!(fs::exists("/proc/thread-self/children"), Ok(false)) {
        return search_children(parent);
    }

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

/// For a kernel without `CONFIG_PROC_CHILDREN`. This is slow, and can miss a process that keeps forking.
fn search_children(parent: Pid) -> Vec<Pid> {
    let parent = parent.as_raw_pid().to_string();
    all()
        .filter(|(_, stat)| field(stat, 4) == Some(&parent))
        .map(|(pid, _)| pid)
        .collect()
}

/// Sends SIGKILL to these processes and their descendants, parents first. That also reaches those below a process
/// that hangs in the kernel, or belongs to another user. A subreaper repeats this until it has no child left.
pub fn kill_trees(mut pending: Vec<Pid>) {
    while let Some(process) = pending.pop() {
        pending.extend(children(process));
        let _ = rustix::process::kill_process(process, Signal::KILL);
    }
}

/// Whether `ancestor` has started or adopted this process, or one of its ancestors.
pub fn descends_from(pid: Pid, ancestor: Pid) -> bool {
    let parent = |&pid: &i32| field(&stat_of(pid)?, 4)?.parse().ok();
    std::iter::successors(parent(&pid.as_raw_pid()), parent).any(|found| found == ancestor.as_raw_pid())
}

/// Start time of a process, in ticks since the machine started.
pub(crate) fn start_ticks(pid: i32) -> Option<u64> {
    field(&stat_of(pid)?, 22)?.parse().ok()
}

/// Fields of a process from its `stat` file in `/proc`, from the third on. The second is the name
/// in parentheses, which may contain anything.
pub(crate) fn stat_of(pid: i32) -> Option<String> {
    let stat = inspect::read(format!("/proc/{pid}/stat")).ok()?;
    Some(String::from_utf8_lossy(&stat).rsplit_once(')')?.1.to_owned())
}

/// Whether this process ignores a signal.
pub fn ignores_signal(signal: i32) -> io::Result<bool> {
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
    fn finds_children_with_and_without_the_kernels_list() {
        let mut shell = Command::new("sh");
        shell.args(["-c", "(echo; read -r nothing); :"]);
        let mut child = shell
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();

        let shell = Pid::from_child(&child);
        let parents: Vec<_> = trees(vec![shell]).iter().map(|process| process.parent).collect();
        assert_eq!(parents, [None, Some(shell)]);
        assert_eq!(search_children(shell), children(shell));
        child.wait().unwrap();
    }

    #[test]
    #[ignore = "needs root"]
    fn finds_children_whose_session_is_outside_the_pid_namespace() {
        let in_namespace = |program: &std::path::Path, arguments: &[&str]| {
            let mut command = Command::new("unshare");
            command.args(["--pid", "--fork", "--mount-proc"]).arg(program);
            ostrakon_harness::processes::output(command.args(arguments))
        };
        if in_namespace("true".as_ref(), &[]).is_err() {
            return ostrakon_harness::skipped::note("a pid namespace", "needs root");
        }

        let test = "processes::tests::finds_children_with_and_without_the_kernels_list";
        let printed = in_namespace(&std::env::current_exe().unwrap(), &["--exact", test]).unwrap();
        assert!(printed.contains("1 passed"), "{printed}");
    }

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
