//! The program of `ostrakon lock`, and the processes that it starts.

use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal};

use crate::{kernel, runtime};

/// The keeper kills the program's group if ostrakon dies. It is a shell, so that a kill of all
/// processes named ostrakon misses it. Its input has the group, and ends when ostrakon does.
const KEEPER_SCRIPT: &str = r#"trap '' HUP INT QUIT TERM
read -r group || exit
read -r nothing
kill -s KILL -- "-$group""#;

/// The process group of the program. It has ended when this value was dropped.
#[derive(Debug)]
pub(super) struct Holder {
    pub(super) group: Pid,
    keeper: Child,
}

impl Holder {
    /// Starts the program. The kernel kills it when the calling thread ends.
    pub(super) fn start(program: &mut Command) -> io::Result<(Self, Child)> {
        let mut keeper = Command::new("/bin/sh");
        keeper.args(["-c", KEEPER_SCRIPT]).env_clear().process_group(0);
        let keeper = keeper
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        let child = kernel::kill_with_parent(kernel::in_own_session(program)).spawn()?;
        let holder = Self {
            group: Pid::from_child(&child),
            keeper,
        };
        let mut input = holder.keeper.stdin.as_ref().expect("the keeper has a pipe");
        input.write_all(format!("{}\n", child.id()).as_bytes())?;
        Ok((holder, child))
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        // The search for the members of the group takes time, so the kill comes first.
        let _ = rustix::process::kill_process_group(self.group, Signal::KILL);
        runtime::end_group(self.group.as_raw_pid() as u32);
        let _ = self.keeper.kill();
        let _ = self.keeper.wait();
    }
}
