//! Unit test helper for code that aborts the process, which `#[should_panic]` cannot catch.

use std::os::unix::process::ExitStatusExt;
use std::process::Command;
use std::{env, thread};

const IN_CHILD: &str = "OSTRAKON_TEST_CHILD";

/// Runs the current test again in a child process, where `body` must abort.
pub fn assert_aborts(body: impl FnOnce()) {
    if env::var_os(IN_CHILD).is_some() {
        return body();
    }
    let output = Command::new(env::current_exe().unwrap())
        .args(["--exact", thread::current().name().unwrap()])
        .env(IN_CHILD, "1")
        .output()
        .unwrap();
    assert_eq!(
        output.status.signal(),
        Some(signal_hook::consts::SIGABRT),
        "{output:?}"
    );
}
