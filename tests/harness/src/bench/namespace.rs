//! Starts commands in other namespaces, or with other privileges.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use crate::processes::Wrapper;

/// A mount namespace for hooks that mount. In the host's namespace, another test could copy such a
/// mount and keep the disk busy.
pub struct Namespace(Child);

impl Namespace {
    /// Makes the namespace.
    #[expect(clippy::new_without_default, reason = "it starts a process")]
    pub fn new() -> Self {
        let mut holder = Command::new("unshare");
        holder.args(["--mount", "sh", "-c", "echo; read -r end"]);
        let mut this = Self(
            holder
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .unwrap(),
        );
        BufReader::new(this.0.stdout.take().unwrap()).lines().next();
        this
    }

    /// The same command within this namespace.
    pub fn enter(&self, inner: &Command) -> Command {
        within(
            &["nsenter", "--mount", "--target", &self.0.id().to_string()],
            inner,
        )
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        // Closing its stdin terminates the process that holds the namespace.
        let _ = self.0.wait();
    }
}

/// The same command, started by another program.
pub fn within(outer: &[&str], inner: &Command) -> Command {
    let mut command = Command::new(outer[0]);
    command.args(&outer[1..]).wrap(inner).stdout(Stdio::null());
    command
}
