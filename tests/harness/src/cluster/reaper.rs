//! Ends the nodes and removes the directory of a cluster whose owner died.
//!
//! No destructor runs after Ctrl-C or SIGKILL. So a small shell reads the pids of the nodes from a
//! pipe. It runs in its own process group, which Ctrl-C does not reach. The kernel closes the pipe
//! when the owner dies. The shell then kills the pids that are left, and no others.

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError};

use crate::failure::{During, Failure, Result};

/// Commands: `+ PID` notes a process, `- PID` forgets it, `keep` keeps the directory. A negative pid is a
/// process group.
const SCRIPT: &str = r#"
folder=$1
pids=
while read -r verb pid; do
    case $verb in
        +) pids="$pids $pid" ;;
        -) left=
           for other in $pids; do [ "$other" = "$pid" ] || left="$left $other"; done
           pids=$left ;;
        keep) folder= ;;
    esac
done
[ -z "$pids" ] || kill -s KILL -- $pids
[ -z "$folder" ] || rm -rf -- "$folder"
"#;

/// The shell, and the pipe to it.
#[derive(Clone)]
pub struct Reaper(Arc<Mutex<Shell>>);

struct Shell {
    child: Child,
    /// `None` once the pipe is closed. That tells the shell to kill what is left.
    commands: Option<ChildStdin>,
}

impl Reaper {
    /// Starts the shell.
    pub fn start(dir: &Path) -> Result<Self> {
        let mut child = Command::new("sh")
            .arg("-c")
            .arg(SCRIPT)
            .arg("ostrakon-reaper")
            .arg(dir)
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .during("starting sh, which kills the nodes if this process dies")?;
        let commands = child.stdin.take();
        Ok(Self(Arc::new(Mutex::new(Shell { child, commands }))))
    }

    /// Registers a process that must not outlive its owner.
    pub fn watch(&self, pid: u32) -> Result<()> {
        self.send(&format!("+ {pid}\n"))
    }

    /// Registers the leader of a process group that must not outlive its owner.
    pub fn watch_group(&self, leader: u32) -> Result<()> {
        self.send(&format!("+ -{leader}\n"))
    }

    /// Forgets a process group. Call this *before* its leader is reaped, like [`forget`](Self::forget).
    pub fn forget_group(&self, leader: u32) {
        // If the shell is gone, nothing needs to be forgotten.
        let _ = self.send(&format!("- -{leader}\n"));
    }

    /// Forgets a process. Call this *before* it is reaped: after that its pid may belong to another process.
    pub fn forget(&self, pid: u32) {
        // If the shell is gone, nothing needs to be forgotten.
        let _ = self.send(&format!("- {pid}\n"));
    }

    /// Makes the shell keep the directory.
    pub fn keep_dir(&self) {
        let _ = self.send("keep\n");
    }

    fn send(&self, line: &str) -> Result<()> {
        let mut shell = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match shell.commands.as_mut() {
            Some(commands) => commands
                .write_all(line.as_bytes())
                .during("writing to the reaper"),
            None => Err(Failure::new("the reaper has ended")),
        }
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        drop(self.commands.take());
        let _ = self.child.wait();
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use super::*;

    fn sleeper() -> Child {
        Command::new("sleep").arg("600").spawn().expect("sleep starts")
    }

    fn dir(name: &str) -> std::path::PathBuf {
        let dir = std::env::temp_dir().join(format!("ostrakon-reaper-{name}-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("a directory");
        dir
    }

    #[test]
    fn reaper_kills_watched_processes_on_drop() {
        let dir = dir("ends");
        let reaper = Reaper::start(&dir).expect("sh starts");
        let mut watched = sleeper();
        let mut forgotten = sleeper();
        for child in [&watched, &forgotten] {
            reaper.watch(child.id()).expect("noted");
        }
        reaper.forget(forgotten.id());
        drop(reaper);
        let status = watched.wait().expect("collected");
        assert_eq!(status.signal(), Some(9), "the watched one");
        assert!(
            forgotten.try_wait().expect("looked at").is_none(),
            "the forgotten one lives"
        );
        assert!(!dir.exists(), "the directory is gone");
        forgotten.kill().expect("killed");
        forgotten.wait().expect("collected");
    }

    #[test]
    fn reaper_kills_group_after_its_leader_exits() {
        let dir = dir("group");
        let reaper = Reaper::start(&dir).expect("sh starts");
        let mut leader = Command::new("sh")
            .args(["-c", "sleep 600 & echo $!"])
            .process_group(0)
            .stdout(Stdio::piped())
            .spawn()
            .expect("sh starts");
        reaper.watch_group(leader.id()).expect("noted");
        let mut orphan = String::new();
        // Do not wait for EOF: `sleep` inherits the pipe.
        let output = leader.stdout.take().expect("piped");
        std::io::BufRead::read_line(&mut std::io::BufReader::new(output), &mut orphan).expect("a pid");
        assert!(is_alive(orphan.trim()));
        drop(reaper);
        leader.wait().expect("collected");
        // The child has lost its parent. It was killed, but the kernel may need a moment to end it.
        let started = std::time::Instant::now();
        while is_alive(orphan.trim()) {
            assert!(started.elapsed().as_secs() < 60, "{orphan} lives");
            std::thread::sleep(std::time::Duration::from_millis(5));
        }
    }

    /// Whether a process lives. A zombie does not.
    fn is_alive(pid: &str) -> bool {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        let state = stat.rsplit(") ").next().unwrap_or_default();
        !state.is_empty() && !state.starts_with(['Z', 'X'])
    }

    #[test]
    fn reaper_can_keep_directory() {
        let dir = dir("kept");
        let reaper = Reaper::start(&dir).expect("sh starts");
        reaper.keep_dir();
        drop(reaper);
        assert!(dir.exists());
        std::fs::remove_dir(&dir).expect("removed");
    }
}
