//! Ends the whole process when one of its threads panics.
//!
//! Otherwise a leader could go on without the thread that runs its service or checks its keys. Other
//! hosts take over from a process that has ended.

use crate::complain::abort;

pub(super) fn abort_on_panic() {
    std::panic::set_hook(Box::new(|panic| {
        // The default hook would wait for a full stderr.
        abort(format_args!("{panic}\nThe process ends. Please report this bug"))
    }));
}

#[cfg(test)]
mod tests {
    use crate::aborts::assert_aborts;

    #[test]
    fn a_panic_in_one_thread_ends_the_whole_process() {
        assert_aborts(|| {
            super::abort_on_panic();
            drop(std::thread::spawn(|| panic!("a bug")).join());
        });
    }
}
