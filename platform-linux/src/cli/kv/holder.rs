//! The program of `ostrakon lock`, and the processes that it starts.

use std::io::{self, PipeWriter};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal};

use crate::{kernel, runtime};

/// The keeper kills the program's session if ostrakon dies. It is a shell, so that a kill of all
/// processes named ostrakon misses it. Its input has the group, and ends when ostrakon does.
const KEEPER_SCRIPT: &str = r#"trap '' HUP INT QUIT TERM
read -r group || exit
read -r nothing
kill -s KILL -- "-$group"
for round in 1 2 3; do
    for file in /proc/[0-9]*/stat; do
        read -r stat <"$file" && set -- ${stat##*) } && [ "$4" = "$group" ] && kill -s KILL -- "-$3"
    done
done"#;

/// The session of the program. It has ended when this value was dropped. A session may have further
/// process groups: `timeout` makes one, and so does a shell with job control.
#[derive(Debug)]
pub(super) struct Holder {
    pub(super) group: Pid,
    _keeper: Keeper,
}

impl Holder {
    /// Starts the program. The kernel kills it when the calling thread ends.
    pub(super) fn start(mut program: Command) -> io::Result<(Self, Child)> {
        let keeper = Keeper::start()?;
        // The keeper must know the group before the program can have children. This process could
        // die before it has told the keeper.
        kernel::in_own_session(&mut program);
        kernel::announce_pid(&mut program, keeper.input.try_clone()?.into());
        let child = kernel::kill_with_parent(&mut program).spawn()?;
        let group = Pid::from_child(&child);
        Ok((
            Self {
                group,
                _keeper: keeper,
            },
            child,
        ))
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        // The search for the members of the group takes time, so the kill comes first.
        let _ = rustix::process::kill_process_group(self.group, Signal::KILL);
        let session = self.group.as_raw_pid();
        while let groups @ [_, ..] = &groups_of(session)[..] {
            for &group in groups {
                let _ = rustix::process::kill_process_group(group, Signal::KILL);
            }
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
    }
}

/// The process group of each process of this session. Zombies count as ended.
fn groups_of(session: i32) -> Vec<Pid> {
    let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let group_of = |process: std::fs::DirEntry| {
        let stat = runtime::stat_of(process.file_name().to_str()?.parse().ok()?)?;
        let [state, _, group, own_session, ..] = Vec::from_iter(stat.split_whitespace())[..] else {
            return None;
        };
        let lives = !["Z", "X"].contains(&state) && own_session.parse() == Ok(session);
        Pid::from_raw(group.parse().ok().filter(|_| lives)?)
    };
    processes.filter_map(group_of).collect()
}

/// Runs [`KEEPER_SCRIPT`]. If this value is dropped, the keeper ends without a kill.
#[derive(Debug)]
struct Keeper {
    process: Child,
    input: PipeWriter,
}

impl Keeper {
    fn start() -> io::Result<Self> {
        let (stdin, input) = io::pipe()?;
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", KEEPER_SCRIPT]).env_clear().process_group(0);
        shell.stdin(stdin).stdout(Stdio::null()).stderr(Stdio::null());
        let process = shell.spawn()?;
        Ok(Self { process, input })
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
