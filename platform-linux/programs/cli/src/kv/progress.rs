//! Rate-limited progress lines on stderr, for long `kv` commands such as `import` and `verify`.
//! They are less frequent if stderr is not a terminal.

use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use ostrakon_linux_shim::stderr_log::log_error;

const TERMINAL_PAUSE: Duration = Duration::from_secs(1);
const LOG_PAUSE: Duration = Duration::from_secs(5);

/// Returns a callback that takes the completed and the total count. It prints nothing in the first second.
pub(super) fn of(things: &'static str) -> impl FnMut(u64, u64) {
    let pause = if io::stderr().is_terminal() {
        TERMINAL_PAUSE
    } else {
        LOG_PAUSE
    };
    let mut next = Instant::now() + TERMINAL_PAUSE;
    move |done, all| {
        if Instant::now() >= next {
            log_error(format_args!("{done} of {all} {things}"));
            next = Instant::now() + pause;
        }
    }
}
