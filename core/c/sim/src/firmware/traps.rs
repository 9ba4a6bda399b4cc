//! Turns a crash, an endless loop or an `exit` of the firmware into a failure of the test.

use std::cell::Cell;
use std::ffi::c_int;
use std::fmt::{self, Display};
use std::sync::Once;
use std::{io, mem, ptr};

use super::cpu::{End, end_boot, is_in_firmware};

const CRASHES: [(c_int, &str); 6] = [
    (
        libc::SIGSEGV,
        "SIGSEGV, an invalid memory access or a stack overflow",
    ),
    (libc::SIGBUS, "SIGBUS, an invalid memory access"),
    (libc::SIGFPE, "SIGFPE, such as a division by zero"),
    (libc::SIGILL, "SIGILL, an illegal instruction"),
    (libc::SIGTRAP, "SIGTRAP, a trap instruction"),
    (libc::SIGABRT, "SIGABRT, a call of abort or a failed assert"),
];

/// The watchdog counts the thread's CPU time, so a busy host cannot trigger it.
const WATCHDOG_SIGNAL: c_int = libc::SIGVTALRM;
const TICKS_PER_SECOND: u32 = 4;
const WATCHDOG_TIME_S: u32 = 2;

/// How the firmware was stopped against its will.
pub(crate) enum Trap {
    Crash(&'static str),
    EndlessLoop,
}

impl Display for Trap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Crash(cause) => write!(
                f,
                "has crashed with {cause}.\nTo see where, put `gdb --args` before ostrakon-sim in the command below."
            ),
            Self::EndlessLoop => write!(
                f,
                "has used no simulated device for {WATCHDOG_TIME_S} s of CPU time, so virtual time cannot pass.\n\
                 A loop that waits must call ostrakon_sim_sleep, or poll a device."
            ),
        }
    }
}

struct Watchdog(libc::timer_t);

thread_local! {
    static WATCHDOG: Watchdog = Watchdog::start();
    /// Since the firmware last used a device.
    static TICKS: Cell<u32> = const { Cell::new(0) };
}

impl Watchdog {
    fn start() -> Self {
        // SAFETY: all zeros are valid for these structures, and the pointers are valid during the calls.
        unsafe {
            let mut event: libc::sigevent = mem::zeroed();
            event.sigev_notify = libc::SIGEV_THREAD_ID;
            event.sigev_notify_thread_id = libc::gettid();
            event.sigev_signo = WATCHDOG_SIGNAL;

            let mut period: libc::itimerspec = mem::zeroed();
            period.it_interval.tv_nsec = (1_000_000_000 / TICKS_PER_SECOND) as _;
            period.it_value = period.it_interval;

            let mut timer = ptr::null_mut();
            if libc::timer_create(libc::CLOCK_THREAD_CPUTIME_ID, &mut event, &mut timer) != 0
                || libc::timer_settime(timer, 0, &period, ptr::null_mut()) != 0
            {
                exit_with(&format!("cannot start a timer: {}", io::Error::last_os_error()));
            }
            Self(timer)
        }
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        // SAFETY: the timer exists, and is not used again.
        unsafe { libc::timer_delete(self.0) };
    }
}

/// Prepares this thread to run firmware.
pub(super) fn arm() {
    static HANDLERS: Once = Once::new();
    HANDLERS.call_once(|| {
        for (signal, _) in CRASHES {
            set_handler(signal, on_crash);
        }
        set_handler(WATCHDOG_SIGNAL, on_tick);
        // SAFETY: the function is valid for the whole process.
        unsafe { libc::atexit(on_exit) };
    });

    WATCHDOG.with(|_| {});
}

pub(super) fn feed_watchdog() {
    TICKS.set(0);
}

fn set_handler(signal: c_int, handler: extern "C" fn(c_int)) {
    // SAFETY: all zeros are a valid `sigaction`. A handler only uses plain thread-locals, and then either returns
    // or abandons the interrupted firmware, as `siglongjmp` would.
    unsafe {
        let mut action: libc::sigaction = mem::zeroed();
        action.sa_sigaction = handler as usize;
        // A handler that does not return must not leave its signal blocked. After a stack overflow, it needs the
        // alternate stack that Rust gives each thread.
        action.sa_flags = libc::SA_NODEFER | libc::SA_ONSTACK | libc::SA_RESTART;
        libc::sigaction(signal, &action, ptr::null_mut());
    }
}

extern "C" fn on_crash(signal: c_int) {
    if let Some((_, cause)) = CRASHES.iter().find(|crash| crash.0 == signal)
        && is_in_firmware()
    {
        end_boot(End::Trapped(Trap::Crash(cause)));
    }

    // SAFETY: both calls are allowed in a handler. They end the process as if there were none.
    unsafe {
        libc::signal(signal, libc::SIG_DFL);
        libc::raise(signal);
    }
}

extern "C" fn on_tick(_: c_int) {
    TICKS.update(|ticks| ticks + 1);
    if is_in_firmware() && TICKS.get() > WATCHDOG_TIME_S * TICKS_PER_SECOND {
        end_boot(End::Trapped(Trap::EndlessLoop));
    }
}

/// Without this, `exit(0)` would pass the test.
extern "C" fn on_exit() {
    if is_in_firmware() {
        exit_with("the firmware has called exit. Call ostrakon_sim_restart or ostrakon_sim_fail instead");
    }
}

/// Fails the test where no report is possible.
pub(super) fn exit_with(message: &str) -> ! {
    eprintln!("error: {message}");
    // SAFETY: unlike `exit`, this may be called at any time.
    unsafe { libc::_exit(libc::EXIT_FAILURE) }
}
