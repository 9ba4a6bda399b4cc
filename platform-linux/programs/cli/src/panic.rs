//! Ends the whole process when one of its threads panics.
//!
//! Otherwise a leader could continue without the thread that runs its service or checks its reservation
//! keys. A dead process, in contrast, triggers a failover. The exception is an application's `apply`: its
//! client would send the same request to each successor.

use ostrakon_daemon::node::applying_for;
use ostrakon_linux_shim::stderr_log::{abort, log_error};
use ostrakon_linux_shim::untrusted::printable;

pub(crate) fn abort_on_panic() {
    std::panic::set_hook(Box::new(|panic| {
        // The default hook would block if stderr is a full pipe.
        match applying_for() {
            Some(client) if cfg!(panic = "unwind") => log_error(format_args!(
                "a request of client {client} has failed and changed nothing, because the application {}",
                printable(panic.to_string().replace('\n', " "))
            )),
            _ => abort(format_args!(
                "{}\n  Exiting. Please report this bug",
                panic.to_string().replace('\n', "\n  ")
            )),
        }
    }));
}

#[cfg(test)]
mod tests {
    use ostrakon_harness::aborts::assert_aborts;

    #[test]
    fn panic_in_one_thread_ends_the_whole_process() {
        assert_aborts(|| {
            super::abort_on_panic();
            drop(std::thread::spawn(|| panic!("a bug")).join());
        });
    }
}
