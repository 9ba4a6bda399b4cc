//! The two processes between `ostrakon lock` and its program; see [`super::Holder`].
//!
//! The first starts the supervisor, and then replaces itself by a shell, the *sentinel*. That kills the program's
//! processes if every process of ostrakon is killed. The shell does not start the program itself, because it would
//! change its environment and its signals.

use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use ostrakon_sys::kernel;

use super::supervisor::{self, Mode};
use super::wire::Report;

/// The internal first argument of the sentinel. The descriptor of the command's socket and the program follow.
pub const SENTINEL_ARGUMENT: &str = "__keep";

/// The same for the supervisor of a lock. The descriptor of the sentinel's socket comes before the others.
pub const LOCK_SUPERVISOR_ARGUMENT: &str = "__supervise-lock";

/// Its stdin and stdout are a socket to the supervisor, which reaches EOF when that exits.
///
/// The killing needs no new process, so it works on a host that has run out of them. A shell reaps its adopted
/// children only while it waits for a subshell, and `command eval` survives if that cannot be created.
const SCRIPT: &str = r#"trap '' HUP INT QUIT TERM PIPE
kill_children() {
    for list in /proc/"$1"/task/*/children; do
        children=
        read -r children <"$list"
        for child in $children; do
            found=yes
            kill -s KILL "$child"
            kill_children "$child"
        done
    done
}
echo
read -r nothing
pause=:
while found=; kill_children $$; [ "$found" ]; do
    command eval "($pause)"
    pause='command -p sleep 0.005'
done
exit 0"#;

/// The command that starts the sentinel, and below it the supervisor and `program`.
pub(super) fn command(socket: UnixStream, program: &[OsString]) -> Command {
    let mut command = helper(SENTINEL_ARGUMENT);
    kernel::pass_descriptor(&mut command, socket.into()).args(program);
    command
}

fn helper(argument: &str) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("supervisor").arg(argument);
    command
}

/// The sentinel's `main`, with the arguments after [`SENTINEL_ARGUMENT`]. Returns only after a failure.
pub fn run_sentinel(mut arguments: impl Iterator<Item = OsString>) -> u8 {
    if let Some(mut socket) = next_socket(&mut arguments) {
        let Err(error) = become_sentinel(&socket, arguments);
        let _ = writeln!(socket, "{}", Report::Failed(error.to_string()));
    }
    1
}

fn become_sentinel(
    socket: &UnixStream,
    program: impl Iterator<Item = OsString>,
) -> io::Result<std::convert::Infallible> {
    // This attribute survives the exec below.
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;

    let (own, theirs) = UnixStream::pair()?;
    let mut supervisor = helper(LOCK_SUPERVISOR_ARGUMENT);
    kernel::pass_descriptor(&mut supervisor, theirs.into());
    kernel::pass_descriptor(&mut supervisor, socket.try_clone()?.into());
    supervisor.args(program).spawn()?;

    let own = OwnedFd::from(own);
    let error = Command::new("/bin/sh")
        .args(["-c", SCRIPT])
        .env_clear()
        .stdin(own.try_clone()?)
        .stdout(own)
        .stderr(Stdio::null())
        .exec();
    Err(io::Error::other(format!("a lock needs /bin/sh: {error}")))
}

/// The `main` of a lock's supervisor, with the arguments after [`LOCK_SUPERVISOR_ARGUMENT`].
pub fn run_lock_supervisor(mut arguments: impl Iterator<Item = OsString>) -> u8 {
    let (Some(mut sentinel), Some(socket)) = (next_socket(&mut arguments), next_socket(&mut arguments))
    else {
        return 1;
    };

    // Until the shell has sent its line, the sentinel may still be a process of ostrakon.
    if sentinel.read_exact(&mut [0]).is_err() {
        return 1;
    }
    supervisor::run(Mode::Lock(socket.into()), arguments.collect())
}

fn next_socket(arguments: &mut impl Iterator<Item = OsString>) -> Option<UnixStream> {
    kernel::take_passed_descriptor(&arguments.next()?).map(UnixStream::from)
}
